"""Finds the blocks of an SSTable and the pages of a B-tree, so that a test can damage one of a certain kind."""

from pathlib import Path
from struct import unpack_from
from typing import NamedTuple

from ringwise.storage.engines import sstable


class Block(NamedTuple):
    begin: int
    end: int
    last_key: bytes = b""  # or a key between that and the next block

    @property
    def middle(self) -> int:
        return (self.begin + self.end) // 2


class Layout(NamedTuple):
    data: list[Block]
    filters: Block
    index: list[Block]  # its partitions
    footer: Block

    def block_of(self, key: bytes) -> Block:
        return next(block for block in self.data if key <= block.last_key)


def layout_of(table: Path) -> Layout:
    with table.open("rb") as stream:
        top = sstable._read_top_level(stream.fileno())
        index = [Block(*top.extent(number)) for number in range(top.count)]
        partitions = [sstable._read_index(stream.fileno(), each.begin, each.end) for each in index]
    data = [Block(*each.extent(number), each.key(number)) for each in partitions for number in range(each.count)]
    size = table.stat().st_size
    return Layout(data, Block(data[-1].end, index[0].begin), index, Block(size - 8, size))


def flip_bit(file: Path, at: int) -> None:
    """In place, so that a process which has the file open sees it."""
    with file.open("r+b") as stream:
        stream.seek(at)
        byte = stream.read(1)[0]
        stream.seek(at)
        stream.write(bytes([byte ^ 1]))


class BtreePlaces(NamedTuple):
    """Offsets in LMDB's file, on the way from its root to an entry in the middle."""

    meta: int
    branch_key: int
    key: int
    value: int


def places_in_btree(file: Path) -> BtreePlaces:
    """By MDB_meta, MDB_page and MDB_node of LMDB's mdb.c."""
    data = file.read_bytes()
    header = data.index((0xBEEFC0DE).to_bytes(4, "little"))  # its size: 16 in LMDB 0.9, and 24 from 1.0 on
    (page_bytes,) = unpack_from("<I", data, header + 24)
    meta = max(header, page_bytes + header, key=lambda at: unpack_from("<Q", data, at + 128))
    depth, number = unpack_from("<H32xQ", data, meta + 78)
    base, keys = header if header > 16 else 0, []
    for _ in range(depth):
        page = number * page_bytes
        count = (base + unpack_from("<H", data, page + header - 4)[0] - header) // 2
        node = page + base + unpack_from("<H", data, page + header + count // 2 * 2)[0]
        number, key_bytes = unpack_from("<I2xH", data, node)  # in a leaf, the number is the size of the value
        keys.append(node + 8)
    return BtreePlaces(meta, keys[-2], keys[-1], keys[-1] + key_bytes + number // 2)
