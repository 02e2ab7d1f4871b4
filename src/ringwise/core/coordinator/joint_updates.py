"""A node that owns no copy of a hot counter or set collects its part of it for one turn, and forwards one update (B5).

    INCR k │ INCRBY k 5 │ INCR k  ─▶  INCRBY k 7 ─▶ an owner ─▶ 107  ─▶  101 │ 106 │ 107

So the work of the owners grows with the number of nodes, and not with the number of commands. Each client gets the reply that it
would have got if the updates had run one after another. That matters if the key turns out to be linearizable (V10).
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import structs

from ringwise.core.consistency import level_named
from ringwise.core.errors import Failure, Relayed
from ringwise.core.operations.counters import Increment
from ringwise.core.peers.messages import ForwardedUpdate
from ringwise.core.sink import Sink
from ringwise.core.turn_clock import TurnClock

INCREMENT, SET_ADD = "increment", "set_add"
PARTS_MAX = 500  # increments or members: a few milliseconds of an event loop
AMOUNT_MAX = 2**32  # so the joint amount is far from an overflow
MEMBER_BYTES_MAX = 200  # so the joint change fits into a frame (B3)


def is_joinable(update: ForwardedUpdate) -> bool:
    """Whether it adds a small integer, or short members. The proposer of a linearizable key joins its operations itself (R7)."""
    if level_named(update.level).linearizable:
        return False
    if update.operation == INCREMENT:
        amount, is_decimal = update.arguments
        return not is_decimal and abs(int(amount)) <= AMOUNT_MAX
    return update.operation == SET_ADD and all(
        isinstance(member, bytes) and len(member) <= MEMBER_BYTES_MAX for member in update.arguments[1:]
    )


class JointUpdate(Sink):
    """Successive joinable updates of one key, and the sink of the one update that stands for them."""

    def __init__(
        self,
        first: ForwardedUpdate,
        sink: Sink,
        index: int,
        now: TurnClock,
        send_alone: Callable[[ForwardedUpdate, Sink, int], None],
    ) -> None:
        self._first = first
        self._parts = [(first, sink, index)]
        self._members = dict.fromkeys(first.arguments[1:] if first.operation == SET_ADD else ())
        self._now = now
        self._send_alone = send_alone

    def add(self, update: ForwardedUpdate, sink: Sink, index: int) -> bool:
        """Joins the next update of the key; False if it has to go by itself."""
        first = self._first
        if (update.operation, update.level, update.bucket) != (first.operation, first.level, first.bucket):
            return False
        if update.operation == SET_ADD:
            # Of two clients that add the same member, only one may hear that it is new.
            members = dict.fromkeys(update.arguments[1:])
            if len(self._members) + len(members) > PARTS_MAX or not self._members.keys().isdisjoint(members):
                return False
            self._members.update(members)
        elif len(self._parts) >= PARTS_MAX or int(update.arguments[0]) * int(first.arguments[0]) <= 0:
            return False  # with both signs, a sum in between could overflow
        self._parts.append((update, sink, index))
        return True

    @property
    def has_several(self) -> bool:
        return len(self._parts) > 1

    def _amounts(self) -> list[int]:
        return [int(update.arguments[0]) for update, _, _ in self._parts]

    def as_update(self) -> ForwardedUpdate:
        """The one update that does what all parts do."""
        last, _, _ = self._parts[-1]
        if last.operation == SET_ADD:
            return structs.replace(last, arguments=[last.arguments[0], *self._members])
        return structs.replace(last, arguments=[b"%d" % sum(self._amounts()), 0])

    def fallback_counted(self, _index: int) -> None:
        for _, sink, index in self._parts:
            sink.fallback_counted(index)

    def updated(self, _index: int, before: bytes, after: bytes) -> None:
        states = [after] * len(self._parts)
        if self._first.operation == INCREMENT:
            amounts = self._amounts()
            states = Increment(sum(amounts)).reply_states(after, list(map(Increment, amounts)), self._now.wall_ms)
        for (_, sink, index), state in zip(self._parts, states, strict=True):
            sink.updated(index, before, state)

    def failed(self, _index: int, error: Failure) -> None:
        # Such as an overflow, or a set that is too large: nothing was written, and a part by itself may fit.
        may_fit = isinstance(error, Relayed) and error.code == Failure.code and not error.unknown
        for update, sink, index in self._parts:
            if may_fit:
                self._send_alone(update, sink, index)
            else:
                sink.failed(index, error)
