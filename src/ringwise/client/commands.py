"""Builds the bytes of requests, and turns replies into results. The client sends no HELLO, so replies are in RESP2."""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import hiredis

from ringwise.client import errors
from ringwise.client.results import Reply, Sibling, Written

Text = str | bytes

TTL_S_MAX = 10_000_000_000  # some 300 years, as over HTTP; what is longer is a mistake in the unit
TIMEOUT_S_MAX = 1_000_000  # some eleven days: what clocks of sockets, locks and event loops can all count to
FLAGS_MAX = 2**32 - 1
COUNT_MAX = 2**63 - 1
NO_KEY = -2
NO_EXPIRY = -1

_SPECIAL = re.compile(rb"[*?\[\]\\]")

# The bytes of a request.
pack: Callable[[tuple[bytes, ...]], bytes] = hiredis.pack_command  # type: ignore[assignment]  # its stub takes one


@dataclass(frozen=True, slots=True)
class Command[T]:
    """One request: its bytes, whether it writes, and how its reply becomes a result."""

    wire: bytes
    write: bool
    read: Callable[[Any], T | errors.RingwiseError]
    idempotent: bool = False  # a write that counts once however often it is sent
    wait: float = 0.0  # the seconds for which a healthy node may hold the reply back, as for BLPOP
    queued: Sequence[Command[Any]] | None = None  # for an EXEC: the commands between MULTI and it

    def outcome(self, reply: object) -> T | errors.RingwiseError:
        """Returns the result that a reply stands for, or the exception for an error reply, without raising it."""
        if isinstance(reply, hiredis.ReplyError):
            return errors.of_reply(str(reply), write=self.write)
        return self.read(reply)


def as_bytes(text: Text, what: str) -> bytes:
    if isinstance(text, bytes):
        return text
    if isinstance(text, str):
        return text.encode()
    raise TypeError(f"a {what} is bytes or str, not {type(text).__name__}")


def checked_timeout(seconds: float) -> float:
    """Raises TypeError or ValueError for an invalid timeout. It may be negative, since callers pass on their time left."""
    _check_number(seconds, "timeout")
    if not -TIMEOUT_S_MAX <= seconds <= TIMEOUT_S_MAX:  # this refuses nan and infinity too
        raise ValueError(f"timeout is a number of seconds, at most {TIMEOUT_S_MAX}, not {seconds}")
    return seconds


def checked_interval(seconds: float) -> float:
    """Returns `seconds` if it is a valid pause between two reads, and raises TypeError or ValueError otherwise."""
    _check_number(seconds, "interval")
    if not 0 < seconds <= TIMEOUT_S_MAX:
        raise ValueError(f"interval is a number of seconds above 0 and at most {TIMEOUT_S_MAX}, not {seconds}")
    return seconds


def checked_count(count: int, what: str, least: int, most: int = COUNT_MAX) -> int:
    """Returns `count` as an int, or raises TypeError or ValueError, whose message calls the argument `what`."""
    try:
        number = operator.index(count)
    except TypeError:
        raise TypeError(f"{what} is an int, not {type(count).__name__}") from None
    if not least <= number <= most:
        raise ValueError(f"{what} is a whole number from {least} to {most}, not {number}")
    return number


def _text(text: str, what: str) -> bytes:
    if not isinstance(text, str):
        raise TypeError(f"{what} is a str, not {type(text).__name__}")
    return text.encode()


def _check_number(value: float, what: str) -> None:
    if not isinstance(value, (int, float)):
        raise TypeError(f"{what} is a number of seconds, not {type(value).__name__}")


def milliseconds(ttl: float) -> bytes:
    """Converts seconds into the milliseconds of a PX option, at least 1. Raises TypeError or ValueError."""
    _check_number(ttl, "ttl")
    if not 0 < ttl <= TTL_S_MAX:
        raise ValueError(f"ttl is a number of seconds above 0 and at most {TTL_S_MAX}, not {ttl}; None: for ever")
    return b"%d" % max(1, round(ttl * 1000))


def request[T](
    arguments: tuple[bytes, ...],
    level: str | None,
    write: bool,
    read: Callable[[Any], T | errors.RingwiseError],
    *,
    idempotent: bool = False,
    wait: float = 0.0,
) -> Command[T]:
    """Builds a command, with the prefix RW.AT if it has a level. `read` turns its reply into the result."""
    if level is not None:
        arguments = (b"RW.AT", _text(level, "level"), *arguments)
    return Command(pack(arguments), write, read, idempotent, wait)


def get(key: Text, level: str | None) -> Command[Reply | None]:
    return request((b"RW.GET", as_bytes(key, "key")), level, False, read_reply)


def exists(key: Text, level: str | None) -> Command[bool]:
    return request((b"EXISTS", as_bytes(key, "key")), level, False, bool)


def ttl_ms(key: Text, level: str | None) -> Command[int]:
    """Builds a PTTL, whose result may also be NO_KEY or NO_EXPIRY."""
    return request((b"PTTL", as_bytes(key, "key")), level, False, int)


def expire(key: Text, ttl: float, level: str | None) -> Command[bool]:
    return request((b"PEXPIRE", as_bytes(key, "key"), milliseconds(ttl)), level, True, bool)


def persist(key: Text, level: str | None) -> Command[bool]:
    """Builds a PERSIST. Its result is False both for a missing key and for a key without a time to live."""
    return request((b"PERSIST", as_bytes(key, "key")), level, True, bool)


