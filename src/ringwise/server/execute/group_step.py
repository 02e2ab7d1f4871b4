"""Commands as a step on a group of keys (R12): a command on several keys, a transaction, or a script."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import chain, islice
from typing import Any, Concatenate, NamedTuple

from msgspec import Struct, msgpack
from xxhash import xxh3_128_digest

from ringwise.core.data.collections.large import is_large_collection
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.agreed import with_agreed_fields
from ringwise.core.data.merging.linearizable import ONLY_LINEARIZABLE_FLAG, is_linearizable
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import size_of
from ringwise.core.errors import ConditionNotChecked, Failure, OverLimit, Refused, ScriptNeedsMajority
from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.group import NeedsSync, NoStep, OutOfReach, WideStep, WorkingCopies
from ringwise.core.operations.table import COMMANDS, Arguments, Step
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import PACED_AT_ONCE, pause
from ringwise.core.transactions.orders import REPLIES_BYTES_MAX
from ringwise.server.commands.key_events import announce, announce_misses
from ringwise.server.connection.clients import Client
from ringwise.server.errors import FailedAfterWrite
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.key_step import ARGUMENTS_MAX, KeyStep, reply_to
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX, ticket_for
from ringwise.server.execute.queries import ForwardedQuery
from ringwise.server.execute.view import NO_RECORDS, View, view_of
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Pieces, Value
from ringwise.wire.resp import Request

PIPELINE_BYTES_MAX = 2 * 1024 * 1024  # This limits the replies of a step that a pipeline shares.
PARSED_LINES_MAX = 64  # At most so many lines are parsed before the step runs.
NO_USER = b" "  # stands for a user that was removed
ABSENT = b"-"  # begins the fingerprint of a key without a record
# These say which nodes the mutex of a step keeps from publishing (R13): none, those of the client's data centre, or all.
NO_MUTEX, AMONG_LOCAL, AMONG_ALL = range(3)
NEEDS_MUTEX = b"?"  # begins the outcome of a step that has done nothing, because it needs the mutex in the next byte


class Task(Struct, array_like=True, gc=False):
    """What a step on one group is to do, in the form in which it is sent to an owner."""

    key: bytes
    is_several: bool
    protocol: int
    sent_ms: int
    lines: list[Request]
    watched: dict[bytes, bytes]  # the lines run only if the keys have these fingerprints, or all are empty
    is_optional: bool  # the lines can also run one after another
    mutex: int = AMONG_ALL
    publishes: bool = False  # the node of the client has messages of its own to send with it
    scripts_may_write: bool = True  # False: no majority of the owners has answered (steps.py)
    only_reads: bool = False  # as in `Step`
    is_pipeline: bool = False  # the lines only share the step, and run one by one if it is refused (shared_step.py)
    user: bytes = b""  # whose rights its scripts have, unless they may do everything (P5)
    is_full: bool = False  # the bucket refused growth when the step began (S11, S12)
    is_whole: bool = False  # the lines together cannot merge, even if each of them can (R23)

    def of_client(self, client: Client) -> Task:
        """Notes in the task which user's rights its scripts have, and whether the bucket is full. Returns the task itself."""
        self.user = b"" if client.login.rights.is_unlimited else client.login.rights.name or NO_USER
        self.is_full = client.node.bucket.is_full
        return self


class Result(NamedTuple):
    fingerprints: dict[bytes, bytes]  # of the watched keys
    replies: list[bytes]
    later: list[list[Request]]  # by line: commands for the node of the client to run


_TASK = msgpack.Decoder(Task)
_RESULT = msgpack.Decoder(Result)
PACKED = msgpack.encode(Result({}, [], []))[0]  # the first byte of a result, and of no reply


def result_of(outcome: bytes) -> Result:
    """Decodes the outcome of a `GroupStep`, which is a packed `Result`, or in the simplest case just one encoded reply."""
    return _RESULT.decode(outcome) if outcome[0] == PACKED else Result({}, [outcome], [[]])


class TooLong(Refused):
    code = "EXECABORT"

    def __init__(self, bytes_max: int = REPLIES_BYTES_MAX) -> None:
        super().__init__(f"Transaction discarded because its replies and messages have more than {bytes_max} bytes")


