"""Expiry of keys: EXPIRE, TTL and similar commands, PERSIST, GETEX (V7).

An expiry is a wall-clock time, the same on every node. Setting it does not touch the value: a `SET` on another node at the same
time is not hidden by an older value with a new expiry (core/data/types/counter.py).
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

from ringwise.core.data.types.counter import INTEGER_MAX
from ringwise.core.operations import expiry
from ringwise.core.operations.expiry import PLAIN
from ringwise.core.operations.working_copy import GT, LT, NX, XX
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import EX, EXAT, PX, PXAT, Unit, expiry_of
from ringwise.server.execute.parser import ONCE, AnyOf, Key, OneOf, Options, followed
from ringwise.server.execute.shapes import read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

Lifetime: TypeAlias = tuple[Unit, bytes] | tuple[()]  # for `expiry_of`; empty if the option names no time
LIFETIMES = {"EX": followed(EX), "PX": followed(PX), "EXAT": followed(EXAT), "PXAT": followed(PXAT)}
NO_KEY = -2
NO_EXPIRY = -1


class _ExpireOptions(Options):
    conditions: Annotated[int, AnyOf(NX=NX, XX=XX, GT=GT, LT=LT)] = 0

    @staticmethod
    def refusal(_view: object, word: bytes) -> str:
        return f"ERR Unsupported option {word.decode('utf-8', 'replace')}"


def _lifetime(
    view: View, key: Key, time: bytes, options: _ExpireOptions, *, unit: Unit = EX
) -> tuple[bytes, int, bool, int]:
    conditions = options.conditions
    (_, is_relative) = unit
    if conditions & NX and conditions != NX:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if conditions & GT and conditions & LT:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return key, expiry_of(view, unit, time, past=True) - is_relative * view.now_ms, is_relative, conditions


@step(prepare=_lifetime, decides_if=lambda _key, _time_ms, _is_relative, conditions: conditions != 0)
def expire(view: View, key: bytes, time_ms: int, is_relative: bool, conditions: int) -> Value:
    expiry_ms = time_ms + view.now_ms if is_relative else time_ms
    if not 0 < expiry_ms <= INTEGER_MAX:
        expiry_ms = 1 if expiry_ms <= 0 else INTEGER_MAX
    is_set, _ = view.apply(key, expiry.expire, expiry_ms, conditions)
    return int(is_set)


@step
def persist(view: View, key: Key) -> Value:
    is_set, _ = view.apply(key, expiry.expire, expiry_ms=0)
    return int(is_set)


class _GetOptions(Options):
    lifetime: Annotated[Lifetime | None, OneOf(PERSIST=(), **LIFETIMES), ONCE] = None


@step(read_if=lambda _key, options: options.lifetime is None)
def getex(view: View, key: Key, options: _GetOptions) -> Value:
    if options.lifetime is None:
        return view.string(key)
    try:
        expiry_ms = expiry_of(view, *options.lifetime) if options.lifetime else 0
    except CommandError:
        if view.string(key) is None:  # Redis does not check the time then
            return None
        raise
    _, value = view.apply(key, expiry.expire, expiry_ms, PLAIN)
    return value


@read
def ttl(view: View, key: Key, *, unit: Unit) -> Value:
    """Returns the key's remaining time or absolute expiry, rounded to the nearest unit."""
    live = view.visible(key)
    (unit_ms, is_relative) = unit
    if live is None or not live.expiry_ms:
        return NO_KEY if live is None else NO_EXPIRY
    time_ms = max(0, live.expiry_ms - view.now_ms) if is_relative else live.expiry_ms
    return (time_ms + unit_ms // 2) // unit_ms
