"""Refills the ranges of rows that this node has lost with a damaged block (S4).

    for each lost range, with one other owner after another:
        it lists its keys there, page by page ─▶ each one that is unknown here is fetched (core/store/record_loader.py)
    enough owners have listed ─▶ a key that none of them has is absent ─▶ the store ends the range

Enough owners meet each majority, so they know each key that a majority has acknowledged. Without them, as with N = 1, the range
stays lost until an operator gives it up. Copies of slots that this node does not store are not fetched.

The progress is not on disk. After a restart, another loss or a change of owners, the keys are listed again.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Protocol

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS, storage_key
from ringwise.core.errors import Failure
from ringwise.core.fibers import Work
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.anti_entropy import ANSWER_DEADLINES
from ringwise.core.repair.comparison import Comparison, DifferingKey
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.store.lost_range import LostRange
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON

LOADS_MAX = 32  # at once; each is a read of its own at other owners
RETRY_MS = 1_000.0


class _Source(NodeProtocol):
    """One other owner, which lists its keys of a lost range."""

    def __init__(self, shared: SharedState, responder: HashResponder, peer: NodeId, lost: LostRange) -> None:
        super().__init__(shared)
        self.comparison = Comparison(shared, responder, peer, self)
        self._peer = peer
        self._lost = lost
        wanted = self._topology.slots_where(lambda each: self._peers.me in each.writers and peer in each.serving)
        self._wanted = wanted.ljust(ALL_SLOTS, b"\0")
        self._unlisted: tuple[int, int] | None = lost.slots.start << POSITION_BITS, lost.slots.stop << POSITION_BITS
        self._keys: deque[DifferingKey] = deque()
        self._loading = 0
        self._retry_ms = 0.0

    @property
    def is_done(self) -> bool:
        return not (self._unlisted or self._keys or self._loading)

    def step(self) -> bool:
        """Returns False if it is done, or cannot go on at present."""
        link, now_ms = self._peers.links.get(self._peer), self._now.now_ms
        if self.is_done or link is None or not self._peers.is_up(self._peer) or now_ms < self._retry_ms:
            return False
        if self.comparison.question is not None:
            if now_ms - self.comparison.asked_ms > ANSWER_DEADLINES * self._config.request_timeout_ms:
                self._pause()
        elif self._keys:
            for _ in range(min(len(self._keys), LOADS_MAX - self._loading)):
                self._load(self._keys.popleft())
        elif self._unlisted and link.ready():
            self.comparison.compare_keys(link, *self._unlisted, self._wanted)
        return True

    def _load(self, key: DifferingKey) -> None:
        def ended(error: Failure | None = None) -> None:
            self._loading -= 1
            if error is not None:
                self._keys.append(key)
                self._pause()

        if self._store.find(key.slot, key.rkey) is None:
            self._loading += 1
            self._loader.load(key.slot, key.rkey, ended, ended)

    def _pause(self) -> None:
        self.comparison.cancel()
        self._retry_ms = self._now.now_ms + RETRY_MS

    def keys_compared(self, differing: list[DifferingKey], listed: int, rest: tuple[int, int] | None) -> None:
        self._keys += (key for key in differing if self._lost.covers(storage_key(key.slot, key.rkey)))
        self._unlisted = rest

    def not_compared(self, reason: int) -> None:
        self._pause()

    def hashes_compared(self, level: int, differing: list[int]) -> None:
        """It asks for no hashes."""

    def trees_lacking(self, slots: list[int]) -> None:
        """The lists of keys need no trees."""


class _RangeRefill(NodeProtocol):
    """The progress with one lost range."""

    def __init__(self, shared: SharedState, responder: HashResponder, lost: LostRange) -> None:
        super().__init__(shared)
        topology, me = self._topology, self._peers.me
        numbers = sorted(set(topology.owner_set[lost.slots.start : min(lost.slots.stop, topology.slots)]))
        self._sets = [topology.sets[number] for number in numbers if me in topology.sets[number].writers]
        peers = sorted({peer for each in self._sets for peer in each.serving} - {me})
        self.sources = {peer: _Source(shared, responder, peer, lost) for peer in peers}

    @property
    def is_done(self) -> bool:
        return all(map(self._is_listed, self._sets))

    def _is_listed(self, replicas: Replicas) -> bool:
        others = set(replicas.serving) - {self._peers.me}
        done = {peer for peer in others if self.sources[peer].is_done}

        def meet_each_majority(of: Replicas) -> bool:
            return len(set(of.owners) - done) < QUORUM.needed_writes(len(of.owners))

        local = self._topology.part(replicas, self._topology.datacenter)  # R10
        return meet_each_majority(replicas) and (meet_each_majority(local) or done == others)


class Votes(Protocol):
    """The acceptor's votes (consensus/acceptor.py) have no second copy, so it writes the lost ones again from memory."""

    @property
    def is_loaded(self) -> bool: ...
    def load(self) -> None: ...
    def when_loaded(self, then: Work, /) -> None: ...
    def log_lost_rows(self) -> None: ...


class Refill(NodeProtocol):
    """Refills all lost ranges of this node. One that has to wait does not hold up the others."""

    def __init__(self, shared: SharedState, responder: HashResponder, steps: Votes) -> None:
        super().__init__(shared)
        self._responder = responder
        self._steps = steps
        self._losses = self._store.losses
        self._ranges: dict[LostRange, _RangeRefill] = {}
        self._begun = 0, 0  # the number of the loss, and the epoch
        self.timer = self._timers.add(self._go_on)

    def _go_on(self) -> float:
        if not self._losses.to_refill or not self._topology.formed:
            return inf
        if self._begun != (self._losses.number, self._topology.epoch):
            self._begin()
        may_ask = not (self._store.failed or self._store.overloaded)
        for lost in list(self._losses.to_refill):
            if lost not in self._ranges:
                self._ranges[lost] = _RangeRefill(self._shared, self._responder, lost)
            if self._ranges[lost].is_done and self._steps.is_loaded:
                self._close(lost)
                self._losses.refilled(lost)
            elif may_ask:
                may_ask = not any(source.step() for source in self._ranges[lost].sources.values())
        self._steps.load()
        self._report()
        return self._now.now_ms + RETRY_MS if may_ask or self._store.failed else SOON

    def _begin(self) -> None:
        for lost in list(self._ranges):
            self._close(lost)
        if self._begun[0] != self._losses.number:
            self._loader.note_loss()
            self._steps.when_loaded(self._steps.log_lost_rows)
        self._begun = self._losses.number, self._topology.epoch

    def _close(self, lost: LostRange) -> None:
        for source in self._ranges.pop(lost).sources.values():
            source.comparison.cancel()

    def _report(self) -> None:
        if slots := sum(len(lost.slots) for lost in self._ranges):
            self._conditions.set(
                "records_lost",
                f"this node has lost records in {slots:,} of its slots with a damaged block, and needs the other owners for them",
                "start all members that are down, and it heals by itself. If no other node has these keys, restore a backup, "
                "or go on without them: stop this node, and run 'ringwise recover --data-dir' with its directory",
                severe=True,
            )
        else:
            self._conditions.clear("records_lost")