@dataclass(frozen=True, slots=True)
class Value:
    """What a put writes, as words of RW.PUT."""

    words: tuple[bytes, ...]
    keeps_ttl: bool = False  # The time to live is still to be read.

    @classmethod
    def checked(
        cls, value: Text, content_type: str = "", flags: int = 0, ttl: float | None = None, keep_ttl: bool = False
    ) -> Value:
        """Returns the value with its options. Raises TypeError or ValueError if one is invalid."""
        if keep_ttl and ttl is not None:
            raise ValueError("pass ttl or keep_ttl, but not both")
        words = [as_bytes(value, "value")]
        if content_type:
            words += (b"TYPE", _text(content_type, "content_type"))
        if checked_count(flags, "flags", 0, FLAGS_MAX):
            words += (b"FLAGS", b"%d" % flags)
        if ttl is not None:
            words += (b"PX", milliseconds(ttl))
        return cls(tuple(words), keep_ttl)

    def living(self, left: float | None) -> Value:
        """Returns the value with the seconds that another has left to live. None is for ever."""
        return Value(self.words if left is None else (*self.words, b"PX", b"%d" % max(1, round(left * 1000))))


def put(
    key: Text, value: Value, level: str | None, context: bytes | None = None, if_current: bool = False
) -> Command[Written]:
    arguments = [b"RW.PUT", as_bytes(key, "key"), *value.words]
    if context is not None:
        arguments += (b"CONTEXT", context)
    if if_current:
        if context is None:
            raise ValueError("if_current needs the context of a read, or seen=")
        arguments.append(b"IFCURRENT")
    return request(tuple(arguments), level, True, read_written)


def context_if_missing(key: Text, level: str | None) -> Command[bytes | None]:
    """Builds an RW.GET. Its result is the context of a missing key, or None if the key exists."""

    def read(reply: list[Any]) -> bytes | None:
        fields = mapping(reply)
        return None if fields[b"siblings"] else bytes(fields[b"context"])

    return request((b"RW.GET", as_bytes(key, "key")), level, False, read)


def merge(key: Text, value: bytes, level: str | None, seen: Reply) -> Command[Written]:
    """Builds a put that replaces all siblings of `seen`, with the time to live, content type and flags of the first."""
    return put(key, Value.checked(value, seen.content_type, seen.flags).living(seen.ttl), level, seen.context)


def delete(key: Text, level: str | None, context: bytes | None) -> Command[Written]:
    arguments: tuple[bytes, ...] = (b"RW.DEL", as_bytes(key, "key"))
    if context is not None:
        arguments += (b"CONTEXT", context)
    return request(arguments, level, True, read_written)


def scan(cursor: int, prefix: Text, count: int, level: str | None) -> Command[tuple[int, list[bytes]]]:
    arguments: tuple[bytes, ...] = (b"SCAN", b"%d" % cursor, b"COUNT", b"%d" % checked_count(count, "count", 1))
    if prefix:
        arguments += (b"MATCH", glob_escaped(as_bytes(prefix, "prefix")) + b"*")
    return request(arguments, level, False, read_page)


def auth(username: str, password: str) -> Command[None]:
    return request((b"AUTH", username.encode(), password.encode()), None, False, lambda _: None)


def select(bucket: str | int) -> Command[None]:
    """Builds the SELECT that chooses the bucket of a connection. Raises TypeError unless the bucket is a name or a number."""
    if isinstance(bucket, bool) or not isinstance(bucket, str | int):
        raise TypeError(f"a bucket is a name or a number, not {type(bucket).__name__}")
    return request((b"SELECT", str(bucket).encode()), None, False, lambda _: None)


def members() -> Command[list[str]]:
    return request((b"RW.MEMBERS",), None, False, read_members)


def datacenters() -> Command[list[list[str]]]:
    return request((b"RW.MEMBERS", b"DATACENTERS"), None, False, lambda reply: list(map(read_members, reply)))


def glob_escaped(literal: bytes) -> bytes:
    """Returns a glob pattern that matches exactly the bytes of `literal`."""
    return _SPECIAL.sub(rb"\\\g<0>", literal)


def mapping(reply: list[Any]) -> dict[Any, Any]:
    """Turns a RESP2 map, which is a flat list of keys and values in turn, into a dict."""
    return dict(zip(reply[::2], reply[1::2], strict=True))


def read_reply(reply: list[Any]) -> Reply | None:
    """Parses the reply to RW.GET, whose first sibling is the one that GET shows. Returns None if the key does not exist."""
    fields = mapping(reply)
    siblings = tuple(map(_sibling, fields[b"siblings"]))
    if not siblings:
        return None
    return Reply(siblings, fields[b"context"], fields[b"clock"].decode())


def _sibling(flat: list[Any]) -> Sibling:
    fields = mapping(flat)
    ttl_ms: int = fields[b"ttl_ms"]
    return Sibling(
        fields[b"value"],
        fields[b"version"].decode(),
        fields[b"stamp"],
        None if ttl_ms == NO_EXPIRY else max(0, ttl_ms) / 1000,
        fields[b"type"].decode(),
        fields[b"flags"],
    )


def read_written(reply: list[Any]) -> Written:
    fields = mapping(reply)
    version: bytes | None = fields[b"version"]
    overtaken = bool(fields.get(b"overtaken"))
    return Written(None if version is None else version.decode(), fields[b"siblings"], fields[b"context"], overtaken)


def read_page(reply: list[Any]) -> tuple[int, list[bytes]]:
    return int(reply[0]), list(reply[1])


def read_members(reply: list[Any]) -> list[str]:
    return [address.decode() for address in reply]
