"""Stores the records that a range sync gets from a peer.

A record whose key is surely absent here is stored as it is, together with the others of its page. Any other one is joined with
this node's own (V1), which may have to be loaded first. A stub stands for a large collection, of which catch_up.py brings what
this node lacks (V4). A head or a staged state has a whole collection for a node without the key, and else counts as a stub.

Invariant: all that is stored here is logged, because an owner acknowledges a write that it has already without logging it again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import compress, groupby
from operator import itemgetter
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row, slots_of_rows
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.head import decode_head, is_head
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.copies import copy_merge
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.plain_records import are_plain, greatest_stamp
from ringwise.core.data.record import CHECKSUM, Indexed, is_intact, is_ordinary_state, size_of
from ringwise.core.errors import Failure
from ringwise.core.fibers import wait
from ringwise.core.jobs.job import Job
from ringwise.core.local.incoming import successor
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import Chunk, encode_chunk
from ringwise.core.transfer.catch_up import CatchUp
from ringwise.core.transfer.transfer_queue import TRANSFERS_MAX

LOADS_MAX = 100  # So many records are loaded from the disk at once.

_prefix_of: Callable[[bytes], bytes] = itemgetter(slice(BUCKET_BYTES))


class Merged(NamedTuple):
    row_key: bytes
    theirs: bytes  # the peer's record, or its stub
    # This is the node's record after the merge. It is None if either node could not read its own, or this one cannot write.
    state: bytes | None


class Intake:
    """Stores the records that a job gets from one peer."""

    def __init__(
        self,
        shared: SharedState,
        job: Job,
        catch_up: CatchUp,
        peer: bytes,
        count: Callable[[int, int], None],
        *,
        is_new_owner: bool,
    ) -> None:
        """Takes `count`, which is called with the number and the bytes of the records that have brought this node something
        new.
        """
        self._shared = shared
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._journal = shared.journal
        self._loader = shared.loader
        self._job = job
        self._cancellations = job.cancellations
        self._catch_up = catch_up
        self._peer = peer
        self._count = count
        self.is_new_owner = is_new_owner
        self.gained = 0  # So many records have brought this node something new.
        self.joins = 0  # So many records have met a record of this node.

    def store_page(self, page: dict[bytes, bytes], old: float) -> None:
        """Stores the verified records of a page that are older than the stamp `old`."""
        others: list[bytes] = []
        for row_keys in self._batches(page):
            records = list(map(page.__getitem__, row_keys))
            if not (are_plain(records) and greatest_stamp(records) < min(old, self._clock.last + 1)):
                stamps = list(map(versions.max_stamp, records))
                for stamp in sorted(filter(self._clock.last.__lt__, stamps)):
                    self._clock.follow(stamp, self._now.wall_ms)
                settled = [row_key for row_key, stamp in zip(row_keys, stamps, strict=True) if stamp < old]
                row_keys.clear()
                for row_key in settled:
                    (row_keys if _is_simple(page[row_key]) else others).append(row_key)
                records = list(map(page.__getitem__, row_keys))
            if row_keys:
                slots = [slot for _, some in groupby(row_keys, _prefix_of) for slot in slots_of_rows(list(some))]
                others += self._store_rows(Chunk(slots, row_keys, [b""] * len(row_keys), records))
        self.merge({row_key: page[row_key] for row_key in others})

    def _batches(self, page: dict[bytes, bytes]) -> list[list[bytes]]:
        """Groups row keys by bucket, as the log needs them. It leaves out flushed buckets and `memory` buckets."""
        batches: dict[bytes, list[bytes]] = {}
        for prefix, row_keys in groupby(page, _prefix_of):
            if prefix in self._live and not is_memory_row(prefix):  # S7: owners evict different keys
                batches.setdefault(prefix, []).extend(row_keys)
        return list(batches.values())

    def _store_rows(self, rows: Chunk) -> list[bytes]:
        """Logs and stores rows without a merge. Returns the row keys for which this node may have a record that needs one."""
        if any(map(is_linearizable, rows.records)):  # R7: no read shows it before the disk has it
            self._shared.synced_log.note()
        if self._store.find(rows.slots[0], rows.row_keys[0]):  # then it probably has most of these keys
            self._note_bases(rows)
        encoded = encode_chunk(rows.slots, rows.row_keys, rows.bases, rows.records)
        refused = self._shared.incoming.store_successors(rows, encoded, only_absent=not any(rows.bases))
        size_bytes = sum(map(len, rows.records)) - sum(len(rows.records[at]) for at in refused)
        self._note_gain(len(rows.row_keys) - len(refused), size_bytes)
        return [rows.row_keys[at] for at in refused]

    def _note_bases(self, rows: Chunk) -> None:
        """Sets the base of each row that supersedes this node's record, so that the store replaces that record."""
        for at, (local, record) in enumerate(
            zip(map(self._store.find, rows.slots, rows.row_keys), rows.records, strict=True)
        ):
            is_ordinary = local and _is_simple(local) and not (is_linearizable(local) or is_linearizable(record))
            if local and is_ordinary and local != record and versions.merge(local, record) == record:
                rows.bases[at] = local[CHECKSUM]
                self.joins += 1

    def merge(self, records: dict[bytes, bytes]) -> list[Merged]:
        """Merges the peer's records, by row key, into this node's own. Merges that wait for the disk or the peer run side by
        side.
        """
        merged: list[Merged] = []

        def merge_one(row_key: bytes) -> None:
            try:
                state = self._join(slot_of_row(row_key), row_key, records[row_key])
            except Failure, PageUnreadable:  # the store reports the damage, and the caller the key
                state = None
            if row_key[:BUCKET_BYTES] in self._live:
                merged.append(Merged(row_key, records[row_key], state))

        stubs = dict.fromkeys(compress(records, map(is_stub, records.values())))
        self._job.for_each(merge_one, [row_key for row_key in records if row_key not in stubs], LOADS_MAX)
        self._job.for_each(merge_one, stubs, TRANSFERS_MAX)  # the peer refuses to prepare many more
        return merged

    def _join(self, slot: int, row_key: bytes, record: bytes) -> bytes | None:
        if not (is_stub(record) or is_intact(record)):
            return None
        while (may_store := self._may_store(row_key)) and (local := self._store.find(slot, row_key)) is None:
            self._loader.wait_for(slot, row_key)
        if not may_store or local is None:
            return None
        self.joins += bool(local)
        state: bytes | None
        if is_head(record) and not local:
            state = decode_head(record, lambda *_: Snapshot())
            self._clock.follow(versions.max_stamp(state), self._now.wall_ms)
            log_as_head = partial(self._journal.store, chunk=encode_chunk([slot], [row_key], [b""], [record]))
            self._shared.incoming.store(slot, row_key, b"", state, successor, log_as_head)
        elif isinstance(record, Indexed) and local[CHECKSUM] in (b"", record[CHECKSUM]):
            self._clock.follow(versions.max_stamp(record), self._now.wall_ms)
            state = local or self._shared.incoming.store(slot, row_key, b"", record, successor)
        elif is_stub(record) or is_head(record) or isinstance(record, Indexed):
            state = wait(partial(self._catch_up.bring, self._peer, slot, row_key))
        elif self._catch_up.is_long_join(row_key, local, record):
            state = wait(partial(self._catch_up.join, slot, row_key, record))
        else:
            self._clock.follow(versions.max_stamp(record), self._now.wall_ms)
            merge = copy_merge if self.is_new_owner else versions.merge
            state = self._shared.incoming.store(slot, row_key, local, record, merge)
        if state is not None and state != local:
            self._note_gain(1, size_of(state))
        return state

    def _may_store(self, row_key: bytes) -> bool:
        is_wanted = self._cancellations == self._job.cancellations
        return is_wanted and not self._store.failed and row_key[:BUCKET_BYTES] in self._live

    def _note_gain(self, keys: int, size_bytes: int) -> None:
        self.gained += keys
        self._count(keys, size_bytes)


def _is_simple(record: bytes) -> bool:
    """Returns whether a peer's record can be stored as it is, in one batch with other records.

    The record must be the whole state of a key in one of the usual formats. A large collection with an index does not
    qualify, because a node logs only the changes to such a collection.
    """
    return is_ordinary_state(record) and as_indexed(record) is None
