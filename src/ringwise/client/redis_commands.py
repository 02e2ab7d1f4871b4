"""Any Redis command, for `execute` and `transaction`: its words, and what a node says about it in COMMAND INFO."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import hiredis

from ringwise.client.commands import TIMEOUT_S_MAX, Command, as_bytes, pack, request
from ringwise.client.errors import PartialFailure, RingwiseError

type Word = str | bytes | int | float
type Line = Sequence[bytes]

MULTI = pack((b"MULTI",))
NO_KEYS = "ERR The command has no key arguments"

# COMMAND INFO does not say which commands belong to one connection.
_ADVICE = {
    "select": "use bucket()",
    "auth,hello": "give the client username= and password=",
    "multi,exec,discard": "use transaction()",
    "watch,unwatch": "use compare_and_set() or a script",
    "rw.consistency,rw.at,wait": "pass level=",
    "readonly,readwrite": "give the client spread_reads=",
    "quit,reset": "use close()",
    "subscribe,psubscribe,ssubscribe,unsubscribe,punsubscribe,sunsubscribe": "use watch(), or a Redis client",
    "asking,monitor,client reply,client tracking,client caching": "use a Redis client",
    "client setname,client setinfo,client no-evict,client no-touch": "use a Redis client",
}
_OF_ONE_CONNECTION = {name.encode(): advice for names, advice in _ADVICE.items() for name in names.split(",")}
# PUBLISH, SCRIPT FLUSH and CONFIG SET lack the flag `write`, but must not run twice either.
_MAY_CHANGE = frozenset((b"write", b"admin", b"pubsub", b"noscript"))


def checked_line(words: Sequence[Word]) -> Line:
    """Returns the words as bytes. Raises TypeError for what is no word, and ValueError unless a pool can serve the command."""
    if isinstance(words, str | bytes):
        raise TypeError("a command is a sequence of words, such as ('INCR', 'views'), not one string")
    line = [_encoded(word) for word in words]
    if not line:
        raise ValueError("a command needs at least its name")
    name = b" ".join(line[:2]).lower() if line[0].lower() == b"client" else line[0].lower()
    if advice := _OF_ONE_CONNECTION.get(name):
        raise ValueError(f"{name.decode().upper()} belongs to one connection, but calls share connections: {advice}")
    return line


def _encoded(word: Word) -> bytes:
    if isinstance(word, bool) or not isinstance(word, str | bytes | int | float):
        raise TypeError(f"a word of a command is str, bytes, int or float, not {type(word).__name__}")
    if isinstance(word, float):
        return repr(float(word)).encode()
    return b"%d" % word if isinstance(word, int) else as_bytes(word, "word")


def wait_of(line: Line) -> float:
    """Returns the seconds for which a command may block. Raises ValueError if that is for ever, or no valid time."""
    name = line[0].upper()
    if name in (b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BZPOPMIN", b"BZPOPMAX"):
        return _seconds(line[-1], 1)
    if name in (b"BLMPOP", b"BZMPOP") and len(line) > 1:
        return _seconds(line[1], 1)
    wait = 0.0
    if name in (b"XREAD", b"XREADGROUP"):
        at = 1
        while at + 1 < len(line) and (option := line[at].upper()) != b"STREAMS":
            if option == b"BLOCK":
                wait = _seconds(line[at + 1], 1000)
            at += 3 if option == b"GROUP" else 1  # A group or a consumer may be named like an option.
    return wait


def _seconds(word: bytes, units_per_second: int) -> float:
    try:
        seconds = float(word) / units_per_second
    except ValueError:
        raise ValueError(f"the time for which a command blocks is a number, not {word!r}") from None
    if not 0 < seconds <= TIMEOUT_S_MAX:
        raise ValueError(
            f"a command may block for more than 0 and at most {TIMEOUT_S_MAX} seconds, not {seconds:g}; "
            "to wait for ever, call it in a loop, so that a frozen node is noticed"
        )
    return seconds


@dataclass(frozen=True, slots=True)
class Traits:
    """What the client needs to know about a command. The defaults are those of a command that the node does not know."""

    may_write: bool = True
    takes_level: bool = False
    has_movable_keys: bool = False  # only COMMAND GETKEYS can find them
    keys: slice = field(default_factory=lambda: slice(0))  # where the keys are in a line, unless they are movable
    subcommands: dict[bytes, Traits] = field(default_factory=dict)

    def of_line(self, line: Line) -> Traits:
        """Returns the traits of the subcommand that the line names, or else these."""
        return self.subcommands.get(line[1].lower(), self) if self.subcommands and len(line) > 1 else self


def traits(name: bytes) -> Command[Traits | None]:
    """Builds a COMMAND INFO. Its result is None if the node does not know the command."""
    return request((b"COMMAND", b"INFO", name), None, False, lambda reply: reply[0] and _traits(reply[0], []))


def _traits(info: list[Any], family_flags: list[bytes]) -> Traits:
    _, _, flags, first, last, step, categories, _, _, subcommands = info
    is_read = b"readonly" in flags
    has_movable_keys = b"movablekeys" in flags
    reads_all_keys = is_read and b"@keyspace" in categories and not subcommands  # as SCAN does
    return Traits(
        may_write=not is_read and not _MAY_CHANGE.isdisjoint(flags + family_flags),
        takes_level=first > 0 or has_movable_keys or reads_all_keys,
        has_movable_keys=has_movable_keys,
        keys=slice(first, last + 1 or None, step) if first else slice(0),
        subcommands={each[0].partition(b"|")[2]: _traits(each, flags) for each in subcommands},
    )


def keys_among(line: Line, positions: Sequence[int]) -> Command[list[int]]:
    """Builds a COMMAND GETKEYS, whose result is those of the `positions` that have a key. The node answers with names, and a
    value may equal a key. So each of these words is replaced by a mark of its position.
    """
    marks = {at: b"\xff%d" % at for at in positions}
    marked = [marks.get(at, word) for at, word in enumerate(line)]

    def found(keys: list[bytes]) -> list[int]:
        named = set(keys)
        return [at for at, mark in marks.items() if mark in named]

    return request((b"COMMAND", b"GETKEYS", *marked), None, False, found)


def command(line: Line, known: Traits, level: str | None, wait: float) -> Command[Any]:
    return request(tuple(line), level if known.takes_level else None, known.may_write, lambda reply: reply, wait=wait)


def transaction(queued: Sequence[Command[Any]]) -> Command[list[Any]]:
    """Builds the EXEC of these commands. Its outcome is a PartialFailure if one of them has failed."""
    return Command(pack((b"EXEC",)), any(each.write for each in queued), partial(_results, queued), queued=queued)


def _results(queued: Sequence[Command[Any]], replies: list[Any]) -> list[Any] | PartialFailure:
    outcomes = [each.outcome(reply) for each, reply in zip(queued, replies, strict=True)]
    failed: dict[object, RingwiseError] = {
        at: each for at, each in enumerate(outcomes) if isinstance(each, RingwiseError)
    }
    if failed:
        return PartialFailure({at: each for at, each in enumerate(outcomes) if at not in failed}, failed, "commands")
    return outcomes


def first_error(replies: Sequence[Any]) -> hiredis.ReplyError | None:
    return next((reply for reply in replies if isinstance(reply, hiredis.ReplyError)), None)
