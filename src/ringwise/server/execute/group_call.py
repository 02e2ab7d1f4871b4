"""Runs a step on a group of keys for a connection (R12).

A step with messages runs in an exclusion, so that they leave in the order of the steps (R13). That a script has some is known
only when it has run; then it is undone, and runs again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import chain

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.ring import HASHTAG
from ringwise.core.consistency import LOCAL, LOCAL_QUORUM, QUORUM, STRONG, Level
from ringwise.core.errors import Busy, Failure, QuorumNotReached
from ringwise.core.operations.group import NoStep
from ringwise.core.pubsub.broker import Channel
from ringwise.core.pubsub.publishing_order import Leave
from ringwise.server.errors import is_refusal
from ringwise.server.execute.arguments import can_be, distinct
from ringwise.server.execute.call import Call
from ringwise.server.execute.group_read import NOT_READ
from ringwise.server.execute.group_step import (
    AMONG_ALL,
    AMONG_LOCAL,
    NEEDS_EXCLUSION,
    NO_EXCLUSION,
    GroupStep,
    Result,
    Task,
    result_of,
)
from ringwise.server.execute.key_step import ARGUMENTS_MAX, BYTES_MAX
from ringwise.server.execute.plan import PlanView, wait
from ringwise.server.execute.view import Plan
from ringwise.server.node_interface import Node
from ringwise.wire.resp import Request

NOT_ONE = Result({}, [], [])  # the lines are not one step, and have not run


def is_one_group(bucket: Bucket, keys: Collection[bytes]) -> bool:
    return len(keys) < 2 or len({*map(bucket.group_of, keys)}) == 1


def keys_of_step(call: Call) -> list[bytes]:
    """The keys of a command, if it runs as one step on their group; else none."""
    bucket, command, line = call.node.bucket, call.command, call.arguments
    if not (bucket.grouped or (command.keys[1] != 1 and HASHTAG in b"".join(command.keys_of(line)))):
        return []
    if len(line) > ARGUMENTS_MAX or bucket.merge or command.group == "ringwise":
        return []
    keys = keys_of(call)
    is_step = (bucket.grouped or len(keys) > 1) and is_one_group(bucket, keys) and sum(map(len, line)) <= BYTES_MAX
    return keys if is_step else []


def keys_of(call: Call) -> list[bytes]:
    """Those that can exist, each once."""
    keys = call.command.keys_of(call.arguments)
    return keys if len(keys) == 1 and can_be(call, keys[0]) else [key for key in distinct(keys) if can_be(call, key)]


def as_one_step(view: PlanView, keys: list[bytes]) -> Plan[bytes | None]:
    """The encoded reply to the command, or None if it has to run apart."""
    result = yield from run_group(view, keys, [view.arguments], is_optional=True)
    return None if result is NOT_ONE else result.replies[0]


def run_group(
    view: PlanView,
    keys: Sequence[bytes],
    lines: list[Request],
    *,
    level: Level | None = None,
    writes: bool | None = None,
    is_optional: bool = False,
    watched: dict[bytes, bytes] | None = None,
    messages: Sequence[Request] = (),
    publish: Callable[[Result], object] | None = None,
    needed: int = NO_EXCLUSION,
    scripts_may_write: bool = True,
) -> Plan[Result]:
    """`is_optional`: the lines can also run one after another, so fallback nodes may serve them. If they are not one step, it
    returns NOT_ONE then; otherwise that is an error.
    `publish` sends the `messages`, and those of the result. `needed`: the exclusion that it is known to need."""
    call, node, level = view.call, view.node, level or view.call.level
    level = STRONG if level.linearizable and not keys else level  # there is no key to agree on
    key, needed = keys[0] if keys else b"", AMONG_LOCAL if messages else needed
    exclusion = NO_EXCLUSION if needed == NO_EXCLUSION else exclusion_for(call, level, needed)
    task = Task(
        key, len(keys) > 1, view.protocol, view.now_ms, lines, watched or {}, is_optional, exclusion, bool(messages)
    )
    task.scripts_may_write = scripts_may_write
    if call.client.is_screened:
        task.of_client(call.client)
    writes = not call.command.only_reads if writes is None else writes
    task.only_reads = not (writes or any(map(call.table.is_script, lines)))
    if writes and not call.updating:
        call.begin_update(keys)
    leave, may_repeat = None, not writes
    while True:
        if task.exclusion != NO_EXCLUSION and leave is None:
            leave = yield from exclude_publishers(view, key, task.exclusion)
        for each in (keys or [b""]) if writes else ():
            call.client.note_write(node, each, level)
            if node.bucket.rules.cache_ms:
                node.view(node.bucket).recent.forget(each)
        try:
            outcome = yield partial(node.run, key, GroupStep.of(node, call.table, task), level)
        except Failure as failure:
            if may_repeat and not is_refusal(failure):
                may_repeat = False
                continue
            if leave is not None:
                leave(())
            if is_optional and may_run_apart(node, key, level, failure):
                return NOT_ONE
            raise (failure if writes or is_refusal(failure) else Busy(NOT_READ)) from None
        if not outcome.startswith(NEEDS_EXCLUSION):
            break
        if leave is not None:
            leave(())
        leave, task.exclusion = None, exclusion_for(call, level, outcome[1])
    result = result_of(outcome)
    try:  # it does not wait, so `finally` is safe
        if publish is not None:
            publish(result)
    finally:
        if leave is not None:
            leave(channels_of([*messages, *chain.from_iterable(result.later)]))
    return result


def may_run_apart(node: Node, key: bytes, level: Level, failure: Failure) -> bool:
    """Of the lines of a step that has failed. R2: if no owner can be reached, fallback nodes may still serve single keys."""
    owners = node.topology.serving[node.bucket.slot_of(key)]
    is_cut_off = node.id not in owners and not any(map(node.is_up, owners)) and isinstance(failure, QuorumNotReached)
    return failure.code == NoStep.code or (level.sloppy and is_cut_off)


def exclusion_for(call: Call, level: Level, needed: int = AMONG_LOCAL) -> int:
    is_local = needed == AMONG_LOCAL and level.read_scope == LOCAL and call.node.topology.spans_datacenters
    return AMONG_LOCAL if is_local else AMONG_ALL


def exclude_publishers(view: PlanView, key: bytes, exclusion: int) -> Plan[Leave]:
    """It waits for the earlier commands of the connection, too, whose messages and writes come first."""
    call, level = view.call, LOCAL_QUORUM if exclusion == AMONG_LOCAL else QUORUM
    yield from wait(partial(call.client.after_earlier, call.batch, call.index))
    leave: Leave = yield from wait(partial(view.node.publishing_order.enter, key, level, view.bucket))
    return leave


def channels_of(published: Sequence[Request]) -> set[Channel]:
    return {(line[1], line[0].lower() == b"spublish") for line in published}
