"""Reads and writes of a command that is more than one plain GET or SET: their results are collected, then it answers once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from ringwise.core.consistency import Level
from ringwise.core.data import versions
from ringwise.core.errors import Failure, WrittenBeside, WrongType
from ringwise.core.sink import Sink
from ringwise.server.arguments import can_be, check_key
from ringwise.server.call import Call
from ringwise.server.errors import FailedAfterWrite, is_refusal
from ringwise.server.node_interface import Node
from ringwise.server.reply_cache import ReplyCache, View
from ringwise.wire.replies import OK, Value, encode

V = TypeVar("V")
Arguments = tuple[bytes | int, ...]


class Gather(Sink):
    """The results of the operations of one command, by index, in whatever order they arrive.

    Then it calls `done`; the command is answered with any Failure that this raises. If an operation has failed it calls `failed`
    instead, which answers with an error.
    """

    __slots__ = ("_done", "_failed", "_left", "after", "call", "failures", "records", "sloppy")

    def __init__(
        self,
        call: Call,
        count: int,
        done: Callable[[Gather], None],
        failed: Callable[[Gather], None] | None = None,
    ) -> None:
        self.call = call
        self.records: list[bytes] = [b""] * count  # what was read, or stored; of updates, the state before
        self.after: list[bytes] = [b""] * count  # of updates, the state that they left
        self.failures: list[Failure] = []
        self.sloppy = False  # a fallback node counted (R2)
        self._left = count
        self._done = done
        self._failed = failed

    def fallback_counted(self, index: int) -> None:
        self.sloppy = True

    def found(self, index: int, record: bytes) -> None:
        self.records[index] = record
        self._count()

    def stored(self, index: int, record: bytes) -> None:
        self.records[index] = record
        self._count()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self.records[index] = before
        self.after[index] = after
        self._count()

    def failed(self, index: int, error: Failure) -> None:
        self.failures.append(error)
        self._count()

    def _count(self) -> None:
        self._left -= 1
        if self._left:
            return
        try:
            if self.failures:
                (self._failed or fail)(self)
            else:
                self._done(self)
        except Failure as failure:
            if is_refusal(failure) and any(self.after) and self.after != self.records:
                self.call.fail(FailedAfterWrite("the write was applied, but has no reply", failure))
            else:
                self.call.fail(failure)
        except Exception as error:
            self.call.client.crash(error)


def _worst(gather: Gather) -> Failure:
    """One of unknown outcome, if there is one."""
    failures = gather.failures
    return next((failure for failure in failures if not is_refusal(failure)), failures[0])


def fail(gather: Gather) -> None:
    """One failure fails a command on several keys."""
    gather.call.fail(_worst(gather))


def fail_write(gather: Gather) -> None:
    """As `fail`, unless some of the keys were written: then the reply says how many."""
    count = len(gather.records)
    if len(gather.failures) == count:
        fail(gather)
    else:
        fail_partly(gather.call, count - len(gather.failures), count, "keys", _worst(gather))


def fail_second(gather: Gather) -> None:
    """For the second write of a command, after the first one has succeeded."""
    fail_partly(gather.call, 1, 2, "keys", gather.failures[0])


def fail_partly(call: Call, done: int, count: int, noun: str, failure: Failure) -> None:
    call.fail(FailedAfterWrite(f"{done} of {count} {noun} were written, of the others", failure))


# Reads.


def read(call: Call, done: Callable[[Gather], None], key: bytes | None = None) -> None:
    """Reads a key: the first that the command names, or another."""
    key = call.arguments[1] if key is None else key
    check_key(call, key)
    call.node.get(key, call.level, Gather(call, 1, done), 0)


def read_all(call: Call, keys: Sequence[bytes], done: Callable[[Gather], None]) -> None:
    """Reads several keys. One that is empty or too long to be a key is absent, as it would be in Redis."""
    gather = Gather(call, len(keys), done)
    for index, key in enumerate(keys):
        if can_be(call, key):
            call.node.get(key, call.level, gather, index)
        else:
            gather.found(index, b"")


def read_all_as(call: Call, view: View[V], keys: Sequence[bytes], done: Callable[[list[V]], None]) -> None:
    """`done` gets what each key holds, seen as a type (`versions.members` and others)."""

    def collected(gather: Gather) -> None:
        done([_as(view, record, call.node.now.wall_ms) for record in gather.records])

    read_all(call, keys, collected)


def read_as(
    call: Call, view: View[V], done: Callable[[V], None], names: Sequence[bytes] | None = None, key: bytes | None = None
) -> None:
    """The same for one key. `names`: the members or fields that matter, if not all do; owners send only these of a large one."""

    def collected(gather: Gather) -> None:
        done(_as(view, gather.records[0], call.node.now.wall_ms))

    key = call.arguments[1] if key is None else key
    check_key(call, key)
    about = None if names is None else lambda: names
    call.node.get(key, call.level, Gather(call, 1, collected), 0, about=about)


def _as(view: View[V], record: bytes, wall_ms: int) -> V:
    value = view(record, wall_ms)
    if value is None:
        raise WrongType
    return value


def show(call: Call, view: View[V], of: Callable[[V], Value], names: Sequence[bytes] | None = None) -> None:
    """As `show_encoded`, for a reply that is not encoded yet."""
    show_encoded(call, view, lambda value: encode(of(value), call.client.protocol), names)


def show_encoded(
    call: Call, view: View[V], reply_to: Callable[[V], bytes], names: Sequence[bytes] | None = None
) -> None:
    """Answers from what the command's key holds, seen as a type; equal commands in one turn share one reply (B5).

    So the reply must depend on the arguments, the record and the time alone, not on chance. `names` as for `read_as`.
    """

    def collected(gather: Gather) -> None:
        record, wall_ms, protocol = gather.records[0], call.node.now.wall_ms, call.client.protocol
        cache = _replies(call)
        reply = cache.reply(record, call.arguments, protocol, wall_ms)
        if reply is None:
            value = cache.value(record, view, wall_ms)
            if value is None:
                raise WrongType
            reply = reply_to(value)
            cache.keep(record, call.arguments, protocol, reply)
        call.reply(reply)

    key = call.arguments[1]
    check_key(call, key)
    call.node.get(key, call.level, Gather(call, 1, collected), 0, about=None if names is None else lambda: names)


def _replies(call: Call) -> ReplyCache:
    cache = call.client.clients.replies
    if not cache.in_use:
        cache.in_use = True
        call.node.dirty.append(cache)
    return cache


# Writes.


def update(
    call: Call,
    key: bytes,
    operation: str,
    arguments: Arguments,
    done: Callable[[Gather], None],
    level: Level | None = None,
) -> None:
    """A read-modify-write of a key; later commands of this connection on the key wait for it (B2)."""
    check_key(call, key)
    call.begin_update([key])
    update_next(call, key, operation, arguments, done, level=level)


def update_next(
    call: Call,
    key: bytes,
    operation: str,
    arguments: Arguments,
    done: Callable[[Gather], None],
    failed: Callable[[Gather], None] | None = None,
    node: Node | None = None,
    level: Level | None = None,
) -> None:
    """As `update`, for a command that has its keys already; `node`: with another bucket than that of the connection."""
    node, level = node or call.node, level or call.level
    call.client.note_write(node, key, level)
    node.update(key, operation, arguments, level, Gather(call, 1, done, failed), 0)


def was_applied(gather: Gather) -> bool:
    """Whether a conditional change of one key has written something."""
    return gather.after[0] != gather.records[0]


def before(gather: Gather, view: View[V]) -> V | None:
    """What there was before an update, seen as a type; None if it was of another."""
    return _replies(gather.call).value(gather.records[0], view, gather.call.node.now.wall_ms)


def value_after(gather: Gather) -> bytes:
    """The plain value that an update left, b"" for none; raises WrittenBeside if the key now shows another type."""
    try:
        return versions.value_of(gather.after[0], gather.call.node.now.wall_ms) or b""
    except WrongType as error:
        raise WrittenBeside from error


def answer_ok(gather: Gather) -> None:
    gather.call.reply(OK)
