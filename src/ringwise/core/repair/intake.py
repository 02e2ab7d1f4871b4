"""Stores the records that a range sync gets from a peer.

A record whose key is surely absent here is stored as it is, together with the others of its page. Any other one is joined with
this node's own (V1), which may have to be loaded first. A stub stands for a large collection, of which catch_up.py brings what
this node lacks (V4).

Invariant: an owner logs all that it stores, because it acknowledges a write that it has already without logging it again. Only a
new owner bypasses the log, and it counts for nothing until it has flushed (T4).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import compress
from typing import NamedTuple

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM, is_intact, is_ordinary_state, size_of
from ringwise.core.errors import Failure
from ringwise.core.fibers import wait
from ringwise.core.peers.chunks import Chunk, encode_chunk
from ringwise.core.repair.job import Job
from ringwise.core.store.shared_state import NodeProtocol
from ringwise.core.transfer.catch_up import TRANSFERS_MAX, CatchUp

LOADS_MAX = 100  # at once


class Merged(NamedTuple):
    rkey: bytes
    theirs: bytes  # the peer's record, or its stub
    state: (
        bytes | None
    )  # this node's record now; None if one of the nodes could not read its own, or this one cannot write


class Intake(NodeProtocol):
    """Takes in the records of one peer, on the fiber of a job."""

    def __init__(
        self, job: Job, catch_up: CatchUp, peer: bytes, count: Callable[[int, int], None], *, is_new_owner: bool
    ) -> None:
        """`count` gets the number and the bytes of the records of which this node has lacked something."""
        super().__init__(job.shared)
        self._job, self._cancellations = job, job.cancellations
        self._catch_up, self._peer, self._count = catch_up, peer, count
        self.is_new_owner = is_new_owner
        self.gained = 0  # such records so far

    def store_absent(self, records: dict[bytes, bytes], in_haste: bool) -> dict[bytes, bytes]:
        """Stores the intact records whose keys are surely absent, and returns all others."""
        others: dict[bytes, bytes] = {}
        prefixes = {rkey[:BUCKET_BYTES] for rkey in records}
        for prefix in sorted(prefixes.intersection(self._live)):
            rkeys = [rkey for rkey in records if rkey.startswith(prefix)] if len(prefixes) > 1 else list(records)
            is_simple = list(map(_is_simple, map(records.__getitem__, rkeys)))
            left = [rkey for rkey, simple in zip(rkeys, is_simple, strict=True) if not simple]
            if rkeys := list(compress(rkeys, is_simple)):
                left += map(rkeys.__getitem__, self._store_rows(rkeys, list(map(records.__getitem__, rkeys)), in_haste))
            others.update((rkey, records[rkey]) for rkey in left)
        return others

    def _store_rows(self, rkeys: list[bytes], records: list[bytes], in_haste: bool) -> list[int]:
        """Offers rows of one incarnation to the store, and returns the positions of those that it does not take."""
        for stamp in sorted(filter(self._clock.last.__lt__, map(versions.max_stamp, records))):
            self._clock.follow(stamp, self._now.wall_ms)
        slots = list(map(slot_of_row, rkeys))
        if self.is_new_owner:
            refused = self._store.take(slots, rkeys, records, in_haste)
        else:
            if any(map(is_linearizable, records)):  # R7: no read shows it before the disk has it
                self._shared.synced_log.note()
            columns = slots, rkeys, [b""] * len(rkeys), records
            refused = self._journal.store_chunk(Chunk(*columns), encode_chunk(*columns))
        self._note_gain(len(rkeys) - len(refused), sum(map(len, records)) - sum(len(records[at]) for at in refused))
        return refused

    def merge(self, records: dict[bytes, bytes]) -> list[Merged]:
        """Joins each record with this node's own. Those that wait for the disk or the peer do so side by side."""
        merged: list[Merged] = []

        def merge_one(rkey: bytes) -> None:
            try:
                state = self._join(slot_of_row(rkey), rkey, records[rkey])
            except (Failure, PageUnreadable):  # the store reports the damage, and the caller the key
                state = None
            if rkey[:BUCKET_BYTES] in self._live:
                merged.append(Merged(rkey, records[rkey], state))

        stubs = dict.fromkeys(compress(records, map(is_stub, records.values())))
        self._job.for_each(merge_one, [rkey for rkey in records if rkey not in stubs], LOADS_MAX)
        self._job.for_each(merge_one, stubs, TRANSFERS_MAX)  # the peer refuses to prepare many more
        return merged

    def _join(self, slot: int, rkey: bytes, record: bytes) -> bytes | None:
        if not (is_stub(record) or is_intact(record)):
            return None
        while (may_store := self._may_store(rkey)) and (local := self._store.find(slot, rkey)) is None:
            self._loader.wait_for(slot, rkey)
        if not may_store or local is None:
            return None
        state: bytes | None
        if is_stub(record):
            state = wait(partial(self._catch_up.bring, self._peer, slot, rkey))
        elif self._catch_up.is_long_join(rkey, local, record):
            state = wait(partial(self._catch_up.join, slot, rkey, record))
        else:
            self._clock.follow(versions.max_stamp(record), self._now.wall_ms)
            state = (versions.copy_merge if self.is_new_owner else versions.merge)(local, record)
            self._shared.late_writes.keep_replaced(rkey, state, local, record)
            if state != local:
                self._journal.store(slot, rkey, local[CHECKSUM], state)
        if state is not None and state != local:
            self._note_gain(1, size_of(state))
        return state

    def _may_store(self, rkey: bytes) -> bool:
        is_wanted = self._cancellations == self._job.cancellations
        return is_wanted and not self._store.failed and rkey[:BUCKET_BYTES] in self._live

    def _note_gain(self, keys: int, size_bytes: int) -> None:
        self.gained += keys
        self._count(keys, size_bytes)


def _is_simple(record: bytes) -> bool:
    """The votes of a linearizable key have to be in the log (R7). Of an indexed collection it gets changes, which need a base."""
    return is_ordinary_state(record) and as_indexed(record) is None
