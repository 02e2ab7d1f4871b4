"""Frames between nodes: `length u32 | xxh32 of the body u32 | body`. The body is a message of `core/peers/messages.py`.

The checksum finds damage that TCP's 16-bit checksum misses. A damaged frame closes its link. Its requests are then sent again, or
their outcome is unknown.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from io import BytesIO
from typing import TypeAlias

import msgspec
from xxhash import xxh32, xxh32_intdigest

_HEADER = struct.Struct(">II")
_HEADER_BYTES = _HEADER.size
_pack_header = _HEADER.pack
_unpack_header = _HEADER.unpack_from
FRAME_BYTES_MAX = 64 * 1024 * 1024  # the limit for a sender that is not known to be a node
# A record travels in one frame, with the siblings that each of its owners has added. More would be a bug.
MEMBER_FRAME_BYTES_MAX = 1024 * 1024 * 1024
COPIED_BYTES_MAX = 2_048  # to copy so little takes less time than to make a view of it
# What a decoder of msgspec raises for bad bytes: its own errors, and those for invalid UTF-8 and for deep nesting.
MALFORMED = (msgspec.MsgspecError, UnicodeError, RecursionError)


class FrameDamaged(Exception):
    """A frame is too long, fails its checksum, or has no valid message. The link must be closed."""


def frame(body: bytes) -> bytes:
    return _pack_header(len(body), xxh32_intdigest(body)) + body


class LargeFrame:
    """A frame whose large body is given in pieces. The pieces are copied only once, when the frame is sent."""

    def __init__(self, *parts: bytes) -> None:
        self._parts = parts
        self._size = sum(map(len, parts))
        self._frame = b""

    def __len__(self) -> int:
        return _HEADER_BYTES + self._size

    def __bytes__(self) -> bytes:
        if not self._frame:
            checksum = xxh32()
            for part in self._parts:
                checksum.update(part)
            self._frame = b"".join((_pack_header(self._size, checksum.intdigest()), *self._parts))
            self._parts = ()
        return self._frame


Frame: TypeAlias = bytes | LargeFrame


class FrameReader[T]:
    """Cuts a stream of bytes into messages. `decode` raises one of MALFORMED for an invalid body."""

    def __init__(self, decode: Callable[[bytes | memoryview], T], frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._decode = decode
        self.frame_bytes_max = frame_bytes_max
        self._begun: BytesIO | None = None  # an unfinished frame; it grows with each read, and is never copied at once
        self._missing = 0  # the bytes that the unfinished frame still lacks

    def feed(self, data: bytes) -> list[T]:
        """Returns the messages that are now complete, in order. Raises FrameDamaged."""
        # hot path
        if self._begun is not None:
            self._missing -= self._begun.write(data)
            if self._missing > 0:
                return []
            data = self._begun.getvalue()
            self._begun = None
        at = 0
        size = len(data)
        view = data if size <= COPIED_BYTES_MAX else memoryview(data)
        messages: list[T] = []
        while at < size:
            start = at + _HEADER_BYTES
            length, checksum = _unpack_header(data, at) if start <= size else (0, 0)
            if length > self.frame_bytes_max:
                raise FrameDamaged(f"a frame of {length} bytes; the limit is {self.frame_bytes_max}")
            end = start + length
            if end > size:
                self._begun = BytesIO()
                self._missing = end - size
                self._begun.write(view[at:])
                break
            body = view[start:end]
            at = end
            if xxh32_intdigest(body) != checksum:
                raise FrameDamaged("the checksum of a frame does not match")
            try:
                messages.append(self._decode(body))
            except MALFORMED as error:
                raise FrameDamaged(f"invalid message: {error}") from error
        return messages
