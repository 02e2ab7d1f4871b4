"""Hashes (V9): a field that one client sets while another removes it stays; every acknowledged increment counts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from ringwise.core.data.merging import reading
from ringwise.core.data.record import size_of
from ringwise.core.data.types.or_map import LazyMapping
from ringwise.core.operations import hashes
from ringwise.core.operations.conditional import hash_set_new
from ringwise.core.slices import paced_if_many
from ringwise.server.commands.collections.pages import COMPACT_FIELDS_MAX, Cursor, FieldOptions, page_reply
from ringwise.server.commands.collections.random_members import by_chance
from ringwise.server.errors import CommandError, wrong_arity
from ringwise.server.execute.arguments import decimal, limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import array_reply, within_limit
from ringwise.server.execute.parser import Data, Key, Late, Member, MemberPairs, NewMember, choice
from ringwise.server.execute.shapes import Members, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import PIECE_BYTES, ReplyMap, Value, bulk


def _pairs(view: View, key: Key, *pairs: Data, reply: Value = None) -> tuple[bytes, int, Sequence[bytes], Value]:
    if len(pairs) % 2:
        raise CommandError(wrong_arity(view.name))
    if len(pairs) > 2:  # the last value of a field counts
        pairs = tuple(part for pair in dict(zip(pairs[::2], pairs[1::2], strict=True)).items() for part in pair)
    return key, limit_for(view, pairs, "hash"), pairs, reply


@step(prepare=_pairs, splits=Members(width=2))
def hset(view: View, key: bytes, limit: int, pairs: MemberPairs, reply: Value) -> Value:
    added = view.apply(key, hashes.hash_set, limit, *pairs)
    return reply or added


@step(conditional_if=always)
def hsetnx(view: View, key: Key, field: NewMember, value: Data) -> Value:
    return int(view.apply(key, hash_set_new, limit_for(view, [field, value], "hash"), field, value))


@step(splits=Members())
def hdel(view: View, key: Key, *fields: Member) -> Value:
    return view.apply(key, hashes.hash_remove, *fields)


@step
def hincrby(view: View, key: Key, field: NewMember, amount: int) -> Value:
    return int(_increment(view, key, field, b"%d" % amount, is_decimal=False))


@step
def hincrbyfloat(
    view: View, key: Key, field: NewMember, amount: Annotated[bytes, decimal("ERR value is NaN or Infinity")]
) -> Value:
    return _increment(view, key, field, amount, is_decimal=True)


def _increment(view: View, key: Key, field: bytes, amount: bytes, is_decimal: bool) -> bytes:
    return view.apply(key, hashes.hash_increment, view.collection_bytes_max, field, amount, is_decimal)


@read
def hget(view: View, key: Key, field: Member) -> Value:
    return view.fields(key).get(field)


@read
def hmget(view: View, key: Key, *names: Member) -> Value:
    return list[Value](within_limit(map(view.fields(key).get, paced_if_many(names))))


@read
def hgetall(view: View, key: Key) -> Value:
    """Returns all fields of a hash with their values. They are sorted by name, unless the hash is stored in pages and exceeds
    `PIECE_BYTES`: then they come in the order of HSCAN. HKEYS and HVALS use the same order.
    """
    if type(fields := view.fields(key)) is not LazyMapping or (size := size_of(view.read(key))) <= PIECE_BYTES:
        return ReplyMap(sorted(fields.items()))
    header = b"%%%d\r\n" % len(fields) if view.protocol == 3 else b"*%d\r\n" % (2 * len(fields))
    elements = (bulk(name) + bulk(value) for name, value in fields.pairs())
    return array_reply(len(fields), elements, _living_share(fields, size), header)


@read
def hkeys(view: View, key: Key) -> Value:
    if type(fields := view.fields(key)) is not LazyMapping or size_of(view.read(key)) <= PIECE_BYTES:
        return list[Value](sorted(fields))
    return array_reply(len(fields), map(bulk, fields))


@read
def hvals(view: View, key: Key) -> Value:
    if type(fields := view.fields(key)) is not LazyMapping or (size := size_of(view.read(key))) <= PIECE_BYTES:
        return [value for _, value in sorted(fields.items())]
    elements = (bulk(value) for _, value in fields.pairs())
    return array_reply(len(fields), elements, _living_share(fields, size))


def _living_share(fields: LazyMapping[bytes], size: int) -> int:
    """Estimates how many of a hash's `size` stored bytes belong to fields that still exist."""
    return size * len(fields) // max(1, len(fields.fields.by_name))


@read
def hlen(view: View, key: Key) -> Value:
    return len(view.fields(key))


@read
def hexists(view: View, key: Key, field: Member) -> Value:
    return int(field in view.fields(key))


@read
def hstrlen(view: View, key: Key, field: Member) -> Value:
    return len(view.fields(key).get(field, b""))


@read
def hscan(view: View, key: Key, cursor: Cursor, options: Late[FieldOptions]) -> Value:
    def parts(name: bytes) -> list[bytes]:
        return [name] if options.get().novalues else [name, fields[name]]

    def if_compact() -> list[bytes] | None:
        return sorted(fields) if len(fields) <= COMPACT_FIELDS_MAX else None

    fields = view.fields(key)
    return page_reply(view.read(key), fields, cursor, options, parts, if_compact)


@read
def hrandfield(
    view: View, key: Key, count: int | None = None, values: Annotated[bool, choice(WITHVALUES=True)] = False
) -> Value:
    return by_chance(view, reading.fields, key, count, (lambda fields, name: fields[name]) if values else None)
