"""Tombstone collection: deleted and expired records are removed by proof, and not after some time (V8).

    search.py finds dead records ─▶ enough are found, or the first has waited ─▶ round.py checks and drops thousands at a time

The first owner of a slot collects its records. The search goes on during a round, and pace.py sets the speed of both.

The collection waits for a member that is away, however long: it may have a hint, or the last copy of the old value. Meanwhile the
dead records go to reclaimer.py, which gets most of their space back, and `status` names the member.
"""

from __future__ import annotations

import random
from functools import partial
from math import inf

from ringwise.core.jobs.job import never
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.timers import SOON
from ringwise.core.tombstones.backlog import DeadBacklog
from ringwise.core.tombstones.expired_fields import ExpiredFields
from ringwise.core.tombstones.local_tombstones import LocalTombstones
from ringwise.core.tombstones.pace import CollectionPace
from ringwise.core.tombstones.reclaimer import Reclaimer
from ringwise.core.tombstones.round import Round, RoundFailed
from ringwise.core.tombstones.search import CALM_MS, DeadRecordSearch
from ringwise.core.transfer.purges import Purges

ROUND_WAIT_MS = 1_000.0  # A round waits so long for more records after the first is found.
PAUSE_MS = 2_000.0  # after a round that failed


class TombstoneCollector:
    """Collects the dead records of the slots whose first owner this node is. While a member is away, they are *postponed*."""

    def __init__(
        self,
        shared: SharedState,
        local: LocalTombstones,
        fields: ExpiredFields,
        purges: Purges,
        reclaimer: Reclaimer,
        rng: random.Random,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self.collected = 0  # records, for which this node was the first owner
        self.rounds = 0
        self.failed = 0  # rounds that ended early
        self.suspended = False  # no round begins
        self._local = local
        self._fields = fields
        self._rng = rng
        self._pace = CollectionPace(shared)
        self._search = DeadRecordSearch(shared, local, fields, purges, reclaimer, self._pace, self._set_timer)
        self.backlog = DeadBacklog(shared, self._search.live_slots)
        self._round: Round | None = None
        self._was_sending = False  # whether the round was sending frames in the last step
        self._not_before_ms = 0.0  # the earliest start of the next round
        # A round waits for quiescence itself. It has only the digests of records.
        self._job = shared.jobs.plan(self._step, holds_records=never)

    # -- progress

    @property
    def expired(self) -> int:
        """Returns how many of the collected records belonged to expired keys, as opposed to deleted ones."""
        return self._local.expired

    @property
    def behind_ms(self) -> int:
        """Returns how far the collection lags behind the expiry index."""
        return self._search.behind_ms

    @property
    def waiting(self) -> int:
        """Returns about how many dead records this node has yet to collect."""
        search = self._search
        if (held_up := self.backlog.present) is not None:
            return max(held_up.records, search.postponed)
        counted = [each for prefix in self._live if (each := self._store.counts(prefix, b""))]
        tombstones = sum(each.records - each.keys for each in counted) // max(1, len(self._topology.owners[0]))
        return max(tombstones, search.postponed, len(search.found.records) + len(search.taken.records))

    @property
    def waits_for(self) -> list[NodeId]:
        """Returns the members that hold up the collection, because they are away or have made the last round fail."""
        return away if (away := self._search.away) and self.waiting else self._search.postponed_for

    @property
    def running(self) -> bool:
        return self._round is not None

    # -- steps

    def _step(self) -> float:
        """Lets the search and the round each do a portion of their work, and begins a round if one is due. Returns when to go
        on.
        """
        topology = self._topology
        search = self._search
        if not topology.formed or self._peers.me in topology.former or not self._config.collect_after_ms:
            return inf
        if search.found.epoch != topology.epoch:  # The records may have other owners now.
            search.forget()
        if self._fields.row_keys and not self.suspended:
            self._fields.begin_some()
        writes = self._pace.begin_step()
        if writes and not self._was_sending:
            search.found.make_room(writes)
        search.step(may_search=not self.suspended)
        if self._round is not None:
            self._job.resume()
        elif self._now.now_ms >= self._next_round_ms() and not self.suspended:
            self._begin_round()
        self._was_sending = self._round is not None and self._round.is_sending
        due_ms = self._due_ms()
        self._pace.end_step(min(due_ms, search.next_page_ms))
        return due_ms

    def _next_round_ms(self) -> float:
        found = self._search.found
        if self._round is not None or not found.records:
            return inf
        return max(self._not_before_ms, SOON if found.room <= 0 else found.first_ms + ROUND_WAIT_MS)

    def _due_ms(self) -> float:
        if self.suspended:
            return min(self._job.due_ms, self._now.now_ms + CALM_MS)
        return SOON if self._fields.row_keys else min(self._job.due_ms, self._search.due_ms, self._next_round_ms())

    def _set_timer(self) -> None:
        self._job.timer.at(self._due_ms())

    # -- a round

    def _begin_round(self) -> None:
        """Starts a round with the records found so far, or postpones them if a member is away or this node cannot drop now."""
        assert self._round is None, "one round runs at a time"
        search = self._search
        store = self._store
        away = self._search.away
        if away or store.failed or store.overloaded or self._shared.keeps_records:
            search.note_postponed(len(search.found.records), away)
            search.forget()
            self._not_before_ms = self._now.now_ms + PAUSE_MS
        else:
            self._round = Round(self._shared, self._job, self._local, self._pace, search.take())
            self._job.run(self.rounds + self.failed, partial(self._run, self._round))

    def _run(self, round_: Round) -> None:
        search = self._search
        try:
            round_.run()
        except RoundFailed as failure:
            self.failed += 1
            members = failure.members & self._topology.members.keys() - {self._peers.me}
            search.note_postponed(len(search.taken.records), sorted(members))
            self._not_before_ms = self._now.now_ms + PAUSE_MS * self._rng.uniform(0.5, 1.5)
        else:
            self.rounds += 1
            self.collected += len(search.taken.records)
            search.note_postponed(0, [])
        search.give_back()
        self._round = None
