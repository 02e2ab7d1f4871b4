"""Starts a script, which is always one step: on a group (R12), or across groups (R17).

It may use keys that it does not name, and name keys that it does not use. So it begins on one group, unless it has
needed more before. Later commands of its connection wait for it, unless its text shows that it uses only the keys that it names.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec import Struct

from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.core.operations.group import Drafts, NeedsMore, NoStep
from ringwise.core.sink import Sink
from ringwise.server.errors import CommandError
from ringwise.server.execute.across import may_cross, run_across
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import Function
from ringwise.server.execute.group_call import is_one_group, keys_of, run_group
from ringwise.server.execute.group_step import (
    AMONG_LOCAL,
    NEEDS_EXCLUSION,
    NO_EXCLUSION,
    GroupStep,
    Result,
    Task,
    result_of,
)
from ringwise.server.execute.plan import ANSWERED, PlanView, wait
from ringwise.server.execute.view import Plan, View
from ringwise.server.node_interface import Node
from ringwise.server.scripting.lua.interpreter import PASSED_BYTES_MAX
from ringwise.server.scripting.majority import level_to_write, run_scripts
from ringwise.server.scripting.named_keys import uses_only_named_keys
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

DIGEST_BYTES = 40


@dataclass(eq=False)
class ScriptFunction(Function):
    by_digest: bool = False  # other members may have the text
    if_known: Callable[[Node, Request], Request | None] = lambda _node, _line: (
        None
    )  # as `resolve`, but it compiles nothing

    def __call__(self, call: Call) -> None:
        """The usual script is known here, names one key without a hash tag, and publishes nothing. It needs no plan. HOT"""
        node, line = call.node, call.arguments
        if self.by_digest and line[2] == b"1" and len(line) > 3 and (text := node.scripts.get(line[1])) is not None:
            line, key = [line[0], text, *line[2:]], line[3]
            is_usual = HASHTAG not in key and not (call.command.only_reads or node.scripts.has_published(text))
            is_usual = is_usual and not node.scripts.has_crossed(text) and uses_only_named_keys(call.table, text)
            if is_usual and can_be(call, key) and sum(map(len, line)) <= PASSED_BYTES_MAX:
                task = Task(key, False, call.client.protocol, node.now.wall_ms, [line], {}, False, NO_EXCLUSION)
                if call.client.is_screened:
                    task.of_client(call.client)
                level = level_to_write(node, key, call.level)
                call.begin_step(key, GroupStep.of(node, call.table, task), level, _Usual(call, task, level))
                return
        view = PlanView.of(call)
        view.run(self._run(view, call))

    def as_shared(self, view: View) -> Request | None:
        line = self.if_known(view.node, view.arguments)
        scripts = view.node.scripts
        return None if line is None or scripts.has_published(line[1]) or scripts.has_crossed(line[1]) else line

    def _run(self, view: PlanView, call: Call) -> Plan[Value]:
        """HOT"""
        scripts, name = view.node.scripts, call.arguments[1]
        if self.by_digest and scripts.get(name.lower()) is None and len(name) == DIGEST_BYTES:
            call.hold_back_others()
            yield from wait(partial(scripts.fetch, [name.lower()]))
        assert self.resolve is not None, "the node that runs a script gets its text"
        line = yield from view.at_length(partial(self.resolve, call.client, call.arguments))
        if sum(map(len, line)) > PASSED_BYTES_MAX:
            raise CommandError(f"ERR a script and its arguments have at most {PASSED_BYTES_MAX} bytes")
        if not uses_only_named_keys(call.table, line[1]) and may_cross(call):
            call.hold_back_others()
        if scripts.has_crossed(line[1]) and may_cross(call):
            try:
                return (yield from _across(view, line))
            except Failure as failure:
                if failure.code != QuorumNotReached.code:  # else one group may be enough this time
                    raise
        return (yield from _or_across(view, line, self._on_one_group(view, keys_of(call), line)))

    def _on_one_group(self, view: PlanView, keys: list[bytes], line: Request) -> Plan[None]:
        if view.bucket.grouped or (keys and is_one_group(view.bucket, keys)):
            yield from _on_group(view, keys, line)
        else:
            yield from _on_first_key_used(view, keys, line)


def _or_across(view: PlanView, line: Request, on_one_group: Plan[object]) -> Plan[Value]:
    try:
        yield from on_one_group
    except Failure as failure:
        if failure.code != NoStep.code or not may_cross(view.call):
            raise
        yield from _across(view, line)
    return ANSWERED


def _across(view: PlanView, line: Request) -> Plan[Value]:
    view.node.scripts.note_crossing(line[1])
    yield from run_across(view, [line], view.call.level, publish=partial(_answer, view.call, line, True))
    return ANSWERED


class _Usual(Struct, Sink):
    """The sink of the usual script."""

    call: Call
    task: Task
    level: Level

    def replied(self, index: int, reply: bytes) -> None:
        if reply[0] != NEEDS_EXCLUSION[0]:
            self.call.replied(index, reply)
        else:
            view = PlanView.of(self.call)
            view.run(self._publish(view, reply))

    def failed(self, index: int, error: Failure) -> None:
        if error.code == NoStep.code and may_cross(self.call):
            view = PlanView.of(self.call)
            view.run(_across(view, self.task.lines[0]))
        elif self.level is self.call.level or error.code != QuorumNotReached.code:
            self.call.fail(error)
        else:
            view = PlanView.of(self.call)
            view.run(self._read_only(view))

    def _read_only(self, view: PlanView) -> Plan[Value]:
        (line,) = self.task.lines
        run = _runner(view, [self.task.key], line, NO_EXCLUSION)
        return _or_across(view, line, run(level=self.call.level, scripts_may_write=False))

    def _publish(self, view: PlanView, outcome: bytes) -> Plan[Value]:
        (line,) = self.task.lines
        return _or_across(view, line, _on_group(view, [self.task.key], line, outcome[1]))

    def hold_back_others(self) -> None:
        self.call.hold_back_others()


def _on_group(view: PlanView, keys: list[bytes], line: Request, needed: int = NO_EXCLUSION) -> Plan[Result]:
    call, run = view.call, _runner(view, keys, line, needed)
    return run_scripts(view.node, keys[0], call.level, run) if keys and not call.command.only_reads else run()


def _runner(view: PlanView, keys: list[bytes], line: Request, needed: int) -> Callable[..., Plan[Result]]:
    call = view.call
    if not call.updating and (not keys or HASHTAG in keys[0]):
        call.hold_back_others()
    needed = needed or (AMONG_LOCAL if view.node.scripts.has_published(line[1]) else NO_EXCLUSION)
    publish = partial(_answer, call, line, needed != NO_EXCLUSION)
    return partial(run_group, view, keys, [line], publish=publish, needed=needed)


def _on_first_key_used(view: PlanView, named: list[bytes], line: Request) -> Plan[None]:
    """The step begins here, without a reservation. If it needs a key, it begins again on the group of that one."""
    call, node, bucket = view.call, view.node, view.bucket
    task = Task(b"", False, view.protocol, view.now_ms, [line], {}, False)  # without a key, it follows no other step
    step = GroupStep.of(node, call.table, task.of_client(call.client))
    try:
        outcome = yield from view.at_length(lambda: step.run_in(Drafts(bucket, view.wall_ms, view.now_ms)))
    except NeedsMore as need:
        # Its connection has kept other commands away only from the groups that it names (B1).
        if not need.key or (named and bucket.group_of(need.key) not in map(bucket.group_of, named)):
            raise need.refusal(bucket) from None
        key = need.key
    else:
        _answer(call, line, True, result_of(outcome))
        return
    call.hold_back_others()
    yield from _on_group(view, [key], line)


def _answer(call: Call, line: Request, may_have_published: bool, result: Result) -> None:
    """Its messages must not overtake those of an earlier script, even if it has excluded nobody."""
    (reply,), (later,) = result.replies, result.later
    if later or may_have_published:
        call.node.scripts.note_run(line[1], bool(later))
    if not later:
        call.reply(reply)
        return

    def publish() -> None:
        for message in later:
            call.run_unheard(message)
        call.reply(reply)

    call.client.after_earlier(call.batch, call.index, publish)
