"""The ledger: what clients were told about their writes, and so what a read may show.

A key or member has one writer, which sends one command at a time. A read may show the last acknowledged value, or a later one
whose outcome is unknown. A refused write (NOQUORUM, say) was not applied, and must not be seen.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import count
from statistics import quantiles
from typing import Any, Literal, NamedTuple

import redis

from harness.clients import PIPELINE, for_each_key
from harness.load import Load
from harness.servers import BenchmarkError

Kind = Literal["read", "write", "rmw"]  # GET, RW.GET; SET, DEL; APPEND, INCR, RW.PUT
Errors = tuple[type[redis.RedisError], ...]

UNCONNECTED = "unconnected"
ERROR_TEXTS_MAX = 3  # for each command and code
READ_BYTES_MAX = 4 << 20  # in one pipeline
RETRY_S = 0.1


@dataclass
class Key:
    """What its only writer knows of a key or member."""

    appended: bool = False  # then values are tokens with a comma after each
    acknowledged: str | None = None
    unknown: list[str | None] = field(default_factory=list)
    written_s: float = 0.0  # begin of the last write that was not refused

    def allows(self, found: str | None) -> bool:
        if not self.appended:
            return found == self.acknowledged or found in self.unknown
        tokens = (found or "").split(",")[:-1]
        certain = [token + "," for token in tokens if token + "," not in self.unknown]
        return "".join(certain) == (self.acknowledged or "") and len(set(tokens)) == len(tokens)

    def acknowledge(self, value: str | None, began_s: float) -> None:
        self.written_s = began_s
        if self.appended:
            self.acknowledged = (self.acknowledged or "") + (value or "")
        else:
            self.acknowledged = value
            self.unknown.clear()  # what is acknowledged later is newer, whatever becomes of them

    def doubt(self, value: str | None, began_s: float) -> None:
        self.written_s = began_s
        self.unknown.append(value)

    def note(self, value: str | None, began_s: float, error: str) -> None:
        """A write has ended with the code of an error, or with none."""
        if not error:
            self.acknowledge(value, began_s)
        elif is_unknown(error):
            self.doubt(value, began_s)


@dataclass
class Increments:
    """What the clients know of a counter, to which all of them add 1."""

    acknowledged: int = 0
    unknown: int = 0

    def allows(self, total: int | str | None) -> bool:
        return self.acknowledged <= int(total or 0) <= self.acknowledged + self.unknown

    def add(self, other: Increments) -> None:
        self.acknowledged += other.acknowledged
        self.unknown += other.unknown


class Operation(NamedTuple):
    began_s: float  # time.monotonic, which all processes of a machine share
    seconds: float
    kind: Kind
    error: str  # its code; "" if it was answered
    port: int  # of the node

    def overlaps(self, from_s: float, to_s: float) -> bool:
        return from_s <= self.began_s + self.seconds and self.began_s <= to_s


@dataclass
class Latency:
    operations: int
    p50_ms: float
    p99_ms: float
    max_ms: float

    @staticmethod
    def of(operations: Iterable[Operation]) -> Latency | None:
        """Of those that were answered; None if they are too few."""
        times = [each.seconds * 1000 for each in operations if not each.error]
        if len(times) < 2:
            return None
        cuts = quantiles(times, n=100, method="inclusive")
        return Latency(len(times), cuts[49], cuts[98], max(times))


def code_of(error: Exception) -> str:
    """UNKNOWN, NOQUORUM and so on for a reply; UNCONNECTED if nothing was sent; else ConnectionError or TimeoutError."""
    if isinstance(error, redis.ResponseError):
        return error.status_code or str(error).partition(" ")[0]  # redis-py takes some codes out of the text
    return UNCONNECTED if " connecting to " in str(error) else type(error).__name__


def is_unknown(code: str) -> bool:
    """Whether a write with this error may have been applied."""
    return code == "UNKNOWN" or code.endswith("Error")


@dataclass
class Ledger:
    keys: dict[str, Key] = field(default_factory=dict)
    counters: dict[str, Increments] = field(default_factory=dict)
    # By the command that reads them (HMGET, SMISMEMBER or ZMSCORE) and the key of their collection.
    members: dict[tuple[str, str], dict[str, Key]] = field(default_factory=dict)
    value_bytes: int = 0  # if not 0, the stored values of `keys` are filled up with x to this length
    operations: list[Operation] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)  # reads that did not show what was acknowledged
    errors: list[str] = field(default_factory=list)  # the first texts

    @staticmethod
    def of(values: Mapping[str, str]) -> Ledger:
        """Of keys that must have these values."""
        return Ledger({key: Key(acknowledged=value) for key, value in values.items()})

    def key(self, name: str) -> Key:
        return self.keys.setdefault(name, Key())

    def counter(self, name: str) -> Increments:
        return self.counters.setdefault(name, Increments())

    def add(self, other: Ledger) -> None:
        self.keys |= other.keys
        self.members |= other.members
        for name, increments in other.counters.items():
            self.counter(name).add(increments)
        self.operations += other.operations
        self.wrong += other.wrong
        self.errors += other.errors

    def acknowledged(self) -> int:
        """The number of keys and members whose last write was acknowledged."""
        notes = [note for each in (self.keys, *self.members.values()) for note in each.values()]
        return sum(note.written_s > 0 and not note.unknown for note in notes)

    def failed(self) -> list[Operation]:
        return [each for each in self.operations if each.error]

    def lost(
        self, client: redis.Redis, *, level: str = "", patience_s: float = 0.0, passing: Errors = (redis.RedisError,)
    ) -> dict[str, str]:
        """Reads everything. Returns a text for each name that does not show what was acknowledged.

        A node may answer with `passing` errors for `patience_s` in all. Otherwise an error raises BenchmarkError.
        """
        lost, at_level, left_s = {}, ("RW.AT", level) if level else (), patience_s
        at_once = max(1, min(PIPELINE, READ_BYTES_MAX // max(1, self.value_bytes)))

        def read(reader: str, collection: str, names: Sequence[str]) -> list[Any]:
            nonlocal left_s
            while True:
                began_s = time.monotonic()
                try:
                    if reader == "GET":
                        return for_each_key(client, (*at_level, reader), names)
                    return client.execute_command(*at_level, reader, collection, *names)
                except redis.RedisError as error:
                    time.sleep(RETRY_S)
                    left_s -= time.monotonic() - began_s
                    if left_s < 0 or not isinstance(error, passing):
                        raise BenchmarkError(f"{names[0]} and others cannot be read back: {error}") from error

        for (reader, collection), notes in {("GET", ""): self.keys | self.counters, **self.members}.items():
            names = list(notes)
            for start in range(0, len(names), at_once):
                part = names[start : start + at_once]
                for name, reply in zip(part, read(reader, collection, part), strict=True):
                    if not notes[name].allows(shown := self._shown(reader, reply)):
                        title = f"{collection} {name}".lstrip()
                        lost[title] = f"{title} shows {shown!r:.200}; the ledger has {notes[name]}"
        return lost

    def _shown(self, reader: str, reply: Any) -> str | None:
        """The reply, in the form in which its write was noted."""
        if reader == "SMISMEMBER":
            return "1" if reply else None
        if reply is not None and reader == "ZMSCORE":
            return str(int(reply))
        if reply is not None and reader == "GET" and self.value_bytes:
            return reply.rstrip("x") if len(reply) == self.value_bytes else f"{len(reply)} bytes of {reply[:40]}"
        return reply


@dataclass
class NotingClient:
    """Sends commands, and notes their outcomes in a ledger. It raises no error of the client."""

    ledger: Ledger
    client: redis.Redis | redis.RedisCluster
    port: int = 0

    def send(self, kind: Kind, *words: str) -> tuple[Any, str]:
        """The reply, and the code of the error."""
        began_s, reply, code = time.monotonic(), None, ""
        try:
            reply = self.client.execute_command(*words)
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            code = code_of(error)
            if sum(each.startswith(f"{words[0]}: {code}: ") for each in self.ledger.errors) < ERROR_TEXTS_MAX:
                self.ledger.errors.append(f"{words[0]}: {code}: {error}")
        self.ledger.operations.append(Operation(began_s, time.monotonic() - began_s, kind, code, self.port))
        return reply, code

    def write(self, kind: Kind, value: str | None, command: str, key: str, *arguments: str) -> bool:
        """A command that gives the key this value, or appends it. Returns whether it was acknowledged."""
        began_s, (_, error) = time.monotonic(), self.send(kind, command, key, *arguments)
        self.ledger.key(key).note(value, began_s, error)
        return not error

    def increment(self, key: str) -> None:
        _, error = self.send("rmw", "INCR", key)
        self.ledger.counter(key).add(Increments(acknowledged=not error, unknown=is_unknown(error)))

    def read(self, key: str) -> None:
        found, error = self.send("read", "GET", key)
        if not error:
            self.judge(key, found)

    def judge(self, key: str, *siblings: str | None) -> None:
        """A read has found these values."""
        note = self.ledger.key(key)
        if len(siblings) > 1 or not note.allows(siblings[0] if siblings else None):
            self.ledger.wrong.append(f"{key} showed {siblings!r}; the ledger had {note}")


class Writer(Load):
    """One client that writes a new key after each pause, and reads it back. The value of a key is its name."""

    def __init__(
        self, name: str, pause_s: float, choose: Callable[[], redis.Redis | redis.RedisCluster | None]
    ) -> None:
        """`choose` gives the client for each key, or None to skip it."""
        self.name = name
        self.ledger = Ledger()
        self.acknowledged: list[str] = []  # unlike the ledger, other threads may read and change it
        self.longest_s = 0.0  # of a write and its read
        self._next_client, self._numbers = choose, count()
        super().__init__([self._write], pause_s=pause_s)

    def _write(self) -> None:
        if (client := self._next_client()) is not None:
            key, noting, began_s = (
                f"{self.name}:{next(self._numbers)}",
                NotingClient(self.ledger, client),
                time.monotonic(),
            )
            if noting.write("write", key, "SET", key, key):
                self.acknowledged.append(key)
                noting.read(key)
            self.longest_s = max(self.longest_s, time.monotonic() - began_s)
