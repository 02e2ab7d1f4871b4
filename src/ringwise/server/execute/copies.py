"""The copies on which a step across groups runs (R17): this node's own records, and those that it reads from other owners."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from msgspec import structs

from ringwise.core.consistency import ONE, QUORUM, Level, without_fallbacks
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import memory_size_of
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts
from ringwise.server.execute.gather import Gather, OwnOrOutlines
from ringwise.server.execute.group_step import fingerprint_of
from ringwise.server.execute.plan import PlanView

KEYS_AT_ONCE = 250  # that are read or checked in one turn
FIRST_AT_ONCE = 8  # before anything is known of their sizes
FETCHED_BYTES_MAX = 1024 * 1024  # of copies. Further keys stay at their holders


class Copies(Drafts):
    """The records on which a run begins, and its drafts of them."""

    def __init__(self, view: PlanView) -> None:
        super().__init__(view.bucket, view.node.now.wall_ms, view.node.now.wall_ms)
        self._view, self._node, self._dots, self._clock = view, view.node, view.node.dots, view.node.clock
        self.records: dict[bytes, bytes | None] = {}  # None: only its holder can use the key
        self._drafts: dict[bytes, Draft] = {}
        self._fetched_bytes, self._lag = 0, stamp_at(view.node.config.update_lag_ms)
        self._early, self._began_ms = set[bytes](), view.node.now.now_ms

    def are_early(self, keys: Iterable[bytes]) -> bool:
        """Whether their copies are this node's own, from the turn in which the run began."""
        return all(key in self._early and self.records[key] is not None for key in keys)

    def fetch(self, keys: Iterable[bytes]) -> None:
        bucket, find, others = self.bucket, self._node.store.find, []
        for key in keys:
            if key not in self.records:
                slot = bucket.slot_of(key)
                record = find(slot, bucket.row_key(key)) if self._node.id in self._node.topology.serving[slot] else None
                self._keep(key, record)
                if record is None:
                    others.append(key)
                elif self._node.now.now_ms == self._began_ms:
                    self._early.add(key)
        at_once = FIRST_AT_ONCE
        while others and self._fetched_bytes < FETCHED_BYTES_MAX:
            some, others, at_once = others[:at_once], others[at_once:], min(2 * at_once, KEYS_AT_ONCE)
            if not (some := self._load_own(some)):
                continue
            # One owner is enough, because the copy is checked later. It is the one at which all steps reserve.
            gather = self.read(some, OwnOrOutlines, ONE)
            self._fetched_bytes += sum(map(memory_size_of, gather.records))
            for index, key in enumerate(some):
                self._keep(key, None if index in gather.failures else gather.records[index])

    def _load_own(self, keys: list[bytes]) -> list[bytes]:
        """Returns the other keys."""
        node, rows = self._node, {key: (self.bucket.slot_of(key), self.bucket.row_key(key)) for key in keys}
        own = {key: row for key, row in rows.items() if node.id in node.topology.serving[row[0]]}
        node.loader.wait_for_all(own.values())
        for key, row in own.items():
            if (record := node.store.find(*row)) is not None:
                self._fetched_bytes += memory_size_of(record)
                self._keep(key, record)
                del rows[key]
        return [*rows]

    def read(self, keys: Sequence[bytes], kind: type[Gather] = Gather, level: Level = QUORUM) -> Gather:
        """The step may hold groups, so this must wait for no other one: neither for a forwarded step, nor for that which ends
        what has expired in a linearizable key (R7)."""
        get = partial(self._node.reads.get, bucket=self.bucket, ordered=False, raw=True)
        return self._view.gather([partial(get, key, without_fallbacks(level)) for key in keys], kind)

    def _keep(self, key: bytes, record: bytes | None) -> None:
        self.records[key] = None if record is None or is_linearizable(record) else record

    def fingerprint(self, key: bytes) -> bytes:
        """Of the copy, without the changes of the run."""
        return fingerprint_of(structs.replace(self.open(key, False), _record=self.records[key], sum=None))

    def open(self, key: bytes, changes: bool) -> Draft:
        if (draft := self._drafts.get(key)) is None:
            record = self.records[key]
            assert record is not None, "only its holder can use the key"
            draft = self._drafts[key] = Draft(record, self.wall_ms, self.now_ms, self._dots, self._clock, self.bucket)
            draft.stamp = self._clock.issue() - self._lag  # R11: a plain SET that is under way counts as later
        return draft
