"""Pops from the first of several lists or sorted sets, LMOVE, and their blocking forms (server/blocking.py)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Annotated, Any, NamedTuple, TypeAlias

import hiredis

from ringwise.core.data import versions
from ringwise.core.data.or_list import elements
from ringwise.core.data.or_map import LIST, SORTED, Kind
from ringwise.core.operations import lists, maps
from ringwise.server.arguments import check_key, distinct
from ringwise.server.blocking import Wait, blocking, timeout_in
from ringwise.server.commands.lists import may_have_large_count, pop_many
from ringwise.server.commands.sets import KEY_COUNT
from ringwise.server.exclusive import in_step_or_turn
from ringwise.server.function import Function
from ringwise.server.parser import ONCE, Counted, Key, Late, Options, Rest, choice, integer
from ringwise.server.parts import Change, in_parts
from ringwise.server.run import Run
from ringwise.server.view import View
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
    most: int | None  # None: one, in a flat reply
    timeout_ms: float = 0


class _PopOptions(Options):
    count: Annotated[int, integer("ERR count should be greater than 0", 1), ONCE] = 1


def _of_one(_view: View, keys: _Keys, timeout_ms: _Timeout, *, kind: Kind, first: bool) -> tuple[Pop]:
    return (Pop(keys, kind, first, None, timeout_ms),)


def _of_many(view: View, keys: _CountedKeys, end: bytes, options: Late[_PopOptions], *, kind: Kind) -> tuple[Pop]:
    first, most = _ENDS[kind.name](view, end), options.get().count
    return (Pop([check_key(view, key) for key in keys], kind, first, most),)


def _of_many_until(
    view: View, timeout: bytes, keys: _CountedKeys, end: bytes, options: Late[_PopOptions], *, kind: Kind
) -> tuple[Pop]:
    """Redis checks the timeout last."""
    return (_of_many(view, keys, end, options, kind=kind)[0]._replace(timeout_ms=timeout_in(timeout)),)


def _pop(view: View, pop: Pop) -> Value:
    keys = distinct(pop.keys)
    if len(keys) > 1:
        keys = [key for key, record in zip(keys, view.read_all(keys), strict=True) if _exists(view, record)]
    for key in keys:
        if pop.kind is LIST:
            if taken := view.apply(key, lists.list_pop, pop.first, pop.most or 1):
                return [key, list(taken) if pop.most else taken[0]]
        elif members := view.apply(key, maps.score_take, pop.most or 1, not pop.first):
            pairs: list[Any] = [[member, Double(score)] for score, member in members]
            return [key, pairs] if pop.most else [key, *pairs[0]]
    return NULL_ARRAY[view.protocol]


def _may_take_many(line: Request) -> bool:
    return may_have_large_count(line) and line[-3].upper() in (b"LEFT", b"RIGHT") and line[-2].upper() == b"COUNT"


def _pop_in_parts(view: View, pop: Pop) -> Change:
    for key in distinct(pop.keys):
        if (popped := (yield from pop_many(key, pop.first, pop.most or 1))).size:
            return [key, popped.reply()]
    return NULL_ARRAY[view.protocol]


def _exists(view: View, record: bytes) -> bool:
    return versions.visible_version(record, view.wall_ms) is not None


def _put_back(pop: Pop, reply: bytes) -> Request:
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


mpop = in_parts(Function(_pop, Run, prepare=_of_many), _pop_in_parts, _may_take_many)
blocking_mpop = blocking(replace(mpop, prepare=_of_many_until), _wait_to_pop)
blocking_pop = blocking(Function(_pop, Run, prepare=_of_one), _wait_to_pop)


def _move(
    view: View, source: Key, target: Key, from_left: _IsLeft, to_left: _IsLeft, _timeout_ms: _Timeout = 0
) -> Value:
    """Between unrelated keys these are a read and two steps, and the moves from one source take turns. If another command takes
    the element meanwhile, the move takes its copy back and begins again."""
    if source == target:
        end = view.apply(source, lists.list_peek, from_left)
    else:
        end = view.decode(elements, view.read_all((source, target))[0]).end(from_left)
    while end:
        position, element = end
        copy = view.apply(target, lists.list_put, view.node.config.collection_bytes_max, to_left, element)
        if view.apply(source, lists.list_drop, position, element) or not view.apply(
            target, lists.list_drop, copy, element
        ):
            return element
        end = view.apply(source, lists.list_peek, from_left)
    return None


def _right_to_left(
    _view: View, source: Key, target: Key, timeout_ms: _Timeout = 0
) -> tuple[bytes, bytes, bool, bool, float]:
    return source, target, False, True, timeout_ms


move = Function(_move, in_step_or_turn)
blocking_move = blocking(move, lambda source, _target, _from, _to, timeout_ms: Wait([source], LIST, timeout_ms))
rpoplpush, brpoplpush = (replace(each, prepare=_right_to_left) for each in (move, blocking_move))
