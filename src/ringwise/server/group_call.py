"""Begins a step on a group of keys for a connection (R12), and takes its outcome."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consistency import LOCAL, LOCAL_QUORUM, QUORUM, STRONG, Level
from ringwise.core.errors import Busy, Failure, QuorumNotReached
from ringwise.core.operations.group import Drafts, Later, NoStep, OutsideGroup, refusal_of
from ringwise.core.pubsub.broker import Channel
from ringwise.core.pubsub.publishing_order import Leave
from ringwise.core.sink import Sink
from ringwise.server.arguments import can_be, distinct
from ringwise.server.call import Call
from ringwise.server.errors import CommandError, is_refusal
from ringwise.server.function import Function
from ringwise.server.group_step import (
    GLOBAL_TURN,
    LOCAL_TURN,
    NEEDS_TURN,
    NO_TURN,
    PACKED,
    GroupCommands,
    Result,
    Task,
    result_of,
)
from ringwise.server.reply_batch import ReplyBatch
from ringwise.server.steps import ARGUMENTS_MAX, BYTES_MAX
from ringwise.wire.resp import Request

NOT_READ = "the owner that was asked has not answered, nothing was changed; try again"
_NO_REPLY = PACKED, NEEDS_TURN[0]  # first bytes of other outcomes


def is_one_group(bucket: Bucket, keys: Collection[bytes]) -> bool:
    return len(keys) < 2 or len({*map(bucket.group_of, keys)}) == 1


def keys_of_step(call: Call) -> list[bytes]:
    """The keys of a command, if it runs as one step on their group; else none."""
    node, line = call.node, call.arguments
    bucket = node.bucket
    if len(line) > ARGUMENTS_MAX or not (bucket.grouped or HASHTAG in b"".join(call.command.keys_of(line))):
        return []
    if call.level.linearizable or bucket.merge or call.command.name[:3] == "rw.":
        return []
    keys = _keys_of(call)
    is_step = (bucket.grouped or len(keys) > 1) and is_one_group(bucket, keys) and sum(map(len, line)) <= BYTES_MAX
    return keys if is_step else []


def _keys_of(call: Call) -> list[bytes]:
    keys = call.command.keys_of(call.arguments)
    return keys if len(keys) == 1 and can_be(call, keys[0]) else [key for key in distinct(keys) if can_be(call, key)]


def finish(call: Call, result: Result, at: int) -> bytes:
    """Runs what a line of a stored step has left for this node, and returns the reply to that line."""
    for line in result.later[at]:
        call.table.run(call.client, line, call.level, ReplyBatch(call.client, 1), 0)
    return result.replies[at]


def turn_for(call: Call, level: Level, needed: int = LOCAL_TURN) -> int:
    is_local = needed == LOCAL_TURN and level.read_scope == LOCAL and call.node.topology.spans_datacenters
    return LOCAL_TURN if is_local else GLOBAL_TURN


def enter_turn(call: Call, key: bytes, turn: int, start: Callable[[Leave], None]) -> None:
    """Waits for a turn to publish (R13), after the earlier commands of the connection, whose messages and writes come first."""
    node, level = call.node, LOCAL_QUORUM if turn == LOCAL_TURN else QUORUM
    enter = partial(node.publishing_order.enter, key, level, node.bucket, call.client.guarded(start))
    call.client.after_earlier(call.batch, call.index, enter)


def channels_of(published: Sequence[Request]) -> set[Channel]:
    return {(line[1], line[0].lower() == b"spublish") for line in published}


class GroupCall(Sink):
    """`apart` runs the lines one after another, if they turn out to be no step. Without it, the call fails then.

    `messages`: the lines that `done` publishes. A step with messages runs in a turn to publish (R13). That a script has some is
    known only when it has run; then it is undone, and runs again.
    """

    __slots__ = ("_apart", "_call", "_done", "_keys", "_leave", "_level", "_messages", "_tries", "_writes", "step")

    def __init__(
        self,
        call: Call,
        keys: Sequence[bytes],
        lines: list[Request],
        level: Level,
        done: Callable[[Result], None] | None = None,
        apart: Callable[[], object] | None = None,
        watched: dict[bytes, bytes] | None = None,
        messages: Sequence[Request] = (),
    ) -> None:
        level = STRONG if level.linearizable and not keys else level  # there is no key to agree on
        self._call, self._keys, self._level, self._done, self._apart = call, keys, level, done, apart
        node, key, is_optional = call.node, keys[0] if keys else b"", apart is not None
        protocol, wall_ms = call.client.protocol, node.now.wall_ms
        task = Task(key, len(keys) > 1, protocol, wall_ms, lines, watched or {}, is_optional, NO_TURN, bool(messages))
        self.step = GroupCommands(node, call.table, task)
        self._writes = not all(map(call.table.only_reads, lines))
        self._tries, self._messages = 0, messages
        self._leave: Leave | None = None  # while it has a turn to publish

    def begin_in_turn(self, needed: int = LOCAL_TURN) -> None:
        call = self._call
        self.step.task.turn = turn_for(call, self._level, needed)
        if self._writes and not call.updating:
            call.begin_update(list(self._keys))

        def start(leave: Leave) -> None:
            self._leave, self._tries = leave, 0
            self.begin()

        enter_turn(call, self.step.key, self.step.task.turn, start)

    def _end_turn(self, published: Sequence[Request] = ()) -> None:
        leave, self._leave = self._leave, None
        if leave is not None:
            leave(channels_of(published))

    def begin(self) -> None:
        call, node = self._call, self._call.node
        if self._writes:
            if not call.updating:
                call.begin_update(list(self._keys))
            for key in self._keys or [b""]:
                call.client.note_write(node, key, self._level)
                if node.bucket.rules.cache_ms:
                    node.view(node.bucket).recent.forget(key)
        self._tries += 1
        node.run(self.step.key, self.step, self._level, self, 0)

    def replied(self, index: int, reply: bytes) -> None:
        if self._done is None and self._leave is None and reply[0] not in _NO_REPLY:
            self._call.reply(reply)
        elif reply.startswith(NEEDS_TURN):
            self._end_turn()
            self.begin_in_turn(reply[1])
        else:
            result = result_of(reply)
            self.guarded(partial(self._end, result))
            self._end_turn([*self._messages, *chain.from_iterable(result.later)])

    def _end(self, result: Result) -> None:
        call = self._call
        if self._done is not None:
            self._done(result)
        else:  # without a turn, too, its messages must not overtake those of an earlier script
            call.node.scripts.note_run(self.step.task.lines[0][1], any(result.later))
            call.client.after_earlier(call.batch, call.index, lambda: call.reply(finish(call, result, 0)))

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        return self._call.holds_on(index, deliver)

    def failed(self, index: int, error: Failure) -> None:
        if self._apart is not None and (error.code == NoStep.code or self._is_for_fallbacks(error)):
            self._end_turn()
            self.guarded(self._apart)
        elif self._tries == 1 and not (self._writes or is_refusal(error)):
            self.begin()
        else:
            self._end_turn()
            self._fail(error if self._writes or is_refusal(error) else Busy(NOT_READ))

    def _fail(self, error: Failure) -> None:
        self._call.fail(error)

    def _is_for_fallbacks(self, error: Failure) -> bool:
        """R2: if no owner can be reached, fallback nodes may still serve single keys."""
        node = self._call.node
        owners = node.topology.serving[node.bucket.slot_of(self.step.key)]
        is_cut_off = node.id not in owners and not any(map(node.is_up, owners))
        return self._level.sloppy and is_cut_off and isinstance(error, QuorumNotReached)

    def guarded(self, go_on: Callable[[], object]) -> None:
        try:
            go_on()
        except Failure as failure:
            self._call.fail(failure)
        except Exception as mistake:
            self._call.client.crash(mistake)


def as_script(function: Function, call: Call) -> None:
    """Starts a command that is always one step. It may use keys that it does not name, and name keys that it does not use."""
    node, keys = call.node, _keys_of(call)
    line = function.resolve(call.client, call.arguments) if function.resolve else call.arguments
    if sum(map(len, line)) > BYTES_MAX:
        raise CommandError(f"ERR a script and its arguments have at most {BYTES_MAX} bytes")
    if len(keys) == 1 or (not keys and node.bucket.grouped):
        _begin_script(GroupCall, call, keys, line)
    elif keys and not call.level.linearizable and is_one_group(node.bucket, keys):
        _begin_script(_OnSeveralKeys, call, keys, line)
    else:
        _try_here(call, line)


def in_later_turn(call: Call, again: Callable[[], None]) -> None:
    """For a script that has to wait until other clients have been served."""

    def go_on(_: None) -> None:
        try:
            again()
        except Failure as failure:
            call.fail(failure)

    call.hold_back_others()
    guarded = partial(call.client.guarded(go_on), None)
    call.node.after(1, partial(call.client.in_next_turn, guarded))  # not in each turn of a pause


class _OnSeveralKeys(GroupCall):
    """If one of them is linearizable, the script can still run if it uses no other."""

    __slots__ = ()

    def _fail(self, error: Failure) -> None:
        if error.code == NoStep.code:
            self.guarded(partial(_try_here, self._call, self.step.task.lines[0]))
        else:
            super()._fail(error)


def _begin_script(kind: type[GroupCall], call: Call, keys: list[bytes], line: Request) -> None:
    node = call.node
    if not call.updating and (not keys or HASHTAG in keys[0]):
        call.hold_back_others()
    if node.scripts.has_published(line[1]):
        kind(call, keys, [line], call.level).begin_in_turn()
    else:
        kind(call, keys, [line], call.level).begin()


def _try_here(call: Call, line: Request) -> None:
    """A script needs no other node, unless it uses a key. Then that key tells its group."""
    node, here = call.node, GroupCall(call, [], [line], call.level)
    here.step.task.turn = GLOBAL_TURN  # without a key, it follows no other step
    try:
        here.replied(0, here.step.run_in(Drafts(node.bucket, node.now.wall_ms, node.now.wall_ms)))
    except OutsideGroup as first:
        # Its connection has kept other commands away only from the groups that it names (B1).
        groups = {*map(node.bucket.group_of, _keys_of(call))}
        if not first.key or (groups and node.bucket.group_of(first.key) not in groups):
            raise refusal_of(node.bucket, first) from None
        call.hold_back_others()
        _begin_script(GroupCall, call, [first.key], line)
    except Later:
        in_later_turn(call, partial(_try_here, call, line))
