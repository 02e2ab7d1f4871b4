# Generated from ../asynchronous/handles.py by scripts/generate_blocking_client.py: change that file.
"""Counters, sets, maps, lists, leaderboards and streams: each handle is a key, and what can be done with it.

A handle holds no state of the key; every call asks the cluster. `timeout` and `level` are as for the client's own methods.
Operators cannot be awaited, so only the blocking handles have them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Protocol

from ringwise.client import streams, types
from ringwise.client.backends.blocking import Lock
from ringwise.client.commands import Command, Text, as_bytes, checked_count
from ringwise.client.errors import InvalidRequest, after_write
from ringwise.client.streams import StreamEntry
from ringwise.client.types import Numbering


class Run(Protocol):
    """Runs one command of a client, and returns its result."""

    def __call__[T](self, command: Command[T], timeout: float | None, /) -> T: ...


class Handle:
    def __init__(self, run: Run, key: Text, level: str | None) -> None:
        self._run = run
        self._key = as_bytes(key, "key")
        self._level = level


class Counter(Handle):
    """A number that any node can add to. Every increment that is answered counts, whoever else adds at the same time.

    `session` is the name under which `increment_once` numbers its increments. With None, the handle gets a new session.
    """

    def __init__(self, run: Run, key: Text, level: str | None, session: Text | None = None) -> None:
        super().__init__(run, key, level)
        self._numbering = Numbering(session)
        self._lock = Lock()

    def increment(self, amount: int = 1, *, level: str | None = None, timeout: float | None = None) -> int:
        """Adds `amount` to the counter, and returns the new value. If the outcome is unknown, the request is not sent again."""
        return self._run(types.increment(self._key, amount, level or self._level), timeout)

    def decrement(self, amount: int = 1, *, level: str | None = None, timeout: float | None = None) -> int:
        """Subtracts `amount` from the counter, and returns the new value. If the outcome is unknown, the request is not sent
        again.
        """
        return self.increment(-amount, level=level, timeout=timeout)

    def value(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the value of the counter, or 0 if the key does not exist."""
        return self._run(types.number(self._key, level or self._level), timeout)

    def increment_once(
        self, amount: int = 1, *, seq: int | None = None, level: str | None = None, timeout: float | None = None
    ) -> int:
        """Adds `amount` to the counter exactly once, and returns the new value.

        The increment has a sequence number, so the client may send it again, and so may you after an `UnknownOutcome`. If you
        have named the `session`, you may choose the numbers with `seq`: from 1, and without a gap. Without `seq`, the calls
        on one handle run one after another.
        """
        level = level or self._level
        numbering = self._numbering
        if seq is not None:
            command = types.increment_once(self._key, amount, numbering.session, numbering.own(seq), level)
            counted = self._run(command, timeout)
            return counted.value
        with self._lock:
            command = types.increment_once(self._key, amount, numbering.session, numbering.begin(amount), level)
            try:
                with after_write("" if numbering.fresh else "an earlier call may have counted this increment"):
                    counted = self._run(command, timeout)
            except BaseException as error:
                numbering.failed(error)
                raise
            numbering.answered()
            return counted.value


