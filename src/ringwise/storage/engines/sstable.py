"""Brings parts of an SSTable into the page cache, by calls that release the interpreter lock (lsm_iterator.py).

It reads the index of RocksDB's block-based table, version 5, with the options of lsm.py:

    data blocks | filters | partitions of the index | top level of the index | properties | footer

No record comes from here. So damage only ends the reading ahead, and RocksDB reports it when it meets the same block.
"""

from __future__ import annotations

import os
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from struct import error as struct_error
from struct import unpack_from

import zstandard

_FOOTER_BYTES = 53
_TRAILER_BYTES = 5  # behind each block: the method of compression, and a checksum
_LZ4, _ZSTD = 4, 7  # release 0.3.0 wrote both
_INDEX_BYTES_MAX = 1024 * 1024  # of one block
_CHUNK_BYTES = 1024 * 1024
_UNREADABLE = OSError, IndexError, ValueError, OverflowError, struct_error, zstandard.ZstdError


def read_blocks(path: str, start: bytes, size_bytes: int) -> bytes | None:
    """Reads about `size_bytes` of the SSTable from the key `start` on, and at least two blocks, into the page cache.

    Returns a key behind `start` up to which an iterator needs no disk, or None at the end of the file or after a failure.
    """
    with suppress(*_UNREADABLE), _opened(path) as file:
        top = _top_level(path)
        first_partition = top.find(start)
        for partition in range(first_partition, top.count):
            index = _read_index(file, *top.extent(partition))
            first = min(index.find(start), index.count - 1)
            begin = index.extent(first)[0]
            last = bisect_left(range(index.count), begin + size_bytes, key=lambda at: index.extent(at)[1])
            last = min(max(last, first + 1), index.count - 1)
            _read(file, begin, index.extent(last)[1])
            if partition + 1 < top.count:  # RocksDB looks ahead in the index
                _read(file, *top.extent(partition + 1))
            if (last > first or partition > first_partition) and index.key(last) > start:
                return index.key(last)
    return None


def read_whole(path: str) -> None:
    with suppress(OSError), _opened(path) as file:
        _read(file, 0, os.fstat(file).st_size)


class _Index:
    """One block of an SSTable's index. It has `count` entries, each of which points to another block of the file.

    An entry has the offset and the size of its block, and a key that separates that block from the next one. The layout is:

        entry      0 | length of the key | key | offset | size        numbers of variable length
        the end    where each entry begins, u32 | their number, u32
    """

    def __init__(self, block: bytes) -> None:
        self._block = block
        (count,) = unpack_from("<I", block, len(block) - 4)
        self._starts_at = len(block) - 4 - 4 * count
        self.count: int = count if self._starts_at > 0 else 0  # a file may have only removed ranges

    def find(self, key: bytes) -> int:
        """Returns the number of the entry whose block would have the key, or `count` if the key is behind all blocks."""
        return bisect_left(range(self.count), key, key=self.key)

    def key(self, number: int) -> bytes:
        begin, end = self._key_at(number)
        return self._block[begin:end]

    def extent(self, number: int) -> tuple[int, int]:
        return _extent(self._block, self._key_at(number)[1])[0]

    def _key_at(self, number: int) -> tuple[int, int]:
        length, at = _number(self._block, unpack_from("<I", self._block, self._starts_at + 4 * number)[0] + 1)
        return at, at + length


@contextmanager
def _opened(path: str) -> Iterator[int]:
    file = os.open(path, os.O_RDONLY)
    try:
        yield file
    finally:
        os.close(file)


def _read(file: int, begin: int, end: int) -> None:
    for at in range(begin, end, _CHUNK_BYTES):
        if not os.pread(file, min(_CHUNK_BYTES, end - at), at):
            return


@lru_cache(maxsize=64)  # RocksDB keeps these in memory, too
def _top_level(path: str) -> _Index:
    with _opened(path) as file:
        return _read_top_level(file)


def _read_top_level(file: int) -> _Index:
    footer = os.pread(file, _FOOTER_BYTES, os.fstat(file).st_size - _FOOTER_BYTES)
    _, at = _extent(footer, 1)  # of the list of other blocks
    return _read_index(file, *_extent(footer, at)[0])


def _read_index(file: int, begin: int, end: int) -> _Index:
    return _decode_index(os.pread(file, min(end - begin, _INDEX_BYTES_MAX), begin))


@lru_cache(maxsize=64)  # of some KiB each
def _decode_index(stored: bytes) -> _Index:
    block = stored[:-_TRAILER_BYTES]
    method = stored[-_TRAILER_BYTES]
    if method in (_LZ4, _ZSTD):
        size, at = _number(block, 0)
        if method == _LZ4:
            block = _from_lz4(block, at)
        else:
            block = zstandard.ZstdDecompressor().stream_reader(block[at:]).read(min(size, _INDEX_BYTES_MAX))
    return _Index(block)


def _extent(data: bytes, at: int) -> tuple[tuple[int, int], int]:
    """Decodes the block handle at `data[at]`. Returns the block's (begin, end) in the file, and the index behind the handle."""
    offset, at = _number(data, at)
    size, at = _number(data, at)
    return (offset, offset + size + _TRAILER_BYTES), at


def _number(data: bytes, at: int) -> tuple[int, int]:
    """Decodes the varint at `data[at]`, and returns it with the index that follows it."""
    number = shift = 0
    while data[at] & 0x80:
        number = number | (data[at] & 0x7F) << shift
        shift = shift + 7
        at += 1
    return number | data[at] << shift, at + 1


def _from_lz4(data: bytes, at: int) -> bytes:
    """Decompresses the LZ4 block at `data[at]`, up to about _INDEX_BYTES_MAX bytes."""
    plain = bytearray()
    while len(plain) <= _INDEX_BYTES_MAX:
        literal = data[at] >> 4
        copied = data[at] & 15
        at += 1
        if literal == 15:
            literal, at = _longer(data, at)
        plain += data[at : at + literal]
        at += literal + 2
        if at > len(data):
            break
        distance = data[at - 2] | data[at - 1] << 8
        if copied == 15:
            copied, at = _longer(data, at)
        copied += 4
        earlier = plain[-distance : copied - distance if copied < distance else None]
        plain += earlier if copied <= distance else (earlier * copied)[:copied]
    return bytes(plain)


def _longer(data: bytes, at: int) -> tuple[int, int]:
    length = 15
    while data[at] == 255:
        length = length + 255
        at += 1
    return length + data[at], at + 1