class Discarded(Refused):
    code = "EXECABORT"

    def __init__(self, limit: OverLimit) -> None:
        super().__init__(f"Transaction discarded because a command met a limit: {limit}")


class GroupView(View):
    """The view through which a step reads and changes any key of its group."""

    table: CommandTable
    working_copies: WorkingCopies
    later: list[Request]  # commands without keys, which run once the step is stored
    task: Task
    announcement: Announcement | None = None  # gets the key events (R13)
    is_conditional: bool = False  # a change rests on a condition that has to hold in a partition, too (R7)
    keep: Callable[[Pieces], bytes] | None = None  # stores a long reply, and returns a ticket for its pieces
    time: Value = None  # what TIME has told the present script
    script_has_written: bool = False
    pending_bytes: int = 0  # the size of the present script's changes and messages
    _record_bytes: dict[bytes, int] = {}  # noqa: RUF012 - by key, of the records that count in `pending_bytes`

    @property
    def sloppy(self) -> bool:
        return self.working_copies.is_sloppy

    @property
    def is_by_itself(self) -> bool:
        return len(self.task.lines) == 1 and self.arguments is self.task.lines[0]

    def run(self, function: Function | None, line: Request, protocol: int) -> bytes:
        """Runs one command line on this view, announces its key events, and returns its encoded reply."""
        # hot path
        self.arguments = line
        self.protocol = protocol
        values = None
        if function is not None and function.chooses_level:
            try:
                self.is_conditional |= function.conditional_if(*(values := function.parse(self)))
            except Failure as failure:
                return self.error_reply(failure)
        if self.announcement is not None:
            if self.node.events.tells_misses:
                announce_misses(self.announcement, self, self.table)
            return announce(self.announcement, self, partial(reply_to, self, function, values))
        return reply_to(self, function, values)

    def error_reply(self, failure: Failure) -> bytes:
        """Returns the error reply for a failed command. An OverLimit is raised instead, so that no script can catch it."""
        cause = failure.__cause__ if isinstance(failure, FailedAfterWrite) else failure
        if isinstance(cause, OverLimit):
            raise cause
        return super().error_reply(failure)

    def long_reply(self, reply: Pieces) -> bytes:
        return self.keep(reply) if self.keep else super().long_reply(reply)

    def read(self, key: bytes) -> bytes:
        record = self.working_copies.working_copy(key).record if can_be(self, key) else b""
        return with_agreed_fields(record) if self.working_copies.is_linearizable and is_linearizable(record) else record

    def peek(self, key: bytes) -> bytes:
        record = self.read(key)
        if can_be(self, key):
            self.working_copies.open(key, False).uses -= 1
        return record

    def fetch(self, keys: Sequence[bytes]) -> None:
        """Marks all these keys as used by the step, so that one request to the owners loads all their records."""
        for key in keys:
            self.read(key)

    def apply[**P, T](
        self, key: bytes, operation: Callable[Concatenate[WorkingCopy, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        # hot path
        working_copy = self.working_copies.working_copy(key, True)
        before = working_copy.written
        result = (
            working_copy.apply(operation, *given, **named)
            if self.bucket.rules.ttl_s
            else operation(working_copy, *given, **named)
        )
        if working_copy.sum is not None:
            self.pending_bytes += sum(map(len, self.arguments))
        elif (after := working_copy.written) is not before:
            self._count_change(key, before, after, given)
        return result

    def send(
        self,
        key: bytes,
        operation: Callable[..., object],
        *given: bytes | int,
        to: Node | None = None,
        agreed: bool = False,
    ) -> tuple[bytes, bytes]:
        if to is not None and to.bucket is not self.bucket:
            raise OutOfReach(self.bucket)
        self.is_conditional |= agreed
        return super().send(key, operation, *given)

    def _count_change(self, key: bytes, before: bytes, record: bytes, arguments: Sequence[object]) -> None:
        if type(record) is bytes:
            self.pending_bytes += len(record) - self._record_bytes.get(key, 0)
            self._record_bytes[key] = len(record)
        else:  # a large collection or string shares the rest with the state before
            given = sum([len(each) for each in arguments if isinstance(each, bytes)])
            self.pending_bytes += (
                given if is_large_collection(record) else max(given, size_of(record) - size_of(before))
            )

    def write(self, key: bytes, write: Write) -> bytes:
        if write.context is not None and not write.if_current:
            raise Refused("in a script, a write with a CONTEXT needs IFCURRENT")
        return super().write(key, write)

    def listed(self, pattern: bytes) -> list[bytes]:
        """Returns all keys of the group, whatever the pattern. Raises OutOfReach unless the bucket is grouped."""
        if not self.bucket.grouped:
            raise OutOfReach(self.bucket)
        return self.working_copies.keys()

    def note_time(self) -> None:
        """Is told that a script has called TIME, and does nothing. The lease has already made this step's time later than
        that of all earlier steps on the group.
        """

    def begin_script(self) -> AbstractContextManager[None]:
        """Resets the view's state for the next script. Returns the semaphore that limits how many scripts run at once, which
        the script has to hold while it runs.
        """
        if self.time or self.pending_bytes:
            self.time = None
            self.pending_bytes = 0
            self._record_bytes = {}
        return self.node.scripts.on_groups


class GroupStep(WideStep):
    """A step that runs a `Task`. `result_of` decodes its outcome."""

    _node: Node
    _table: CommandTable
    task: Task
    announcement: Announcement | None = None
    _ticket: bytes = b""  # for the long reply of its last run

    @staticmethod
    def of(node: Node, table: CommandTable, task: Task) -> GroupStep:
        return GroupStep(COMMANDS, (), task.key, task.is_several, node, table, task)

    @property
    def only_reads(self) -> bool:  # type: ignore[override]
        return self.task.only_reads

    @property
    def decides(self) -> bool:
        # hot path
        task = self.task
        if task.only_reads or task.watched or task.is_several or task.is_whole:
            return bool(task.lines) and not task.only_reads
        return self._has_deciding_line(counts_scripts=True)

    @property
    def needs_majority(self) -> bool:
        """Returns whether the step needs a majority, because its changes could not merge with concurrent ones.

        Scripts are ignored here, because their consistency level is raised instead. For a task with very many lines, the
        sender has worked out the answer, and put it into `task.is_whole`.
        """
        task = self.task
        return task.is_whole or (len(task.lines) <= PARSED_LINES_MAX and self._has_deciding_line(counts_scripts=False))

    def _has_deciding_line(self, counts_scripts: bool) -> bool:
        """Returns whether the task has a deciding command (R12), or with `counts_scripts` a script that may write. With more
        than PARSED_LINES_MAX lines, arguments are not parsed, and a command counts if some arguments would make it deciding.
        """
        # hot path
        task = self.task
        lines = task.lines
        is_long = len(lines) > PARSED_LINES_MAX
        for line in {line[0]: line for line in lines}.values() if is_long else lines:
            command = self._table.find(line[0])
            if counts_scripts and command is not None and command.is_script and not command.only_reads:
                return True
            if command is None or not isinstance(function := command.handler, Function) or not function.may_decide:
                continue
            # The head of a long line is enough, because options come before members.
            head = line[: ARGUMENTS_MAX + len(line) % 2] if function.is_long(line) else line
            if is_long or function.decides(view_of(self._node, head, task.protocol)):
                return True
        return False

    def arguments(self) -> Arguments:
        return msgpack.encode(self.task), 0  # two of them, unlike a `KeyStep`

    def named_keys(self) -> Sequence[bytes]:
        keys = chain(self.task.watched, *map(self._table.keys_of, self.task.lines[:PACED_AT_ONCE]))
        return [key for key in islice(keys, PACED_AT_ONCE) if 0 < len(key) <= self._node.config.key_bytes_max]

    def parts(self) -> Sequence[bytes]:
        parts: list[bytes] = []
        for line in self.task.lines:
            parts += line[1:]
        return parts

    def run_in(self, working_copies: WorkingCopies) -> bytes:
        task = self.task
        savepoint = working_copies.savepoint()
        # A time to live counts from the later of the two nodes' clocks, so that a lock ends early by neither.
        now_ms = working_copies.now_ms if working_copies.now_ms > task.sent_ms else task.sent_ms
        view = GroupView(
            self._node,
            [],
            2,
            working_copies.bucket,
            working_copies.wall_ms,
            now_ms,
            NO_RECORDS,
            self._table,
            working_copies,
            [],
            task,
        )
        if self.announcement is not None:
            view.announcement = self.announcement
            self.announcement.begin()
        fingerprints = (
            {key: fingerprint_of(working_copies.working_copy(key)) for key in task.watched}
            if task.watched
            else task.watched
        )
        replies: list[bytes] = []
        room = REPLIES_BYTES_MAX
        later = []
        slices = self._node.slices
        if task.only_reads:
            room = REPLY_BYTES_MAX
            if task.is_optional and len(task.lines) == 1 and not task.publishes:
                view.keep = self._keep
        elif task.is_pipeline:
            room = PIPELINE_BYTES_MAX
        needed = AMONG_ALL if working_copies.is_linearizable else AMONG_LOCAL
        for line in task.lines if fingerprints == task.watched or not any(task.watched.values()) else ():
            if len(line) > ARGUMENTS_MAX:
                pause()
            else:
                slices.check()
            view.later = []
            try:
                replies.append(view.run(function_of(self._table, line), line, task.protocol))
            except OverLimit as limit:
                if len(task.lines) > 1 or task.watched or task.publishes:
                    raise Discarded(limit) from None
                raise
            if (view.later or task.publishes) and task.mutex < needed:
                working_copies.undo(savepoint)
                if self.announcement is not None:
                    self.announcement.begin()
                return NEEDS_MUTEX + bytes([needed])
            later.append(view.later)
            room -= len(replies[-1]) + (sum(map(len, chain.from_iterable(view.later))) if view.later else 0)
            if room < 0:
                raise OutOfReach(view.bucket) if task.is_optional and len(task.lines) == 1 else TooLong()
        if view.script_has_written and not task.scripts_may_write:
            raise ScriptNeedsMajority(working_copies.bucket.label)
        needs_agreement = view.is_conditional and working_copies.bucket.rules.conditions == "agreed"
        if needs_agreement and not working_copies.is_linearizable:
            self._ask_for_agreement(working_copies, savepoint)
        return replies[0] if later == [[]] and not fingerprints else msgpack.encode((fingerprints, replies, later))

    def _keep(self, reply: Pieces) -> bytes:
        if self._ticket:
            self._node.kept_replies.drop(self._ticket)
        self._ticket = ticket_for(self._node, reply)
        return self._ticket

    def _ask_for_agreement(self, working_copies: WorkingCopies, savepoint: int) -> None:
        """Decides whether a step may stand although it has checked a condition, such as NX, without a majority's agreement.

        Raises NeedsSync if the step has to run again and make its key linearizable, and NoStep if pipelined commands have to
        run one by one. A script or a transaction on several keys may stand, unless a fallback node has answered.
        """
        if self.task.is_pipeline:
            raise NoStep("each condition has to be agreed by itself")
        used = working_copies.used(savepoint)
        if self.is_several or used.keys() != {self.key}:
            if self.task.is_optional and len(self.task.lines) == 1:
                raise NeedsSync(makes_linearizable=True)
            if working_copies.is_sloppy:
                raise ConditionNotChecked
        elif working_copies.is_sloppy or not working_copies.is_leased or used[self.key][0] is not used[self.key][1]:
            raise NeedsSync(makes_linearizable=True)


def forwarded(table: CommandTable, node: Node, arguments: Any) -> Step:
    """Rebuilds a step that another node has sent. The number of arguments tells a `KeyStep`, a `GroupStep` and a query apart."""
    if len(arguments) == 1:
        return KeyStep.forwarded(table, node, arguments[0])
    if len(arguments) == 3:
        return ForwardedQuery.of(table, node, arguments)
    return GroupStep.of(node, table, _TASK.decode(arguments[0]))


def fingerprint_of(working_copy: WorkingCopy) -> bytes:
    """Returns the fingerprint for WATCH, which changes with each write, at the expiry, and when the bucket is emptied."""
    if working_copy.record in (b"", ONLY_LINEARIZABLE_FLAG):
        return ABSENT + working_copy.bucket.row_key(b"")
    return b"+" + xxh3_128_digest(
        msgpack.encode((versions.seen_dots(working_copy.record).lists(), not working_copy.exists()))
    )