class Set(Handle):
    """A set that any node can change. If a member is added and removed concurrently, the addition wins."""

    def add(self, *members: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Adds the members, and returns how many of them are new."""
        return self._run(types.add(self._key, members, level or self._level), timeout)

    def remove(self, *members: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Removes the members, and returns how many of them were in the set."""
        return self._run(types.remove(self._key, members, level or self._level), timeout)

    def contains(self, member: Text, *, level: str | None = None, timeout: float | None = None) -> bool:
        """Returns whether the set has the member."""
        return self._run(types.contains(self._key, member, level or self._level), timeout)

    def members(self, *, level: str | None = None, timeout: float | None = None) -> set[bytes]:
        """Returns all members."""
        return self._run(types.members(self._key, level or self._level), timeout)

    def size(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the number of members."""
        return self._run(types.size(self._key, level or self._level), timeout)

    def pop(self, count: int = 1, *, level: str | None = None, timeout: float | None = None) -> set[bytes]:
        """Removes up to `count` random members, and returns them. In a partition, two calls may get the same member."""
        return self._run(types.pop(self._key, count, level or self._level), timeout)

    def __len__(self) -> int:
        return self.size()

    def __contains__(self, member: Text) -> bool:
        return self.contains(member)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.members())


class Map(Handle):
    """A hash that any node can change, each field by itself. Of two concurrent writes of a field, reads show the newer one."""

    def put(
        self,
        fields: Mapping[str, Text] | Mapping[bytes, Text],
        *,
        level: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Sets the given fields, leaves all others, and returns how many of the given fields are new."""
        return self._run(types.put_fields(self._key, fields, level or self._level), timeout)

    def get(self, field: Text, *, level: str | None = None, timeout: float | None = None) -> bytes | None:
        """Returns the value of a field, or None if there is no such field."""
        return self._run(types.get_field(self._key, field, level or self._level), timeout)

    def contains(self, field: Text, *, level: str | None = None, timeout: float | None = None) -> bool:
        """Returns whether the hash has the field."""
        return self._run(types.has_field(self._key, field, level or self._level), timeout)

    def items(self, *, level: str | None = None, timeout: float | None = None) -> dict[bytes, bytes]:
        """Returns all fields with their values."""
        return self._run(types.all_fields(self._key, level or self._level), timeout)

    def remove(self, *fields: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Removes the fields, and returns how many of them existed."""
        return self._run(types.remove_fields(self._key, fields, level or self._level), timeout)

    def increment(self, field: Text, amount: int = 1, *, level: str | None = None, timeout: float | None = None) -> int:
        """Adds `amount` to the number in a field, and returns the sum. If the outcome is unknown, the request is not sent
        again.
        """
        return self._run(types.increment_field(self._key, field, amount, level or self._level), timeout)

    def size(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the number of fields."""
        return self._run(types.count_fields(self._key, level or self._level), timeout)

    def __getitem__(self, field: Text) -> bytes:
        value = self.get(field)
        if value is None:
            raise KeyError(field)
        return value

    def __setitem__(self, field: Text, value: Text) -> None:
        self.put({as_bytes(field, "field"): value})

    def __delitem__(self, field: Text) -> None:
        if not self.remove(field):
            raise KeyError(field)

    def __contains__(self, field: Text) -> bool:
        return self.contains(field)

    def __len__(self) -> int:
        return self.size()


class List(Handle):
    """A list that any node can change. A partition loses no element, but both sides may pop the same element."""

    def append(self, *elements: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Adds elements at the end, and returns the length."""
        return self._run(types.push(self._key, elements, False, level or self._level), timeout)

    def prepend(self, *elements: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Adds elements at the front, where they stand in this order, and returns the length."""
        return self._run(types.push(self._key, elements[::-1], True, level or self._level), timeout)

    def pop(
        self, *, last: bool = False, wait: float = 0, level: str | None = None, timeout: float | None = None
    ) -> bytes | None:
        """Removes the first or the last element, and returns it; None if there is none within `wait` seconds.

        Without a `timeout`, a call that waits may take five seconds more than `wait`.
        """
        command = types.pop_element(self._key, last, wait, level or self._level)
        return self._run(command, _timeout_for(wait, timeout))

    def items(
        self, first: int = 0, last: int = -1, *, level: str | None = None, timeout: float | None = None
    ) -> list[bytes]:
        """Returns the elements from index `first` to index `last`, both included. The index -1 means the last element."""
        return self._run(types.elements(self._key, first, last, level or self._level), timeout)

    def trim(self, first: int, last: int, *, level: str | None = None, timeout: float | None = None) -> None:
        """Keeps only the elements from `first` to `last`."""
        self._run(types.trim(self._key, first, last, level or self._level), timeout)

    def remove(self, element: Text, *, level: str | None = None, timeout: float | None = None) -> int:
        """Removes all elements that equal `element`, and returns how many there were."""
        return self._run(types.remove_element(self._key, element, level or self._level), timeout)

    def size(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the number of elements."""
        return self._run(types.count_elements(self._key, level or self._level), timeout)

    def __len__(self) -> int:
        return self.size()

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.items())


class Leaderboard(Handle):
    """Members ranked by their scores, the greatest first; every increment that is answered counts."""

    def put(
        self,
        scores: Mapping[str, float] | Mapping[bytes, float],
        *,
        level: str | None = None,
        timeout: float | None = None,
    ) -> int:
        """Sets the scores of the given members, and returns how many of the members are new."""
        return self._run(types.put_scores(self._key, scores, level or self._level), timeout)

    def increment(
        self, member: Text, amount: float = 1, *, level: str | None = None, timeout: float | None = None
    ) -> float:
        """Adds `amount` to a member's score, and returns the sum. If the outcome is unknown, the request is not sent again."""
        return self._run(types.increment_score(self._key, member, amount, level or self._level), timeout)

    def score(self, member: Text, *, level: str | None = None, timeout: float | None = None) -> float | None:
        """Returns the score of a member, or None if there is no such member."""
        return self._run(types.score(self._key, member, level or self._level), timeout)

    def rank(self, member: Text, *, level: str | None = None, timeout: float | None = None) -> int | None:
        """Returns the rank of a member, which is 0 for the greatest score, or None if there is no such member."""
        return self._run(types.rank(self._key, member, level or self._level), timeout)

    def top(
        self, count: int = 10, *, level: str | None = None, timeout: float | None = None
    ) -> list[tuple[bytes, float]]:
        """Returns the `count` members with the greatest scores, each with its score."""
        return self.ranked(0, checked_count(count, "count", 1) - 1, level=level, timeout=timeout)

    def ranked(
        self, first: int, last: int, *, level: str | None = None, timeout: float | None = None
    ) -> list[tuple[bytes, float]]:
        """Returns the members from rank `first` to rank `last`, both included, each with its score. The rank -1 means the
        last member.
        """
        return self._run(types.ranked(self._key, first, last, level or self._level), timeout)

    def remove(self, *members: Text, level: str | None = None, timeout: float | None = None) -> int:
        """Removes the members, and returns how many of them existed."""
        return self._run(types.remove_scores(self._key, members, level or self._level), timeout)

    def size(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the number of members."""
        return self._run(types.count_scores(self._key, level or self._level), timeout)

    def __len__(self) -> int:
        return self.size()


class Stream(Handle):
    """A log that any node adds to: a partition loses no entry, and a group may then deliver one twice.

    Without a `timeout`, a call that waits may take five seconds more than `wait`.
    """

    def add(
        self,
        fields: Mapping[str, Text] | Mapping[bytes, Text],
        *,
        keep: int | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> str:
        """Adds an entry, and returns its id. With `keep`, only so many of the newest entries stay."""
        return self._run(streams.add(self._key, fields, keep, level or self._level), timeout)

    def read(
        self,
        after: str = "0",
        count: int = 100,
        *,
        wait: float = 0,
        level: str | None = None,
        timeout: float | None = None,
    ) -> list[StreamEntry]:
        """Returns up to `count` entries that follow the id `after`. The list is empty if there is no such entry within `wait`
        seconds.
        """
        command = streams.read(self._key, after, count, wait, level or self._level)
        return self._run(command, _timeout_for(wait, timeout))

    def create_group(
        self, group: Text, after: str = "0", *, level: str | None = None, timeout: float | None = None
    ) -> bool:
        """Creates a consumer group that delivers the entries after the id `after`. Returns False if the group exists already."""
        try:
            self._run(streams.create_group(self._key, group, after, level or self._level), timeout)
        except InvalidRequest as error:
            if not str(error).startswith("BUSYGROUP"):
                raise
            return False
        return True

    def take(
        self,
        group: Text,
        consumer: Text,
        count: int = 1,
        *,
        wait: float = 0,
        level: str | None = None,
        timeout: float | None = None,
    ) -> list[StreamEntry]:
        """Returns up to `count` entries that the group has given to no consumer yet, and waits up to `wait` seconds for the
        first.

        The entries are then pending for this consumer until they are acknowledged.
        """
        command = streams.take(self._key, group, consumer, count, wait, level or self._level)
        return self._run(command, _timeout_for(wait, timeout))

    def acknowledge(self, group: Text, *ids: str, level: str | None = None, timeout: float | None = None) -> int:
        """Tells the group that the entries with these ids are processed, and returns how many of them were pending."""
        return self._run(streams.acknowledge(self._key, group, ids, level or self._level), timeout)

    def claim(
        self,
        group: Text,
        consumer: Text,
        idle: float,
        count: int = 100,
        *,
        level: str | None = None,
        timeout: float | None = None,
    ) -> list[StreamEntry]:
        """Gives the consumer up to `count` entries that have been pending for at least `idle` seconds, and returns them.

        The list is empty only if the group has no such entry.
        """
        start = b"0"
        while True:
            command = streams.claim(self._key, group, consumer, idle, start, count, level or self._level)
            start, entries = self._run(command, timeout)
            if entries or start == b"0-0":
                return entries

    def size(self, *, level: str | None = None, timeout: float | None = None) -> int:
        """Returns the number of entries."""
        return self._run(streams.size(self._key, level or self._level), timeout)

    def __len__(self) -> int:
        return self.size()


def _timeout_for(wait: float, timeout: float | None) -> float | None:
    return wait + types.WAIT_SLACK_S if timeout is None and wait > 0 else timeout
