"""Runs a command, a transaction or a script as one step for a connection: on a group of keys (R12), or across groups (R17).

Where conditions are agreed, a script that writes needs a majority of all owners, at any level (R11). It may be a lock,
and its commands do not tell. So each one that may write asks for a majority. Without one, it runs at the level of its client, and
is refused if it writes.

A step with messages runs in a mutex, so that they leave in the order of the steps (R13). That a script has some is known
only when it has first run; then it is undone, and runs again.
"""

from __future__ import annotations

from functools import partial
from itertools import chain

from ringwise.core.consistency import QUORUM, RAISED_QUORUM, STRONG, Level, with_majority
from ringwise.core.errors import Abandoned, Busy, Failure, QuorumNotReached
from ringwise.core.operations.group import NoStep
from ringwise.core.transactions.orders import Conflict
from ringwise.server.errors import is_refusal
from ringwise.server.execute.across import run_across
from ringwise.server.execute.group_read import NOT_READ
from ringwise.server.execute.group_step import (
    AMONG_LOCAL,
    NEEDS_MUTEX,
    NO_MUTEX,
    GroupStep,
    Result,
    Task,
    result_of,
)
from ringwise.server.execute.lines import Lines, Snapshot
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import channels_of, mutex_for, take_mutex
from ringwise.server.execute.used_groups import GROUPS_MAX
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Pieces

NOT_ONE = Result({}, [], [])  # the lines are not one step, and have not run


def run_step(view: PlanView, step: Lines) -> Result:
    """Runs command lines as one step, and returns its result. It tries their group first, and crosses groups if needed and
    allowed. If the lines cannot be one step, it returns `NOT_ONE` if they are `is_optional`, and else raises a Failure.
    """
    if not step.crosses:
        try:
            result = (
                _with_majority(view, step) if step.script_may_write and step.keys else _on_group(view, step, step.level)
            )
            if result is not NOT_ONE or not step.may_cross:
                return result
        except Failure as failure:
            if failure.code != NoStep.code or not step.may_cross:
                raise
    step.crosses = True
    return run_across(view, step)


def as_one_step(view: PlanView, keys: list[bytes], is_whole: bool = False) -> bytes | None:
    """Runs the view's command as one step on a group, and returns its encoded reply, or None if it cannot be one."""
    level = view.call.level
    step = Lines([view.arguments], keys, level, not view.call.command.only_reads, True, is_whole=is_whole)
    result = _on_group(view, step, level)
    return None if result is NOT_ONE else result.replies[0]


def at_one_moment(view: PlanView) -> tuple[bytes | Pieces, dict[bytes, bytes]] | None:
    """Runs a read or deletion of several keys as one transaction (R23), and returns its reply and the records that it has read.
    Returns None if a key lacks its majority or a limit is exceeded, so that the command has to go key by key.
    """
    call = view.call
    if len(view.arguments) > GROUPS_MAX + 1:
        return None
    snapshot = Snapshot()
    step = Lines([view.arguments], (), call.level, not call.command.only_reads, crosses=True, snapshot=snapshot)
    step.is_lone = not call.command.barrier
    try:
        (reply,) = run_across(view, step).replies
    except Failure as failure:
        if not is_refusal(failure) or isinstance(failure, Conflict | Abandoned):
            raise
        return None
    return snapshot.long_reply or reply, snapshot.records


def level_to_write(node: Node, key: bytes, level: Level) -> Level:
    """Returns the level at which a script that may write runs on the group of `key`."""
    # hot path
    if node.bucket.rules.conditions == "ordered" or level.linearizable:
        return level
    if level is QUORUM:
        return RAISED_QUORUM
    topology = node.topology
    raised = with_majority(level, len(topology.owners[node.bucket.slot_of(key)]), topology.spans_datacenters)
    return level if raised.code == level.code else raised


def _with_majority(view: PlanView, step: Lines) -> Result:
    raised = level_to_write(view.node, step.keys[0], step.level)
    try:
        return _on_group(view, step, raised)
    except Failure as failure:
        if raised is step.level or failure.code != QuorumNotReached.code:
            raise
    return _on_group(view, step, step.level, scripts_may_write=False)


def _on_group(view: PlanView, step: Lines, level: Level, scripts_may_write: bool = True) -> Result:
    call = view.call
    node = view.node
    keys = step.keys
    lines = step.lines
    writes = step.writes
    messages = step.messages
    level = STRONG if level.linearizable and not keys else level  # there is no key to agree on
    key = keys[0] if keys else b""
    needed = AMONG_LOCAL if messages else step.mutex
    mutex = NO_MUTEX if needed == NO_MUTEX else mutex_for(call, level, needed)
    task = Task(
        key, len(keys) > 1, view.protocol, view.now_ms, lines, step.watched, step.is_optional, mutex, bool(messages)
    )
    task.scripts_may_write = scripts_may_write
    task.is_whole = step.is_whole
    if call.client.paths.is_screened:
        task.of_client(call.client)
    task.only_reads = not (writes or any(map(call.table.is_script, lines)))
    if writes and not call.updating:
        call.begin_update(keys)
    leave = None
    may_repeat = not writes
    while True:
        if task.mutex != NO_MUTEX and leave is None:
            leave = take_mutex(view, key, task.mutex)
        for each in (keys or [b""]) if writes else ():
            call.client.note_write(node, each, level)
            if node.bucket.rules.cache_ms:
                node.view(node.bucket).recent.forget(each)
        try:
            outcome = view.outcome(partial(node.run, key, GroupStep.of(node, call.table, task), level))
        except Failure as failure:
            if may_repeat and not is_refusal(failure):
                may_repeat = False
                continue
            if leave is not None:
                leave(())
            if step.is_optional and _may_run_apart(node, key, level, failure):
                return NOT_ONE
            raise (failure if writes or is_refusal(failure) else Busy(NOT_READ)) from None
        if not outcome.startswith(NEEDS_MUTEX):
            break
        if leave is not None:
            leave(())
        leave = None
        task.mutex = mutex_for(call, level, outcome[1])
    result = result_of(outcome)
    try:
        step.publish(result)
    finally:
        if leave is not None:
            leave(channels_of([*messages, *chain.from_iterable(result.later)]))
    return result


def _may_run_apart(node: Node, key: bytes, level: Level, failure: Failure) -> bool:
    """Returns whether the lines of a failed step may run one by one, as when only fallback nodes can be reached (R2)."""
    owners = node.topology.serving[node.bucket.slot_of(key)]
    is_cut_off = node.id not in owners and not any(map(node.is_up, owners)) and isinstance(failure, QuorumNotReached)
    return failure.code == NoStep.code or (level.sloppy and is_cut_off)
