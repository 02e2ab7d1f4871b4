"""Counters: INCR and similar commands (V9). Every acknowledged increment counts, also if other clients add at the same time."""

from __future__ import annotations

from typing import Annotated

from ringwise.core.consistency import (
    EVERYWHERE,
    LOCAL,
    LOCAL_BY_DEFAULT,
    LOCAL_QUORUM,
    QUORUM,
    RAISED_LOCAL_QUORUM,
    RAISED_QUORUM,
    Level,
)
from ringwise.core.data.record import COUNTER_MAX
from ringwise.core.data.types.counter import INTEGER_MAX
from ringwise.core.operations import counters
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import decimal
from ringwise.server.execute.parser import Key, choice, in_range
from ringwise.server.execute.shapes import step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

SESSION_BYTES_MAX = 255


@step
def incr(view: View, key: Key) -> Value:
    return view.apply(key, counters.increment, b"1")  # type: ignore[return-value]  # an integer, as the amount is


@step
def decr(view: View, key: Key) -> Value:
    return _add(view, key, -1)


def _add(view: View, key: Key, amount: int) -> Value:
    return view.apply(key, counters.increment, b"%d" % amount)  # type: ignore[return-value]


def _negated(_view: View, key: Key, amount: int) -> tuple[bytes, int]:
    if amount == -INTEGER_MAX - 1:
        raise CommandError("ERR decrement would overflow")
    return key, -amount


incrby = step(_add)
decrby = step(_add, prepare=_negated)


@step
def incrbyfloat(
    view: View, key: Key, amount: Annotated[bytes, decimal("ERR increment would produce NaN or Infinity")]
) -> Value:
    view.apply(key, counters.increment, amount, is_decimal=True)
    return view.string(key) or b"0"


def _session(_view: View, name: bytes) -> bytes:
    if not 1 <= len(name) <= SESSION_BYTES_MAX:
        raise CommandError(f"ERR a session's name has 1 to {SESSION_BYTES_MAX} bytes")
    return name


_sequence = in_range(f"ERR SEQ is a number from 1 to {COUNTER_MAX}", 1, COUNTER_MAX)


def _overlapping(view: View, key: Key, level: Level) -> Level:
    """Returns the level for RW.INCR, whose reads must see its earlier writes. A quorum level is strengthened to ensure that.
    Raises CommandError for another level that is sloppy, or whose R + W does not exceed the number of owners.
    """
    level = (
        RAISED_QUORUM
        if level is QUORUM
        else RAISED_LOCAL_QUORUM
        if level in (LOCAL_QUORUM, LOCAL_BY_DEFAULT)
        else level
    )
    topology = view.node.topology
    number = topology.owner_set[view.bucket.slot_of(key)]
    reads = topology.in_scope(number, level.read_scope)
    writes = topology.in_scope(number, level.write_scope)
    if EVERYWHERE not in (level.read_scope, level.write_scope):  # they have to meet in this data centre
        reads = writes = topology.in_scope(number, LOCAL)
    copies = max(len(reads.owners), len(writes.owners))
    if level.sloppy or reads.needed(level.r) + writes.needed(level.w) <= copies:
        raise CommandError(
            f"ERR RW.INCR must see what it has done before, so it needs R + W > {copies} owners, and {level.name} has less; "
            "use quorum or strong"
        )
    return level


@step(needs_level=_overlapping)
def rw_incr(
    view: View,
    key: Key,
    amount: int,
    _session: Annotated[None, choice(SESSION=None)],
    session: Annotated[bytes, _session],
    _seq: Annotated[None, choice(SEQ=None)],
    counter: Annotated[int, _sequence],
) -> Value:
    """Adds `amount` only once for each session and sequence number, however often the command is sent."""
    again = view.apply(key, counters.increment_once, amount, session, counter)
    return {"value": int(view.string(key) or b"0"), "again": int(again)}
