"""Decides which buckets have key events: those whose events somebody may hear (R13). The others pay nothing for the setting.

    a subscription that may match, or a peer whose subscriptions are unknown ─▶ at once, the bucket has events
    none for a while ─▶ it is *ending*: only a key with forwarded changes goes to its first owner ─▶ none is left: no events

Changes that began without events must not take effect after a subscription was confirmed. So the broker waits for them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.events.setting import published_by
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.pubsub.broker import Broker
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.timers import SOON
from ringwise.core.tombstones.quiescence import GENERATIONS
from ringwise.core.updates.updates import Updates

LINGER_MS = 10_000.0  # subscribers that reconnect, or come and go, do not switch it each time
REVIEW_MS = 250.0


class Audience:
    """Switches the key events of each bucket on and off, by setting its `has_events`, and calls `changed` after each switch."""

    def __init__(
        self, shared: SharedState, broker: Broker, forwarding: Forwarding, updates: Updates, changed: Callable[[], None]
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._loader = shared.loader
        self.ending: set[Bucket] = set()
        self.last_load = 0  # the number of the last load from disk that began before a bucket got events
        self._broker = broker
        self._forwarding = forwarding
        self._updates = updates
        self._changed = changed
        self._is_set = bool(published_by(self._topology.document))
        self._unheard_ms: dict[Bucket, float] = {}  # since when nobody has heard each bucket's events
        self._earlier_changes: Iterator[bool] = iter(())
        for bucket in self._buckets:  # a node that starts knows no subscription yet
            bucket.has_events = self._is_set
        broker.subscriptions.on_listener = self._add_heard
        self._hold_timer = shared.timers.add(self._hold_broker)
        self._review_ms = 0.0
        self._reviewed = -1, 0  # the changes of the subscriptions, and the epoch
        shared.timers.add(self._review, broker.subscriptions.changed)

    def apply_topology(self, change: TopologyChange) -> None:
        self._is_set = bool(published_by(self._topology.document))
        if self._is_set:
            self._broker.meet_members()
            self._add_heard()
        else:
            self._end([bucket for bucket in self._buckets if bucket.has_events])

    def _add_heard(self) -> None:
        """Switches events on for each bucket that may now have a subscriber. The broker then confirms no subscription until
        the writes that began without events have ended.
        """
        silent = [each for each in self._buckets if not each.has_events or each in self.ending] if self._is_set else []
        if not (heard := [bucket for bucket in silent if self._broker.may_hear(bucket.label)]):
            return
        for bucket in heard:
            bucket.has_events = True
            bucket.events_since_ms = self._now.certain_ms
            self._unheard_ms.pop(bucket, None)
        self.ending.difference_update(heard)
        self.last_load = self._loader.last_load
        if any(self._broker.subscriptions.may_hear(bucket.label) for bucket in heard):
            self._earlier_changes = self._wait_for_changes()
            self._hold_timer.run()
        self._changed()

    def _wait_for_changes(self) -> Iterator[bool]:
        """Yields True as long as writes that began without events, or work that they cause, may be under way.

        It gives up after half a request timeout, because peers wait meanwhile for this node to confirm their subscriptions.
        """
        since_ms = self._now.now_ms
        for _ in range(GENERATIONS):
            request = self._peers.last_id
            load = self._loader.last_load
            while self._now.now_ms < since_ms + self._peers.timeout_ms / 2 and (
                self._peers.has_pending(request)
                or self._loader.has_pending(load)
                or self._updates.leaseholder.has_step_from(since_ms)
            ):
                yield True

    def _hold_broker(self) -> float:
        self._broker.hold(is_held := next(self._earlier_changes, False))
        return SOON if is_held else inf

    def _review(self) -> float:
        """Switches events off for the buckets that nobody has heard for a while. Returns when to run again. It examines every
        bucket, so it runs at most every REVIEW_MS.
        """
        if not self._is_set:
            return inf
        state = self._broker.subscriptions.changed.count, self._topology.epoch
        if self._reviewed == state and not self._unheard_ms:
            return inf
        if self._now.now_ms < self._review_ms:
            return self._review_ms
        self._reviewed = state
        self._review_ms = self._now.now_ms + REVIEW_MS
        self._broker.meet_members()
        now_ms = self._now.now_ms
        before = self._unheard_ms
        unheard = [each for each in self._buckets if each.has_events and not self._broker.may_hear(each.label)]
        self._unheard_ms = since_ms = {bucket: before.get(bucket, now_ms) for bucket in unheard}
        self.ending = {bucket for bucket in unheard if now_ms >= since_ms[bucket] + LINGER_MS}
        # For a request timeout, a weak read still asks the owner that has coordinated a change.
        due = [bucket for bucket in unheard if now_ms >= since_ms[bucket] + LINGER_MS + self._peers.timeout_ms]
        self._end([bucket for bucket in due if not self._forwarding.has_own_keys(bucket)])
        return min(since_ms.values(), default=inf) + LINGER_MS

    def _end(self, buckets: list[Bucket]) -> None:
        for bucket in buckets:
            bucket.has_events = False
        if buckets:
            self._changed()
