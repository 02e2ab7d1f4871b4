"""Runs a plan at the node of its client.

    the generator yields a read or a step ─▶ the node runs it ─▶ its outcome is sent into the generator ─▶ … ─▶ the reply

Other clients may come between two of them. A plan must not clean up in `finally`: that of a node which has stopped is never
resumed, and would do so when the garbage collector finds it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from random import Random
from types import GeneratorType
from typing import Any, ClassVar, TypeVar, cast

from msgspec import msgpack

from ringwise.core.consistency import Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import head_of
from ringwise.core.errors import Failure, WrongType, as_unknown
from ringwise.core.operations.group import NeedsMore
from ringwise.core.operations.table import COMMANDS, DELETE, REPLYING, Step, name_of
from ringwise.core.sink import MEMBERS, Sink
from ringwise.core.slices import Later
from ringwise.server.commands.key_events import labelled
from ringwise.server.errors import FailedAfterWrite
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call
from ringwise.server.execute.gather import Gather, Outlines, OwnOrOutlines
from ringwise.server.execute.long_replies import LongReply
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.execute.view import DONE, NO_RECORDS, Begin, Ending, Names, Plan, View
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Encoded, Pieces, Value

T = TypeVar("T")

ANSWERED = Encoded(b"")  # in the place of a reply: the call gets one in another way
KEYS_AT_ONCE = 2_000  # that a DEL begins, because the keys of a group wait in one queue
READS_AT_ONCE = 1_000  # a few milliseconds
# A step keeps its changed pages in memory, and each member may change another one. So a larger command is several steps.
WHOLE_MEMBERS_MAX = 10_000


def whole_members_max(view: View) -> int:
    """How many members a command changes in one step. In a transaction, only the limits of that count."""
    return sys.maxsize if view.is_atomic else WHOLE_MEMBERS_MAX


@contextmanager
def after_writes(done: int, what: str) -> Iterator[None]:
    """A failure must not say that nothing was done, if earlier parts were."""
    try:
        yield
    except Failure as failure:
        if done:
            raise FailedAfterWrite(f"{done} {what}, of the others", failure) from failure
        raise


def finished(result: Ending) -> Plan[Value]:
    """For what the function of a command returns."""
    return (yield from result) if isinstance(result, GeneratorType) else cast("Value", result)


def wait(request: Callable[[Callable[..., None]], object]) -> Plan[Any]:
    """Makes a request that takes a callback, and returns what this gets. A Failure is raised."""

    def begin(view: PlanView, _index: int) -> None:
        try:
            request(view.resume)
        except Failure as failure:
            view.resume(failure)

    if isinstance(outcome := (yield begin), Failure):
        raise outcome
    return outcome


class PlanView(View, Sink):
    """The view of the whole cluster for one command, and the sink of what its plan waits for."""

    call: Call
    is_random: bool = False  # so no other client can share its reply
    needed: int = MEMBERS  # by its reads of one key
    _plan: Plan[Value] | None = None  # while it is under way
    _sloppy: bool = False
    _written: int = 0  # keys
    _leave: Callable[[], None] | None = None  # ends its exclusion

    is_atomic: ClassVar[bool] = False

    @staticmethod
    def of(call: Call) -> PlanView:
        node = call.node
        wall_ms = node.now.wall_ms
        return PlanView(node, call.arguments, call.client.protocol, node.bucket, wall_ms, wall_ms, NO_RECORDS, call)

    def run(self, result: Ending) -> None:
        """Answers the call with a value, or with what a plan returns or raises."""
        assert self._plan is None, "a command has one plan"
        if isinstance(result, GeneratorType):
            self._plan = result
            self.resume()
        elif result is not ANSWERED:
            if type(result) is Pieces:
                LongReply(self.call, [result]).send()
            else:
                self.call.answer(cast("Value", result))

    def resume(self, outcome: object = None, failure: Failure | None = None) -> None:
        """HOT"""
        plan, call = self._plan, self.call
        assert plan is not None, "what a plan waits for has one outcome"
        self.wall_ms = self.now_ms = self.node.now.wall_ms
        try:
            try:
                begin = plan.send(outcome) if failure is None else plan.throw(failure)
            except StopIteration as end:
                self._end()
                self.run(end.value)
            except Failure as error:
                self._end()
                call.fail(error)
            except PageUnreadable as fault:
                self._end()
                call.fail(fault.failure if call.command.only_reads else as_unknown(fault.failure))
            else:
                begin(self, 0)
        except Exception as mistake:  # amid a peer's frame, it would cost the link
            call.client.crash(mistake)

    def _end(self) -> None:
        self._plan = None
        if self._leave is not None:
            self._leave()

    def need(self) -> int:
        return self.needed

    def replied(self, index: int, reply: bytes) -> None:
        self.resume(reply)

    def found(self, index: int, record: bytes) -> None:
        self.resume(record)

    def fallback_counted(self, index: int) -> None:
        self._sloppy = True

    def failed(self, index: int, error: Failure) -> None:
        self.resume(None, error)

    def hold_back_others(self) -> None:
        self.call.hold_back_others()

    def may_carry_job(self) -> bool:
        return self.call.may_carry_job()

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        return self.call.holds_on(index, deliver)

    def _all(self, each: Sequence[Begin], kind: type[Gather] = Gather) -> Plan[Gather]:
        def begin_all(_view: PlanView, _index: int) -> None:
            gather = kind(self.call, len(each), self.resume, self.resume)
            for index, begin in enumerate(each):
                begin(gather, index)

        gather: Gather = yield begin_all
        self._sloppy |= gather.sloppy
        return gather

    def at_length(self, work: Callable[[], T], holds_back: bool = True) -> Plan[T]:
        """Returns what the work returns, or raises what it raises. If it is long, it runs in slices (B6)."""
        with suppress(Later):
            return work()
        outcomes: list[T | BaseException] = []

        def in_slices() -> None:
            try:
                outcomes.append(work())
            except (Exception, NeedsMore) as error:
                outcomes.append(error)

        if holds_back:
            self.call.hold_back_others()
        yield from wait(partial(self.node.slices.run, in_slices))
        if isinstance(outcome := outcomes.pop(), BaseException):
            raise outcome
        return outcome

    def hold_keys(self) -> None:
        """B2: later commands of the connection on its keys wait for it."""
        call = self.call
        if not call.updating:
            call.begin_update(call.command.keys_of(call.arguments))

    # -- reads

    @property
    def rng(self) -> Random:
        self.is_random = True
        return self.node.rng

    @property
    def sloppy(self) -> bool:
        return self._sloppy

    def decode(self, decoder: Decoder[T], record: bytes) -> T:
        if (value := self.call.client.clients.replies.value(record, decoder, self.wall_ms)) is None:
            raise WrongType
        return value

    def fetch(self, keys: Sequence[bytes], names: Names = None, kind: type[Gather] = Gather) -> Plan[None]:
        if not self.call.command.only_reads:
            self.hold_keys()
        self.records = records = dict.fromkeys(keys, b"")
        get, level, about = self.node.get, self.call.level, None if names is None else lambda: names
        if len(records) == 1 and kind is Gather and can_be(self, keys[0]):  # as most reads are: this is their sink
            records[keys[0]] = yield partial(get, keys[0], level, about=about)
            return
        keys = list(records)
        # A write has to go on if its client leaves, so it must not pause.
        at_once = READS_AT_ONCE if self.call.command.only_reads else len(keys) + 1
        for start in range(0, len(keys), at_once):
            if start:
                yield from self.pause()
            if part := [key for key in keys[start : start + at_once] if can_be(self, key)]:
                gather = yield from self._all([partial(get, key, level, about=about) for key in part], kind)
                if gather.failures:
                    raise gather.worst()
                records.update(zip(part, gather.records, strict=True))

    def fetch_outlines(self, keys: Sequence[bytes]) -> Plan[None]:
        return self.fetch(keys, None, OwnOrOutlines)

    def pause(self) -> Plan[None]:
        yield from wait(self.call.client.in_next_turn)

    # -- changes

    def exclude(self, key: bytes, lasts: bool = False) -> Plan[None]:
        if self._leave is None:
            self.hold_keys()
            self._leave = leave = yield from wait(
                partial(self.node.exclusions.enter, key, self.call.level, self.bucket)
            )
            if lasts:
                self._renew_later(key)
            else:
                self.node.after(self.node.config.request_timeout_ms, leave)  # as its reservation ends

    def _renew_later(self, key: bytes) -> None:
        def renew() -> None:
            if self._plan is not None:
                self.node.exclusions.renew(key, self.bucket)
                self._renew_later(key)

        self.node.after(self.node.config.request_timeout_ms / 4, renew)

    def step(self, key: bytes, step: Step, level: Level | None = None, to: Node | None = None) -> Begin:
        """What a plan yields for a step that replies."""
        node, level = to or self.node, level or self.call.level
        self.hold_keys()
        self.call.client.note_write(node, key, level)
        if node.events.letters and step.name != COMMANDS and step is not DELETE:
            step = labelled(step, self, key, node.bucket is not self.bucket)
        return partial(node.run, key, step, level)

    def ask(self, key: bytes, operation: Callable[..., T], *given: bytes | int) -> Plan[T]:
        assert name_of(operation) in REPLYING
        return cast("T", msgpack.decode((yield self.step(key, _step_of(operation, given)))))

    def send(
        self,
        key: bytes,
        operation: Callable[..., object],
        *given: bytes | int,
        to: Node | None = None,
        agreed: bool = False,
    ) -> Plan[tuple[bytes, bytes]]:
        level = (to or self.node).bucket.conditional(self.call.level) if agreed else None
        gather = yield from self._write([self.step(key, _step_of(operation, given), level, to)])
        return gather.records[0], gather.after[0]

    def write(self, key: bytes, write: Write) -> Plan[bytes]:
        if write.if_current:
            self.hold_keys()
        self.call.client.note_write(self.node, key, self.call.level)
        gather = yield from self._write([partial(self.node.write, key, write, self.call.level)])
        return gather.after[0] or gather.records[0]

    def delete(self, keys: Sequence[bytes]) -> Plan[int]:
        """As an operation, a second owner can take it up if the first one dies (R1)."""
        total = 0
        for at in range(0, len(keys), KEYS_AT_ONCE):
            steps = [self.step(key, DELETE) for key in keys[at : at + KEYS_AT_ONCE]]
            gather = yield from self._write(steps, len(keys), Outlines)
            total += sum(
                versions.visible_version(head_of(record), self.wall_ms) is not None for record in gather.records
            )
        return total

    def put(self, values: Mapping[bytes, bytes], expiry_ms: int = 0) -> Ending:
        node, call = self.node, self.call
        for key in values:
            call.client.note_write(node, key, call.level)
        if len(values) > 1:
            return self._put_all(values, expiry_ms)
        node.put(key, values[key], call.level, call, 0, expiry_ms)
        return ANSWERED

    def _put_all(self, values: Mapping[bytes, bytes], expiry_ms: int) -> Plan[Value]:
        def put(key: bytes, sink: Sink, index: int) -> None:
            self.node.put(key, values[key], self.call.level, sink, index, expiry_ms)

        yield from self._write([partial(put, key) for key in values])
        return DONE

    def _write(self, each: Sequence[Begin], total: int = 0, kind: type[Gather] = Gather) -> Plan[Gather]:
        """`total`: the keys of the command, if more are to come."""
        gather = yield from self._all(each, kind)
        self._written += len(each)
        if gather.failures:
            with after_writes(self._written - len(gather.failures), f"of {total or self._written} keys were written"):
                raise gather.worst()
        return gather


def _step_of(operation: Callable[..., object], given: Sequence[bytes | int]) -> Step:
    return Step(name_of(operation), [int(each) if type(each) is bool else each for each in given])


def at_length(view: View, work: Callable[[], T]) -> Plan[T]:
    """For work on what was read, which may pause (B6). In a step, all of that goes into slices."""
    return (yield from view.at_length(work, holds_back=False)) if isinstance(view, PlanView) else work()
