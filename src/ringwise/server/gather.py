"""Reads and writes of a command that is more than one plain GET or SET: their results are collected, then it answers once."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.data.outline import outline
from ringwise.core.errors import Failure
from ringwise.core.sink import Sink
from ringwise.server.call import Call
from ringwise.server.errors import FailedAfterWrite, is_refusal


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
        self.found(index, record)

    def replied(self, index: int, reply: bytes) -> None:
        self.found(index, reply)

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
            if not self.failures:
                self._done(self)
            elif self._failed is not None:
                self._failed(self)
            else:
                self.call.fail(self.worst())
        except Failure as failure:
            if is_refusal(failure) and any(self.after) and self.after != self.records:
                self.call.fail(FailedAfterWrite("the write was applied, but has no reply", failure))
            else:
                self.call.fail(failure)
        except Exception as error:
            self.call.client.crash(error)
        del self._done, self._failed  # which may keep this object

    def worst(self) -> Failure:
        """One of unknown outcome, if there is one."""
        return next((failure for failure in self.failures if not is_refusal(failure)), self.failures[0])


class Outlines(Gather):
    """For a command that needs no members of collections, and may name hundreds of large ones."""

    __slots__ = ()

    def found(self, index: int, record: bytes) -> None:
        self.records[index] = record if type(record) is bytes else outline(record, self.call.node.now.wall_ms)
        self._count()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self.after[index] = after
        self.found(index, before)
