"""Stores the lineage of a data directory (T9): `checksum (8) | length u32 | msgpack | padding`.

There are two files with the same content, which are overwritten one after the other. So a save needs no free space, and neither a
power cut in a save nor a flipped bit loses a disk mark that was told.
"""

from __future__ import annotations

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.cluster.lineage import Lineage
from ringwise.core.data.record import UNDECODABLE
from ringwise.storage.disk import Disk
from ringwise.storage.errors import DataLost

FILES = ("marks", "marks.spare")
BLOCK_BYTES = 4_096
_CHECKSUM_BYTES = 8
_HEAD_BYTES = 12


class DiskMarkFile:
    """The stored *lineage*: this node's own disk marks, and the last disk mark of each peer."""

    def __init__(self, disk: Disk) -> None:
        """Reads the first intact file. Without files, the lineage is empty. Raises DataLost if all present files are damaged."""
        self._disk = disk
        present = [name for name in FILES if name in disk.names()]
        found = {name: lineage for name in present if (lineage := _decode(disk.read(name))) is not None}
        if present and not found:
            raise DataLost(f"the file {present[0]} is damaged, and has no intact copy")
        self._whole = next(iter(found), FILES[0])  # A save overwrites this file last.
        self.lineage = found.get(self._whole, Lineage())

    def save(self, lineage: Lineage) -> None:
        """Writes the lineage to both files, one after the other, and returns when both are durable. Raises OSError."""
        body = msgspec.msgpack.encode(lineage)
        data = xxh3_64_digest(body) + len(body).to_bytes(4, "big") + body
        data += bytes(-len(data) % BLOCK_BYTES)
        for name in sorted(FILES, key=self._whole.__eq__):
            self._disk.overwrite(name, data)
            self._whole = name


def _decode(data: bytes) -> Lineage | None:
    body = data[_HEAD_BYTES : _HEAD_BYTES + int.from_bytes(data[_CHECKSUM_BYTES:_HEAD_BYTES], "big")]
    if xxh3_64_digest(body) != data[:_CHECKSUM_BYTES]:
        return None
    try:
        return msgspec.msgpack.decode(body, type=Lineage)
    except UNDECODABLE as error:
        raise DataLost(f"the file {FILES[0]} cannot be read ({error})") from error
