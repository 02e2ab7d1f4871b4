"""Verdicts: how a scan for names learns whether its keys exist, without reading them (R9).

Each owner adds a verdict to each key that it names: whether the key exists, and the checksum of its record. If all owners that
have answered for a slot agree, a read at the level of the scan would find just that record. Only the other keys are read.

An owner does not name its deleted and expired keys. If another one has missed a deletion, it alone names the key, which is read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import compress, repeat
from operator import eq
from typing import TypeAlias

from ringwise.core.cluster.topology import Topology
from ringwise.core.data.collections.indexed_collection import INDEX_FROM_BYTES_DEFAULT
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, GENERAL, PLAIN, ROWS, head_of
from ringwise.core.peers.messages import NodeId

_UNJUDGED, _ALIVE = b"?", b"+"  # A verdict begins with one of them. A key with any other one is read, too.

Names: TypeAlias = list[tuple[int, bytes]]  # positions and keys
ByOwner: TypeAlias = dict[NodeId, dict[bytes, bytes]]  # verdicts, by owner and key


def verdict_on(wall_ms: int, record: bytes | None) -> bytes:
    """A linearizable key that may have expired has to be read (V10), and so has a large collection that is not decoded."""
    if not record:
        return _UNJUDGED if record is None else b""
    form = record[FORM_AT]
    if form == PLAIN:
        return _ALIVE + record[:CHECKSUM_BYTES]
    if (form == ROWS and len(record) >= INDEX_FROM_BYTES_DEFAULT) or versions.is_partial(record):
        return _UNJUDGED
    if is_linearizable(record):  # Only a deletion needs no clock, such as the release of a lock.
        return b"" if form == GENERAL and versions.visible_version(record, 0) is None else _UNJUDGED
    try:
        return b"" if versions.visible_version(head_of(record), wall_ms) is None else _ALIVE + record[:CHECKSUM_BYTES]
    except PageUnreadable:
        return _UNJUDGED


def agreed(names: Names, verdicts: ByOwner, topology: Topology) -> set[bytes]:
    """Returns the keys that exist, by all owners that have answered for their slots. HOT"""
    owner_set = topology.owner_set
    by_set: dict[int, list[bytes]] = defaultdict(list)
    for position, key in names:
        by_set[owner_set[position >> POSITION_BITS]].append(key)
    alive: set[bytes] = set()
    for number, keys in by_set.items():
        owners = topology.sets[number].serving
        common = _common([list(map(of.get, keys)) for owner, of in verdicts.items() if owner in owners])
        kinds = [verdict and verdict[:1] for verdict in common]
        alive.update(compress(keys, map(eq, kinds, repeat(_ALIVE))))
    return alive


def _common(columns: Sequence[list[bytes | None]]) -> list[bytes | None]:
    """For each key the verdict of all columns, or None."""
    common = columns[0] if columns else []
    for column in columns[1:]:
        if column != common:
            common = [one if one == other else None for one, other in zip(common, column, strict=True)]
    return common
