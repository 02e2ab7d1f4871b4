"""The members of one collection on their way. Those of a large one wait in a temporary SQLite file, so memory is bounded."""

from __future__ import annotations

import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import TypeAlias

from xxhash import xxh3_64_digest

from ringwise.core.config import WHOLE_BYTES
from ringwise.runtime.settings import StartError

# By name: the value of a field, a score as `score_text`, or b"" in a set. The name of a list's element is its index.
Members: TypeAlias = Mapping[bytes, bytes]
Pair: TypeAlias = tuple[bytes, bytes]

MEMORY_BYTES_MAX = 8 * 1024 * 1024  # the limit for a table in memory, and for the cache of its file
MEMBER_BYTES = 100  # the memory that a member takes, apart from its name and value
VERSION_BYTES_MIN = 30  # the least bytes that a member takes in a record, apart from its name and value
PAGE_MEMBERS = 500  # a page takes a node or a Redis a few milliseconds
PAGE_BYTES = 256 * 1024  # the size of a page, apart from its last member


class MemberTable(Mapping[bytes, bytes]):
    """Members sorted by name. When they outgrow MEMORY_BYTES_MAX, they move to a file, which is deleted with the table."""

    def __init__(self) -> None:
        self.added_bytes = 0  # the bytes of all added names and values, including those that came twice
        self._members: dict[bytes, bytes] = {}
        self._file: sqlite3.Connection | None = None

    def update(self, page: Members) -> None:
        """Adds or replaces members. Raises StartError if the temporary file fails, as on a full disk."""
        self._members.update(page)
        self.added_bytes += sum(map(len, page)) + sum(map(len, page.values()))
        if self._file is None and self.added_bytes + MEMBER_BYTES * len(self._members) <= MEMORY_BYTES_MAX:
            return
        try:
            if self._file is None:
                self._file = sqlite3.connect("", check_same_thread=False)
                weakref.finalize(self, self._file.close)
                self._file.execute(f"PRAGMA cache_size = -{MEMORY_BYTES_MAX // 1024}")
                self._file.execute("CREATE TABLE members (name PRIMARY KEY, value)")
            self._file.executemany("REPLACE INTO members VALUES (?, ?)", self._members.items())
        except sqlite3.Error as error:
            raise StartError(f"the temporary copy of a collection: {error}; TMPDIR chooses its directory") from error
        self._members = {}

    def __getitem__(self, name: bytes) -> bytes:
        if self._file is None:
            return self._members[name]
        for (value,) in self._file.execute("SELECT value FROM members WHERE name = ?", (name,)):
            return bytes(value)
        raise KeyError(name)

    def __len__(self) -> int:
        if self._file is None:
            return len(self._members)
        return int(self._file.execute("SELECT count(*) FROM members").fetchone()[0])

    def __bool__(self) -> bool:
        return self._file is not None or bool(self._members)

    def __iter__(self) -> Iterator[bytes]:
        return (name for name, _ in self.items())

    def items(self) -> Iterator[Pair]:  # type: ignore[override]
        if self._file is None:
            yield from sorted(self._members.items())
        else:
            yield from self._file.execute("SELECT name, value FROM members ORDER BY name")

    def by_hash(self) -> Iterator[Pair]:
        if self._file is None:
            yield from self._members.items()
        else:
            self._file.create_function("xxh3", 1, xxh3_64_digest)
            yield from self._file.execute("SELECT name, value FROM members ORDER BY xxh3(name)")

    def sizes(self) -> tuple[int, int]:
        if self._file is None:
            return sizes_of(self._members)
        query = "SELECT sum(length(name) + length(value)), max(max(length(name), length(value))) FROM members"
        total, longest = self._file.execute(query).fetchone()
        return total, longest


def sizes_of(value: bytes | Members) -> tuple[int, int]:
    """Returns a collection's total bytes, and the length of its longest name or value. For a string, both are its length."""
    if isinstance(value, MemberTable):
        return value.sizes()
    sizes = [len(value)] if isinstance(value, bytes) else list(map(len, chain(value, value.values())))
    return sum(sizes), max(sizes, default=0)


def in_order(members: Members) -> Iterable[Pair]:
    return members.items() if isinstance(members, MemberTable) else sorted(members.items())


def by_hash(members: Members) -> Iterable[Pair]:
    """Returns the pairs of a large collection in the order in which nodes store them, so that a write changes few pages."""
    return members.by_hash() if isinstance(members, MemberTable) else members.items()


def fits_one_record(members: Members) -> bool:
    """Returns whether a collection fits into a single record, which is all that releases without pages can take."""
    return sizes_of(members)[0] + VERSION_BYTES_MIN * len(members) <= WHOLE_BYTES


def in_pages(pairs: Iterable[Pair]) -> Iterator[list[Pair]]:
    return in_batches(pairs, PAGE_MEMBERS, PAGE_BYTES, lambda pair: len(pair[0]) + len(pair[1]))


def in_batches[T](
    items: Iterable[T], count_max: int, bytes_max: int, bytes_of: Callable[[T], int]
) -> Iterator[list[T]]:
    """Yields the items in lists of up to `count_max`. A list also ends with the item that brings it to `bytes_max`."""
    batch = []
    size_bytes = 0
    for item in items:
        batch.append(item)
        size_bytes += bytes_of(item)
        if len(batch) == count_max or size_bytes >= bytes_max:
            yield batch
            batch = []
            size_bytes = 0
    if batch:
        yield batch


def next_count(count: int, size_bytes: int) -> int:
    """Returns how many members make about PAGE_BYTES, if the last page had `count` members and `size_bytes` bytes."""
    return max(1, min(PAGE_MEMBERS, PAGE_BYTES * count // (size_bytes + 1)))
