"""WATCH and UNWATCH. The connection keeps a fingerprint of each watched key, which EXEC compares (R11)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from ringwise.core.errors import Failure, OverLimit
from ringwise.core.fibers import wait_for_each
from ringwise.core.operations.group import NoStep, no_step
from ringwise.server.connection.command_queue import Watch
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import check_key, distinct
from ringwise.server.execute.call import Call
from ringwise.server.execute.groups import is_one_group, may_cross
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.execute.steps import run_step
from ringwise.server.execute.used_groups import GROUPS_MAX
from ringwise.server.execute.view import DONE
from ringwise.server.transactions.multi import SWITCHED_OFF
from ringwise.wire.replies import OK, Value

NO_WATCH = "watched keys need the same bucket and the same {hashtag}"
UNREAD = b"?"  # stands for the fingerprint of a key that WATCH could not read, and equals no other
GROUPS_AT_ONCE = 32  # To begin their steps takes about a millisecond.

Then: TypeAlias = Callable[[dict[bytes, bytes] | Failure], None]  # It gets the fingerprints of a group.


def watch(call: Call) -> None:
    if call.client.multi.queue is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    client = call.client
    node = call.node
    keys = [check_key(call, key) for key in distinct(call.arguments[1:])]
    before = client.multi.watch or Watch(node.bucket, {}, node.now.now_ms)
    if before.bucket is not node.bucket:
        raise NoStep(NO_WATCH)
    if not (may_cross(call.client) or is_one_group(node.bucket, {*keys, *before.fingerprints})):
        raise no_step(node.bucket, NO_WATCH)
    if not client.clients.multi:
        raise CommandError(SWITCHED_OFF)

    call.hold_back_others()
    PlanView.of(call).start(_note, keys, before)


def _note(view: PlanView, keys: list[bytes], before: Watch) -> Value:
    groups: dict[bytes, list[bytes]] = {}
    for key in keys:
        groups.setdefault(view.bucket.group_of(key), []).append(key)
    if len(groups) > GROUPS_MAX:
        raise OverLimit(f"a transaction may watch {GROUPS_MAX} groups of keys")
    fingerprints: dict[bytes, bytes] = {}
    multi = view.call.client.multi

    def begin(group: bytes, then: Then) -> None:
        PlanView.of(view.call).start(_read_group, groups[group], then)

    outcomes = wait_for_each(begin, groups, GROUPS_AT_ONCE, until_failure=True)
    for outcome in filter(None, map(outcomes.get, groups)):
        if isinstance(
            outcome, Failure
        ):  # A pipeline may have sent its EXEC already, which must not run unconditionally.
            multi.set_watch(before._replace(fingerprints=dict.fromkeys(keys, UNREAD) | before.fingerprints))
            raise outcome
        fingerprints |= outcome
    earlier = {key: each for key, each in before.fingerprints.items() if each != UNREAD or key not in fingerprints}
    multi.set_watch(before._replace(fingerprints=fingerprints | earlier))
    return DONE


def _read_group(view: PlanView, keys: list[bytes], then: Then) -> Value:
    try:
        result = run_step(view, Lines([], keys, view.call.level, False, watched=dict.fromkeys(keys, b"")))
    except Failure as failure:
        then(failure)
    else:
        then(result.fingerprints)
    return ANSWERED


def unwatch(call: Call) -> None:
    call.client.multi.set_watch(None)
    call.reply(OK)
