"""Files as people save them: UTF-8 in any locale, a byte-order mark or none, UTF-16 as PowerShell writes it, any line ends."""

from __future__ import annotations

import gzip
import io
import json
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from tempfile import SpooledTemporaryFile
from typing import IO, Any

BYTE_ORDER_MARK = "\ufeff"
# An export must fit: a record of 60 MiB, 32 MiB for names of fields that come again with their expiries, and JSON's six
# bytes for a control character.
LINE_BYTES_MAX = 600_000_000

_HEAD_BYTES = 8
_PIECE_CHARACTERS = 1024 * 1024
_GZIP = b"\x1f\x8b"
_OTHER_FORMATS = {
    b"PK\x03\x04": "a zip archive; unpack it first",
    b"BZh": "compressed with bzip2; unpack it first",
    b"\xfd7zXZ": "compressed with xz; unpack it first",
    b"\x28\xb5\x2f\xfd": "compressed with Zstandard; unpack it first",
}


class NoText(ValueError):
    """A file cannot be read as text. The message says why, and is meant to follow the name of the file."""


def text_of(data: bytes) -> str:
    """Decodes a small file in UTF-8, UTF-16 or UTF-32, and converts all line ends to LF. Raises NoText."""
    encoding = json.detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        number = error.object[: error.start].count(b"\n") + 1
        raise NoText(f"is no text in UTF-8 (line {number}); save it as UTF-8") from error
    return text.replace("\r\n", "\n").replace("\r", "\n")


def lines_of(stream: IO[bytes]) -> Iterator[bytes]:
    """Yields the lines of a file or pipe of any size as UTF-8, after unpacking gzip and converting UTF-16 if necessary.

    Invalid UTF-8 stays as it is, so that the caller can name its line. Raises NoText for a damaged or unsupported file and
    for a line of more than LINE_BYTES_MAX, and OSError if reading fails.
    """
    with unpacked(stream) as (head, content):
        encoding = json.detect_encoding(head)
        errors = "surrogateescape" if encoding.startswith("utf-8") else "strict"
        try:
            with io.TextIOWrapper(content, encoding, errors) as text:
                pieces = iter(partial(text.readline, _PIECE_CHARACTERS), "")
                for number, piece in enumerate(pieces, 1):  # files that were joined have a mark each
                    line = piece.removeprefix(BYTE_ORDER_MARK).encode("utf-8", "surrogateescape")
                    yield line if line.endswith(b"\n") else _whole_line(number, line, pieces)
        except UnicodeError as error:
            raise NoText(f"begins like UTF-16, but is damaged or cut off ({error})") from error


def _whole_line(number: int, start: bytes, pieces: Iterator[str]) -> bytes:
    """Returns the line that begins with `start`, and takes its rest from `pieces`. Raises NoText if it is too long."""
    with SpooledTemporaryFile(8 * _PIECE_CHARACTERS) as line:  # So a line that is refused takes little memory.
        line.write(start)
        for piece in pieces:
            line.write(piece.encode("utf-8", "surrogateescape"))
            if line.tell() > LINE_BYTES_MAX:
                raise NoText(f"has too long a line: line {number} exceeds the limit of {LINE_BYTES_MAX:,} bytes")
            if piece.endswith("\n"):
                break
        line.seek(0)
        return line.read()


@contextmanager
def unpacked(stream: IO[bytes]) -> Iterator[tuple[bytes, IO[bytes]]]:
    """Gives the `with` block the first bytes of a file or pipe, and a stream of its whole content, both decompressed if the
    input is gzip. Raises NoText for damaged gzip and for other kinds of compression, and OSError if reading fails.
    """
    try:
        head = stream.read(_HEAD_BYTES)
        if head.startswith(_GZIP):
            stream = gzip.GzipFile(fileobj=_Rewound(head, stream))  # type: ignore[assignment]
            head = stream.read(_HEAD_BYTES)
        for magic, name in _OTHER_FORMATS.items():
            if head.startswith(magic):
                raise NoText(f"is {name}")
        yield head, io.BufferedReader(_Rewound(head, stream))
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise NoText(f"is compressed with gzip, and damaged or cut off ({error})") from error


class _Rewound(io.RawIOBase):
    """Reads a stream from its beginning although `head` has already been taken from it, since a pipe cannot seek."""

    def __init__(self, head: bytes, rest: IO[bytes]) -> None:
        self._head = io.BytesIO(head)
        self._rest = rest

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._head.read(len(buffer))
        data += self._rest.read(len(buffer) - len(data))
        buffer[: len(data)] = data
        return len(data)
