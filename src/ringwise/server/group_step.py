"""Commands as a step on a group of keys (R12): a command on several keys, a transaction, or a script."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Any, NamedTuple, TypeVar

from msgspec import Struct, msgpack
from xxhash import xxh3_128_digest

from ringwise.core.data import versions
from ringwise.core.data.versions import Write
from ringwise.core.errors import Refused
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import (
    Drafts,
    InRegister,
    Interrupted,
    NoStep,
    OutsideGroup,
    WideStep,
)
from ringwise.core.operations.table import COMMANDS, Arguments, Step
from ringwise.server.arguments import can_be
from ringwise.server.call import CommandTable
from ringwise.server.function import function_of
from ringwise.server.node_interface import Node
from ringwise.server.steps import Commands, reply_to
from ringwise.server.view import Names, View
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

T = TypeVar("T")

REPLIES_BYTES_MAX = 32 * 1024 * 1024  # they go to another node in one frame
ABSENT = b"-"  # begins the fingerprint of a key without a record
# Among which nodes that of the client has its turn to publish (R13): none, those of its data centre, or all.
NO_TURN, LOCAL_TURN, GLOBAL_TURN = range(3)
NEEDS_TURN = b"?"  # begins the outcome of a step that has done nothing, because it needs the turn in the next byte


class Task(Struct, array_like=True, gc=False):
    """What a step is to do."""

    key: bytes
    is_several: bool
    protocol: int
    sent_ms: int
    lines: list[Request]
    watched: dict[bytes, bytes]  # the lines run only if the keys have these fingerprints
    is_optional: bool  # the lines can also run one after another
    turn: int = GLOBAL_TURN  # an older node takes none, and does not know NEEDS_TURN (T6)
    publishes: bool = False  # the node of the client has messages of its own to send with it


class Result(NamedTuple):
    fingerprints: dict[bytes, bytes]  # of the watched keys
    replies: list[bytes]
    later: list[list[Request]]  # by line: commands for the node of the client to run


_TASK, _RESULT = msgpack.Decoder(Task), msgpack.Decoder(Result)
PACKED = msgpack.encode(Result({}, [], []))[0]  # the first byte of a result, and of no reply


def result_of(outcome: bytes) -> Result:
    """A step of one line that leaves nothing else has only its reply."""
    return _RESULT.decode(outcome) if outcome[0] == PACKED else Result({}, [outcome], [[]])


class TooLong(Refused):
    code = "EXECABORT"
    text = f"Transaction discarded because its replies and messages have more than {REPLIES_BYTES_MAX} bytes"


class TooSlow(Refused):
    code = "EXECABORT"
    text = "Transaction discarded because its scripts together take longer than one script may"


class OutOfTime(Interrupted):
    """The earlier scripts of a transaction have left too little for this one."""


class GroupView(View):
    """Of all keys of a group."""

    is_atomic = True
    is_conditional = False  # a change rests on a condition that has to hold in a partition, too (R7)
    scripts_ms, allowance_ms = 0.0, inf  # how long the scripts of the step have taken, and may take
    time: Value = None  # that the present script was told
    pending_bytes = 0  # of its changes and messages

    def __init__(self, node: Node, table: CommandTable, drafts: Drafts, sent_ms: int) -> None:
        self.node, self.table, self._drafts = node, table, drafts
        self.bucket, self.wall_ms = drafts.bucket, drafts.wall_ms
        self.now_ms = drafts.now_ms if drafts.now_ms > sent_ms else sent_ms  # by neither clock does a lock end early
        self.keys, self.in_register, self.sloppy = drafts.keys, drafts.in_register, drafts.is_sloppy
        self.is_reserved = drafts.is_reserved
        self.later: list[Request] = []  # commands without keys, which run once the step is stored
        self._record_bytes: dict[bytes, int] = {}  # by key, of the records that count in `pending_bytes`

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        return [self._drafts.draft(key).record if can_be(self, key) else b"" for key in keys]

    def change(self, key: bytes, operation: Callable[..., T], arguments: Any, named: Any, conditional: bool) -> T:
        if self.target is not None and self.target.bucket is not self.bucket:
            raise OutsideGroup(b"")
        self.is_conditional |= conditional
        draft = self._drafts.draft(key, changes=True)
        before = draft.written
        result = draft.apply(operation, *arguments, **named)
        if draft.sum is not None:
            self.pending_bytes += sum(map(len, self.arguments))
        elif (after := draft.written) is not before:
            self._count_change(key, after, arguments)
        return result

    def _count_change(self, key: bytes, record: bytes, arguments: Sequence[object]) -> None:
        if type(record) is bytes:
            self.pending_bytes += len(record) - self._record_bytes.get(key, 0)
            self._record_bytes[key] = len(record)
        else:  # a large collection shares its other members with the state before
            self.pending_bytes += sum([len(each) for each in arguments if isinstance(each, bytes)])

    def number(self, key: bytes) -> bytes:
        pending = self._drafts.open(key, False).sum
        return b"%d" % pending.number if pending and isinstance(pending.number, int) else super().number(key)

    def write(self, key: bytes, write: Write) -> bytes:
        if write.context is not None and not write.if_current:
            raise Refused("in a script, a write with a CONTEXT needs IFCURRENT")
        return super().write(key, write)

    def begin_script(self) -> tuple[int, int]:
        """Returns the mark for `undo`."""
        self.counter, self.time, self.pending_bytes, self._record_bytes = None, None, 0, {}
        return self._drafts.mark(), len(self.later)

    def undo(self, mark: tuple[int, int]) -> None:
        """Drops what was done since the mark."""
        self._drafts.undo(mark[0])
        del self.later[mark[1] :]


class GroupCommands(WideStep):
    """`result_of` reads its outcome."""

    __slots__ = ("_node", "_table", "task")

    def __init__(self, node: Node, table: CommandTable, task: Task) -> None:
        self.name, self.key, self.is_several = COMMANDS, task.key, task.is_several
        self._node, self._table, self.task = node, table, task

    def arguments(self) -> Arguments:
        return msgpack.encode(self.task), 0  # two of them, unlike `Commands`

    def parts(self) -> Sequence[bytes]:
        parts: list[bytes] = []
        for line in self.task.lines:
            parts += line[1:]
        return parts

    def run_in(self, drafts: Drafts) -> bytes:
        task, mark = self.task, drafts.mark()
        view = GroupView(self._node, self._table, drafts, task.sent_ms)
        fingerprints = {key: _fingerprint(drafts.draft(key)) for key in task.watched} if task.watched else task.watched
        room, replies, later = REPLIES_BYTES_MAX, [], []
        for line in task.lines if fingerprints == task.watched else ():
            view.protocol, view.later = task.protocol, []
            try:
                replies.append(reply_to(view, function_of(self._table, line), line))
            except OutOfTime:
                raise (NoStep(TooSlow.text) if task.is_optional else TooSlow()) from None
            later.append(view.later)
            room -= len(replies[-1]) + (sum([len(part) for each in view.later for part in each]) if view.later else 0)
            if room < 0:
                raise NoStep(TooLong.text) if task.is_optional and len(task.lines) == 1 else TooLong()
        if view.is_conditional and drafts.bucket.rules.conditions == "agreed" and not drafts.in_register:
            self._ask_for_agreement(drafts, mark)
        if task.turn != GLOBAL_TURN and (any(later) or (task.publishes and replies)):
            needed = GLOBAL_TURN if drafts.in_register else LOCAL_TURN
            if task.turn < needed:
                drafts.undo(mark)
                return NEEDS_TURN + bytes([needed])
        return replies[0] if later == [[]] and not fingerprints else msgpack.encode((fingerprints, replies, later))

    def _ask_for_agreement(self, drafts: Drafts, mark: int) -> None:
        """Only one key can be agreed on. Conditions on several are ordered, unless their commands can do without a step."""
        used = drafts.used(mark)
        if self.is_several or used.keys() != {self.key}:
            if self.task.is_optional:
                raise InRegister(b"")
        elif drafts.is_sloppy or not drafts.is_reserved or used[self.key][0] is not used[self.key][1]:
            raise InRegister(self.key)


def forwarded(table: CommandTable, node: Node, arguments: Any) -> Step:
    """The step of commands that another node has sent."""
    if len(arguments) == 1:
        return Commands.forwarded(table, node, arguments[0])
    return GroupCommands(node, table, _TASK.decode(arguments[0]))


def _fingerprint(draft: Draft) -> bytes:
    """It changes with each write of the key, at its expiry, and when its bucket is emptied."""
    if not draft.record:
        return ABSENT + draft.bucket.row_key(b"")
    return b"+" + xxh3_128_digest(msgpack.encode((versions.seen_dots(draft.record).lists(), draft.visible() is None)))
