"""A connection to a port that several processes share. Between two requests, it may move to another one (runtime/gathering.py).

Invariant: its client cannot tell. So a connection stays if it has asked about its node or has state there, or if it could miss
its own writes at another node.
"""

from __future__ import annotations

from msgspec import Struct

from ringwise.core.consistency import ALL_OWNERS, MAJORITY, level_named
from ringwise.server.access.rights import DEFAULT_USER, OF_ADMIN, rights_of
from ringwise.server.commands.table import TABLE
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.connection.session import Session
from ringwise.wire.resp import Request

# Any node answers these commands alike, and also those on keys, unless they are Ringwise's own.
_FOR_ANY_NODE = frozenset((
    "auth", "hello", "select", "ping", "echo", "reset", "time", "wait", "multi", "exec", "discard", "unwatch", "publish",
    "spublish", "script", "xgroup", "xinfo", "rw.consistency", "rw.get", "rw.put", "rw.del", "rw.incr", "rw.cas",
))  # fmt: skip
_NAMES = frozenset(
    spelling.encode()
    for name, command in TABLE.commands.items()
    if name in _FOR_ANY_NODE or ((command.keys[0] or command.find_keys) and not name.startswith("rw."))
    for spelling in (name, name.upper())
)
_OF_CLIENT = frozenset((b"setname", b"getname", b"setinfo", b"maint_notifications"))  # Libraries begin with these.
_OVERLAPPING = frozenset((MAJORITY, ALL_OWNERS))


class SessionState(Struct):
    """All that a connection takes along. `user` is None for the admin password."""

    id: int
    connected_ms: int
    user: bytes | None
    user_since: int
    was_admin: bool
    bucket: str
    protocol: int
    name: bytes
    library: dict[str, str]
    level: str | None
    written: list[bytes]
    write_levels: list[str]
    wrote_elsewhere: bool
    last_command: bytes


class MovableSession(Session):
    _is_pinned = False

    def _look_up(self, requests: list[Request], batch: ReplyBatch, index: int) -> bool:
        """HOT"""
        if requests[index][0] not in _NAMES:
            name, rest = requests[index][0].lower(), b"".join(requests[index][1:2]).lower()
            self._is_pinned |= not (name in _NAMES or (name == b"client" and rest in _OF_CLIENT))
        return Session._look_up(self, requests, batch, index)

    def may_move(self) -> bool:
        """Returns whether nothing but its present requests keeps it at this node."""
        has_state = self.topics or self.tracker is not None or self.unanswered or self.id in self.clients.monitors
        if self._is_pinned or has_state or self.closing or not self.authenticated:
            return False
        if self.node.bucket.dropped or self.node.bucket.rules.cache_ms or self._awaits_bucket:
            return False
        return all(_OVERLAPPING.issuperset((each.r, each.w)) for each in (self.level, *self.write_levels))

    def needs_input(self) -> bool:
        """Returns whether it has to be read on, because a request, a transaction or a blocking command is unfinished."""
        return not (self._parser.is_idle and self.queue is None and self.watch is None and self.blocked is None)

    def state(self) -> SessionState:
        return SessionState(
            id=self.id,
            connected_ms=self.connected_ms,
            user=None if self.has_admin_password else self.rights.name,
            user_since=self.rights.since,
            was_admin=self.was_admin,
            bucket=self.node.bucket.label,
            protocol=self.protocol,
            name=self.name,
            library=self.library,
            level=self._own_level.name if self._own_level else None,
            written=list(self.written),
            write_levels=[each.name for each in self.write_levels],
            wrote_elsewhere=self.wrote_elsewhere,
            last_command=self.last_command,
        )

    def restore(self, state: SessionState) -> bool:
        """Lets a new session go on for one that has moved. Returns False if its user or bucket was removed on the way."""
        rights = OF_ADMIN if state.user is None else rights_of(self.node.topology.document, state.user)
        node = self.node.select(state.bucket)
        if node is None or rights is None or (rights.since != state.user_since and rights.name != DEFAULT_USER):
            return False
        self.clients.renumber(self, state.id)
        self.authenticate(rights)
        self.select(node)
        self.set_protocol(state.protocol)
        if state.level is not None:
            self.set_level(level_named(state.level.encode()))
        self.write_levels = [level_named(each.encode()) for each in state.write_levels]
        self._note_level(self.level)
        self.written.extend(state.written)
        self.wrote_elsewhere, self.was_admin = state.wrote_elsewhere, state.was_admin
        self.name, self.library = state.name, state.library
        self.connected_ms, self.last_command = state.connected_ms, state.last_command
        return True
