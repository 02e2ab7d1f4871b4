"""Commands that wait until a key has a member, such as BLPOP (R14).

    their node: a line for each key ── Awaiting: the ticket of the first in the line ──▶ each owner of the key
    the first one tries again       ◀── Wake ── the owner has stored members, and knows no node with an earlier ticket

A waiter holds no reservation, and gets no member here: it runs its command again, as any client would. So no data depend on these
messages. Lines are told again each second, which makes up for lost messages, restarts and new owners.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from itertools import takewhile
from typing import NamedTuple, Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.or_map import KINDS, Kind
from ringwise.core.data.record import state_in_register
from ringwise.core.data.register import is_register
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Awaiting, Line, NodeId, Wake
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

TELL_MS = 1_000
FORGET_MS = 3 * TELL_MS
LINES_MAX = 500  # in a frame (B3)

Wanted: TypeAlias = tuple[int, bytes, str]  # slot, row key, and the content type of the collection


class Waiter(Protocol):
    keys: list[bytes]
    kind: Kind

    @property
    def bucket(self) -> Bucket: ...

    def wake(self) -> None:
        """One of its keys may have a member now."""


class _Heard(NamedTuple):
    line: Line
    at_ms: float


class Waiters(NodeProtocol):
    """The waiters of this node, and the lines of all nodes for the keys that it owns."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._tickets: dict[Waiter, tuple[int, list[Wanted]]] = {}  # in the order of arrival
        self._lines: dict[Wanted, dict[Waiter, int]] = {}
        self._told_ms: dict[Wanted, float] = {}  # the oldest first
        self.untold: dict[Wanted, None] = {}  # lines that have changed in this turn
        self._epoch = 0
        # By row key, then by node and content type; the key that was heard of last is the last.
        self._heard: dict[bytes, dict[tuple[NodeId, str], _Heard]] = {}
        self._journal.watched = self._heard
        self.changed = self._journal.changed  # of these keys, in this turn

    # -- on the node of the client

    def add(self, waiter: Waiter, ticket: int = 0) -> None:
        ticket, wanted = self._tickets[waiter] = ticket or self._clock.issue(), _wanted_by(waiter)
        for each in wanted:
            self._lines.setdefault(each, {})[waiter] = ticket
            self.untold[each] = None

    def remove(self, waiter: Waiter) -> None:
        for each in self._tickets.pop(waiter, (0, ()))[1]:
            del self._lines[each][waiter]
            self.untold[each] = None

    def is_late(self, waiter: Waiter) -> bool:
        """Whether this node owns a key of a newcomer, and all its members are for earlier waiters."""
        for slot, rkey, role in _wanted_by(waiter) if self._heard else ():
            earlier = sum(line.length for _, line in self._lines_for(rkey) if line.role == role)
            if earlier and 0 < self._count(self._store.find(slot, rkey) or b"", role) <= earlier:
                return True
        return False

    def woken(self, _link: Link | None, message: Wake) -> None:
        """Each owner sends it, so the later ones may name a ticket that was served already."""
        for line in message.lines:
            for waiter, ticket in self._lines.get((line.slot, line.rkey, line.role), {}).items():
                if ticket == line.ticket:
                    waiter.wake()
                break

    def _tell(self) -> None:
        by_owner: defaultdict[NodeId, list[Line]] = defaultdict(list)
        for wanted in self.untold:
            waiters = self._lines.get(wanted, {})
            self._told_ms.pop(wanted, None)
            if waiters:
                self._told_ms[wanted] = self._now.now_ms
            else:
                self._lines.pop(wanted, None)
            if wanted[1][:BUCKET_BYTES] in self._live:
                for owner in self._topology.serving[wanted[0]]:
                    by_owner[owner].append(Line(*wanted, next(iter(waiters.values()), 0), len(waiters)))
        self.untold.clear()
        self._note(self._peers.me, by_owner.pop(self._peers.me, []))
        self._send(by_owner, Awaiting)

    def _send(self, by_node: dict[NodeId, list[Line]], message: type[Awaiting | Wake]) -> None:
        for node, lines in by_node.items():
            for at in range(0, len(lines), LINES_MAX):
                self._peers.post_over_any_link(node, message(lines[at : at + LINES_MAX]))

    # -- on an owner

    def receive(self, link: Link, message: Awaiting) -> None:
        self._note(link.peer, message.lines)

    def _note(self, node: NodeId, lines: list[Line]) -> None:
        for line in lines:
            heard = self._heard.pop(line.rkey, {})
            heard.pop((node, line.role), None)
            if line.length and line.role in KINDS:
                heard[node, line.role] = _Heard(line, self._now.now_ms)
            if heard:
                self._heard[line.rkey] = heard
                self.changed[line.rkey] = None

    def _lines_for(self, rkey: bytes) -> list[tuple[NodeId, Line]]:
        """Of the nodes that are up."""
        old_ms, heard = self._now.now_ms - FORGET_MS, self._heard.get(rkey, {}).items()
        return [(node, line) for (node, _), (line, at_ms) in heard if at_ms > old_ms and self._peers.is_up(node)]

    def _count(self, record: bytes, role: str) -> int:
        state, wall_ms = state_in_register(record) if is_register(record) else record, self._now.wall_ms
        is_there = state and versions.allows_type(role, state, wall_ms)
        return versions.fields_in(KINDS[role], state, wall_ms).count if is_there else 0

    def _wake(self) -> None:
        by_node: defaultdict[NodeId, list[Line]] = defaultdict(list)
        changed = list(self.changed)
        self.changed.clear()
        for rkey in changed:
            lines = self._lines_for(rkey)
            if not lines or rkey[:BUCKET_BYTES] not in self._live:
                continue
            record = self._store.find(lines[0][1].slot, rkey)
            if record is None:  # if it cannot be loaded, the other owners wake, and this one tries again in a second
                self._loader.load(lines[0][1].slot, rkey, partial(self.changed.setdefault, rkey), lambda _error: None)
                continue
            roles = {role for role in {line.role for _, line in lines} if self._count(record, role)}
            if served := [(line.ticket, node, line) for node, line in lines if line.role in roles]:
                _, node, line = min(served)
                by_node[node].append(line)
        own = by_node.pop(self._peers.me, [])
        self._send(by_node, Wake)
        self.woken(None, Wake(own))

    # -- turns

    def seal(self) -> None:
        """Tells the owners of the lines that have changed, and wakes the first waiter of each key that has."""
        if self.untold:
            self._tell()
        if self.changed:
            self._wake()

    def tick(self) -> None:
        if self._epoch != self._topology.epoch:  # keys may have other owners, or other row keys
            self._epoch = self._topology.epoch
            for waiter, (ticket, _) in list(self._tickets.items()):
                self.remove(waiter)
                self.add(waiter, ticket)
            for waiter in [each for each in self._tickets if each.bucket.dropped]:
                waiter.wake()
        now_ms = self._now.now_ms
        if self._told_ms:
            for wanted, _ in takewhile(lambda item: item[1] <= now_ms - TELL_MS, self._told_ms.items()):
                self.untold[wanted] = None
        while self._heard and not self._lines_for(oldest := next(iter(self._heard))):
            del self._heard[oldest]


def _wanted_by(waiter: Waiter) -> list[Wanted]:
    bucket = waiter.bucket
    return [(bucket.slot_of(key), bucket.row_key(key), waiter.kind.entry) for key in dict.fromkeys(waiter.keys)]
