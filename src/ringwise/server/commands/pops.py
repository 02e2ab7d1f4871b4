"""Pops from the first of several lists or sorted sets, LMOVE, and their blocking forms (server/blocking.py)."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import hiredis

from ringwise.core.data import versions
from ringwise.core.data.or_list import elements
from ringwise.core.data.or_map import LIST, SORTED, Kind
from ringwise.core.operations import lists, maps
from ringwise.server.arguments import check_key, distinct, integer_of
from ringwise.server.blocking import Wait, blocking, timeout_in
from ringwise.server.commands.lists import check_upgraded, may_have_large_count, pop_many
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.exclusive import in_step_or_turn
from ringwise.server.function import Function, Key
from ringwise.server.parts import Change, in_parts
from ringwise.server.run import Run
from ringwise.server.view import View
from ringwise.wire.replies import NULL_ARRAY, Double, Value
from ringwise.wire.resp import Request

_ENDS = {LIST.name: (b"LEFT", b"RIGHT"), SORTED.name: (b"MIN", b"MAX")}


class Pop(NamedTuple):
    keys: Sequence[bytes]
    kind: Kind
    first: bool  # the left end, or the lowest scores
    most: int | None  # None: one, in a flat reply
    timeout_ms: float


def _is_first(word: bytes, kind: Kind = LIST) -> bool:
    if word.upper() not in _ENDS[kind.name]:
        raise CommandError(SYNTAX)
    return word.upper() == _ENDS[kind.name][0]


def _of_one(view: View, *words: bytes) -> tuple[Pop]:
    """BLPOP, BRPOP, BZPOPMIN and BZPOPMAX: key … timeout."""
    check_upgraded(view.node, "blocking pops")
    name, keys = view.name, [check_key(view, key) for key in words[:-1]]
    return (Pop(keys, SORTED if "z" in name else LIST, name in ("blpop", "bzpopmin"), None, timeout_in(words[-1])),)


def _of_many(view: View, *words: bytes) -> tuple[Pop]:
    """LMPOP, ZMPOP, BLMPOP and BZMPOP: [timeout] numkeys key … end [COUNT n]."""
    check_upgraded(view.node, "pops from several keys")
    blocks, kind = view.name.startswith("b"), SORTED if "z" in view.name else LIST
    number, *rest = words[blocks:]
    count = integer_of(number, "ERR numkeys should be greater than 0", 1)
    if count >= len(rest):
        raise CommandError(SYNTAX)
    first, options, most = _is_first(rest[count], kind), rest[count + 1 :], 1
    if len(options) > 1 and options[0].upper() == b"COUNT":
        most, options = integer_of(options[1], "ERR count should be greater than 0", 1), options[2:]
    if options:
        raise CommandError(SYNTAX)
    return (
        Pop([check_key(view, key) for key in rest[:count]], kind, first, most, timeout_in(words[0]) if blocks else 0),
    )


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
    return may_have_large_count(line) and b"z" not in line[0].lower() and line[-2].upper() == b"COUNT"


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
blocking_mpop = blocking(mpop, _wait_to_pop)
blocking_pop = blocking(Function(_pop, Run, prepare=_of_one), _wait_to_pop)


def _moved(view: View, source: Key, target: Key, *words: bytes) -> tuple[bytes, bytes, bool, bool, float]:
    """LMOVE, RPOPLPUSH, BLMOVE and BRPOPLPUSH: source destination [from to] [timeout]."""
    check_upgraded(view.node)
    from_left, to_left = map(_is_first, words[:2]) if len(words) > 1 else (False, True)
    return source, target, from_left, to_left, timeout_in(words[-1]) if len(words) % 2 else 0


def _move(view: View, source: bytes, target: bytes, from_left: bool, to_left: bool, _timeout_ms: float) -> Value:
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


move = Function(_move, in_step_or_turn, prepare=_moved)
blocking_move = blocking(move, lambda source, _target, _from, _to, timeout_ms: Wait([source], LIST, timeout_ms))
