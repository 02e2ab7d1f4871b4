"""An owner's side of blocked commands (R14): when it has stored something in a key that they wait for, it wakes their nodes.

A *line* is the queue of one node's commands that wait for the same thing in one key. waiters.py has the other side, and the
messages. A line counts for some seconds after its node has reported it, or after its node and this owner have agreed on the
digest of all their lines. Its *ticket* is the stamp at which its first command arrived.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from ringwise.core import turn_end
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import expiries, reading
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.merging.linearizable import needs_settling
from ringwise.core.data.record import state_of
from ringwise.core.data.types import or_stream
from ringwise.core.data.types.or_map import KINDS
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Awaiting, Line, NodeId, Wake
from ringwise.core.peers.requests import Peers

TELL_MS = 1_000
FORGET_MS = 3 * TELL_MS + TELL_MS // 2  # a node tells its lines again two periods after the last agreement
LINES_MAX = 500  # in a frame (B3)
STIRRED = 0  # as the ticket of a Wake: the key has no members, but a command would not simply find it absent


def digest_of(line: Line) -> int:
    """Returns the hash of a line, which is 0 for one without commands. The hashes of several lines are combined by XOR."""
    return line.length and xxh3_64_intdigest(
        b"%b %d %d %b" % (line.role.encode(), line.ticket, line.length, line.row_key)
    )


def send_lines(peers: Peers, by_node: dict[NodeId, list[Line]], message: type[Awaiting | Wake]) -> None:
    for node, lines in by_node.items():
        for at in range(0, len(lines), LINES_MAX):
            peers.post_over_any_link(node, message(lines[at : at + LINES_MAX]))


class _Heard(NamedTuple):
    line: Line
    at_ms: float


class AwaitedKeys:
    """The lines that wait for keys of this owner. `wake_own` wakes those of this node."""

    def __init__(self, shared: SharedState, wake_own: Callable[[list[Line]], None]) -> None:
        self._peers = shared.peers
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._turn = shared.turn
        self._loader = shared.loader
        self._wake_own = wake_own
        self.heard: dict[bytes, dict[tuple[NodeId, str], _Heard]] = {}  # by row key, then by node and content type
        shared.journal.watched = self.heard
        self.changed = shared.journal.changed  # the awaited keys that have changed in this turn
        # The keys that were not absent when last checked. Their Wake is repeated, because it may have been lost.
        self._unsettled: dict[bytes, None] = {}
        # By row key: the time from which a stream no longer ends at the id behind which all its readers wait.
        self._moves_ms: dict[bytes, int] = {}
        self._digests: dict[NodeId, int] = {}  # of the lines of each node
        self._agreed_ms: dict[NodeId, float] = {self._peers.me: inf}
        self._review_ms = 0.0
        self._timer = shared.timers.add(self._review)

    def receive(self, link: Link, message: Awaiting) -> None:
        self.note(link.peer, message.lines)
        if message.digest and message.digest == self._digests.get(link.peer):
            self._agreed_ms[link.peer] = self._now.now_ms
            moved = self.moved() if message.question else []
            if len(moved) <= LINES_MAX:
                self._peers.post_over_any_link(link.peer, Wake([], message.digest, message.question, moved))

    def moved(self) -> list[bytes]:
        """Returns the row keys of the streams whose last id may have changed since their readers began to wait. On such a stream,
        a new XREAD with `$` cannot simply wait for the same id as those readers.
        """
        return [*self.changed, *(row_key for row_key, at_ms in self._moves_ms.items() if at_ms <= self._now.wall_ms)]

    def note(self, node: NodeId, lines: list[Line]) -> None:
        for line in lines:
            self._forget(node, line)
            if line.length and (line.role in KINDS or line.role.startswith(or_stream.ROW)):
                self.heard.setdefault(line.row_key, {})[node, line.role] = _Heard(line, self._now.now_ms)
                self._digests[node] = self._digests.get(node, 0) ^ digest_of(line)
            if line.row_key in self.heard:
                self._look_at(line.row_key)
        self._timer.at(self._review_ms)

    def _look_at(self, row_key: bytes) -> None:
        self.changed[row_key] = None
        self._turn.asked |= turn_end.WAITERS

    def _forget(self, node: NodeId, line: Line) -> None:
        heard = self.heard.get(line.row_key, {})
        if before := heard.pop((node, line.role), None):
            if digest := self._digests.pop(node, 0) ^ digest_of(before.line):
                self._digests[node] = digest
            if not heard:
                del self.heard[line.row_key]
                self._moves_ms.pop(line.row_key, None)
                self._unsettled.pop(line.row_key, None)

    def is_spoken_for(self, slot: int, row_key: bytes, role: str) -> bool:
        """Returns whether commands that already wait will take all members of the key. That is False if the key has no
        members of the type `role`.
        """
        earlier = sum(line.length for _, line in self._lines_for(row_key) if line.role == role)
        return bool(earlier) and 0 < self._count(state_of(self._store.find(slot, row_key) or b""), role) <= earlier

    def _lines_for(self, row_key: bytes) -> list[tuple[NodeId, Line]]:
        """Returns the lines of waiters for a key, each with its node. Nodes that are down are left out."""
        return [(node, each.line) for (node, _), each in self.heard.get(row_key, {}).items() if self._peers.is_up(node)]

    def _count(self, state: bytes, role: str) -> int:
        wall_ms = self._now.wall_ms
        is_there = state and reading.allows_type(role, state, wall_ms)
        return reading.fields_in(KINDS[role], state, wall_ms).count if is_there else 0

    def wake(self) -> None:
        """Wakes the lines, on this node and on others, whose keys have just changed and may now have something for them."""
        by_node: defaultdict[NodeId, list[Line]] = defaultdict(list)
        changed = list(self.changed)
        self.changed.clear()
        for row_key in changed:
            if row_key in self.heard and row_key[:BUCKET_BYTES] in self._live:
                for node, line in self._to_wake(row_key):
                    by_node[node].append(line)
        own = by_node.pop(self._peers.me, [])
        send_lines(self._peers, by_node, Wake)
        self._wake_own(own)

    def _to_wake(self, row_key: bytes) -> list[tuple[NodeId, Line]]:
        slot = next(iter(self.heard[row_key].values())).line.slot
        record = self._store.find(slot, row_key)
        self._moves_ms[row_key] = 0
        if record is None:  # if it cannot be loaded, the other owners wake, and this one tries again in a second
            self._unsettled[row_key] = None
            self._loader.load(slot, row_key, partial(self._look_at, row_key), lambda _error: None)
            return []
        state = state_of(record)
        lines = self._lines_for(row_key)
        of_streams = [each for each in lines if each[1].role not in KINDS]
        others = [each for each in lines if each[1].role in KINDS]
        try:
            self._note_end(row_key, state)
            return self._for_entries(row_key, record, of_streams) + self._for_members(row_key, record, others)
        except PageUnreadable:
            self._unsettled[row_key] = None
            return []

    def _note_end(self, row_key: bytes, state: bytes) -> None:
        roles = {role for _, role in self.heard[row_key] if or_stream.is_for_all(role)}
        stream = or_stream.stream_in(state, self._now.wall_ms) if roles else None
        if not roles or (stream is not None and roles == {or_stream.wanted_after(stream.head().last)}):
            del self._moves_ms[row_key]
            if roles and self._now.wall_ms < (ends_ms := lifetime(state).ends_ms) < NEVER:
                self._moves_ms[row_key] = ends_ms

    def _for_entries(
        self, row_key: bytes, record: bytes, lines: list[tuple[NodeId, Line]]
    ) -> list[tuple[NodeId, Line]]:
        """Returns the lines to wake for the stream in `record`, each with its node. These are all lines of XREAD that have
        new entries, and the earliest line of each consumer group that has some.

        If the stream is gone, as after an expiry, the lines get the ticket STIRRED, which wakes the commands that have not
        run yet.
        """
        state = state_of(record)
        wall_ms = self._now.wall_ms
        wanted = {line.role for _, line in lines}
        roles = {role for role in wanted if or_stream.has_wanted(state, wall_ms, role)}
        stirs = bool(lines) and (needs_settling(record) or or_stream.stream_in(state, wall_ms) is None)
        if roles or stirs or (any(map(or_stream.is_for_group, wanted)) and expiries.expiry_versions(state)):
            self._unsettled[row_key] = None
        stirred = [(node, line._replace(ticket=STIRRED)) for node, line in lines if stirs and line.role not in roles]
        woken = {}
        for node, line in sorted(lines, key=lambda each: each[1].ticket, reverse=True):
            if line.role in roles:
                woken[line.role, or_stream.is_for_all(line.role) and node] = node, line
        return [*woken.values(), *stirred]

    def _for_members(
        self, row_key: bytes, record: bytes, lines: list[tuple[NodeId, Line]]
    ) -> list[tuple[NodeId, Line]]:
        """Returns the lines to wake for the collection in `record`, each with its node.

        Of the lines that wait for the collection's type, only the line with the earliest ticket is woken. Lines that wait for
        another type get the ticket STIRRED, which wakes the commands that have not run yet. If the key is absent, no line is
        woken, unless only an agreed step can tell the key's state (R7): then all lines get STIRRED.
        """
        if not lines:
            return []
        if not (state := state_of(record)) or reading.visible_version(state, self._now.wall_ms) is None:
            return [(node, line._replace(ticket=STIRRED)) for node, line in lines] if needs_settling(record) else []
        self._unsettled[row_key] = None
        roles = {role for role in {line.role for _, line in lines} if self._count(state, role)}
        served = [(line.ticket, node, line) for node, line in lines if line.role in roles]
        stirred = [(node, line._replace(ticket=STIRRED)) for node, line in lines if line.role not in roles]
        return [min(served)[1:], *stirred] if served else stirred

    def _review(self) -> float:
        """Repeats the wake-ups that may have been lost, and forgets unconfirmed lines. Returns when to run next."""
        if self._now.now_ms < self._review_ms:
            return self._review_ms if self.heard else inf
        self._review_ms = self._now.now_ms + TELL_MS
        for row_key in self._unsettled:
            self._look_at(row_key)
        self._unsettled.clear()
        old_ms = self._now.now_ms - FORGET_MS
        doubtful = {node for node in self._digests if self._agreed_ms.get(node, -inf) <= old_ms}
        for heard in list(self.heard.values()) if doubtful else ():
            for (node, _), (line, at_ms) in list(heard.items()):
                if node in doubtful and at_ms <= old_ms:
                    self._forget(node, line)
        return self._review_ms if self.heard else inf
