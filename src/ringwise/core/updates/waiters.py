"""Commands that wait until a key has a member, such as BLPOP (R14).

    their node: a line for each key ── Awaiting: the ticket of the first in the line ──▶ each owner (awaited_keys.py)
    the first one tries again       ◀── Wake ── the owner has stored members, and knows no node with an earlier ticket

A waiter holds no lease, and gets no member here: it runs its command again, as any client would. So no data depend on these
messages. Each second, a node sends an owner one digest of its lines. If the owner does not agree, the node tells them all again,
which makes up for lost messages and restarts.

A line is *quiet* when a command has waited in it for a while, and nobody has woken it. The next commands join it without a try,
and the owners are not told who comes and goes. They have a ticket that is too early, so they wake this node, which then tells
them the present one.

A reader of streams may wait behind `$`, their last ids. It joins their quiet lines, too, and asks each owner one question:
whether the streams still end where these lines wait. That is as good as a read of them all.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from math import inf
from typing import Protocol, TypeAlias

from msgspec import Struct

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.types.or_stream import is_for_all
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Awaiting, Line, NodeId, Wake
from ringwise.core.updates.awaited_keys import STIRRED, TELL_MS, AwaitedKeys, digest_of, send_lines

QUIET_MS = 500  # far longer than a Wake takes

Wanted: TypeAlias = tuple[int, bytes, str]  # slot, row key, and the role of the waiter


class Waiter(Protocol):
    """A blocked command, such as a BLPOP or an XREAD."""

    keys: list[bytes]
    has_tried: bool

    @property
    def bucket(self) -> Bucket: ...

    def roles(self) -> Sequence[str]:
        """Returns what the command waits for in each of its keys: the content type of a collection, or a description of the
        wanted entries of a stream (core/data/types/or_stream.py).
        """

    def wake(self) -> None:
        """Tells the command to try again, because one of its keys may have a member now."""


@dataclass(eq=False, slots=True)
class _Line:
    """This node's blocked commands that wait for the same thing in one key, in their order."""

    wanted: Wanted
    owners: Sequence[NodeId]
    told: Line  # the line as the owners last heard of it
    waiters: dict[Waiter, int] = field(default_factory=dict)  # with their tickets
    is_quiet: bool = False
    woken_ms: float = -1.0

    @property
    def truth(self) -> Line:
        return Line(*self.wanted, next(iter(self.waiters.values()), 0), len(self.waiters))


class _Place(Struct):
    ticket: int
    lines: list[_Line]
    since_ms: float


class _Question(Struct):
    """Asks the owners whether some streams have got no entries since their lines began to wait, for a new XREAD with `$`."""

    lines: list[_Line]
    then: Callable[[bool], None]
    until_ms: float
    owners: set[tuple[NodeId, ...]]  # the owners of each line
    agreed: set[NodeId] = set()


