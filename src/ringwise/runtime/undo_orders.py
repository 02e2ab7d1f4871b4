"""Lets a node carry out the orders of `ringwise undo`, one at a time (S13, core/undo/restorer.py).

An order is no job of jobs.py, because a backup may run beside it.
"""

from __future__ import annotations

import secrets
import time
from functools import partial
from typing import NamedTuple

from ringwise.core.errors import Busy, Refused
from ringwise.core.node import Node
from ringwise.core.undo.order import LOW_ON_SPACE, Order, Progress
from ringwise.runtime.flushed_data import FlushedData
from ringwise.storage.backups.old_copies import MergedCopies

LAPSE_S = (
    45.0  # An order ends if its command is silent for so long. The command may have to wait for a member that hangs.
)


class _Begun(NamedTuple):
    id: str
    flush: int
    progress: Progress


class UndoOrders:
    """Starts and tracks this node's orders to write flushed keys back. It implements `Undo` of server/jobs.py."""

    def __init__(self, node: Node, flushed: FlushedData) -> None:
        self._node = node
        self._flushed = flushed
        self._last: _Begun | None = None
        self._wanted_until_s = 0.0

    def begin(self, order: Order) -> str:
        self.check_idle()
        copies = MergedCopies(order, self._node.id, self._flushed.opened(order.flush))
        self._wanted_until_s = time.monotonic() + LAPSE_S
        progress = self._node.services.undo.start(order, copies, partial(self._why_stop, order.flush))
        self._last = _Begun(secrets.token_hex(8), order.flush, progress)
        return self._last.id

    def progress(self, flush: int, order_id: str) -> Progress:
        self._flushed.renew_pin(flush)
        if not order_id:
            return Progress(has_ended=True)
        if self._last is None or self._last.id != order_id:
            raise Refused("it has restarted during the undo")
        self._wanted_until_s = time.monotonic() + LAPSE_S
        return self._last.progress

    def end(self, flush: int, *, is_finished: bool) -> None:
        if self._last is not None and self._last.flush == flush:
            self.stop()
        if self._flushed.opened(flush) is not None:
            self._flushed.close_snapshot()
        if is_finished:
            self._flushed.unpin(flush)

    def stop(self) -> None:
        """Asks the running order to stop before it restores further keys."""
        self._wanted_until_s = 0.0

    def check_idle(self) -> None:
        """Raises Busy while the node carries out an order."""
        if self._last is not None and not self._last.progress.has_ended:
            raise Busy("this node runs an undo; try again when that has ended")

    def _why_stop(self, flush: int) -> str:
        """Returns why the present order must not go on, or "" if it may."""
        if time.monotonic() > self._wanted_until_s:
            return "it has stopped, because the command has ended or was silent"
        if self._flushed.is_short_of_room(flush):
            return LOW_ON_SPACE
        return ""
