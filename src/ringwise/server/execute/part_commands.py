"""The commands of a step across groups, where their group is held (R17).

The coordinator sends a list of *items*, and may later take back some from its end, and add others. Those before stay as they
have run, because a second run could draw other members or ids.
"""

from __future__ import annotations

from functools import partial
from typing import TypeAlias

from msgspec import Struct, msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import encoded, size_of
from ringwise.core.errors import Failure, OverLimit, Refused
from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.group import Drafts
from ringwise.core.operations.table import OPERATIONS, REPLYING
from ringwise.server.commands.key_events import announce_operation
from ringwise.server.execute import large_copies
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import function_of
from ringwise.server.execute.group_step import REPLIES_BYTES_MAX, GroupView, Task, fingerprint_of
from ringwise.server.execute.key_step import BYTES_MAX
from ringwise.server.execute.view import NO_RECORDS
from ringwise.server.node_interface import Node
from ringwise.wire.replies import error

# An item is its kind and its words. A command on one group is a line, and one on several groups is taken apart into the others.
# SOURCE is a RECORD for a command by itself. If that is a large collection, it gets the outline, and fetches the rest.
LINE_2, LINE_3, OPERATION, OUTLINE, RECORD, FINGERPRINT, SOURCE = range(7)
Item: TypeAlias = tuple[int, tuple[bytes | int, ...]]
# The first byte of the reply to an item that is no line, unless that is an error. Any item may meet a limit.
VALUE, OVER_LIMIT = b"=", b"?"

TOO_LARGE = (
    "a command on keys of different groups may read {} bytes of each in a script or a transaction; "
    "give the keys one {{hashtag}}, or send the command by itself"
)


class Change(Struct, array_like=True, gc=False):
    sent_ms: int
    kept: int  # of the items so far
    items: list[Item]


class News(Struct, array_like=True, gc=False):
    kept: int  # of the replies so far
    replies: list[bytes]


_CHANGE, NEWS = msgpack.Decoder(Change), msgpack.Decoder(News)
NO_TASK = Task(b"", True, 2, 0, [], {}, False)  # so no command is by itself, and stages a copy (V11)


class PartCommands:
    """See `Commands` in core/coordinator/transactions/part.py."""

    def __init__(self, table: CommandTable, node: Node, bucket: Bucket) -> None:
        self._table, self._node, self._bucket = table, node, bucket
        self._sent_ms = 0
        self._items: list[Item] = []
        self._replies: list[bytes] = []  # of those that have run, and stay
        self._told: list[bytes] = []
        self._marks: list[tuple[int, int]] = []  # before each that has run: of the drafts, and the number of key events

    def change(self, packed: bytes) -> None:
        change = _CHANGE.decode(packed)
        self._sent_ms, self._items[change.kept :] = change.sent_ms, change.items
        del self._replies[change.kept :], self._told[change.kept :]

    def news(self) -> bytes:
        pairs = enumerate(zip(self._told, self._replies, strict=False))
        kept = next((at for at, (told, reply) in pairs if told != reply), len(self._told))
        self._told = self._replies.copy()
        return msgpack.encode(News(kept, self._replies[kept:]))

    @property
    def are_as_told(self) -> bool:
        return self._told == self._replies

    def run(self, drafts: Drafts, announcement: Announcement | None, is_anew: bool) -> None:
        if is_anew:
            self._replies, self._marks = [], []
            if announcement is not None:
                announcement.begin()
        elif undone := self._marks[len(self._replies) :]:
            del self._marks[len(self._replies) :]
            drafts.undo(undone[0][0])
            if announcement is not None:
                del announcement.events[undone[0][1] :]
        node, now_ms = self._node, max(drafts.now_ms, self._sent_ms)
        view = GroupView(
            node, [], 2, self._bucket, drafts.wall_ms, now_ms, NO_RECORDS, self._table, drafts, [], NO_TASK
        )
        view.announcement = announcement
        room = REPLIES_BYTES_MAX - sum(map(len, self._replies))
        with node.slices:
            for kind, words in self._items[len(self._replies) :]:
                node.slices.check()
                self._marks.append((drafts.mark(), len(announcement.events) if announcement else 0))
                try:
                    reply = self._reply_to(view, kind, words)
                    if len(reply) > room:
                        raise OverLimit(f"the replies of one group have more than {REPLIES_BYTES_MAX} bytes")
                except OverLimit as limit:  # the coordinator may only have guessed that it needs this item
                    reply = OVER_LIMIT + str(limit).encode()
                except Failure as failure:
                    reply = error(failure.reply())
                room -= len(reply)
                self._replies.append(reply)

    def _reply_to(self, view: GroupView, kind: int, words: tuple[bytes | int, ...]) -> bytes:
        if kind in (LINE_2, LINE_3):
            line = list(map(_bytes, words))
            return view.run(function_of(self._table, line), line, 2 if kind == LINE_2 else 3)
        key = _bytes(words[0])
        if kind == FINGERPRINT:
            return VALUE + fingerprint_of(view.drafts.draft(key))
        if kind == OPERATION:
            return VALUE + _operate(view, key, _bytes(words[1]).decode(), _bytes(words[2]).decode(), words[3:])
        record = view.read(key)
        if is_linearizable(record):  # R7: the clock of the coordinator may be ahead
            record = versions.with_agreed_expiry(record, self._sent_ms)
        if kind == OUTLINE or (kind == SOURCE and size_of(record) >= large_copies.FROM_BYTES):
            return VALUE + encoded(outline(record, view.wall_ms))
        if size_of(record) > BYTES_MAX:
            raise OverLimit(TOO_LARGE.format(BYTES_MAX))
        return VALUE + encoded(record)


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
