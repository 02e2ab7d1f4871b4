"""Pops from the first of several lists or sorted sets, LMOVE, and their blocking forms (server/execute/blocking.py)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, NamedTuple, TypeAlias

import hiredis

from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import LIST, SORTED, Kind
from ringwise.core.errors import Failure
from ringwise.core.operations import lists, sorted_sets
from ringwise.server.commands.collections.sets import KEY_COUNT
from ringwise.server.errors import is_refusal
from ringwise.server.execute.arguments import check_key, distinct
from ringwise.server.execute.blocking import Wait, timeout_in
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import ONCE, Counted, Key, Late, Options, Rest, choice, integer
from ringwise.server.execute.plan import after_writes
from ringwise.server.execute.shapes import PlanFunction
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Double, Value
from ringwise.wire.resp import Request

_ENDS = {LIST.name: choice(LEFT=True, RIGHT=False), SORTED.name: choice(MIN=True, MAX=False)}
_IsLeft: TypeAlias = Annotated[bool, _ENDS[LIST.name]]
_Timeout: TypeAlias = Annotated[float, lambda _view, text: timeout_in(text)]  # in milliseconds
_Keys: TypeAlias = Annotated[list[bytes], Rest(lambda view, keys: [check_key(view, key) for key in keys], but=1)]
_CountedKeys: TypeAlias = Annotated[list[bytes], Counted(KEY_COUNT)]


class Pop(NamedTuple):
    keys: Sequence[bytes]
    kind: Kind
    first: bool  # the left end, or the lowest scores
    most: int | None  # how many elements to pop; None pops one, and makes the reply flat
    timeout_ms: float = 0


class _PopOptions(Options):
    count: Annotated[int, integer("ERR count should be greater than 0", 1), ONCE] = 1


def _of_one(_view: View, keys: _Keys, timeout_ms: _Timeout, *, kind: Kind, first: bool) -> tuple[Pop]:
    return (Pop(keys, kind, first, None, timeout_ms),)


def _of_many(view: View, keys: _CountedKeys, end: bytes, options: Late[_PopOptions], *, kind: Kind) -> tuple[Pop]:
    first = _ENDS[kind.name](view, end)
    most = options.get().count
    return (Pop([check_key(view, key) for key in keys], kind, first, most),)


def _of_many_until(
    view: View, timeout: bytes, keys: _CountedKeys, end: bytes, options: Late[_PopOptions], *, kind: Kind
) -> tuple[Pop]:
    """Parses the arguments of BLMPOP or BZMPOP into a Pop. As in Redis, the timeout is checked last."""
    return (_of_many(view, keys, end, options, kind=kind)[0]._replace(timeout_ms=timeout_in(timeout)),)


def _pop(view: View, pop: Pop) -> Value:
    """Pops from the first of the keys that has elements, and returns that key with the elements, or null."""
    keys = distinct(pop.keys)
    nothing = NULL_ARRAY[view.protocol]
    if len(keys) > 1:
        view.fetch_outlines(keys)
        keys = [key for key in keys if view.visible(key) is not None]
    for key in keys:
        if pop.kind is not LIST:
            if members := view.ask(key, sorted_sets.score_take, pop.most or 1, not pop.first):
                pairs: list[Any] = [[member, Double(score)] for score, member in members]
                return [key, pairs] if pop.most else [key, *pairs[0]]
        elif taken := view.ask(key, lists.list_pop, pop.first, pop.most or 1):
            return [key, [*taken] if pop.most else taken[0]]
    return nothing


def _put_back(pop: Pop, reply: bytes) -> Request:
    """Returns the command line that puts the elements in a pop's encoded reply back where they came from."""
    reader = hiredis.Reader()
    reader.feed(reply)
    key, *taken = reader.gets()
    if pop.kind is LIST:
        return [b"lpush" if pop.first else b"rpush", key, *reversed(taken[0] if pop.most else taken)]
    line = [b"zadd", key, b"NX"]
    for member, score in taken[0] if pop.most else [taken]:
        line += Double(score).text, member
    return line


def _wait_to_pop(pop: Pop) -> Wait:
    return Wait(pop.keys, pop.kind, pop.timeout_ms, partial(_put_back, pop))


mpop = PlanFunction(_pop, prepare=_of_many, reads=True, decides_if=always, step_if=lambda pop: len({*pop.keys}) == 1)
blocking_mpop, blocking_pop = (
    replace(mpop, prepare=each, waits_for=_wait_to_pop) for each in (_of_many_until, _of_one)
)


def _move(
    view: View, source: Key, target: Key, from_left: _IsLeft, to_left: _IsLeft, _timeout_ms: _Timeout = 0
) -> Value:
    """Moves an element, and returns it. Outside a step, it pushes a copy to the target, and then removes the element from the
    source. If that removal is refused, it takes the copy back and fails. If another command has taken the element meanwhile, it
    takes the copy back and begins again.
    """
    if view.is_atomic:
        return _move_at_once(view, source, target, from_left, to_left)
    view.exclude(source)
    view.fetch_outlines((source, target))
    end = view.decode(elements, view.read(source)).end(from_left)
    if end and is_outline(view.read(source)):
        end = view.ask(source, lists.list_peek, from_left)
    while end:
        sort_key, element = end
        copy = view.ask(target, lists.list_put, view.collection_bytes_max, to_left, element)
        view.insist()
        with after_writes(1, "of 2 keys were written"):
            dropped = _drop(view, source, sort_key, element)
            if dropped is True:
                return element
            if not view.ask(target, lists.list_drop, copy, element):  # another client has the copy by now
                if isinstance(dropped, Failure):
                    raise dropped
                return element
        if isinstance(dropped, Failure):
            raise dropped
        end = view.ask(source, lists.list_peek, from_left)
    return None


def _drop(view: View, key: bytes, sort_key: bytes, element: bytes) -> bool | Failure:
    """Removes an element, and returns whether it was still there, or the Failure if the step was refused."""
    try:
        return view.ask(key, lists.list_drop, sort_key, element)
    except Failure as failure:
        if not is_refusal(failure):
            raise
        return failure


def _move_at_once(view: View, source: bytes, target: bytes, from_left: bool, to_left: bool) -> Value:
    if (end := view.apply(source, lists.list_peek, from_left)) is None:
        return None
    view.apply(target, lists.list_push, view.collection_bytes_max, to_left, True, element := end[1])
    # If it was pushed to the same end of the same list, it is taken from there again.
    view.apply(source, lists.list_pop, from_left, 1)
    return element


def _right_to_left(
    _view: View, source: Key, target: Key, timeout_ms: _Timeout = 0
) -> tuple[bytes, bytes, bool, bool, float]:
    return source, target, False, True, timeout_ms


move = PlanFunction(
    _move, reads=True, moves=True, decides_if=always, step_if=lambda source, target, *_: source == target
)
blocking_move = replace(
    move, waits_for=lambda source, _target, _from, _to, timeout_ms: Wait([source], LIST, timeout_ms)
)
rpoplpush, brpoplpush = (replace(each, prepare=_right_to_left) for each in (move, blocking_move))
