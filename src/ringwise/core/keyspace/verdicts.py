"""Verdicts: how a scan for names learns whether its keys exist, without reading them (R9).

Each owner adds a verdict to each key that it names: whether the key exists, and the checksum of its record. If all owners that
have answered for a slot agree, a read at the level of the scan would find just that record. Only the other keys are read.

Two dead copies can merge into a live key, as when one has removed the expiry that has ended the other. So dead copies are
compared, too. An owner may *skip* a slot that has only dead records, and give its Merkle root instead. If that does not settle
the slot, the owners are asked again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, compress, repeat
from operator import eq
from typing import TypeAlias

from ringwise.core.cluster.topology import Topology
from ringwise.core.data.collections.indexed_collection import may_be_large_collection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, GENERAL, PLAIN, head_of
from ringwise.core.peers.messages import NodeId, ScanReply

_UNJUDGED, _ALIVE, _DEAD = b"?", b"+", b"-"  # A verdict begins with one of them. A key with any other one is read, too.

Names: TypeAlias = list[tuple[int, bytes]]  # positions and keys
ByOwner: TypeAlias = dict[NodeId, dict[bytes, bytes]]  # verdicts, by owner and key


def verdict_on(wall_ms: int, record: bytes | None) -> bytes:
    """Returns an owner's verdict on a record: alive or dead, with the record's checksum. Without a record, it returns b"".

    The verdict is "unjudged", so the key has to be read, if the record is unreadable (None), partial, or a large collection.
    The same holds for a linearizable key that is not deleted, because its owners must agree on whether it has expired (V10).
    """
    if not record:
        return _UNJUDGED if record is None else b""
    form = record[FORM_AT]
    if form == PLAIN:
        return _ALIVE + record[:CHECKSUM_BYTES]
    if may_be_large_collection(record) or versions.is_partial(record):
        return _UNJUDGED
    if is_linearizable(record):  # Only a deletion needs no clock, such as the release of a lock.
        is_deleted = form == GENERAL and reading.visible_version(record, 0) is None
        return _DEAD + record[:CHECKSUM_BYTES] if is_deleted else _UNJUDGED
    try:
        is_dead = reading.visible_version(head_of(record), wall_ms) is None
    except PageUnreadable:
        return _UNJUDGED
    return (_DEAD if is_dead else _ALIVE) + record[:CHECKSUM_BYTES]


class DeadCopies:
    """Compares the owners' dead records and skipped slots for one page of a scan."""

    def __init__(self) -> None:
        self._verdicts: dict[bytes, bytes] = {}  # by key
        self._roots: dict[int, int] = {}  # by skipped slot
        self._differing: set[int] = set()

    def add(self, listed: ScanReply) -> list[bytes]:
        """Notes an owner's answer, and returns its keys that may exist: those that are not dead, or whose dead copies differ."""
        if listed.skipped != (roots := self._roots):
            self._differing.update(
                slot for slot, root in listed.skipped.items() if roots.setdefault(slot, root) != root
            )
        return [
            key
            for key, verdict in zip(listed.keys, chain(listed.verdicts, repeat(_UNJUDGED)), strict=False)
            if verdict[:1] != _DEAD or self._verdicts.setdefault(key, verdict) != verdict
        ]

    def any_skipped(self, slots: Iterable[int]) -> bool:
        return bool(self._roots) and not self._roots.keys().isdisjoint(slots)

    def slots_in_doubt(self, slot_of: Callable[[bytes], int], end: int) -> list[int]:
        """Returns the slots before `end` that one owner has skipped, and in which another may have different dead records."""
        named = self._roots.keys() & map(slot_of, self._verdicts) if self._roots else ()
        return sorted(slot for slot in self._differing.union(named) if slot << POSITION_BITS < end)


def agreed(names: Names, verdicts: ByOwner, topology: Topology) -> set[bytes]:
    """Returns the keys that need no read, because all their owners in `verdicts` report the same live record."""
    # hot path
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
    """Returns, for each key, the verdict that all owners' `columns` have in common, or None."""
    common = columns[0] if columns else []
    for column in columns[1:]:
        if column != common:
            common = [one if one == other else None for one, other in zip(common, column, strict=True)]
    return common
