"""Sets (V9): a member that one side of a partition adds while the other removes it stays.

Commands on several sets read each by itself, at the level of the command; those that store the result replace the whole set.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from ringwise.core.data import versions
from ringwise.core.operations import sets
from ringwise.server.arguments import distinct, integer_of
from ringwise.server.commands.random_members import by_chance
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Data, Key
from ringwise.server.pages import cursor_of, page_reply
from ringwise.server.run import command, update
from ringwise.server.view import View
from ringwise.wire.replies import Value

NOT_POSITIVE = "ERR value is out of range, must be positive"


@update
def sadd(view: View, key: Key, *members: Data) -> Value:
    return view.change_members(key, sets.set_add, (view.node.config.collection_bytes_max,), distinct(members))


@update
def srem(view: View, key: Key, *members: bytes) -> Value:
    return view.change_members(key, sets.set_remove, (), distinct(members))


@command
def spop(view: View, key: Key, *count: bytes) -> Value:
    members = view.apply(key, sets.set_pop, count_to_pop(count), seed=view.rng.getrandbits(62))
    return set(members) if count else members[0] if members else None


def count_to_pop(count: Sequence[bytes]) -> int:
    """Of SPOP, ZPOPMIN, ZPOPMAX."""
    if len(count) > 1:
        raise CommandError(SYNTAX)
    return integer_of(count[0], NOT_POSITIVE, 0) if count else 1


@command
def smembers(view: View, key: Key) -> Value:
    return set(view.members(key))


@command
def scard(view: View, key: Key) -> Value:
    return len(view.members(key))


@command
def sismember(view: View, key: Key, member: bytes) -> Value:
    return int(member in view.members(key, [member]))


@command
def smismember(view: View, key: Key, *names: bytes) -> Value:
    members = view.members(key, names)
    return [int(name in members) for name in names]


@command
def srandmember(view: View, key: bytes, *count: bytes) -> Value:
    return by_chance(view, versions.members, key, count)


@command
def sscan(view: View, key: bytes, cursor: bytes, *options: bytes) -> Value:
    start = cursor_of(cursor)
    return page_reply(view.members(key), start, options, lambda member: [member])


# -- several sets


_COMBINED: dict[str, Callable[..., set[bytes]]] = {
    "sunion": set.union,
    "sinter": set.intersection,
    "sdiff": set.difference,
}


def _combined(view: View, name: str, keys: Sequence[bytes]) -> set[bytes]:
    first, *others = view.each(versions.members, keys)
    return _COMBINED[name](set(first), *others)


@command
def combine(view: View, *keys: bytes) -> Value:
    """SUNION, SINTER, SDIFF."""
    return _combined(view, view.name, keys)


@command
def store(view: View, target: Key, *keys: bytes) -> Value:
    """SUNIONSTORE, SINTERSTORE, SDIFFSTORE."""
    members = sorted(_combined(view, view.name.removesuffix("store"), keys))
    view.send(target, sets.set_store, view.node.config.collection_bytes_max, *members)
    return len(members)


@command
def sintercard(view: View, number: bytes, *rest: bytes) -> Value:
    """SINTERCARD numkeys key … [LIMIT n]."""
    count = integer_of(number, "ERR numkeys should be greater than 0", 1)
    if count > len(rest):
        raise CommandError("ERR Number of keys can't be greater than number of args")
    keys, options, limit = rest[:count], rest[count:], 0
    for at in range(0, len(options), 2):
        if options[at].upper() != b"LIMIT" or len(options) == at + 1:
            raise CommandError(SYNTAX)
        limit = limit_in(options[at + 1])
    size = len(_combined(view, "sinter", keys))
    return min(size, limit or size)


def limit_in(text: bytes) -> int:
    return integer_of(text, "ERR LIMIT can't be negative", 0)


@command
def smove(view: View, source: Key, target: Key, member: bytes) -> Value:
    """Removed from one set, then added to the other; in between it is in neither."""
    here, there = view.read_all((source, target))
    present = view.decode(versions.members, here)
    if present:
        view.decode(versions.members, there)
    if source == target or member not in present:
        return int(member in present)
    if removed := view.apply(source, sets.set_remove, member):
        view.send(target, sets.set_add, view.node.config.collection_bytes_max, member)
    return removed
