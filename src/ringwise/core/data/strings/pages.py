"""A long string in pages, so that a change copies and hashes only the pages that it touches (strings/large_string.py)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from xxhash import xxh3_64_intdigest

PAGE_BYTES = 8 * 1024  # a microsecond or two to copy and hash. The checksums of stored records depend on it

# An edit is an offset, and the bytes to write there. Zero bytes fill the string up to the offset.
Edit: TypeAlias = tuple[int, bytes]

_ZEROS = bytes(PAGE_BYTES)  # all empty pages share it


class Pages:
    """An immutable string in pages, all full but the last. `hash` is the XOR of their hashes, each seeded with its number."""

    __slots__ = ("all", "hash", "size")

    def __init__(self, pages: list[bytes], size: int, hashed: int) -> None:
        self.all = pages
        self.size = size
        self.hash = hashed

    @classmethod
    def of(cls, value: bytes | memoryview) -> Pages:
        return cls([], 0, 0).edited([(0, value)])

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, part: slice) -> bytes:
        start, end, _ = part.indices(self.size)
        if start >= end:
            return b""
        first, last = start // PAGE_BYTES, (end - 1) // PAGE_BYTES
        pages = self.all[first : last + 1]
        pages[-1] = pages[-1][: end - last * PAGE_BYTES]
        pages[0] = pages[0][start - first * PAGE_BYTES :]
        return b"".join(pages)

    def edited(self, edits: Iterable[tuple[int, bytes | memoryview]]) -> Pages:
        """Returns a new string with the edits applied in their order. It shares all untouched pages with this one."""
        # hot path
        old = self.all
        pages = self.all.copy()
        size = self.size
        touched: set[int] = set()
        for offset, part in edits:
            done = min(0, size - offset)  # It is negative while a gap is filled.
            length = len(part)
            while done < length:
                number, at = divmod(offset + done, PAGE_BYTES)
                count = min(PAGE_BYTES - at, length - done if done >= 0 else -done)
                piece = part[done : done + count] if done >= 0 else _ZEROS[:count]
                if number == len(pages):
                    pages.append(bytes(piece))
                else:
                    pages[number] = b"".join((pages[number][:at], piece, pages[number][at + count :]))
                touched.add(number)
                done += count
            size = max(size, offset + length)
        hashed = self.hash
        for number in touched:
            hashed ^= xxh3_64_intdigest(pages[number], number)
            if number < len(old):
                hashed ^= xxh3_64_intdigest(old[number], number)
        return Pages(pages, size, hashed)


def hash_of(value: memoryview) -> int:
    """Returns the hash that `Pages.of(value)` would have, without copying the value."""
    hashed = 0
    for number, at in enumerate(range(0, len(value), PAGE_BYTES)):
        hashed ^= xxh3_64_intdigest(value[at : at + PAGE_BYTES], number)
    return hashed
