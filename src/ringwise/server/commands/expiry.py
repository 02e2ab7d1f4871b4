"""Expiry of keys: EXPIRE, TTL and similar commands, PERSIST, GETEX (V7).

An expiry is a wall-clock time, the same on every node. Setting it does not touch the value: a `SET` on another node at the same
time is not hidden by an older value with a new expiry (core/data/counter.py).
"""

from __future__ import annotations

from ringwise.core.data.counter import INTEGER_MAX
from ringwise.core.operations import expiry
from ringwise.core.operations.draft import GT, LT, NX, XX
from ringwise.core.operations.expiry import PLAIN
from ringwise.server.arguments import (
    EXPIRY_OPTIONS,
    expiry_of,
)
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Key
from ringwise.server.run import command, update, update_after
from ringwise.server.view import View
from ringwise.wire.replies import Value

_UNITS = {b"expire": b"EX", b"pexpire": b"PX", b"expireat": b"EXAT", b"pexpireat": b"PXAT"}
_CONDITIONS = {b"NX": NX, b"XX": XX, b"GT": GT, b"LT": LT}
NO_KEY, NO_EXPIRY = -2, -1


def _lifetime(view: View, key: Key, time: bytes, *options: bytes) -> tuple[bytes, int, bool, int]:
    conditions = 0
    for option in options:
        condition = _CONDITIONS.get(option.upper())
        if condition is None:
            raise CommandError(f"ERR Unsupported option {option.decode('utf-8', 'replace')}")
        conditions |= condition
    if conditions & NX and conditions != NX:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if conditions & GT and conditions & LT:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    unit = _UNITS[view.arguments[0].lower()]
    _, is_relative = EXPIRY_OPTIONS[unit]
    return key, expiry_of(view, unit, time, past=True) - is_relative * view.now_ms, is_relative, conditions


@update_after(_lifetime)
def expire(view: View, key: bytes, time_ms: int, is_relative: bool, conditions: int) -> Value:
    """EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT."""
    expiry_ms = time_ms + view.now_ms if is_relative else time_ms
    if not 0 < expiry_ms <= INTEGER_MAX:
        expiry_ms = 1 if expiry_ms <= 0 else INTEGER_MAX
    is_set, _ = view.change(key, expiry.expire, (expiry_ms, conditions), {}, False)
    return int(is_set)


@update
def persist(view: View, key: Key) -> Value:
    is_set, _ = view.apply(key, expiry.expire, expiry_ms=0)
    return int(is_set)


@command
def getex(view: View, key: Key, *options: bytes) -> Value:
    """GETEX: the value, and another expiry."""
    if not options:
        return view.string(key)
    option = options[0].upper()
    if len(options) != (1 if option == b"PERSIST" else 2) or option not in (b"PERSIST", *EXPIRY_OPTIONS):
        raise CommandError(SYNTAX)
    try:
        expiry_ms = 0 if option == b"PERSIST" else expiry_of(view, option, options[1])
    except CommandError:
        if view.string(key) is None:  # Redis does not check the time then
            return None
        raise
    _, value = view.apply(key, expiry.expire, expiry_ms, PLAIN)
    return value


@command
def ttl(view: View, key: Key) -> Value:
    """TTL, PTTL, EXPIRETIME and PEXPIRETIME. Seconds are rounded."""
    live, name = view.visible(key), view.name
    if live is None or not live.expiry_ms:
        return NO_KEY if live is None else NO_EXPIRY
    time_ms = max(0, live.expiry_ms - view.now_ms) if name.endswith("ttl") else live.expiry_ms
    return time_ms if name.startswith("p") else (time_ms + 500) // 1000
