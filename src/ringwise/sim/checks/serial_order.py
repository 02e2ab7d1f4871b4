"""Updates that race on a key while no fault is active.

serial     all succeed, and one Redis would give their replies and the last state for some order of them
"""

from collections.abc import Iterator, Sequence
from typing import Any

from ringwise.sim.history import Operation, Violation


def check_serial_order(operations: Sequence[Operation]) -> Iterator[Violation]:
    """The few operations on a key that was absent before them."""
    # These fit anywhere, and would only multiply the orders to try.
    placed = [each for each in operations if (each.call, each.reply) != ((b"PERSIST",), 0)]
    if any(each.outcome != "ok" for each in operations) or not _fits(None, placed):
        yield Violation("serial", operations[0].key, "no order of the commands explains their replies")


def _fits(state: Any, operations: Sequence[Operation]) -> bool:
    for first in operations:
        others = [each for each in operations if each is not first]
        after, reply = _run(state, first.call)
        if first.call[0] == b"WATCH" and first.reply[-1] is None:  # the transaction did not run
            after, reply = state, first.reply
        shown = sorted(first.reply) if first.call[0] == b"SMEMBERS" else first.reply
        if first.call[0] == b"BLPOP" and shown:
            _key, shown = shown
        if reply == shown and not any(each.before(first) for each in others) and _fits(after, others):
            return True
    return not operations


def _run(state: Any, call: tuple[bytes, ...]) -> tuple[Any, Any]:
    """The next state, and the reply."""
    match call:
        case (b"GET",):
            return state, state
        case (b"SMEMBERS",):
            return state, sorted(state or ())
        case b"SET", value:
            return value, b"OK"
        case (b"PERSIST",):  # no racing key has a time to live
            return state, 0
        case b"GETSET", value:
            return value, state
        case b"MULTI", value:  # `TRANSACTIONS` in sim/mixed_workload.py
            return value, [b"OK", b"QUEUED", b"QUEUED", [state, b"OK"]]
        case b"WATCH", value:
            return value, [b"OK", state, b"OK", b"QUEUED", [b"OK"]]
        case b"SETNX", value:
            return state or value, int(state is None)
        case (b"GETDEL",):
            return None, state
        case (b"DEL",):
            return None, int(state is not None)
        case (b"INCR",):
            return b"%d" % (number := int(state or 0) + 1), number
        case b"APPEND", suffix:
            return (value := (state or b"") + suffix), len(value)
        case b"SADD", member:
            return {*(state or ()), member}, int(member not in (state or ()))
        case b"LRANGE", *_:
            return state, state or []
        case b"RPUSH", *elements:
            return (longer := [*(state or ()), *elements]), len(longer)
        case b"LPUSH", element:
            return (longer := [element, *(state or ())]), len(longer)
        case b"LPOP" | b"BLPOP", *_:
            return (state[1:], state[0]) if state else (None, None)
        case (b"RPOP",):
            return (state[:-1], state[-1]) if state else (None, None)
    raise ValueError(f"no model of {call}")
