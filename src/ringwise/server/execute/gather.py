"""Reads and writes of a command that is more than one plain GET or SET: their results are collected, then it answers once."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.record import memory_size_of
from ringwise.core.errors import Failure
from ringwise.core.sink import OUTLINE, Collector
from ringwise.server.errors import is_refusal
from ringwise.server.execute.call import Call


class Gather(Collector):
    """Collects the outcomes of `count` reads or writes, and then calls `done`, even if some have failed."""

    def __init__(self, call: Call, count: int, done: Callable[[Gather], None]) -> None:
        self.call = call
        super().__init__(count)
        self._done = done

    def complete(self) -> None:
        try:
            self._done(self)
        except Failure as failure:
            self.call.fail(failure)
        except Exception as error:
            self.call.client.transport.crash(error)
        del self._done  # which may keep this object

    def is_abandoned(self, index: int) -> bool:
        return self.call.is_abandoned(0)

    def may_hold_on(self) -> bool:
        return self.call.may_hold_on()

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        return self.call.holds_on(index, deliver)

    def worst(self) -> Failure:
        """Returns the failure to report: one that leaves the outcome unknown if there is any, and else a refusal."""
        return min(self.failures.values(), key=is_refusal)


class OwnOrOutlines(Gather):
    """Collects reads. A large collection comes whole if this node has a copy, and may otherwise come as an outline."""

    def need(self) -> int:
        return OUTLINE


class Outlines(OwnOrOutlines):
    """Collects reads, and keeps only the outlines of large collections, because the command may name hundreds."""

    def found(self, index: int, record: bytes) -> None:
        try:
            if type(record) is not bytes and memory_size_of(record) > SENT_WHOLE_MAX:
                record = outline(record, self.call.node.now.wall_ms)
        except PageUnreadable as fault:
            self.failed(index, fault.failure)
        else:
            super().found(index, record)
