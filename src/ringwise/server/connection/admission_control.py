"""Admission control (B7): work waits before it begins, where waiting costs nothing, and what has begun is finished.

Conflicts and retries grow with the work that is under way. So a connection, or an HTTP request, needs one of the node's *permits*
while its commands run. It waits for one at its own node, and holds no lock or fiber meanwhile. Frames of peers never wait here.

    under way + those of its kind + those on its key < permits  ─▶ it begins
    otherwise                                                  ─▶ it waits ─▶ its client has left long ago ─▶ it is dropped

So one kind of command takes at most half of the permits, and one key a third. The number of permits follows the time that
requests take, as a congestion window does.

It also watches whether the clients of these requests wait for their replies (patience.py).

On an idle node, requests wait for a disk or for another node, and a request is *late* after half a request timeout. On a busy
node, twice as many permits get half the time, so 50 permits get a tenth of the timeout. In both cases, a request also gets the
time of four round trips to the farthest data centre.

Invariant: only a request whose client has closed its connection is dropped.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from itertools import islice, takewhile
from typing import NamedTuple, Protocol, TypeAlias, TypeVar

from ringwise.server.connection.patience import WAITING_MS, Patience
from ringwise.server.node_interface import Node
from ringwise.wire.resp import Request

Counted = TypeVar("Counted")
Label: TypeAlias = tuple[str, bytes]  # It is the kind of a request, and its key or script.

PERMITS_MIN, PERMITS_AT_REST = 10, 48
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
NEWEST_FIRST_TIMEOUTS, DROP_TIMEOUTS = 0.5, 1.5
DROPS_MAX = 256  # One adjustment drops at most so many, which takes a few milliseconds.
OLDEST_EVERY = 32  # While the newest requests come first, one permit in so many goes to the oldest.
SHEDDING_SHOWN_MS = 30_000  # The condition outlasts the last drop, so that a scrape or an operator sees it.


class Work(Protocol):
    @property
    def began_ms(self) -> float: ...

    @property
    def requests(self) -> Sequence[Request] | None:
        """Returns the commands of a connection, or None if it has begun none with this permit."""


class Applicant(Protocol):
    @property
    def patience(self) -> Patience: ...

    def label(self) -> Label:
        """Describes what it runs, or is about to run."""

    def admit(self) -> None:
        """Gives it the permit for which it has waited. Its work has to begin in a later turn."""

    def drop(self) -> None:
        """Ends its wait without a permit, because its client has left."""


class _Admitted(NamedTuple):
    began_ms: float
    requests: None = None


class _Waiting(NamedTuple):
    label: Label
    since_ms: float


class AdmissionControl:
    """Has the permits of one node.

    While fewer than `uncounted_max` are taken, any request would pass. It may then `begin` without `enter`, and call
    `leave_uncounted` unless the node `is_counting` by then.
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
        self.is_counting = False
        self.uncounted_max = self.permits // 3
        self._labels: dict[Applicant, Label] = {}  # While it counts, each holder has its kind and key here.
        self._of_kind: dict[str, int] = {}
        self._on_key: dict[bytes, int] = {}
        self._lent_until_ms: dict[Applicant, float] = {}
        self.waiting: dict[Applicant, _Waiting] = {}
        self._queues: dict[str, OrderedDict[bytes, OrderedDict[Applicant, None]]] = {}  # by kind and key
        self._abandoned: dict[Applicant, None] = {}  # They wait, although their clients have left.
        self._newest_first_until_ms = self._shedding_until_ms = 0.0
        self._timely_ms = TIMELY_TIMEOUTS * self._timeout_ms
        self._timely_ends = self._late_ends = 0  # So many holders have ended since the last adjustment.
        self._adjusts = False
        self.dropped_total = self._admitted_total = 0
        self._watched_until_ms = 0.0  # The requests that wait since an earlier time need no second look.
        node.peers.timers.add(self._watch_clients)

    def enter(self, applicant: Applicant) -> bool:
        """Returns whether it has got a permit. If not, it waits for `admit` or `drop`."""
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

    def begin(self, applicant: Applicant, work: Work) -> None:
        """Notes the work of an applicant that has a permit, or gives it one while they are not counted."""
        # hot path
        self.holders[applicant] = work

    def leave_uncounted(self, applicant: Applicant) -> None:
        """Takes its permit back, if it has one, while they are not counted."""
        # hot path
        try:  # noqa: SIM105 - faster than `pop` or `suppress`
            del self.holders[applicant]
        except KeyError:
            pass

    def leave(self, applicant: Applicant) -> None:
        """Takes its permit back, if it has one."""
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
        """Lets a holder keep its permit for a while, although it may never `leave`."""
        if applicant in self.holders:
            self._lent_until_ms.setdefault(applicant, self._now.now_ms + LOAN_TIMEOUTS * self._timeout_ms)
            self._adjust_later()

    def end_loan(self, applicant: Applicant) -> bool:
        """Returns whether a permit was lent to it. It keeps that one until it leaves."""
        return self._lent_until_ms.pop(applicant, None) is not None

    @property
    def is_busy(self) -> bool:
        return self._node.store.budget.load > BUSY_LOAD

    def note_hang_up(self, applicant: Applicant) -> None:
        """Notes that the client of a request has closed its connection, if that request waits."""
        if applicant in self.waiting:
            self._abandoned[applicant] = None
            self._prefer_newest_after(applicant)

    def withdraw(self, applicant: Applicant) -> None:
        """Forgets a request that can no longer run, if it waits."""
        if applicant in self.waiting:
            self._dequeue(applicant)
            self._count_drop()

    def _watch_clients(self) -> float:
        """Runs all the time, so that no request has to set a timer."""
        for holder, work in self.holders.items():
            holder.patience.watch(work.began_ms)
        for applicant, waiting in reversed(self.waiting.items()):
            if waiting.since_ms < self._watched_until_ms:
                break
            applicant.patience.watch(waiting.since_ms)
        self._watched_until_ms = self._now.now_ms - WAITING_MS
        return self._now.now_ms + WAITING_MS

    def _has_room(self, kind: str, key: bytes | None = None) -> bool:
        """Without a key, it returns whether there is room for any."""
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
        """The kind with the fewest permits chooses first."""
        for kind in sorted(self._queues, key=lambda each: self._of_kind.get(each, 0)):
            while (applicant := self._next_of(kind)) is not None:
                self._admitted_total += 1
                self._give_permit(applicant, self._dequeue(applicant))
                applicant.admit()

    def _next_of(self, kind: str) -> Applicant | None:
        """Returns a request that has room. Keys take turns."""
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
        """If clients leave after a long wait, the other old requests are likely to be in vain, too."""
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
        if self.is_counting or self.permits != PERMITS_AT_REST or self._lent_until_ms or self._shedding_until_ms:
            self._adjust_later()

    def _resize(self) -> None:
        """Takes permits away while most holders are late, and adds some while they are short and holders end in time.

        Holders that never end take nothing away, because they wait for something that others may not need.
        """
        is_busy = self.is_busy
        taken = len(self.holders)
        round_trips_ms = (self._node.peers.round_trips_ms.get(each, 0.0) for each in self._node.topology.distant)
        self._timely_ms = TIMELY_TIMEOUTS * self._timeout_ms * (PERMITS_MIN / self.permits if is_busy else 1)
        self._timely_ms += ROUND_TRIPS * max(round_trips_ms, default=0.0)
        late = sum(self._now.now_ms - work.began_ms > self._timely_ms for work in self.holders.values())
        is_late = 2 * late + self._late_ends >= taken
        if is_late and self._late_ends:
            self.permits = max(PERMITS_MIN, int(SHRINKAGE * self.permits))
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


def _count_down(counts: dict[Counted, int], name: Counted) -> None:
    if count := counts.pop(name) - 1:
        counts[name] = count
