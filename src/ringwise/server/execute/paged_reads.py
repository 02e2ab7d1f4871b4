"""A read of large collections that meets a cold page (B4) or a damaged one (S4).

Its reply is of the states that it has found at first, because later commands of its connection may have changed the keys since.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from types import GeneratorType
from typing import Any

from ringwise.core.data.collections.page_faults import COLD_RUNS_MAX, PageCold, PageUnreadable, without_waiting
from ringwise.core.data.record import CHECKSUM
from ringwise.core.slices import Later
from ringwise.server.execute.function import Function
from ringwise.server.execute.key_step import reply_to
from ringwise.server.execute.plan import PlanView, wait
from ringwise.server.execute.view import Plan, ReadView
from ringwise.wire.replies import Pieces, Value, encode


def reply_at_once(function: Function, view: PlanView, values: Sequence[Any]) -> bytes | Pieces | Plan[bytes | Pieces]:
    """The reply, or a plan for it if the read is long. HOT"""
    result: Any = function.body(view, *values)
    if type(result) is GeneratorType:
        return _reply_of(result, view.protocol)
    return result if type(result) is Pieces else encode(result, view.protocol)


def _reply_of(plan: Plan[Value], protocol: int) -> Plan[bytes | Pieces]:
    """For a plan that only pauses. Raises PageCold."""
    outcome = None
    try:
        while True:
            outcome = yield without_waiting(plan.send, outcome)
    except StopIteration as end:
        return end.value if isinstance(end.value, Pieces) else encode(end.value, protocol)


def reply_after(
    fault: Later | PageUnreadable, function: Function, view: PlanView, values: Sequence[Any]
) -> Plan[bytes | Pieces]:
    """Runs the read again when it can have the page. One that lacks many, or is long, goes on in slices."""
    for _ in range(COLD_RUNS_MAX):
        if not isinstance(fault, PageCold | PageUnreadable):
            break
        damage = (
            (yield from wait(partial(view.node.loader.read_pages, fault.read)))
            if isinstance(fault, PageCold)
            else fault
        )
        if damage is not None:
            yield from _fetch_again(damage, function, view, values)
        try:
            reply = without_waiting(reply_at_once, function, view, values)
            return reply if isinstance(reply, bytes | Pieces) else (yield from reply)
        except (Later, PageUnreadable) as another:
            fault = another
    try:
        return (yield from _in_slices(function, view, values))
    except PageUnreadable as last:
        yield from _fetch_again(last, function, view, values)
    return (yield from _in_slices(function, view, values))


def _in_slices(function: Function, view: PlanView, values: Sequence[Any]) -> Plan[bytes]:
    plain = ReadView(
        view.node, view.arguments, view.protocol, view.bucket, view.wall_ms, view.now_ms, view.records, view.sloppy
    )
    return view.at_length(partial(without_waiting, reply_to, plain, function, values), holds_back=False)


def _fetch_again(fault: PageUnreadable, function: Function, view: PlanView, values: Sequence[Any]) -> Plan[None]:
    def recover(then: Callable[..., None]) -> None:
        view.node.loader.recover(fault, then, then)

    before = view.records
    if not view.call.command.only_reads:  # `fetch` would hold its keys, though later commands have begun
        raise fault.failure
    yield from wait(recover)
    yield from view.fetch(list(before), function.members(values))
    if any(record[CHECKSUM] != view.records[key][CHECKSUM] for key, record in before.items()):
        raise fault.failure