class Waiters:
    """Keeps the blocked commands of this node in lines, and tells the owners of the keys about these lines."""

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._places: dict[Waiter, _Place] = {}  # in the order of arrival
        self._lines: dict[Wanted, _Line] = {}
        self.untold: dict[_Line, None] = {}  # lines that have changed in this turn
        self._vacant: dict[_Line, float] = {}  # quiet lines without a waiter, and since when
        self._digests: dict[NodeId, int] = {}  # by owner: the digest of the lines that it was told
        self._asked: dict[NodeId, int] = {}  # by owner: the digest that it has not confirmed yet
        self._agreed: set[NodeId] = {self._peers.me}
        self._quiet_readers: dict[bytes, _Line] = {}  # by row key: a quiet line for all entries of its stream
        self._questions: dict[int, _Question] = {}
        self._epoch = 0
        self._review_ms = 0.0
        self._owned = AwaitedKeys(shared, self._wake)
        self.changed = self._owned.changed
        self.receive = self._owned.receive
        self._timer = shared.timers.add(self._review)
        self._turn.on(turn_end.WAITERS, self.seal)

    def add(self, waiter: Waiter, ticket: int = 0) -> None:
        lines = [self._lines.get(each) or self._open(each) for each in _wanted_by(waiter)]
        self._enter(waiter, lines, ticket)

    def add_if_quiet(self, waiter: Waiter) -> bool:
        """Adds a new command if the lines of all its keys are quiet, and returns whether it has. The command then need not try to
        run first, because the owners would have woken the lines after any change of those keys.
        """
        lines = []
        for wanted in _wanted_by(waiter):
            line = self._lines.get(wanted)
            if line is None or not line.is_quiet:
                return False
            lines.append(line)
        self._enter(waiter, lines, 0)
        return True

    def add_at_ends(self, waiter: Waiter, then: Callable[[list[str] | None], None]) -> bool:
        """Adds a new XREAD with the id `$` without first running it. Returns False, and adds nothing, unless each of its keys has
        a quiet line and the cluster has a single data centre.

        If the owners confirm that the streams still end where these lines wait, `then` later gets the command's `Waiter.roles`.
        Otherwise it gets None, and the command has to run after all.
        """
        heads = waiter.bucket.heads
        readers = self._quiet_readers
        lines = [line for key in waiter.keys if (line := readers.get(heads[len(key)] + key))]
        if len(set(lines)) < len(waiter.keys) or self._topology.spans_datacenters:
            return False

        def answered(is_right: bool) -> None:
            then([line.wanted[2] for line in lines] if is_right else None)

        self._enter(waiter, lines, 0)
        number = self._clock.issue()
        owners = {tuple(line.owners) for line in lines}
        self._questions[number] = _Question(lines, answered, self._now.now_ms + self._peers.hedge_ms(()), owners)
        self._timer.after(self._peers.hedge_ms(()))
        for owner in sorted({each for some in owners for each in some} - {self._peers.me}):
            self._peers.post_over_any_link(owner, Awaiting([], self._digests.get(owner, 0), number))
        return True

    def _take_answer(self, owner: NodeId, number: int, moved: list[bytes]) -> None:
        question = self._questions[number]
        row_keys = {*moved, *self._owned.moved()}
        question.agreed |= {owner, self._peers.me}
        if row_keys and any(line.wanted[1] in row_keys for line in question.lines):
            self._questions.pop(number).then(False)
        elif all(len(question.agreed.intersection(some)) > len(some) // 2 for some in question.owners):
            self._questions.pop(number).then(True)

    def _open(self, wanted: Wanted) -> _Line:
        is_live = wanted[1][:BUCKET_BYTES] in self._live
        line = _Line(wanted, self._topology.serving[wanted[0]] if is_live else (), Line(*wanted, 0, 0))
        return self._lines.setdefault(wanted, line)

    def _enter(self, waiter: Waiter, lines: list[_Line], ticket: int) -> None:
        ticket = ticket or self._clock.issue()
        self._places[waiter] = _Place(ticket, lines, self._now.now_ms)
        for line in lines:
            line.waiters[waiter] = ticket
            if line.is_quiet:
                self._vacant.pop(line, None)
            else:
                self._tell_later(line)

    def remove(self, waiter: Waiter) -> None:
        place = self._places.pop(waiter)
        now_ms = self._now.now_ms
        for line in place.lines:
            del line.waiters[waiter]
            if not line.is_quiet and line.woken_ms < place.since_ms <= now_ms - QUIET_MS and line not in self.untold:
                line.is_quiet = self._is_watched(line)
                if line.is_quiet and is_for_all(line.wanted[2]):
                    self._quiet_readers[line.wanted[1]] = line
            if not line.is_quiet:
                self._tell_later(line)
            elif not line.waiters:
                self._vacant[line] = now_ms

    def _is_watched(self, line: _Line) -> bool:
        """Returns whether a majority of the owners, and at least two, have confirmed that they know the line. One owner is not
        enough, because it might coordinate a plain SET of the key, and would then send no wake-up.
        """
        return len(self._agreed.intersection(line.owners)) > max(1, len(line.owners) // 2)

    def is_late(self, waiter: Waiter) -> bool:
        """Returns whether a new command has to queue, because earlier waiters will take all members of one of its keys here."""
        return bool(self._owned.heard) and any(self._owned.is_spoken_for(*each) for each in _wanted_by(waiter))

    # -- owners

    def woken(self, link: Link, message: Wake) -> None:
        if message.digest and self._asked.get(link.peer) == message.digest:
            del self._asked[link.peer]
            self._agreed.add(link.peer)
        if message.question in self._questions:
            self._take_answer(link.peer, message.question, message.moved)
        self._wake(message.lines)

    def _wake(self, woken: list[Line]) -> None:
        """Wakes commands in the lines that an owner has named in `woken`.

        A line's first command is woken only if it still has the named ticket, so duplicates have no effect. A line of XREADs
        is woken as a whole. The ticket STIRRED wakes the commands that have not tried to run yet.
        """
        for slot, row_key, role, ticket, _ in woken:
            if (line := self._lines.get((slot, row_key, role))) is None:
                continue
            self._end_quiet(line)
            if ticket == STIRRED:
                for waiter in [each for each in line.waiters if not each.has_tried]:
                    waiter.wake()
            elif is_for_all(role):
                for waiter in list(line.waiters):
                    waiter.wake()
            elif line.waiters and line.truth.ticket == ticket:
                next(iter(line.waiters)).wake()

    def _end_quiet(self, line: _Line) -> None:
        line.woken_ms = self._now.now_ms
        if line.is_quiet:
            line.is_quiet = False
            if self._quiet_readers.get(line.wanted[1]) is line:
                del self._quiet_readers[line.wanted[1]]
            self._vacant.pop(line, None)
            self._tell_later(line)

    def _tell_later(self, line: _Line) -> None:
        self.untold[line] = None
        self._turn.asked |= turn_end.WAITERS

    def _tell(self) -> None:
        by_owner: defaultdict[NodeId, list[Line]] = defaultdict(list)
        for line in self.untold:
            before = line.told
            line.told = line.truth
            difference = digest_of(before) ^ digest_of(line.told)
            for owner in line.owners:
                by_owner[owner].append(line.told)
                self._digests[owner] = self._digests.get(owner, 0) ^ difference
            if not line.waiters:
                del self._lines[line.wanted]
        self.untold.clear()
        self._digests.pop(self._peers.me, None)
        self._owned.note(self._peers.me, by_owner.pop(self._peers.me, []))
        send_lines(self._peers, by_owner, Awaiting)
        self._timer.at(self._review_ms)

    def _compare(self) -> None:
        """Sends each owner the digest of this node's lines for that owner's keys. An owner that has not confirmed the
        previous digest is first sent all these lines again.
        """
        self._digests = {owner: digest for owner, digest in self._digests.items() if digest}
        doubtful = self._asked.keys() & self._digests
        self._asked = dict(self._digests)
        if lost := self._agreed & doubtful:
            self._agreed -= lost
            for line in [each for each in self._lines.values() if each.is_quiet and not self._is_watched(each)]:
                self._end_quiet(line)
        for owner, digest in self._digests.items():
            if owner in doubtful and (owner in self._peers.links or owner in self._peers.incoming):
                lines = [line.told for line in self._lines.values() if owner in line.owners]
                send_lines(self._peers, {owner: lines}, Awaiting)
            self._peers.post_over_any_link(owner, Awaiting([], digest))

    # -- turns

    def seal(self) -> None:
        """At the end of a turn, tells the owners which lines have changed, and wakes the lines of this node's changed keys."""
        if self.untold:
            self._tell()
        if self.changed:
            self._owned.wake()

    def _review(self) -> float:
        for number, question in list(self._questions.items()):
            if question.until_ms <= self._now.now_ms or self._epoch != self._topology.epoch:
                self._questions.pop(number).then(False)
        if self._epoch != self._topology.epoch:
            self._epoch = self._topology.epoch
            self._line_up_anew()
        now_ms = self._now.now_ms
        if now_ms >= self._review_ms:
            self._review_ms = now_ms + TELL_MS
            for line in list(takewhile(lambda each: self._vacant[each] <= now_ms - TELL_MS, self._vacant)):
                self._end_quiet(line)
            self._compare()
        return min([self._review_ms if self._lines else inf, *(each.until_ms for each in self._questions.values())])

    def _line_up_anew(self) -> None:
        """Rebuilds all lines with the same tickets, because a new topology may have given keys other owners or row keys. The
        waiters of a dropped bucket are woken.
        """
        places = self._places
        self._places = {}
        for line in self._lines.values():
            line.waiters.clear()
            self._tell_later(line)
        self._vacant.clear()
        self._quiet_readers.clear()
        self._tell()
        for waiter, place in places.items():
            self.add(waiter, place.ticket)
        for waiter in [each for each in places if each.bucket.dropped]:
            waiter.wake()


def _wanted_by(waiter: Waiter) -> list[Wanted]:
    bucket = waiter.bucket
    pairs = dict.fromkeys(zip(waiter.keys, waiter.roles(), strict=True))
    return [(bucket.slot_of(key), bucket.heads[len(key)] + key, role) for key, role in pairs]
