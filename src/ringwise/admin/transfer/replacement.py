"""The commands that turn the present entry of a key into the wanted one (S8).

    a value that fits into one command     RW.LOAD
    any other value                        page by page into a temporary key ─▶ count its members ─▶ RW.PLACE

The commands for one key are its *plan*: a generator that yields them, and is sent their replies.

Invariants
* Only the last command changes the key. So wherever a plan ends, the key has its old value or its new one.
* No harm stays if a command is applied twice.
* A temporary key expires unless its plan goes on.
"""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any, TypeAlias

from msgspec import msgpack

from ringwise.admin.transfer.entry import COLLECTIONS, Collector, Entry, Version, Words
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.members import PAGE_MEMBERS, Members, by_hash, in_batches, in_order, in_pages, sizes_of
from ringwise.client.errors import InvalidRequest
from ringwise.client.pipeline import BATCH_BYTES
from ringwise.core.data.types.or_list import stored_sort_key
from ringwise.core.data.types.or_map import LIST
from ringwise.core.data.types.stream_rows import ENTRIES, GROUPS
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.internal_keys import TEMPORARY, TEMPORARY_DIGITS
from ringwise.core.operations.saved_values import Member, SavedPart

# A plan yields lists of commands, which may be applied in any order, and gets their replies. It may raise InvalidRequest.
Plan: TypeAlias = Generator[list[Words], list[Any]]

TEMPORARY_MS = (
    3_600_000  # A temporary key lives so long after its last write, far longer than an import waits for a cluster.
)
PIECE_BYTES = 1024 * 1024  # Every node accepts an argument of this size.
SIBLINGS_BYTES_MAX = 16 * 1024 * 1024  # One command has at most so much, which is half of what a node takes.


