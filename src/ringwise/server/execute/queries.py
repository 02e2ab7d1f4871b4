"""A read of one large collection, which runs at an owner because the node of its client lacks that (V4).

core/replication/reads/at_owner.py finds the owner. A query is a command line, or names a function with `@query`, for a plan that
needs something that no command returns. Its outcome is one byte that tells whether the key exists, and the reply. A long reply is
replaced by a *ticket*, with which the client's node fetches the pieces (long_replies.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

from msgspec import Struct, msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.formats import Format
from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.record import state_of
from ringwise.core.errors import Failure
from ringwise.core.operations.table import MISTAKES, QUERY, failure_of
from ringwise.core.replication.reads.at_owner import Query
from ringwise.core.sink import OWN_COPY, Sink
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.group_read import read_as_step
from ringwise.server.execute.key_step import reply_to
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.view import ReadView, View
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Encoded, Pieces
from ringwise.wire.resp import Request

# What a line is: a call of such a function, a command, or one on a linearizable key as the owners that answer have it (V10).
FUNCTION, COMMAND, ON_COPIES = range(3)

_FUNCTIONS: dict[bytes, Function] = {}
_LINE = msgpack.Decoder(list[bytes])


def query[R: Encoded | Pieces](body: Callable[..., R]) -> Callable[..., R]:
    """Registers a function of a view, a key and further bytes as a query. Nodes send its name, so it must not be renamed (T6)."""
    _FUNCTIONS[body.__name__.encode()] = Function(body)
    return body


def run_query[R: Encoded | Pieces](view: View, body: Callable[..., R], key: bytes, *arguments: bytes) -> R | bytes:
    """Runs a query on a key that `fetch_outlines` has fetched: here, or at an owner, whose result may be a ticket."""
    if view.is_atomic and is_outline(view.read(key)):  # in a step across groups (R17)
        if view.node.topology.allows(Format.QUERY_ITEMS):
            return view.ask_leaseholder(key, body.__name__.encode(), arguments)
        view.fetch([key])
    if not (isinstance(view, PlanView) and is_outline(view.read(key))):
        return view.at_length(body, view, key, *arguments)
    _, reply = ask_owner(view, key, [body.__name__.encode(), key, *arguments], FUNCTION)
    if reply[:1] == b"-":
        raise CommandError(reply[1:-2].decode())
    return reply


def reply_to_query(view: View, key: bytes, name: bytes, arguments: Sequence[bytes]) -> bytes:
    reply = _FUNCTIONS[name].body(view, key, *arguments)
    return view.long_reply(reply) if isinstance(reply, Pieces) else cast("bytes", reply)


def ask_owner(view: PlanView, key: bytes, line: Request, form: int = COMMAND) -> tuple[bool, bytes]:
    """Has an owner run a read, and returns whether the key exists, and the encoded reply or its ticket."""
    arguments = msgpack.encode(line), view.protocol, form
    outcome = view.outcome(partial(view.node.reads.at_owner.ask, key, arguments, view.call.level, bucket=view.bucket))
    return bool(outcome[0]), outcome[1:]


class ForwardedQuery(Query, kw_only=True):
    """A query that another node has sent to this owner."""

    node: Node
    function: Function | None
    line: Request
    protocol: int
    form: int

    @staticmethod
    def of(table: CommandTable, node: Node, arguments: Any) -> ForwardedQuery:
        data, protocol, form = arguments
        line = _LINE.decode(data)
        function = function_of(table, line) if form != FUNCTION else _FUNCTIONS.get(line[0])
        return ForwardedQuery(QUERY, node=node, function=function, line=line, protocol=protocol, form=form)

    def begin(self, key: bytes, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        node = self.node.view(bucket)
        run = _Run(self, key, bucket, sink, index)
        if self.form == ON_COPIES:
            node.reads.get(key, level, run, 0, bucket, raw=True)
        elif bucket.grouped and not (level.linearizable or bucket.merge):
            read_as_step(node, key, level, run, 0)
        else:
            node.get(key, level, run, 0)


class _Run(Struct, Sink, eq=False):
    """The sink of the owner's read, which runs the query on the record that is found."""

    _query: ForwardedQuery
    _key: bytes
    _bucket: Bucket
    _sink: Sink
    _index: int
    _is_sloppy: bool = False

    def need(self) -> int:
        return OWN_COPY

    def is_forwarded(self) -> bool:
        return True

    def fallback_counted(self, index: int) -> None:
        self._is_sloppy = True
        self._sink.fallback_counted(self._index)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(self._index, error)

    def found(self, index: int, record: bytes) -> None:
        asked = self._query
        wall_ms = self._query.node.now.wall_ms
        record = state_of(record) if asked.form == ON_COPIES else record
        node = asked.node.view(self._bucket)
        records = {self._key: record}
        node.fibers.start(
            self._answer,
            ReadView(node, asked.line, asked.protocol, self._bucket, wall_ms, wall_ms, records, self._is_sloppy),
        )

    def _answer(self, view: View) -> None:
        try:
            outcome = view.node.shared.long_steps.run(self._bucket.slot_of(self._key), self._outcome, view)
        except PageUnreadable as fault:
            self.failed(0, fault.failure)
        except MISTAKES as mistake:  # amid a peer's frame, it would cost the link
            self.failed(0, failure_of(mistake, view.node.conditions))
        else:
            self._sink.replied(self._index, outcome)

    def _outcome(self, view: View) -> bytes:
        return bytes([view.visible(self._key) is not None]) + reply_to(view, self._query.function)
