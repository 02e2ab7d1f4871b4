"""What the commands of a step across groups see at its coordinator (R17). It has no records, but only the replies of the parts.

A script cannot wait for another node. So a command whose reply is not known yet gets a *guess*, and the script goes on for a
while, which shows what else it may need. Then the parts run these commands, and the script runs again. The run that counts is one
that has needed no guess. So the number of rounds is about the depth to which its commands depend on each other.
The best guess is a reply that the same script has got in its last two steps, so only the replies that vary cost a round.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from msgspec import msgpack

from ringwise.core.coordinator.transactions.listings import Listing
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.versions import context_of
from ringwise.core.errors import OverLimit
from ringwise.core.operations import strings
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import NeedsMore
from ringwise.core.operations.large_copy import place_staged
from ringwise.core.operations.table import OPERATIONS, name_of
from ringwise.core.peers.scripts import RunReplies
from ringwise.core.replica.intents import Placement
from ringwise.core.slices import paced
from ringwise.server.commands.key_events import kind_of_change
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.function import Function
from ringwise.server.execute.group_step import GroupView
from ringwise.server.execute.key_step import reply_to
from ringwise.server.execute.part_commands import (
    FINGERPRINT,
    LINE_2,
    LINE_3,
    NEWS,
    OPERATION,
    OUTLINE,
    OVER_LIMIT,
    RECORD,
    SOURCE,
    VALUE,
    Change,
    Item,
)
from ringwise.server.execute.view import DONE, Ending, Plan
from ringwise.wire.replies import NULL, Value
from ringwise.wire.resp import Request

P = ParamSpec("P")
T = TypeVar("T")

GROUPS_MAX = 10_000
GUESSES_MIN, GUESSES_FACTOR, GUESSES_MAX = 64, 4, 4 * GROUPS_MAX  # commands behind the first guess of a run
NOTED_MAX, NOTED_BYTES_MAX = 64, 64  # replies that a run leaves for later guesses, and the size of each
_PLACED = VALUE + msgpack.encode(True)


class _NotKnown(NeedsMore):
    """Ends a command on several groups, which then gets a guess. Any other NeedsMore ends the run."""


class Unfetched(NeedsMore):
    """Ends a run that needs the large collection with this outline."""

    def __init__(self, key: bytes, outline: bytes) -> None:
        super().__init__(key)
        self.outline = outline


@dataclass(eq=False, slots=True)
class _Group:
    key: bytes
    sent: list[Item] = field(default_factory=list)
    replies: list[bytes] = field(default_factory=list)  # to those
    items: list[Item] = field(default_factory=list)  # of the present run
    known: int = 0  # so many of these are the first ones that were sent


class Replies:
    """Of the parts of one attempt."""

    def __init__(self, usual: RunReplies) -> None:
        self._usual, self.noted = usual, RunReplies()  # of earlier steps, and of the present run
        self._counts: dict[str, int] = {}  # of the commands of the present run, by name
        self.groups: dict[bytes, _Group] = {}  # by name
        self.used: dict[bytes, _Group] = {}  # in the present run
        self.listings: dict[bytes, Listing] = {}  # by pattern
        self.patterns: dict[bytes, None] = {}  # that the present run has listed
        self.has_guessed = False
        self.placement: Placement | None = None  # of the present run
        self.is_placed = False  # else the holder of its key lacks the copy
        self._guesses: dict[object, bytes] = {}  # the last reply to each command, by its name and by its group, too
        self._guesses_max, self._guesses_left = GUESSES_MIN // GUESSES_FACTOR, 0

    def begin_run(self) -> None:
        for group in self.used.values():
            group.items, group.known = [], 0
        self.used, self.has_guessed, self.noted, self._counts = {}, False, {}, {}
        self.patterns, self.placement = {}, None
        self._guesses_left = self._guesses_max = min(GUESSES_FACTOR * self._guesses_max, GUESSES_MAX)

    def allow_guesses(self, count: int) -> None:
        """For items that depend on no other reply."""
        self._guesses_left += count

    def to(self, name: bytes, key: bytes, item: Item) -> bytes | None:
        """Adds an item to those of a group. Returns its reply, if that is known. Raises NeedsMore and OverLimit."""
        if (group := self.used.get(name)) is None:
            if len(self.used) == GROUPS_MAX:
                raise OverLimit(f"a script or a transaction may use {GROUPS_MAX} groups of keys; divide it")
            group = self.used[name] = self.groups.get(name) or _Group(key)
        at = len(group.items)
        group.items.append(item)
        self._guesses_left -= self.has_guessed
        if self._guesses_left < 0:
            raise NeedsMore(key)  # it has guessed for long enough
        if group.known != at or at == len(group.sent) or group.sent[at] != item:
            self.has_guessed = True
            return None
        group.known += 1
        if (reply := group.replies[at]).startswith(OVER_LIMIT):
            raise OverLimit(reply[1:].decode())
        return reply

    def or_guess(self, command: str, group: bytes, reply: bytes | None) -> bytes | None:
        """Notes the reply to the next command of the run, or guesses it if it is None."""
        place, guesses = (command, self._counts.get(command, 0)), self._guesses
        self._counts[command] = place[1] + 1
        if reply is None:
            return self._usual.get(place) or guesses.get((command, group)) or guesses.get(command)
        guesses[command] = guesses[command, group] = reply
        if len(self.noted) < NOTED_MAX and len(reply) <= NOTED_BYTES_MAX:
            self.noted[place] = reply
        return reply

    def changes(self, sent_ms: int) -> dict[bytes, tuple[bytes, bytes]]:
        """What the parts have to hear after this run, as `Attempt.run` takes it. It is nothing if the run counts."""
        changes = {}
        for name, group in self.used.items():
            if not group.known == len(group.items) == len(group.sent):
                changes[name] = group.key, msgpack.encode(Change(sent_ms, group.known, group.items[group.known :]))
                self.groups[name], group.sent = group, group.items
        return changes

    def only_hold(self, name: bytes, key: bytes) -> dict[bytes, tuple[bytes, bytes]]:
        """The same, for a part without commands."""
        self.groups[name] = _Group(key)
        return {name: (key, msgpack.encode(Change(0, 0, [])))}

    def take(self, news: Mapping[bytes, bytes]) -> None:
        for name, packed in news.items():
            told = NEWS.decode(packed)
            self.groups[name].replies[told.kept :] = told.replies


class AcrossView(GroupView, kw_only=True):
    """Of one run. All runs of an attempt draw the same random numbers."""

    replies: Replies
    chance: Random
    told_time: Value  # to each script
    written: set[bytes]  # keys, or so their commands say
    sources: Mapping[bytes, bytes]  # the large collections that were fetched, by key
    _kinds: dict[bytes, int] = {}  # noqa: RUF012 - how the present command reads its keys, unless as outlines
    _records: dict[bytes, bytes] = {}  # noqa: RUF012 - that it has read

    @property
    def rng(self) -> Random:
        return self.chance

    def begin_script(self) -> None:
        self.time, self.pending_bytes = self.told_time, 0

    def run(self, function: Function | None, line: Request, protocol: int) -> bytes:
        self.arguments, self.protocol = line, protocol
        command = self.table.innermost(line)[0]
        if function is None or command is None or command.is_script:
            return reply_to(self, function)
        keys = [key for key in command.keys_of(line) if can_be(self, key)]
        if "write" in command.flags:
            self.written.update(keys)
            self.pending_bytes += sum(map(len, line))
        names, replies = {*map(self.bucket.group_of, keys)}, self.replies
        if len(names) == 1:
            name = names.pop()
            reply = replies.to(name, keys[0], (LINE_2 if protocol == 2 else LINE_3, tuple(line)))
        else:
            name, reply = b"", self._take_apart(function, keys)
        return replies.or_guess(command.name, name, reply) or NULL[protocol]

    def listed(self, pattern: bytes) -> list[bytes]:
        """What a scan has found. About the keys that this step or others have used since, their parts are asked."""
        self.replies.patterns[pattern] = None
        if (listing := self.replies.listings.get(pattern)) is None:
            self.replies.has_guessed = True
            return []
        asked = sorted(doubted := self.written | listing.reported)
        self.replies.allow_guesses(len(asked))
        exist = [self.replies.to(self.bucket.group_of(key), key, (LINE_2, (b"EXISTS", key))) for key in paced(asked)]
        scanned = {*listing.scanned}
        present = [
            key for key, reply in zip(asked, exist, strict=True) if (reply == b":1\r\n" if reply else key in scanned)
        ]
        return sorted((scanned - doubted).union(present))

    def fingerprint(self, key: bytes) -> bytes | None:
        reply = self._ask(FINGERPRINT, key)
        return reply and _value_in(reply)

    # -- a command on several groups

    def _take_apart(self, function: Function, keys: list[bytes]) -> bytes | None:
        self._kinds, self._records = {}, {}
        try:
            if function.is_read:
                self._read_all(keys, OUTLINE if function.takes_outlines else RECORD)
            return reply_to(self, function)
        except _NotKnown:
            return None

    def _ask(self, kind: int, key: bytes, *words: bytes | int) -> bytes | None:
        return self.replies.to(self.bucket.group_of(key), key, (kind, (key, *words)))

    def _read_all(self, keys: Sequence[bytes], kind: int) -> None:
        keys = [key for key in dict.fromkeys(keys) if can_be(self, key)]
        self._kinds.update(dict.fromkeys(keys, kind))
        replies = _known([self._ask(kind, key) for key in keys])
        self._records.update(zip(keys, map(indexed_if_large, replies), strict=True))
        for key in keys if kind == SOURCE else ():
            if is_outline(outline := self._records[key]):
                if context_of(outline) != context_of(self.sources.get(key, b"")):
                    raise Unfetched(key, outline)
                self._records[key] = self.sources[key]

    def read(self, key: bytes) -> bytes:
        if key not in self._records:
            self._read_all([key], self._kinds.get(key, OUTLINE))
        return self._records.get(key, b"")

    def fetch(self, keys: Sequence[bytes]) -> Plan[None]:
        yield from ()
        self._read_all(keys, SOURCE if self.is_by_itself else RECORD)

    def fetch_outlines(self, keys: Sequence[bytes]) -> Plan[None]:
        yield from ()
        self._read_all(keys, OUTLINE)

    def _operate(self, key: bytes, operation: Callable[..., object], *given: Any) -> bytes | None:
        if OPERATIONS.get(name := name_of(operation)) is not operation:
            raise NeedsMore(b"")
        self._records.pop(key, None)
        words = [int(each) if type(each) is bool else each for each in given]
        return self._ask(OPERATION, key, name.encode(), kind_of_change(self.arguments, key).encode(), *words)

    def apply(
        self, key: bytes, operation: Callable[Concatenate[Draft, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        assert not named, "another node gets the arguments by their positions"
        reply = self._operate(key, operation, *given)
        if name_of(operation) == name_of(place_staged):
            self.replies.placement, self.replies.is_placed = Placement(cast("bytes", given[0]), key), reply == _PLACED
        return cast("T", msgpack.decode(_known([reply])[0]))

    def change(self, key: bytes, operation: Callable[..., object], *given: bytes | int) -> None:
        """Until its reply is known, the guess is that it succeeds."""
        if (reply := self._operate(key, operation, *given)) is not None:
            _value_in(reply)

    def delete(self, keys: Sequence[bytes]) -> Plan[int]:
        yield from ()
        return sum(map(msgpack.decode, _known([self._operate(key, strings.delete) for key in keys])))

    def put(self, values: Mapping[bytes, bytes], expiry_ms: int = 0) -> Ending:
        _known([self._operate(key, strings.set_, value, expiry_ms) for key, value in values.items()])
        return DONE


def _known(replies: list[bytes | None]) -> list[bytes]:
    if None in replies:
        raise _NotKnown(b"")
    return [_value_in(each) for each in replies if each is not None]


def _value_in(reply: bytes) -> bytes:
    if not reply.startswith(VALUE):
        raise CommandError(reply[1:-2].decode(errors="replace"))
    return reply[1:]
