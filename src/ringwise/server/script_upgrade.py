"""Scripts while a member of the cluster knows no steps of commands (T6), so that locks are released and renewed in an upgrade.

The script runs here, on the value of its one key. What it leaves is written on the condition that the value is still the same,
by an operation that all members know. If it is not, the script runs again.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.data import versions
from ringwise.core.data.dots import DotSource
from ringwise.core.errors import Busy, Failure
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.operations.conditional import EQUAL
from ringwise.core.operations.draft import NX, Draft
from ringwise.core.operations.table import Step
from ringwise.core.sink import Sink
from ringwise.server.call import Call
from ringwise.server.errors import CommandError
from ringwise.server.group_call import NOT_YET, GroupCall
from ringwise.server.group_step import result_of
from ringwise.wire.resp import Request

TRIES_MAX = 100


class ScriptByCondition(Sink):
    def __init__(self, call: Call, key: bytes, line: Request) -> None:
        self._call, self._key, self._tries = call, key, 0
        self._level = call.node.bucket.conditional(call.level)
        self._group_call = GroupCall(call, [key], [line], call.level)

    def begin(self) -> None:
        """The scripts of this node on the key take turns, so only those of other nodes can spoil a try."""
        call = self._call
        if not call.updating:
            call.begin_update([self._key])
        call.node.exclusions.enter(self._key, call.level, call.node.bucket, self._read)

    def _read(self, leave: Callable[[], None]) -> None:
        self._leave = leave
        self._call.node.get(self._key, self._level, self, 0)

    def found(self, index: int, record: bytes) -> None:
        try:
            self._try(record)
        except Failure as failure:
            self.failed(index, failure)
        except Exception as mistake:
            self._leave()
            self._call.client.crash(mistake)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if after != before:
            self._end()
        else:
            self.found(index, after)

    def failed(self, index: int, error: Failure) -> None:
        self._call.fail(error)
        self._leave()

    def _try(self, record: bytes) -> None:
        node, self._tries = self._call.node, self._tries + 1
        if self._tries > TRIES_MAX:
            raise Busy("other clients have changed the key again and again, nothing was done; try again")
        wall_ms = node.now.wall_ms
        draft = Draft(record, wall_ms, wall_ms, DotSource(bytes(6), bytes(4)), HybridClock(0), node.bucket)
        old = draft.visible()
        self._reply = result_of(self._group_call.step.run(draft)).replies[0]
        new = draft.visible()
        if draft.record == record or (old is None and new is None):
            self._end()
            return
        if not all(each is None or versions.is_plain(each) for each in (old, new)):
            raise CommandError(NOT_YET)
        condition = (NX, b"") if old is None else (EQUAL, old.value)
        step = (
            Step("delete_if", condition)
            if new is None
            else Step("set_if", (*condition, new.value, new.expiry_ms, 0, 0))
        )
        self._call.client.note_write(node, self._key, self._level)
        node.run(self._key, step, self._level, self, 0)

    def _end(self) -> None:
        self._group_call.guarded(partial(self._call.reply, self._reply))
        self._leave()
