"""Admission control (B7): work waits before it begins, where waiting costs nothing, and what has begun is finished.

Conflicts and retries grow with the work that is under way. So a connection, or an HTTP request, needs one of the node's *permits*
while its commands run. It waits for one at its own node, and holds no lock or fiber meanwhile. Frames of peers never wait here.

    under way + those of its kind + those on its key < permits  ─▶ it begins
    otherwise                                                  ─▶ it waits ─▶ its client has left long ago ─▶ it is dropped

So one kind of command takes at most half of the permits, and one key a third. The number of permits follows the time that
requests take, as a congestion window does.

It also watches whether the clients of these requests wait for their replies (patience.py).

On an idle node, requests wait for a disk or for another node, and a request is *late* after half a request timeout. On a busy
node, twice as many permits get half the time, so 50 permits get a fifth of the timeout. In both cases, a request also gets the
time of four round trips to the farthest data centre.

Invariant: only a request whose client has closed its connection is dropped.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import NamedTuple, Protocol, TypeAlias

from ringwise.server.connection.patience import WAITING_MS, Patience
from ringwise.server.node_interface import Node
from ringwise.wire.resp import Request

Label: TypeAlias = tuple[str, bytes]  # It is the kind of a request, and its key or script.

PERMITS_MIN = 20
PERMITS_AT_REST = 48
KIND_PERMITS_MIN = 4  # A kind of command gets so many even if others hold all permits.
# Requests may take so many request timeouts before permits are taken away. On a busy node, that holds for the fewest permits, and
# twice as many get half of the time. On an idle one, requests wait for a distant owner or a disk, so that more do no harm.
TIMELY_TIMEOUTS = 0.5
ROUND_TRIPS = 4  # A request gets time for so many round trips to the farthest data centre, too.
# A node is busy if its event loop works for this share of the time. It is low, because the owners may be busier than this node.
BUSY_LOAD = 0.25
ADJUST_MS = 50
GROWTH_MAX, SHRINKAGE = 1.25, 0.8  # These are the factors of one adjustment.
PROBE_PERMITS = 8  # An idle node adds so many if nothing ends, because the waiting requests may not need what is stuck.
LOAN_TIMEOUTS = 0.25
# When a request whose client has left has waited for the first number of request timeouts, the newest go first. After the second,
# it is dropped. That is longer than the wait for a lost owner, so only an overloaded node drops the writes of a client that
# closes at once.
NEWEST_FIRST_TIMEOUTS = 0.5
DROP_TIMEOUTS = 1.5
DROPS_MAX = 256  # One adjustment drops at most so many, which takes a few milliseconds.
OLDEST_EVERY = 32  # While the newest requests come first, one permit in so many goes to the oldest.
SHEDDING_SHOWN_MS = 30_000  # The condition outlasts the last drop, so that a scrape or an operator sees it.


class Work(Protocol):
    """Describes the commands that a connection or an HTTP request runs under its permit."""

    @property
    def began_ms(self) -> float: ...

    @property
    def requests(self) -> Sequence[Request] | None:
        """Returns the commands that the connection has begun under its permit, or None if it has begun none yet."""


class Applicant(Protocol):
    """A connection or an HTTP request that needs a permit before its commands run."""

    @property
    def patience(self) -> Patience: ...

    def label(self) -> Label:
        """Returns the kind of command and the key of the request that the applicant runs, or is about to run."""

    def admit(self) -> None:
        """Tells the waiting applicant that it has its permit. It must begin its work in a later turn."""

    def drop(self) -> None:
        """Tells the waiting applicant that it gets no permit, because its client has left."""


class _Admitted(NamedTuple):
    began_ms: float
    requests: None = None


class _Waiting(NamedTuple):
    label: Label
    since_ms: float


class AdmissionControl:
    """The permits of one node. An applicant that has a permit is a *holder*. Under load, the permits are counted by kind of
    command and by key (`is_counting`).

    While fewer than `uncounted_max` permits are taken, any request would pass. An applicant may then call `begin` without
    `enter`, and later `leave_uncounted` unless the node is counting by then.
    """

    __slots__ = (
        "_abandoned",
        "_adjusts",
        "_admitted_total",
        "_labels",
        "_late_ends",
        "_lent_until_ms",
        "_newest_first_until_ms",
        "_node",
        "_now",
        "_of_kind",
        "_on_key",
        "_queues",
        "_shedding_until_ms",
        "_timely_ends",
        "_timely_ms",
        "_timeout_ms",
        "_watched_until_ms",
        "begin",
        "dropped_total",
        "holders",
        "is_counting",
        "permits",
        "uncounted_max",
        "waiting",
    )

    def __init__(self, node: Node) -> None:
        self._node = node
        self._now = node.now
        self._timeout_ms = node.config.request_timeout_ms
        self.permits = PERMITS_AT_REST
        self.holders: dict[Applicant, Work] = {}
        # `begin` records the work that an applicant begins under its permit. While permits are not counted, it also gives the
        # applicant the permit. It runs for each request, and the method of a dictionary costs less than one in Python.
        self.begin: Callable[[Applicant, Work], None] = self.holders.__setitem__
        self.is_counting = False
        self.uncounted_max = self.permits // 3
        self._labels: dict[Applicant, Label] = {}  # While it counts, each holder has its kind and key here.
        self._of_kind: dict[str, int] = {}
        self._on_key: dict[bytes, int] = {}
        self._lent_until_ms: dict[Applicant, float] = {}
        self.waiting: dict[Applicant, _Waiting] = {}
        self._queues: dict[str, OrderedDict[bytes, OrderedDict[Applicant, None]]] = {}  # by kind and key
        self._abandoned: dict[Applicant, None] = {}  # They wait, although their clients have left.
        self._newest_first_until_ms = 0.0
        self._shedding_until_ms = 0.0
        self._timely_ms = TIMELY_TIMEOUTS * self._timeout_ms
        self._timely_ends = self._late_ends = 0  # So many holders have ended since the last adjustment.
        self._adjusts = False
        self.dropped_total = 0
        self._admitted_total = 0
        self._watched_until_ms = 0.0  # The requests that wait since an earlier time need no second check.
        node.peers.timers.add(self._watch_clients)

    def enter(self, applicant: Applicant) -> bool:
        """Gives the applicant a permit and returns True, or queues it for a later `admit` or `drop` and returns False."""
        if len(self.holders) < self.uncounted_max:
            self.holders[applicant] = _Admitted(self._now.now_ms)
            return True
        if not self.is_counting:
            self._begin_counting()
        kind, key = label = applicant.label()
        if self._has_room(kind, key):
            self._give_permit(applicant, label)
            return True
        self.waiting[applicant] = _Waiting(label, self._now.now_ms)
        keys = self._queues.setdefault(kind, OrderedDict())
        keys.setdefault(key, OrderedDict())[applicant] = None
        if self._now.now_ms < self._newest_first_until_ms:
            keys.move_to_end(key)
        return False

    def leave_uncounted(self, applicant: Applicant) -> None:
        """Takes back the applicant's permit, if any. This quick form of `leave` is valid only while `is_counting` is False."""
        # hot path
        try:  # noqa: SIM105 - faster than `pop` or `suppress`
            del self.holders[applicant]
        except KeyError:
            pass

    def leave(self, applicant: Applicant) -> None:
        """Takes back the applicant's permit, if it has one, and admits waiting applicants."""
        was_lent = self._lent_until_ms.pop(applicant, None) is not None
        if (work := self.holders.pop(applicant, None)) is not None and self.is_counting:
            kind, key = self._labels.pop(applicant)
            _count_down(self._of_kind, kind)
            _count_down(self._on_key, key)
            if self._now.now_ms - work.began_ms <= self._timely_ms:
                self._timely_ends += 1
            elif not was_lent:
                self._late_ends += 1
            self._admit_waiting()

    def lend(self, applicant: Applicant) -> None:
        """Takes the permit back after `LOAN_TIMEOUTS` request timeouts. This is for a holder that may never call `leave`."""
        if applicant in self.holders:
            self._lent_until_ms.setdefault(applicant, self._now.now_ms + LOAN_TIMEOUTS * self._timeout_ms)
            self._adjust_later()

    def end_loan(self, applicant: Applicant) -> bool:
        """Cancels the time limit that `lend` has set, and returns whether there was one."""
        return self._lent_until_ms.pop(applicant, None) is not None

    @property
    def is_busy(self) -> bool:
        return self._node.store.budget.load > BUSY_LOAD

    def note_hang_up(self, applicant: Applicant) -> None:
        """Notes that the client of a waiting applicant has closed its connection, so that it may be dropped later."""
        if applicant in self.waiting:
            self._abandoned[applicant] = None
            self._prefer_newest_after(applicant)

    def withdraw(self, applicant: Applicant) -> None:
        """Removes a waiting applicant that can no longer run, and counts it as dropped."""
        if applicant in self.waiting:
            self._dequeue(applicant)
            self._count_drop()

    def _watch_clients(self) -> float:
        """Lets each request check whether its client still waits. This timer always runs, so that no request needs its own."""
        for holder, work in self.holders.items():
            holder.patience.watch(work.began_ms)
        for applicant, waiting in reversed(self.waiting.items()):
            if waiting.since_ms < self._watched_until_ms:
                break
            applicant.patience.watch(waiting.since_ms)
        self._watched_until_ms = self._now.now_ms - WAITING_MS
        return self._now.now_ms + WAITING_MS

    def _has_room(self, kind: str, key: bytes | None = None) -> bool:
        """Returns whether a request of this kind on this key may get a permit now. None stands for a key that no holder uses."""
        of_kind = self._of_kind.get(kind, 0)
        on_key = 0 if key is None else self._on_key.get(key, 0)
        return of_kind < KIND_PERMITS_MIN or len(self.holders) + of_kind + on_key < self.permits

    def _begin_counting(self) -> None:
        self.is_counting = True
        self.uncounted_max = 0
        for holder in self.holders:
            self._count(holder, holder.label())
        self._adjust_later()

    def _count(self, holder: Applicant, label: Label) -> None:
        kind, key = self._labels[holder] = label
        self._of_kind[kind] = self._of_kind.get(kind, 0) + 1
        self._on_key[key] = self._on_key.get(key, 0) + 1

    def _give_permit(self, applicant: Applicant, label: Label) -> None:
        self.holders[applicant] = _Admitted(self._now.now_ms)
        self._count(applicant, label)

    def _admit_waiting(self) -> None:
        """Gives permits to waiting applicants while there is room, first to the kind of command that holds the fewest."""
        for kind in sorted(self._queues, key=lambda each: self._of_kind.get(each, 0)):
            while (applicant := self._next_of(kind)) is not None:
                self._admitted_total += 1
                self._give_permit(applicant, self._dequeue(applicant))
                applicant.admit()

    def _next_of(self, kind: str) -> Applicant | None:
        """Returns the next waiting applicant with this kind of command that may get a permit, or None.

        The keys are served round-robin, and the oldest request of a key goes first. While clients are giving up, the newest
        request usually goes first instead.
        """
        if kind not in self._queues or not self._has_room(kind):
            return None
        keys = self._queues[kind]
        is_newest = self._now.now_ms < self._newest_first_until_ms and self._admitted_total % OLDEST_EVERY
        for key in reversed(keys) if is_newest else keys:
            if self._has_room(kind, key):
                applicant = next(reversed(keys[key]) if is_newest else iter(keys[key]))
                keys.move_to_end(key, last=not is_newest)
                return applicant
        return None

    def _dequeue(self, applicant: Applicant) -> Label:
        kind, key = label = self.waiting.pop(applicant).label
        self._abandoned.pop(applicant, None)
        keys = self._queues[kind]
        del keys[key][applicant]
        if not keys[key]:
            del keys[key]
        if not keys:
            del self._queues[kind]
        return label

    def _has_waited(self, applicant: Applicant, timeouts: float = DROP_TIMEOUTS) -> bool:
        return self._now.now_ms - self.waiting[applicant].since_ms >= timeouts * self._timeout_ms

    def _prefer_newest_after(self, abandoned: Applicant) -> None:
        """Lets the newest requests go first for a while, if the `abandoned` applicant had waited long before its client left.
        The clients of the other old requests are then likely to leave, too.
        """
        if self._has_waited(abandoned, NEWEST_FIRST_TIMEOUTS):
            self._newest_first_until_ms = self._now.now_ms + self._timeout_ms

    def _count_drop(self) -> None:
        self.dropped_total += 1
        self._newest_first_until_ms = self._now.now_ms + self._timeout_ms
        self._shedding_until_ms = self._now.now_ms + SHEDDING_SHOWN_MS
        self._node.conditions.set(
            "shedding_load",
            "it gets more requests than it can serve, and drops those whose clients have stopped waiting",
            "send fewer requests, or add nodes; 'ringwise hot' shows the busiest keys",
        )

    def _adjust_later(self) -> None:
        if not self._adjusts:
            self._adjusts = True
            self._node.after(ADJUST_MS, self._adjust)

    def _adjust(self) -> None:
        """Drops abandoned requests, ends loans and fits the permits to the load, every `ADJUST_MS` until the node is at rest."""
        now_ms = self._now.now_ms
        self._adjusts = False
        if self._abandoned:
            self._prefer_newest_after(next(iter(self._abandoned)))
        for applicant in [*takewhile(self._has_waited, islice(self._abandoned, DROPS_MAX))]:
            self._dequeue(applicant)
            self._count_drop()
            applicant.drop()
        for holder in [each for each, until_ms in self._lent_until_ms.items() if until_ms <= now_ms]:
            self.leave(holder)
        self._resize()
        self._admit_waiting()
        if not self.waiting and 3 * len(self.holders) < self.permits:
            self.is_counting = False
            self._labels = {}
            self._of_kind = {}
            self._on_key = {}
        self.uncounted_max = 0 if self.is_counting else self.permits // 3
        if self._shedding_until_ms and self._shedding_until_ms <= now_ms:
            self._shedding_until_ms = 0.0
            self._node.conditions.clear("shedding_load")
        is_at_rest = not self.is_counting and self.permits == PERMITS_AT_REST
        if not is_at_rest or self._lent_until_ms or self._shedding_until_ms:
            self._adjust_later()

    def _resize(self) -> None:
        """Adjusts the number of permits. It falls while most holders are late, and rises while permits are scarce and holders
        finish in time. Holders that never finish do not lower it, because they wait for something that other requests may not
        need.
        """
        is_busy = self.is_busy
        taken = len(self.holders)
        round_trips_ms = (self._node.peers.round_trips_ms.get(each, 0.0) for each in self._node.topology.distant)
        self._timely_ms = TIMELY_TIMEOUTS * self._timeout_ms * (PERMITS_MIN / self.permits if is_busy else 1)
        self._timely_ms += ROUND_TRIPS * max(round_trips_ms, default=0.0)
        late = sum(self._now.now_ms - work.began_ms > self._timely_ms for work in self.holders.values())
        is_late = 2 * late + self._late_ends >= taken
        if is_late and self._late_ends:
            self.permits = max(PERMITS_MIN, int(SHRINKAGE * self.permits), self._permits_beside_busiest_key())
        elif self.waiting and not (is_busy or self._timely_ends or self._late_ends):
            self.permits += PROBE_PERMITS
        elif self.is_counting:
            growth = 0 if is_late and is_busy else self._timely_ends
            self.permits = min(self.permits + growth, int(GROWTH_MAX * self.permits))
        elif self.permits < PERMITS_AT_REST:
            self.permits += 1
        elif 6 * taken < self.permits:
            self.permits = max(PERMITS_AT_REST, self.permits - 1 - self.permits // 16)
        self._timely_ends = self._late_ends = 0

    def _permits_beside_busiest_key(self) -> int:
        """Returns a lower bound for the number of permits, so that two requests on other keys can still begin while the
        busiest key keeps its holders.
        """
        return min(self.permits, 2 * max(self._on_key.values(), default=0) + 3)


def _count_down[Counted](counts: dict[Counted, int], name: Counted) -> None:
    if count := counts.pop(name) - 1:
        counts[name] = count
