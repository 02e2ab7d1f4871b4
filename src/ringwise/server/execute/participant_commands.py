"""Runs the items of a transaction across groups (R17), at their leaseholder or on copies (core/transactions/orders.py).

An *item* is a command, a read or an operation on the keys of one group.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Concatenate

from msgspec import msgpack

from ringwise.core.data.merging import agreed
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import encoded, size_of
from ringwise.core.errors import Failure, OverLimit, Refused
from ringwise.core.operations import strings
from ringwise.core.operations.group import WorkingCopies
from ringwise.core.operations.table import OPERATIONS, REPLYING, name_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import beside_the_loop
from ringwise.core.transactions.orders import (
    FINGERPRINT,
    LINE_2,
    LINE_3,
    OPERATION,
    OUTLINE,
    OVER_LIMIT,
    QUERY,
    REPLIES_BYTES_MAX,
    SOURCE,
    TOO_LONG,
    VALUE,
    Item,
)
from ringwise.server.commands.key_events import announce_operation
from ringwise.server.execute import large_copies
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import function_of
from ringwise.server.execute.group_step import GroupView, Task, fingerprint_of
from ringwise.server.execute.queries import reply_to_query
from ringwise.server.execute.view import NO_RECORDS
from ringwise.server.node_interface import Node
from ringwise.wire.replies import error

NO_TASK = Task(b"", True, 2, 0, [], {}, False)  # so no command is by itself, and stages a copy (V11)
_BLIND: dict[str, Callable[..., object]] = {name_of(strings.set_): strings.overwrite}  # Its senders need no old value.


class ItemView(GroupView):
    """The view on which a participant runs the commands and operations of a transaction."""

    seed: int = 0  # seeds the random choices of the present item, so that a repetition makes the same ones

    @staticmethod
    def of(table: CommandTable, node: Node, working_copies: WorkingCopies) -> ItemView:
        return ItemView(
            node,
            [],
            2,
            working_copies.bucket,
            working_copies.wall_ms,
            working_copies.now_ms,
            NO_RECORDS,
            table,
            working_copies,
            [],
            NO_TASK,
        )

    @property
    def rng(self) -> Random:
        return Random(self.seed) if self.seed else self.node.rng

    def apply[**P, T](
        self, key: bytes, operation: Callable[Concatenate[WorkingCopy, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        working_copy = self.working_copies.working_copy(key, True)
        working_copy.now_ms = self.now_ms
        return working_copy.apply(operation, *given, **named)

    def reply_to(self, item: Item) -> bytes:
        self.node.slices.check()
        try:
            return self._reply_to(*item)
        except OverLimit as limit:
            return OVER_LIMIT + str(limit).encode()
        except Failure as failure:
            return error(failure.reply())

    def _reply_to(self, kind: int, words: tuple[bytes | int, ...]) -> bytes:
        if kind in (LINE_2, LINE_3):
            line = list(map(_bytes, words))
            return self.run(function_of(self.table, line), line, 2 if kind == LINE_2 else 3)
        key = _bytes(words[0])
        if kind == FINGERPRINT:
            return VALUE + fingerprint_of(self.working_copies.working_copy(key))
        if kind == OPERATION:
            return VALUE + _operate(self, key, _bytes(words[1]).decode(), _bytes(words[2]).decode(), words[3:])
        if kind == QUERY:
            return VALUE + reply_to_query(self, key, _bytes(words[1]), [*map(_bytes, words[2:])])
        record = self.read(key)
        if kind == OUTLINE or (kind == SOURCE and size_of(record) >= large_copies.FROM_BYTES):
            return VALUE + encoded(outline(record, self.wall_ms))
        if size_of(record) > REPLIES_BYTES_MAX:
            raise OverLimit(TOO_LONG)
        return VALUE + (
            encoded(record) if size_of(record) < large_copies.FROM_BYTES else beside_the_loop(partial(encoded, record))
        )

    def read(self, key: bytes) -> bytes:
        """Returns the record of a key. Whether a linearizable key has expired is judged by the transaction's time, which may
        be ahead of this node's clock (R7).
        """
        # hot path
        record = super().read(key)
        is_flagged = self.working_copies.is_linearizable and is_linearizable(record)
        return agreed.with_agreed_expiry(record, self.now_ms) if is_flagged else record


def _operate(view: GroupView, key: bytes, name: str, kind: str, arguments: tuple[bytes | int, ...]) -> bytes:
    """Applies the operation `name` to a key, and announces key events of `kind`. Returns the result in MessagePack, or nil if
    the result is neither a number nor a reply.
    """
    view.arguments = []
    operation = _BLIND.get(name) or OPERATIONS[name]
    run = partial(view.apply, key, operation, *arguments)
    result = announce_operation(view.announcement, view, key, kind, run) if view.announcement and kind else run()
    return msgpack.encode(result if name in REPLYING or isinstance(result, int) else None)


def _bytes(word: bytes | int) -> bytes:
    if not isinstance(word, bytes):
        raise Refused("an item of a transaction has a number in the place of a word")
    return word
