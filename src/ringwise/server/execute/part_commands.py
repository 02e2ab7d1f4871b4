"""The commands of a step across groups, where their group is held (R17).

The coordinator sends a list of *items*, and adds to it. For another run, it takes back all of them.
Items that have run on its copies come with their time and their seed, so that they give the same replies here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Concatenate, ParamSpec, TypeAlias, TypeVar

from msgspec import Struct, msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import encoded, size_of
from ringwise.core.errors import Failure, OverLimit, Refused
from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import Drafts
from ringwise.core.operations.table import OPERATIONS, REPLYING
from ringwise.core.slices import beside_the_loop
from ringwise.server.commands.key_events import announce_operation
from ringwise.server.execute import large_copies
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import function_of
from ringwise.server.execute.group_step import REPLIES_BYTES_MAX, GroupView, Task, fingerprint_of
from ringwise.server.execute.view import NO_RECORDS
from ringwise.server.node_interface import Node
from ringwise.wire.replies import error

P = ParamSpec("P")
T = TypeVar("T")

# An item is its kind and its words. A command on one group is a line, and one on several groups is taken apart into the others.
# SOURCE is a RECORD, but of a large collection it gets the outline, and the coordinator fetches the rest.
LINE_2, LINE_3, OPERATION, OUTLINE, RECORD, FINGERPRINT, SOURCE = range(7)
Item: TypeAlias = tuple[int, tuple[bytes | int, ...]]
# The first byte of the reply to an item that is no line, unless that is an error. Any item may meet a limit.
VALUE, OVER_LIMIT = b"=", b"?"
TOO_LONG = f"the replies of one group have more than {REPLIES_BYTES_MAX} bytes"


class Change(Struct, array_like=True, gc=False):
    sent_ms: int
    kept: int  # of the items so far: all or none
    items: list[Item]
    seed: int = 0  # if they have run before, at `sent_ms`
    defers: bool = False  # see `Commands`


class News(Struct, array_like=True, gc=False):
    kept: int  # of the replies so far
    replies: list[bytes]


_CHANGE, NEWS = msgpack.Decoder(Change), msgpack.Decoder(News)
NO_TASK = Task(b"", True, 2, 0, [], {}, False)  # so no command is by itself, and stages a copy (V11)


class ItemView(GroupView):
    """Runs items, on the drafts of a part or on the copies of its coordinator."""

    seed: int = 0  # of the present item

    @staticmethod
    def of(table: CommandTable, node: Node, drafts: Drafts) -> ItemView:
        return ItemView(
            node, [], 2, drafts.bucket, drafts.wall_ms, drafts.now_ms, NO_RECORDS, table, drafts, [], NO_TASK
        )

    @property
    def rng(self) -> Random:
        return Random(self.seed) if self.seed else self.node.rng

    def apply(
        self, key: bytes, operation: Callable[Concatenate[Draft, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        draft = self.drafts.draft(key, True)
        draft.now_ms = self.now_ms
        return draft.apply(operation, *given, **named)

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
            return VALUE + fingerprint_of(self.drafts.draft(key))
        if kind == OPERATION:
            return VALUE + _operate(self, key, _bytes(words[1]).decode(), _bytes(words[2]).decode(), words[3:])
        record = self.for_coordinator(key)
        if kind == OUTLINE or (kind == SOURCE and size_of(record) >= large_copies.FROM_BYTES):
            return VALUE + encoded(outline(record, self.wall_ms))
        if size_of(record) > REPLIES_BYTES_MAX:
            raise OverLimit(TOO_LONG)
        return VALUE + (
            encoded(record) if size_of(record) < large_copies.FROM_BYTES else beside_the_loop(partial(encoded, record))
        )

    def for_coordinator(self, key: bytes) -> bytes:
        """The record. R7: the clock of the coordinator may be ahead."""
        return versions.with_agreed_expiry(record, self.now_ms) if is_linearizable(record := self.read(key)) else record


class PartCommands:
    """See `Commands` in core/consensus/part.py."""

    view: ItemView  # of its last run

    def __init__(self, table: CommandTable, node: Node, _bucket: Bucket) -> None:
        self._table, self._node, self.defers = table, node, False
        self._items: list[tuple[Item, Change]] = []
        self._replies: list[bytes] = []  # of those that have run, and stay
        self._told: list[bytes] = []
        self._has_run_anew = False  # since it has told them
        self._start = 0, 0  # before the first item: the mark of the drafts, and the number of key events

    def change(self, packed: bytes) -> None:
        change = _CHANGE.decode(packed)
        self.defers, self._items[change.kept :] = change.defers, [(item, change) for item in change.items]
        del self._replies[change.kept :], self._told[change.kept :]

    def news(self) -> bytes:
        pairs = enumerate(zip(self._told, self._replies, strict=False)) if self._has_run_anew else ()
        kept = next((at for at, (told, reply) in pairs if told != reply), len(self._told))
        self._told[kept:], self._has_run_anew = self._replies[kept:], False
        return msgpack.encode(News(kept, self._replies[kept:]))

    @property
    def are_as_told(self) -> bool:
        return self._told == self._replies

    def run(self, drafts: Drafts, announcement: Announcement | None, is_anew: bool) -> None:
        if is_anew:
            self._replies, self._has_run_anew = [], True
            self.view = ItemView.of(self._table, self._node, drafts)
            if announcement is not None:
                self.view.announcement = announcement
                announcement.begin()
        elif not self._replies:  # the coordinator has taken its items back
            drafts.undo(self._start[0])
            if announcement is not None:
                del announcement.events[self._start[1] :]
        if not self._replies:
            self._start = drafts.mark(), len(announcement.events) if announcement else 0
            self._room = REPLIES_BYTES_MAX
        view = self.view
        for item, change in self._items[len(self._replies) :]:
            view.seed = change.seed and change.seed + len(self._replies)
            view.now_ms = change.sent_ms if change.seed else max(drafts.now_ms, change.sent_ms)
            view.wall_ms = change.sent_ms if change.seed else drafts.wall_ms
            reply = view.reply_to(item)
            self._replies.append(reply if len(reply) <= self._room else OVER_LIMIT + TOO_LONG.encode())
            self._room -= len(self._replies[-1])


def _operate(view: GroupView, key: bytes, name: str, kind: str, arguments: tuple[bytes | int, ...]) -> bytes:
    """`kind`: of its key events."""
    view.arguments = []
    run = partial(view.apply, key, OPERATIONS[name], *arguments)
    result = announce_operation(view.announcement, view, key, kind, run) if view.announcement and kind else run()
    return msgpack.encode(result if name in REPLYING or isinstance(result, int) else None)


def _bytes(word: bytes | int) -> bytes:
    if not isinstance(word, bytes):
        raise Refused("an item of a step has a number in the place of a word")
    return word
