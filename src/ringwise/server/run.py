"""Runs a command (view.py) for a connection.

    call ─▶ it reads ─────────▶ the node reads at the level ─▶ call again, and the read returns the records ─▶ … ─▶ reply
        └─▶ it changes a key ─▶ the whole command runs as a step (steps.py) ─▶ reply

A command on several keys of one group, and any in a grouped bucket, is one step on that group (group_call.py).

An `update` is known to begin with a change, so it is called only in its step.

A change after a read of other keys is a step of that one operation, and then the command is called again, too.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, TypeAlias, TypeVar, cast

from msgspec import msgpack

from ringwise.core.consistency import Level
from ringwise.core.data import versions
from ringwise.core.data.dots import DotSource
from ringwise.core.data.record import EXCERPT, FORM_AT, GENERAL, PLAIN, size_of
from ringwise.core.data.versions import Write
from ringwise.core.errors import Failure, WrongType
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.table import OPERATIONS, REPLYING, Step, name_of
from ringwise.core.sink import Sink
from ringwise.server.arguments import can_be
from ringwise.server.call import Call
from ringwise.server.errors import FailedAfterWrite, is_refusal
from ringwise.server.function import Function
from ringwise.server.gather import Gather, Outlines
from ringwise.server.group_call import GroupCall, keys_of_step
from ringwise.server.reply_cache import Decoder
from ringwise.server.steps import ARGUMENTS_MAX, BYTES_MAX, Commands
from ringwise.server.view import DONE, Names, Suspended, View
from ringwise.wire.replies import Value, encode

T = TypeVar("T")
Begin: TypeAlias = Callable[[Sink, int], None]  # an operation of the node

MEMBERS_AT_ONCE = 500  # a few milliseconds of the event loop
_OF_ABSENT_KEYS = tuple(each + b"\r\n" for each in b"$-1 _ *-1 *0 %0 ~0 :0 :-2 +none".split())  # replies
_signature = cache(inspect.signature)


def command(body: Callable[..., Value]) -> Function:
    """Makes a function a handler for the command table."""
    return Function(body, Run)


def update(body: Callable[..., Value], prepare: Callable[..., Sequence[Any]] | None = None) -> Function:
    """The same for a command that always begins with a change of its first argument, without a condition. It is called only when
    the key is reserved, so `prepare` has to refuse what is wrong with its arguments."""
    return Function(body, _start_update, prepare=prepare)


def update_after(prepare: Callable[..., Sequence[Any]]) -> Callable[[Callable[..., Value]], Function]:
    return partial(update, prepare=prepare)


def deletion(body: Callable[..., Value]) -> Function:
    """The same for DEL, which is an operation (`Run.delete`)."""
    return Function(body, _start_deletion)


def _start_update(function: Function, call: Call) -> None:
    """HOT"""
    node, line = call.node, call.arguments
    if len(line) > MEMBERS_AT_ONCE:
        Run(function, call)
        return
    step = Commands(node, call.table, call.client.protocol, node.now.wall_ms, line)
    step.view.arguments = line
    step.function, step.values = function, function.parse(step.view)
    _start(call, line[1], step)


def _start_deletion(function: Function, call: Call) -> None:
    if len(call.arguments) == 2 and can_be(call, call.arguments[1]):
        _start(call, call.arguments[1], Step("delete"))
    else:
        Run(function, call)


def _start(call: Call, key: bytes, step: Step) -> None:
    call.begin_update([key])
    call.client.note_write(call.node, key, call.level)
    call.node.run(key, step, call.level, call, 0)


class Run(View):
    """The view of the whole cluster, for one command."""

    level: Level
    _outcomes: tuple[tuple[Gather, Step | None], ...] = ()  # of the uses of the view so far
    _used = 0  # how many of them the present call has had
    _changed: tuple[bytes, bytes] | None = None  # the key that it has changed last, and its record
    _keys: Sequence[bytes] = ()  # that a writing command has read
    _written = 0  # keys
    _go_on: Callable[[], None]  # begins what the command waits for

    def __init__(self, function: Function, call: Call) -> None:
        self.node = node = call.node
        self._function, self._call = function, call
        self.bucket, self.protocol, self.level = node.bucket, call.client.protocol, call.level
        self.arguments = function.resolve(call.client, call.arguments) if function.resolve else call.arguments
        self.now_ms = node.now.wall_ms
        self._values = function.parse(self)
        if not ((self.bucket.grouped or call.command.keys[1] != 1) and (keys := keys_of_step(call))):
            self._run()
        elif call.command.keys[1] == 1 and "write" in call.command.flags and not function.has_two_buckets:
            _start(call, keys[0], Commands(node, call.table, self.protocol, self.now_ms, self.arguments))
        else:
            GroupCall(call, keys, [self.arguments], self.level, apart=self._run).begin()

    def _run(self) -> bytes | None:
        """Calls the command. Returns the reply if it has ended. Raises a Failure. HOT"""
        if len(self._outcomes) < 2:  # later calls must take the same way as the one before
            self.wall_ms = self.now_ms = self.node.now.wall_ms
        self._last: list[Begin] = []  # writes that the reply waits for
        try:
            value = self._function.body(self, *self._values)
        except Suspended:
            go_on = self._go_on
        else:
            return self._end(value)
        del self._go_on  # or only the garbage collector could free this object
        go_on()
        return None

    def _end(self, value: Value) -> bytes | None:
        call = self._call
        if len(self._last) == 1 and value is DONE and not call.updating:
            self._last[0](call.batch, call.index)
        elif self._last:
            self._begin(self._last, lambda _: call.answer(value), self._write_failed)
        else:
            call.reply(reply := encode(value, self.protocol))
            return reply
        return None

    def _begin(self, each: Sequence[Begin], done: Callable[[Gather], None], failed: Callable[[Gather], None]) -> None:
        gather = (Gather if self.needs_members else Outlines)(self._call, len(each), done, failed)
        for index, begin in enumerate(each):
            begin(gather, index)

    def _resume(self, step: Step | None, gather: Gather) -> bytes | None:
        self._outcomes, self._used, self._changed = (*self._outcomes, (gather, step)), 0, None
        self.sloppy |= gather.sloppy
        return self._run()

    def _next(self) -> tuple[Gather, Step | None] | None:
        """The outcome of this use of the view, if an earlier call has begun it."""
        self._used += 1
        return self._outcomes[self._used - 1] if self._used <= len(self._outcomes) else None

    # -- reads

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        if self._changed is not None and keys == self._changed[:1]:
            return self._changed[1:]
        if outcome := self._next():
            return outcome[0].records
        self._go_on = partial(self._read, keys, names)
        raise Suspended

    def _read(self, keys: Sequence[bytes], names: Names) -> None:
        call = self._call
        if "write" in call.command.flags:
            self._keys = keys
            call.begin_update(call.command.keys_of(call.arguments))
        gather = (Gather if self.needs_members else Outlines)(call, len(keys), self._found)
        for index, key in enumerate(keys):
            if can_be(self, key):
                self.node.get(key, self.level, gather, index, about=None if names is None else lambda: names)
            else:
                gather.found(index, b"")

    def _found(self, gather: Gather) -> None:
        """Equal reads of one key in one turn share their reply (B5)."""
        cache, record = self._call.client.clients.replies, gather.records[0]
        if not cache.in_use:
            cache.in_use = True
            self.node.dirty.append(cache)
        is_shared = record and len(gather.records) == 1 and not (gather.sloppy or self._outcomes)
        question = self.arguments, self.protocol, self.node.now.wall_ms
        reply: bytes | None
        if is_shared and cache.answered is record and cache.question == question:
            self._call.reply(reply := cache.reply)
        elif (reply := self._resume(None, gather)) and is_shared and not self.is_random:
            cache.answered, cache.question, cache.reply = record, question, reply
        if not self._keys:  # it changes nothing
            clients = self._call.client.clients
            for record in gather.records:
                if record and self._is_hit(record, reply):
                    clients.hits += 1
                else:
                    clients.misses += 1

    def _is_hit(self, record: bytes, reply: bytes | None) -> bool:
        """To find out whether a collection has a member would cost as much as the command, so mostly the reply tells."""
        form = record[FORM_AT]
        if form in (PLAIN, EXCERPT) or (form != GENERAL and reply not in _OF_ABSENT_KEYS):
            return True
        return versions.visible_version(record, self.wall_ms) is not None

    def decode(self, decoder: Decoder[T], record: bytes) -> T:
        if (value := self._call.client.clients.replies.value(record, decoder, self.wall_ms)) is None:
            raise WrongType
        return value

    # -- changes

    def change(self, key: bytes, operation: Callable[..., T], arguments: Any, named: Any, conditional: bool) -> T:
        """HOT"""
        level = (self.target or self.node).bucket.conditional(self.level) if conditional else self.level
        if not self._outcomes and self._becomes_step(key, level):
            raise Suspended
        if outcome := self._next():
            gather, ran = outcome
            self._changed = key, gather.after[0]
            return cast("T", self._result(cast("Step", ran), gather, conditional))
        single = _step(operation, arguments, named)
        raise self._wait([self._update(key, single, level)], single)

    def _becomes_step(self, key: bytes, level: Level, others: dict[bytes, bytes] | None = None) -> bool:
        """Lets the whole command run on the reserved key, if it can. HOT"""
        if len(self.arguments) > ARGUMENTS_MAX:
            return False
        step = Commands(self.node, self._call.table, self.protocol, self.now_ms, self.arguments, others)
        step.function, step.values = self._function, self._values
        self._go_on = partial(self._update(key, step, level), self._call, 0)
        return True

    def _update(self, key: bytes, step: Step, level: Level) -> Begin:
        call, node = self._call, self.target or self.node
        if not call.updating:
            call.begin_update([key])
        call.client.note_write(node, key, level)
        return partial(node.run, key, step, level)

    def _wait(self, writes: Sequence[Begin], step: Step | None = None) -> Suspended:
        def done(gather: Gather) -> None:
            self._written += len(writes)
            self._resume(step, gather)

        self._go_on = partial(self._begin, writes, done, self._write_failed)
        return Suspended()

    def _write_failed(self, gather: Gather) -> None:
        count = self._written + len(gather.records)
        self._fail(count - len(gather.failures), count, "keys", gather.worst())

    def _fail(self, done: int, count: int, noun: str, failure: Failure) -> None:
        self._call.fail(
            FailedAfterWrite(f"{done} of {count} {noun} were written, of the others", failure) if done else failure
        )

    def _result(self, step: Step, gather: Gather, conditional: bool = False) -> object:
        """If another node has run the operation, it runs once more here, on the record that it found there."""
        before, after = gather.records[0], gather.after[0]
        if step.name in REPLYING:
            return msgpack.decode(before)
        if step.outcome is not None and step.outcome[0] is after:
            return step.outcome[1]
        for wall_ms in (
            self.node.now.wall_ms,
            1,
            2**62,
        ):  # the clock there may have been on the other side of an expiry
            draft = Draft(before, wall_ms, wall_ms, DotSource(bytes(6), bytes(4)), HybridClock(0), self.bucket)
            try:
                result = OPERATIONS[step.name](draft, *step.arguments())
            except Failure as failure:
                if wall_ms == 2**62 or not is_refusal(failure):
                    raise
            else:
                if not conditional or (draft.record != before) == (after != before):
                    break
        return result

    def send(self, key: bytes, operation: Callable[..., object], /, *given: Any, **named: Any) -> None:
        if len(self._outcomes) == 1 and key in self._keys:  # SUNIONSTORE k k other: `k` may have changed since the read
            others = dict(zip(self._keys, self._outcomes[0][0].records, strict=True))
            del others[key]
            if sum(map(size_of, others.values())) <= BYTES_MAX and self._becomes_step(key, self.level, others):
                raise Suspended
        self._last.append(self._update(key, _step(operation, given, named), self.level))

    def put(self, key: bytes, value: bytes, expiry_ms: int = 0) -> None:
        node, level = self.node, self.level
        self._call.client.note_write(node, key, level)
        self._last.append(lambda sink, index: node.put(key, value, level, sink, index, expiry_ms))

    def write(self, key: bytes, write: Write) -> bytes:
        if outcome := self._next():
            return outcome[0].after[0] or outcome[0].records[0]
        if write.if_current:
            self._call.begin_update([key])
        self._call.client.note_write(self.node, key, self.level)
        raise self._wait([partial(self.node.write, key, write, self.level)])

    def delete(self, keys: Sequence[bytes]) -> int:
        """As an operation, a second owner can take it up if the first one dies (R1)."""
        if outcome := self._next():
            self._changed = keys[0], outcome[0].after[0]
            return self._count_visible(outcome[0])
        self._call.begin_update(list(keys))
        self.needs_members = False
        if len(keys) <= ARGUMENTS_MAX:
            raise self._wait([self._update(key, Step("delete"), self.level) for key in keys])

        def delete_from(start: int, total: int, gather: Gather | None = None) -> None:
            """In parts, because the keys of a group wait in one queue."""
            total, self._written = total + (self._count_visible(gather) if gather else 0), start
            if part := [self._update(key, Step("delete"), self.level) for key in keys[start : start + ARGUMENTS_MAX]]:
                self._begin(part, partial(delete_from, start + len(part), total), failed)
            else:
                self._call.answer(total)

        def failed(gather: Gather) -> None:
            self._fail(self._written + len(gather.records) - len(gather.failures), len(keys), "keys", gather.worst())

        self._go_on = partial(delete_from, 0, 0)
        raise Suspended

    def _count_visible(self, gather: Gather) -> int:
        return sum(versions.visible_version(record, self.wall_ms) is not None for record in gather.records)

    def change_members(
        self,
        key: bytes,
        operation: Callable[..., int],
        head: tuple[int, ...],
        members: Sequence[bytes],
        width: int = 1,
        reply: Value = None,
    ) -> Value:
        """A hundred thousand members in one step would hold the event loop for a second. So very many are changed in parts, each
        a step with a deadline of its own. Other clients may see the first members before the last ones are there."""
        size = MEMBERS_AT_ONCE * width
        if len(members) <= size:
            count = self.change(key, operation, (*head, *members), {}, False)
            return reply or count

        def change_from(start: int, total: int, is_evicted: bool) -> None:
            part = members[start : start + size]
            # S7: the last parts of an evicted key would look like the whole collection.
            step = Step(name_of(operation), (*head, *part)) if part else Step("delete")

            def done(gather: Gather) -> None:
                was_absent = start > 0 and not gather.records[0] and self.bucket.rules.evicts
                count = cast("int", self._result(step, gather)) if part else 0
                change_from(start + len(part), total + count, bool(part) and (is_evicted or was_absent))

            def failed(gather: Gather) -> None:
                self._fail(start // width, len(members) // width, "members", gather.worst())

            if part or is_evicted:
                self._begin([self._update(key, step, self.level)], done, failed)
            else:
                self._call.answer(reply or total)

        self._go_on = partial(change_from, 0, 0, False)
        raise Suspended


def _step(operation: Callable[..., object], arguments: Any, named: Any) -> Step:
    """With all arguments in their order, as nodes forward them."""
    bound = _signature(operation).bind(None, *arguments, **named)
    bound.apply_defaults()
    return Step(name_of(operation), [int(each) if type(each) is bool else each for each in bound.args[1:]])
