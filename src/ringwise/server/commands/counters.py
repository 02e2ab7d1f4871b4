"""Counters: INCR and similar commands (V9). Every acknowledged increment counts, also if other clients add at the same time."""

from __future__ import annotations

from ringwise.core.consistency import EVERYWHERE, LOCAL, LOCAL_QUORUM, LOCAL_STRONG, QUORUM, STRONG
from ringwise.core.data import versions
from ringwise.core.data.counter import INTEGER_MAX, session_actor
from ringwise.core.data.record import COUNTER_MAX
from ringwise.server.arguments import check_decimal, check_key, integer_of
from ringwise.server.call import Call
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.gather import Gather, update, value_after

SESSION_BYTES_MAX = 255


def incr(call: Call) -> None:
    _add(call, 1)


def decr(call: Call) -> None:
    _add(call, -1)


def incrby(call: Call) -> None:
    _add(call, integer_of(call.arguments[2]))


def decrby(call: Call) -> None:
    amount = integer_of(call.arguments[2])
    if amount == -INTEGER_MAX - 1:
        raise CommandError("ERR decrement would overflow")
    _add(call, -amount)


def incrbyfloat(call: Call) -> None:
    check_decimal(call.arguments[2], "ERR increment would produce NaN or Infinity")
    update(call, call.arguments[1], "increment", (call.arguments[2], 1), _answer_text)


def _add(call: Call, amount: int) -> None:
    update(call, call.arguments[1], "increment", (b"%d" % amount, 0), _answer_number)


def _answer_number(gather: Gather) -> None:
    gather.call.answer(int(value_after(gather) or 0))


def _answer_text(gather: Gather) -> None:
    gather.call.answer(value_after(gather) or b"0")


def rw_incr(call: Call) -> None:
    """RW.INCR key amount SESSION s SEQ n: however often it is sent, it counts once."""
    key, text, *options = call.arguments[1:]
    if len(options) != 4 or [options[0].upper(), options[2].upper()] != [b"SESSION", b"SEQ"]:
        raise CommandError(SYNTAX)
    amount, session, counter = integer_of(text), options[1], integer_of(options[3])
    if not 1 <= len(session) <= SESSION_BYTES_MAX:
        raise CommandError(f"ERR a session's name has 1 to {SESSION_BYTES_MAX} bytes")
    if not 1 <= counter <= COUNTER_MAX:
        raise CommandError(f"ERR SEQ is a number from 1 to {COUNTER_MAX}")
    check_key(call, key)
    if call.level is QUORUM:
        call.level = STRONG
    elif call.level is LOCAL_QUORUM:
        call.level = LOCAL_STRONG
    level, topology = call.level, call.node.topology
    number = topology.owner_set[call.node.bucket.slot_of(key)]
    reads, writes = topology.in_scope(number, level.read_scope), topology.in_scope(number, level.write_scope)
    if EVERYWHERE not in (level.read_scope, level.write_scope):  # they have to meet in this data centre
        reads = writes = topology.in_scope(number, LOCAL)
    copies = max(len(reads.owners), len(writes.owners))
    if level.sloppy or reads.needed(level.r) + writes.needed(level.w) <= copies:
        raise CommandError(
            f"ERR RW.INCR must see what it has done before, so it needs R + W > {copies} owners, and {level.name} has less; "
            "use quorum or strong"
        )

    def show(gather: Gather) -> None:
        counted = versions.last_counter(gather.records[0], session_actor(session))
        call.answer({"value": int(value_after(gather) or 0), "again": int(counted >= counter)})

    update(call, key, "increment_once", (amount, session, counter), show)
