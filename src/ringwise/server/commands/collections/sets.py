"""Sets (V9): a member that one side of a partition adds while the other removes it stays.

Commands on several sets read each by itself, at the level of the command; those that store the result replace the whole set.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, TypeAlias

from ringwise.core.data.merging import reading
from ringwise.core.data.record import size_of
from ringwise.core.data.types.combinations import Combine, intersection, set_in
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.operations import sets
from ringwise.server.commands.collections import combined
from ringwise.server.commands.collections.operands import operands_of
from ringwise.server.commands.collections.pages import COMPACT_MEMBERS_MAX, Cursor, PageOptions, page_reply
from ringwise.server.commands.collections.random_members import by_chance
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import array_reply
from ringwise.server.execute.parser import Counted, Key, Late, Member, NewMember, Options, integer
from ringwise.server.execute.queries import query, run_query
from ringwise.server.execute.shapes import Members, plan, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import PIECE_BYTES, Encoded, Value, bulk, in_set_order, is_integer_set, set_header

PopCount: TypeAlias = Annotated[int | None, integer("ERR value is out of range, must be positive", 0)]
KEY_COUNT = integer("ERR numkeys should be greater than 0", 1)


@step(splits=Members())
def sadd(view: View, key: Key, *members: NewMember) -> Value:
    return view.apply(key, sets.set_add, view.collection_bytes_max, *members)


@step(splits=Members())
def srem(view: View, key: Key, *members: Member) -> Value:
    return view.apply(key, sets.set_remove, *members)


@step(decides_if=always)
def spop(view: View, key: Key, count: PopCount = None) -> Value:
    members = view.apply(key, sets.set_pop, 1 if count is None else count, seed=view.rng.getrandbits(62))
    return set(members) if count is not None else members[0] if members else None


@read
def smembers(view: View, key: Key) -> Value:
    if type(members := view.members(key)) is dict or (size := size_of(view.read(key))) <= PIECE_BYTES:
        return set(members)
    return array_reply(len(members), map(bulk, members), size, set_header(len(members), view.protocol))


@read
def scard(view: View, key: Key) -> Value:
    return len(view.members(key))


@read
def sismember(view: View, key: Key, member: Member) -> Value:
    return int(member in view.members(key))


@read
def smismember(view: View, key: Key, *names: Member) -> Value:
    members = view.members(key)
    return [int(name in members) for name in names]


@read
def srandmember(view: View, key: bytes, count: int | None = None) -> Value:
    return by_chance(view, reading.members, key, count)


@read
def sscan(view: View, key: bytes, cursor: Cursor, options: Late[PageOptions]) -> Value:
    def if_compact() -> list[bytes] | None:
        return in_set_order(members) if len(members) <= COMPACT_MEMBERS_MAX or is_integer_set(members) else None

    members = view.members(key)
    return page_reply(view.read(key), members, cursor, options, lambda member: [member], if_compact)


# -- several sets


@read(fetches=True)
def combine(view: View, *keys: bytes, how: Combine) -> Value:
    operands = operands_of(view, how, set_in, keys)
    return view.at_length(lambda: combined.as_set(view, partial(how, operands, max)))


@plan(stores=True, decides_if=always)
def store(view: View, target: Key, *keys: bytes, how: Combine) -> Value:
    view.fetch_outlines(keys)
    operands = operands_of(view, how, set_in, keys)
    return combined.store(view, target, MEMBER, keys, partial(how, operands, max))


class CountOptions(Options):
    limit: Annotated[int, integer("ERR LIMIT can't be negative", 0)] = 0


_Keys: TypeAlias = Annotated[list[bytes], Counted(KEY_COUNT, "ERR Number of keys can't be greater than number of args")]


@read(fetches=True)
def sintercard(view: View, keys: _Keys, options: CountOptions) -> Value:
    operands = operands_of(view, intersection, set_in, keys)
    return view.at_length(lambda: combined.count(intersection(operands, max), options.limit))


@query
def has_member(view: View, key: bytes, member: bytes) -> Encoded:
    return Encoded(b"%d" % (member in view.members(key)))


@plan(reads=True, moves=True)
def smove(view: View, source: Key, target: Key, member: bytes) -> Value:
    """Moves a member between sets, and returns 1, or 0 if the source lacks it. Outside a step, it is briefly in neither set."""
    view.fetch_outlines((source, target))
    if view.members(source):
        view.members(target)  # raises WrongType
    is_asked = source == target or not view.is_atomic  # else the removal tells
    is_present = int(run_query(view, has_member, source, member)) if is_asked else 1
    if source == target or not is_present:
        return is_present
    before, after = view.send(source, sets.set_remove, member)
    if before != after:
        view.insist()
        view.send(target, sets.set_add, view.collection_bytes_max, member)
    return int(before != after)
