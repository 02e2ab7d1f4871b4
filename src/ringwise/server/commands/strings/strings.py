"""Plain values under keys: GET, SET, MSET, DEL, EXISTS.

The session serves `GET key` and `SET key value` itself as it reads them. Here are the commands with options, with other
spellings, and with keys and values beyond a limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated, TypeAlias

from ringwise.core.data.merging import reading
from ringwise.core.data.record import head_of
from ringwise.core.errors import ConditionNotChecked
from ringwise.core.operations import conditional as conditions
from ringwise.core.operations import strings
from ringwise.core.operations.conditional import DIFFERENT, EQUAL
from ringwise.core.operations.group import no_step
from ringwise.core.operations.working_copy import NX, XX
from ringwise.server.commands.keys.expiry import LIFETIMES, Lifetime
from ringwise.server.errors import CommandError, wrong_arity
from ringwise.server.execute.arguments import Unit, can_be, check_key, check_value, distinct, expiry_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import ONCE, Data, Key, OneOf, Options, Rest, followed
from ringwise.server.execute.shapes import Deletion, plan, read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Value

Condition: TypeAlias = tuple[int, bytes]  # with the expected value
_COMPARISONS = {"IFEQ": followed(EQUAL), "IFNE": followed(DIFFERENT)}
_KEEP_TTL = ()


@read
def get(view: View, key: Key) -> Value:
    return view.string(key)


@read(outlines=True)
def exists(view: View, *keys: bytes) -> Value:
    return sum(reading.visible_version(head_of(record), view.wall_ms) is not None for record in map(view.read, keys))


class _SetOptions(Options):
    condition: Annotated[Condition | None, OneOf(NX=(NX, b""), XX=(XX, b""), **_COMPARISONS)] = None
    lifetime: Annotated[Lifetime | None, OneOf(KEEPTTL=_KEEP_TTL, **LIFETIMES)] = None
    get: bool = False


def _checked(view: View, key: Key, value: Data, options: _SetOptions) -> tuple[bytes, bytes, _SetOptions]:
    """Returns the arguments of SET unchanged, but raises a Failure if a conditional SET has an invalid expiry. This check
    comes before the step, which would make the key linearizable.
    """
    if options.condition and options.lifetime:
        expiry_of(view, *options.lifetime)
    return key, value, options


@plan(
    prepare=_checked,
    step_if=lambda _key, _value, options: bool(options.condition or options.get or options.lifetime is _KEEP_TTL),
    conditional_if=lambda _key, _value, options: options.condition is not None,
    decides_if=lambda _key, _value, options: options.get or options.lifetime is _KEEP_TTL,
    blind_if=always,
)
def set_(view: View, key: bytes, value: bytes, options: _SetOptions) -> Value:
    expiry_ms = expiry_of(view, *options.lifetime) if options.lifetime else 0
    keeps_expiry = options.lifetime is _KEEP_TTL
    returns_old = options.get
    is_met = True
    old = None
    if options.condition:
        is_met, old = view.apply(
            key, conditions.set_if, *options.condition, value, expiry_ms, keeps_expiry, returns_old
        )
    elif keeps_expiry or returns_old:
        old = view.apply(key, strings.set_, value, expiry_ms, keeps_expiry, returns_old)
    else:
        return view.put({key: value}, expiry_ms)
    return old if returns_old else DONE if is_met else None


@step(decides_if=always)
def getset(view: View, key: Key, value: Data) -> Value:
    return view.apply(key, strings.set_, value, returns_old=True)


@step(decides_if=always)
def getdel(view: View, key: Key) -> Value:
    return view.apply(key, strings.take)


@plan(blind_if=always)
def setex(view: View, key: Key, lifetime: bytes, value: Data, *, unit: Unit) -> Value:
    return view.put({key: value}, expiry_of(view, unit, lifetime))


@step(conditional_if=always)
def set_new(view: View, key: Key, value: Data) -> Value:
    is_met, _ = view.apply(key, conditions.set_if, NX, expected=b"", value=value)
    return int(is_met)


def _pairs_in(view: View, pairs: Sequence[bytes]) -> dict[bytes, bytes]:
    if len(pairs) % 2:
        raise CommandError(wrong_arity(view.name))
    keys, values = pairs[::2], pairs[1::2]
    return {check_key(view, key): check_value(view, value) for key, value in zip(keys, values, strict=True)}


_Values: TypeAlias = Annotated[dict[bytes, bytes], Rest(_pairs_in)]


def _is_one(values: dict[bytes, bytes]) -> bool:
    return len(values) == 1


@plan(step_if=_is_one, conditional_if=_is_one, decides_if=always, crosses=True)
def set_all_new(view: View, values: _Values) -> Value:
    if len(values) == 1:
        ((key, value),) = values.items()
        return int(view.apply(key, conditions.set_if, NX, b"", value)[0])
    if not view.is_atomic:
        raise no_step(view.bucket, "MSETNX needs keys with the same {hashtag}")
    if view.sloppy and view.bucket.rules.conditions == "agreed":
        raise ConditionNotChecked
    if any(map(view.visible, values)):
        return 0
    view.put(values)
    return 1


class _DeleteOptions(Options):
    condition: Annotated[Condition | None, OneOf(**_COMPARISONS), ONCE] = None


@step(conditional_if=always)
def delex(view: View, key: Key, options: _DeleteOptions) -> Value:
    if options.condition is None:
        return int(view.apply(key, strings.delete))
    return int(view.apply(key, conditions.delete_if, *options.condition))


@step(conditional_if=always)
def delifeq(view: View, key: Key, expected: bytes) -> Value:
    return int(view.apply(key, conditions.delete_if, EQUAL, expected))


@plan(blind_if=always, sets_all=True)
def mset(view: View, values: _Values) -> Value:
    return view.put(values)


@partial(Deletion, blind_if=always)
def delete(view: View, *names: bytes) -> int:
    return view.delete([key for key in distinct(names) if can_be(view, key)])
