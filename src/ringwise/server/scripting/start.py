"""Starts a script, which is always one step: on a group (R12), or across groups (R17).

It may use keys that it does not name, and name keys that it does not use. It begins on one group, unless it names several, or has
needed more before. Later commands of its connection wait for it, unless its text shows that it uses only the keys that it names.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import Struct

from ringwise.core.cluster.hash_tags import HASHTAG
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.core.fibers import current, wait
from ringwise.core.operations.group import NoStep, OutOfReach, WorkingCopies
from ringwise.core.sink import Sink
from ringwise.server.connection.clients import Client
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call, CommandTable
from ringwise.server.execute.function import Function
from ringwise.server.execute.group_step import (
    AMONG_LOCAL,
    NEEDS_MUTEX,
    NO_MUTEX,
    GroupStep,
    Result,
    Task,
    result_of,
)
from ringwise.server.execute.groups import is_one_group, keys_of, may_cross, moves_across
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.execute.steps import level_to_write, run_step
from ringwise.server.execute.view import View
from ringwise.server.node_interface import Node
from ringwise.server.scripting.lua.interpreter import PASSED_BYTES_MAX
from ringwise.server.scripting.named_keys import uses_only_named_keys
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

DIGEST_BYTES = 40


@dataclass(eq=False)
class ScriptFunction(Function):
    by_digest: bool = False  # the call names the script by its digest, and perhaps only other members have the text
    # Returns the line with the script's text, as `resolve` does, but compiles nothing. None: this node does not know the script.
    if_known: Callable[[Node, Request], Request | None] = lambda _node, _line: None

    def __call__(self, call: Call) -> None:
        """Starts the script of a call. A known script on one named key usually begins as a step at once, without a fiber. Any
        other script starts from a plan.
        """
        # hot path
        node = call.node
        line = call.arguments
        if self.by_digest and line[2] == b"1" and len(line) > 3 and (text := node.scripts.get(line[1])) is not None:
            key = line[3]
            line = [line[0], text, *line[2:]]
            is_usual = HASHTAG not in key and not (call.command.only_reads or node.scripts.has_published(text))
            is_usual = is_usual and not node.scripts.has_crossed(text) and uses_only_named_keys(call.table, text)
            if is_usual and can_be(call, key) and sum(map(len, line)) <= PASSED_BYTES_MAX:
                task = Task(key, False, call.client.protocol, node.now.wall_ms, [line], {}, False, NO_MUTEX)
                if call.client.paths.is_screened:
                    task.of_client(call.client)
                level = level_to_write(node, key, call.level)
                call.begin_step(key, GroupStep.of(node, call.table, task), level, _Usual(call, line, level))
                return
        PlanView.of(call).start(self._run, call)

    def may_use_any_key(self, node: Node, table: CommandTable, line: Request) -> bool:
        try:
            known = self.if_known(node, line)
        except Failure:  # Another member may know the script. If not, the command replies with this error.
            return True
        return known is None or not uses_only_named_keys(table, known[1])

    def as_shared(self, view: View) -> Request | None:
        line = self.if_known(view.node, view.arguments)
        scripts = view.node.scripts
        return None if line is None or scripts.has_published(line[1]) else line

    def with_text(self, client: Client, line: Request) -> Request:
        """Returns the command line with the script's text in place of its digest. If this node does not know the digest, it
        asks the other members. Raises a Failure if the script is unknown or invalid.
        """
        # hot path
        scripts = client.node.scripts
        if self.by_digest and scripts.get(digest := line[1].lower()) is None and len(digest) == DIGEST_BYTES:
            wait(partial(scripts.fetch, [digest]))
        assert self.resolve is not None, "the node that runs a script gets its text"
        return self.resolve(client, line)

    def _run(self, view: PlanView, call: Call) -> Value:
        # hot path
        scripts = view.node.scripts
        line = _held_back_if_long(view, partial(self.with_text, call.client, call.arguments))
        if sum(map(len, line)) > PASSED_BYTES_MAX:
            raise CommandError(f"ERR a script and its arguments have at most {PASSED_BYTES_MAX} bytes")
        if not uses_only_named_keys(call.table, line[1]) and may_cross(call.client):
            call.hold_back_others()
        keys = keys_of(call)
        is_on_one = is_one_group(view.bucket, keys)
        if (scripts.has_crossed(line[1]) and may_cross(call.client)) or (not is_on_one and moves_across(call)):
            try:
                return _as_step(view, line, keys, crosses=True)
            except Failure as failure:
                if failure.code != QuorumNotReached.code:  # else one group may be enough this time
                    raise
        return (
            _as_step(view, line, keys)
            if view.bucket.grouped or (keys and is_on_one)
            else _on_first_key_used(view, line, keys)
        )


def _held_back_if_long[T](view: PlanView, work: Callable[[], T]) -> T:
    """Runs `work`. If it pauses, later commands of the connection wait, so that they cannot pass the script (B1)."""
    fiber = current()
    fiber.watchers = (view.hold_back_others,)
    try:
        return view.at_length(work)
    finally:
        fiber.watchers = ()


def _as_step(view: PlanView, line: Request, keys: list[bytes], crosses: bool = False, mutex: int = NO_MUTEX) -> Value:
    """Runs a script as one step, and answers the client. If the script has ever published, a mutex orders its messages."""
    call = view.call
    writes = not view.call.command.only_reads
    if not call.updating and (not keys or HASHTAG in keys[0]):
        call.hold_back_others()
    step = Lines(
        [line], keys, call.level, writes, may_cross=may_cross(call.client), crosses=crosses, script_may_write=writes
    )
    step.mutex = mutex or (AMONG_LOCAL if view.node.scripts.has_published(line[1]) else NO_MUTEX)
    step.publish = partial(_answer, call, line, step.mutex != NO_MUTEX)
    run_step(view, step)
    return ANSWERED


class _Usual(Struct, Sink):
    """The sink of a script that began on one key. It starts a plan if the script needs a mutex, other groups or a lower level."""

    call: Call
    line: Request
    level: Level

    def replied(self, index: int, reply: bytes) -> None:
        if reply[0] != NEEDS_MUTEX[0]:
            self.call.replied(index, reply)
        else:
            PlanView.of(self.call).start(_as_step, self.line, self.line[3:4], False, reply[1])

    def failed(self, index: int, error: Failure) -> None:
        crosses = error.code == NoStep.code and may_cross(self.call.client)
        if crosses or (error.code == QuorumNotReached.code and self.level is not self.call.level):
            PlanView.of(self.call).start(_as_step, self.line, self.line[3:4], crosses)
        else:
            self.call.fail(error)

    def is_abandoned(self, index: int) -> bool:
        return self.call.is_abandoned(0)

    def hold_back_others(self) -> None:
        self.call.hold_back_others()


def _on_first_key_used(view: PlanView, line: Request, named: list[bytes]) -> Value:
    """Runs a script here without a lease until it uses a key, and then again as a step on that key's group, or across groups."""
    call = view.call
    node = view.node
    bucket = view.bucket
    task = Task(b"", False, view.protocol, view.now_ms, [line], {}, False)  # without a key, it follows no other step
    step = GroupStep.of(node, call.table, task.of_client(call.client))
    try:
        outcome = _held_back_if_long(view, lambda: step.run_in(WorkingCopies(bucket, view.wall_ms, view.now_ms)))
    except OutOfReach as need:
        # Its connection has kept other commands away only from the groups that it names (B1).
        key = need.key
        crosses = not key or (bool(named) and bucket.group_of(key) not in map(bucket.group_of, named))
        if crosses and not may_cross(call.client):
            raise need.failure from None
    else:
        _answer(call, line, True, result_of(outcome))
        return ANSWERED
    call.hold_back_others()
    return _as_step(view, line, [key], crosses)


def _answer(call: Call, line: Request, may_have_published: bool, result: Result) -> None:
    """Publishes the messages of a script, and replies. The messages wait for the earlier replies of the connection, so that they
    cannot overtake those of an earlier script, even if no mutex was held.
    """
    (reply,) = result.replies
    (later,) = result.later
    if later or may_have_published:
        call.node.scripts.note_run(line[1], bool(later))
    if not later:
        call.reply(reply)
        return

    def publish() -> None:
        for message in later:
            call.run_unheard(message)
        call.reply(reply)

    call.client.replies.after_earlier(call.batch, call.index, publish)