def temporary_name(key: bytes, key_bytes_max: int) -> bytes:
    """Returns a random name that begins as `key` does. So it has the same hash tag, and needs the right to the same prefix."""
    ending = TEMPORARY + secrets.token_hex(TEMPORARY_DIGITS // 2).encode()
    return key[: key_bytes_max - len(ending)] + ending


def stem_of(temporary: bytes) -> bytes:
    """Returns a temporary name without its random digits. All temporary names of one key share this stem."""
    return temporary[:-TEMPORARY_DIGITS]


def fits_one_command(entry: Entry) -> bool:
    """Returns whether one RW.LOAD can write the entry. Any other entry needs a temporary key."""
    version, *siblings = entry.versions
    if isinstance(version.value, bytes):
        return not siblings or (len(siblings) < PAGE_MEMBERS and entry.size_bytes() <= SIBLINGS_BYTES_MAX)
    is_short = len(version.value) <= PAGE_MEMBERS and sizes_of(version.value)[0] <= BATCH_BYTES
    return is_short and version.type != "stream" and not version.field_expiries


def deletion(old: Entry) -> Plan:
    """Yields the command that deletes the versions of a key that were read, and no later ones."""
    yield [(b"RW.DEL", old.key, b"CONTEXT", old.context)]


def at_once(new: Entry, expected: bytes) -> Plan:
    """Yields the one command that writes an entry. `expected` is the context that the key must still have, or empty for any."""
    visible = new.versions[0]
    kind = visible.type.encode()
    if visible.type == "string":
        words = _string_words(new)
    elif new.sort_key_at is not None:
        kind = b"entries"
        words = [b"%d" % visible.expiry_ms, *chain.from_iterable(_with_sort_keys(visible, new.sort_key_at))]
    else:
        words = [b"%d" % visible.expiry_ms, *chain.from_iterable(_member_words(visible))]
    yield [(b"RW.LOAD", new.key, expected, kind, *words)]


def by_temporary(new: Entry, expected: bytes, temporary: bytes) -> Plan:
    """Yields the commands that collect an entry in a temporary key, and then place it. `expected` is as for `at_once`."""
    version = new.versions[0]
    last_word = b"%d" % new.versions[0].expiry_ms
    if version.type == "string":
        words = Collector("list")
        words.add(_string_words(new))
        version = Version("list", words.members)
        last_word = b"STRING"
    yield from _fill(temporary, version, new.sort_key_at)
    yield [(b"RW.PLACE", temporary, new.key, expected, last_word)]


def merge_command(key: bytes, part: SavedPart) -> Words:
    encoded = msgpack.encode(part)
    return b"RW.MERGE", key, *(encoded[at : at + PIECE_BYTES] for at in range(0, len(encoded), PIECE_BYTES))


def _fill(temporary: bytes, version: Version, sort_key_at: Callable[[int], bytes] | None = None) -> Plan:
    """Yields the commands that give a temporary key this value, and renew its expiry. Raises InvalidRequest if it gets lost."""
    renewal = (b"PEXPIRE", temporary, b"%d" % TEMPORARY_MS)
    if isinstance(version.value, bytes):
        yield [(b"RW.PFLOAD", temporary, version.value), renewal]
        return
    commands = COLLECTIONS[version.type]
    if version.type == "list" and sort_key_at is None:  # The node does the same with the list of one RW.LOAD.
        sort_key_at = partial(stored_sort_key, stamp_at(wall_ms() + 1), secrets.token_bytes(4))
    for words in _in_parts(_member_words(version) if sort_key_at is None else _with_sort_keys(version, sort_key_at)):
        if sort_key_at is not None:
            members = list(map(Member, words[::2], words[1::2]))
            yield [merge_command(temporary, SavedPart(LIST.entry, 0, members)), renewal]
        else:
            yield [(commands.add, temporary, *words), renewal]
    count = sum(name.startswith(ENTRIES) for name in version.value) if version.type == "stream" else len(version.value)
    if (yield [(commands.length, temporary)]) != [count]:
        raise InvalidRequest("its temporary copy was evicted or deleted; run the command again")
    for expiries in _expiry_commands(temporary, version.field_expiries):
        yield [*expiries, renewal]


def _with_sort_keys(version: Version, sort_key_at: Callable[[int], bytes]) -> Iterator[Words]:
    """Yields the sort key and the element of each entry of a list."""
    return ((sort_key_at(index), *words) for index, words in enumerate(_member_words(version)))


def _string_words(entry: Entry) -> list[bytes]:
    """Returns the arguments of RW.LOAD that follow the word STRING: the entry's `sessions`, by which RW.INCR detects repeated
    requests, and four arguments for each sibling.
    """
    return [entry.sessions, *chain.from_iterable(map(_sibling_words, entry.versions))]


def _sibling_words(version: Version) -> Words:
    assert isinstance(version.value, bytes), "only strings are siblings"
    return version.value, version.content_type.encode(), b"%d" % version.flags, b"%d" % version.expiry_ms


def _member_words(version: Version) -> Iterable[Words]:
    """Returns, for each member of a collection, its arguments in the command that adds it."""
    members = version.value
    if isinstance(members, bytes):
        return [(members,)]
    match version.type:
        case "stream":
            return _stream_rows(members)
        case "list":
            return ((element,) for _, element in in_order(members))
        case "set":
            return ((name,) for name, _ in by_hash(members))
        case "zset":
            return ((score, name) for name, score in by_hash(members))
    return by_hash(members)


def _expiry_commands(key: bytes, expiries: Members) -> Iterator[list[Words]]:
    """Yields, for one page of a hash's fields after another, the commands that give these fields their expiries."""
    for page in in_pages(by_hash(expiries)):
        by_time = defaultdict(list)
        for name, expiry_ms in page:
            by_time[expiry_ms].append(name)
        yield [(b"HPEXPIREAT", key, ms, b"FIELDS", b"%d" % len(names), *names) for ms, names in by_time.items()]


def _stream_rows(members: Members) -> Iterator[Words]:
    """Yields the rows of a stream as arguments of RW.XLOAD. The groups come last, after the entries that they have read."""
    for are_groups in (False, True):
        yield from ((name + rest,) for name, rest in in_order(members) if name.startswith(GROUPS) == are_groups)


def _in_parts(members: Iterable[Words]) -> Iterator[list[bytes]]:
    """Yields the arguments of the members in lists that each fit into one command."""
    for batch in in_batches(members, PAGE_MEMBERS, BATCH_BYTES, lambda member: sum(map(len, member))):
        yield list(chain.from_iterable(batch))
