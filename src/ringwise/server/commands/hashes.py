"""Hashes (V9): a field that one client sets while another removes it stays; every acknowledged increment counts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from ringwise.core.data import versions
from ringwise.core.operations import maps
from ringwise.core.operations.conditional import hash_set_new
from ringwise.server.arguments import check_decimal, distinct, limit_for
from ringwise.server.commands.random_members import by_chance, members_reply
from ringwise.server.errors import CommandError, wrong_arity
from ringwise.server.function import conditional
from ringwise.server.pages import Cursor, PageOptions, page_reply
from ringwise.server.parser import Data, Key, Late, Member, MemberPairs, NewMember, choice
from ringwise.server.run import command, update, update_after
from ringwise.server.view import View
from ringwise.wire.replies import Value


def _pairs(view: View, key: Key, *pairs: Data, reply: Value = None) -> tuple[bytes, int, Sequence[bytes], Value]:
    if len(pairs) % 2:
        raise CommandError(wrong_arity(view.name))
    if len(pairs) > 2:  # the last value of a field counts
        pairs = tuple(part for pair in dict(zip(pairs[::2], pairs[1::2], strict=True)).items() for part in pair)
    return key, limit_for(view, pairs, "hash"), pairs, reply


@update_after(_pairs)
def hset(view: View, key: bytes, limit: int, pairs: MemberPairs, reply: Value) -> Value:
    return view.change_members(key, maps.hash_set, (limit,), pairs, 2, reply)


@conditional()
@command
def hsetnx(view: View, key: Key, field: NewMember, value: Data) -> Value:
    return int(view.apply_if(key, hash_set_new, limit_for(view, [field, value], "hash"), field, value))


@update
def hdel(view: View, key: Key, *fields: Member) -> Value:
    return view.change_members(key, maps.hash_remove, (), distinct(fields))


@update
def hincrby(view: View, key: Key, field: NewMember, amount: int) -> Value:
    return int(_increment(view, key, field, b"%d" % amount, is_decimal=False))


@command
def hincrbyfloat(view: View, key: Key, field: NewMember, amount: bytes) -> Value:
    check_decimal(amount, "ERR value is NaN or Infinity")
    return _increment(view, key, field, amount, is_decimal=True)


def _increment(view: View, key: Key, field: bytes, amount: bytes, is_decimal: bool) -> bytes:
    view.apply(key, maps.hash_increment, view.node.config.collection_bytes_max, field, amount, is_decimal)
    return view.after(versions.fields, key).get(field, b"0")


@command
def hget(view: View, key: Key, field: Member) -> Value:
    return view.fields(key, [field]).get(field)


@command
def hmget(view: View, key: Key, *names: Member) -> Value:
    return members_reply(list(map(view.fields(key, names).get, names)))


@command
def hgetall(view: View, key: Key) -> Value:
    return dict[bytes | str, Value](sorted(view.fields(key).items()))


@command
def hkeys(view: View, key: Key) -> Value:
    return list[Value](sorted(view.fields(key)))


@command
def hvals(view: View, key: Key) -> Value:
    return [value for _, value in sorted(view.fields(key).items())]


@command
def hlen(view: View, key: Key) -> Value:
    return len(view.fields(key))


@command
def hexists(view: View, key: Key, field: Member) -> Value:
    return int(field in view.fields(key, [field]))


@command
def hstrlen(view: View, key: Key, field: Member) -> Value:
    return len(view.fields(key, [field]).get(field, b""))


@command
def hscan(view: View, key: Key, cursor: Cursor, options: Late[PageOptions]) -> Value:
    fields = view.fields(key)
    return page_reply(fields, cursor, options, lambda name: [name, fields[name]])


@command
def hrandfield(
    view: View, key: Key, count: int | None = None, values: Annotated[bool, choice(WITHVALUES=True)] = False
) -> Value:
    return by_chance(view, versions.fields, key, count, (lambda fields, name: fields[name]) if values else None)
