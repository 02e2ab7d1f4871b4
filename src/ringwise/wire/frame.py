"""Frames between nodes: `length u32 | xxh32 of the body u32 | body`. The body is a message of `core/peers/messages.py`.

The checksum finds damage that TCP's 16-bit checksum misses. A damaged frame closes its link. Its requests are then sent again, or
their outcome is unknown.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Generic, TypeVar

import msgspec
import xxhash

T = TypeVar("T")

_HEADER = struct.Struct(">II")
FRAME_BYTES_MAX = 64 * 1024 * 1024  # no node sends so much, so the sender is no node, or has a bug
# What a decoder of msgspec raises for bad bytes: its own errors, and those for invalid UTF-8 and for deep nesting.
MALFORMED = (msgspec.MsgspecError, UnicodeError, RecursionError)


class FrameDamaged(Exception):
    """A frame is too long, fails its checksum, or has no valid message. The link must be closed."""


def frame(body: bytes) -> bytes:
    """The body with its header."""
    return _HEADER.pack(len(body), xxhash.xxh32_intdigest(body)) + body


class FrameReader(Generic[T]):
    """Cuts a stream of bytes into messages. `decode` raises one of MALFORMED for an invalid body."""

    def __init__(self, decode: Callable[[memoryview], T], frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._decode = decode
        self._frame_bytes_max = frame_bytes_max
        self._parts: list[bytes] = []  # joined when a whole frame is there, so that a large one is copied once
        self._size = 0
        self._needed = _HEADER.size

    def feed(self, data: bytes) -> list[T]:
        """The messages that are now complete, in order. Raises FrameDamaged."""
        self._size += len(data)
        self._parts.append(data)
        if self._size < self._needed:
            return []
        buffer = data if len(self._parts) == 1 else b"".join(self._parts)
        view = memoryview(buffer)
        messages: list[T] = []
        start, size = 0, len(buffer)
        self._needed = _HEADER.size
        while size - start >= _HEADER.size:
            length, checksum = _HEADER.unpack_from(buffer, start)
            if length > self._frame_bytes_max:
                raise FrameDamaged(f"a frame of {length} bytes; the limit is {self._frame_bytes_max}")
            end = start + _HEADER.size + length
            if end > size:
                self._needed = _HEADER.size + length
                break
            body = view[start + _HEADER.size : end]
            if xxhash.xxh32_intdigest(body) != checksum:
                raise FrameDamaged("the checksum of a frame does not match")
            try:
                messages.append(self._decode(body))
            except MALFORMED as error:
                raise FrameDamaged(f"invalid message: {error}") from error
            start = end
        self._parts = [buffer[start:]] if start < size else []
        self._size = size - start
        return messages
