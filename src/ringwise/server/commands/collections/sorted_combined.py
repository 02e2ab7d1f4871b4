"""ZUNION, ZINTER, ZDIFF on sorted sets and sets, and the commands that store the result. Each key is read by itself.

As in Redis, options are checked only after the keys have proved to be of the right type.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any, TypeAlias

from ringwise.core.data.types.combinations import (
    Aggregate,
    Combine,
    add,
    any_set_in,
    difference,
    intersection,
)
from ringwise.core.data.types.or_map import SORTED
from ringwise.server.commands.collections import combined
from ringwise.server.commands.collections.operands import operands_of
from ringwise.server.commands.collections.sets import CountOptions
from ringwise.server.commands.collections.sorted_sets import WithScores, long_in_order, score_in
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import EACH_KEY, Counted, Key, Late, Options, choice
from ringwise.server.execute.shapes import plan, read
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value


def _key_count(view: View, text: bytes) -> int:
    if (count := integer_of(text)) < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{view.name}' command")
    return count


_Keys: TypeAlias = Annotated[list[bytes], Counted(_key_count)]


class _Weighing(Options):
    weights: Annotated[
        Sequence[float], lambda _, text: score_in(text, "ERR weight value is not a float"), EACH_KEY
    ] = ()
    aggregate: Annotated[Aggregate | None, choice(SUM=add, MIN=min, MAX=max)] = None


class _CombineOptions(_Weighing, WithScores): ...


def _result(view: View, how: Combine, keys: Sequence[bytes], options: Late[Any]) -> combined.Result:
    operands = operands_of(view, how, any_set_in, keys)
    if not isinstance(given := options.get(), _Weighing):
        return partial(how, operands, add)
    if given.weights:
        operands = [each._replace(weight=weight) for each, weight in zip(operands, given.weights, strict=True)]
    return partial(how, operands, given.aggregate or add)


def _reply(view: View, how: Combine, keys: Sequence[bytes], options: Late[Any]) -> Value:
    result = _result(view, how, keys, options)
    members = view.at_length(combined.by_score, result)
    return long_in_order(view, len(members), members, scores=options.get().withscores)


def _store(view: View, target: bytes, how: Combine, keys: Sequence[bytes], options: Late[Any]) -> Value:
    view.fetch_outlines(keys)
    return combined.store(view, target, SORTED.entry, keys, _result(view, how, keys, options))


@read(fetches=True)
def combine(view: View, keys: _Keys, options: Late[_CombineOptions], *, how: Combine) -> Value:
    return _reply(view, how, keys, options)


@plan(stores=True, decides_if=always)
def store(view: View, target: Key, keys: _Keys, options: Late[_Weighing], *, how: Combine) -> Value:
    return _store(view, target, how, keys, options)


@read(fetches=True)
def zdiff(view: View, keys: _Keys, options: Late[WithScores]) -> Value:
    return _reply(view, difference, keys, options)


@plan(stores=True, decides_if=always)
def zdiffstore(view: View, target: Key, keys: _Keys, no_options: Late[Options]) -> Value:
    return _store(view, target, difference, keys, no_options)


@read(fetches=True)
def zintercard(view: View, keys: _Keys, options: Late[CountOptions]) -> Value:
    result = _result(view, intersection, keys, options)
    return view.at_length(lambda: combined.count(result(), options.get().limit))
