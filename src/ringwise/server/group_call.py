"""Begins a step on a group of keys for a connection (R12), and takes its outcome."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consistency import STRONG, Level
from ringwise.core.errors import Busy, Failure, QuorumNotReached
from ringwise.core.operations.group import Drafts, Later, NoStep, OutsideGroup, refusal_of
from ringwise.core.sink import Sink
from ringwise.server.arguments import can_be, distinct
from ringwise.server.call import Call
from ringwise.server.errors import CommandError, is_refusal
from ringwise.server.function import Function
from ringwise.server.group_step import PACKED, GroupCommands, Result, Task, result_of
from ringwise.server.reply_batch import ReplyBatch
from ringwise.server.steps import ARGUMENTS_MAX, BYTES_MAX
from ringwise.wire.resp import Request

NOT_YET = "ERR this is served when all members have been upgraded"
NOT_READ = "the owner that was asked has not answered, nothing was changed; try again"


def is_one_group(bucket: Bucket, keys: Collection[bytes]) -> bool:
    return len(keys) < 2 or len({*map(bucket.group_of, keys)}) == 1


def keys_of_step(call: Call) -> list[bytes]:
    """The keys of a command, if it runs as one step on their group; else none."""
    node, line = call.node, call.arguments
    bucket = node.bucket
    if len(line) > ARGUMENTS_MAX or not (bucket.grouped or HASHTAG in b"".join(call.command.keys_of(line))):
        return []
    if node.topology.format < FORMAT_STEPS or call.level.linearizable or bucket.merge or call.command.name[:3] == "rw.":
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


class GroupCall(Sink):
    """`apart` runs the lines one after another, if they turn out to be no step. Without it, the call fails then."""

    __slots__ = ("_apart", "_call", "_done", "_keys", "_level", "_tries", "_writes", "step")

    def __init__(
        self,
        call: Call,
        keys: Sequence[bytes],
        lines: list[Request],
        level: Level,
        done: Callable[[Result], None] | None = None,
        apart: Callable[[], object] | None = None,
        watched: dict[bytes, bytes] | None = None,
    ) -> None:
        level = STRONG if level.linearizable and not keys else level  # there is no key to agree on
        self._call, self._keys, self._level, self._done, self._apart = call, keys, level, done, apart
        node, key, is_optional = call.node, keys[0] if keys else b"", apart is not None
        task = Task(key, len(keys) > 1, call.client.protocol, node.now.wall_ms, lines, watched or {}, is_optional)
        self.step = GroupCommands(node, call.table, task)
        self._writes = not all(map(call.table.only_reads, lines))
        self._tries = 0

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
        if self._done is None and reply[0] != PACKED:
            self._call.reply(reply)
        else:
            self.guarded(partial(self._end, result_of(reply)))

    def _end(self, result: Result) -> None:
        call = self._call
        if self._done is not None:
            self._done(result)
        else:  # its messages must not overtake those of an earlier script on another key
            call.client.after_earlier(call.batch, call.index, lambda: call.reply(finish(call, result, 0)))

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        return self._call.holds_on(index, deliver)

    def failed(self, index: int, error: Failure) -> None:
        if self._apart is not None and (error.code == NoStep.code or self._is_for_fallbacks(error)):
            self.guarded(self._apart)
        elif self._writes or is_refusal(error):
            self._call.fail(error)
        elif self._tries == 1:
            self.begin()
        else:
            self._call.fail(Busy(NOT_READ))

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
    """Starts a command that is always one step, and may use keys that it does not name."""
    node, keys = call.node, _keys_of(call)
    line = function.resolve(call.client, call.arguments) if function.resolve else call.arguments
    if len(keys) > 1 and (call.level.linearizable or not is_one_group(node.bucket, keys)):
        raise refusal_of(node.bucket, OutsideGroup(keys[1]))
    if sum(map(len, line)) > BYTES_MAX:
        raise CommandError(f"ERR a script and its arguments have at most {BYTES_MAX} bytes")
    if keys or node.bucket.grouped:
        _begin_script(call, keys, line)
    else:
        _try_here(call, line)


def _begin_script(call: Call, keys: list[bytes], line: Request) -> None:
    if call.node.topology.epoch and call.node.topology.format < FORMAT_STEPS:
        raise CommandError(NOT_YET)
    if not call.updating and (not keys or HASHTAG in keys[0]):
        call.hold_back_others()
    GroupCall(call, keys, [line], call.level).begin()


def _try_here(call: Call, line: Request) -> None:
    """A script that names no key needs no other node, unless it uses one. Then that key tells its group."""
    node, here = call.node, GroupCall(call, [], [line], call.level)
    try:
        here.replied(0, here.step.run_in(Drafts(node.bucket, node.now.wall_ms, node.now.wall_ms)))
    except OutsideGroup as first:
        if not first.key:
            raise refusal_of(node.bucket, first) from None
        call.hold_back_others()
        _begin_script(call, [first.key], line)
    except Later:
        call.hold_back_others()
        again = partial(here.guarded, partial(_try_here, call, line))
        node.after(1, partial(call.client.in_next_turn, again))  # not in each turn of a pause
