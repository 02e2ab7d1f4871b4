"""The commands that a client has sent, and that have not begun."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import takewhile

from ringwise.server.connection.transport import Transport
from ringwise.wire.resp import Request


class Backlog(deque[Request]):
    """The queue of waiting commands. `resume_later` has the callback `go_on` run them in a later turn."""

    __slots__ = ("_go_on", "_transport", "_will_resume", "is_resumed", "read_ahead_bytes", "refused")

    def __init__(self, transport: Transport, go_on: Callable[[], None]) -> None:
        super().__init__()
        self._transport = transport
        self._go_on = go_on
        self._will_resume = False
        self.is_resumed = False  # The commands that begin now have waited for a later turn.
        self.read_ahead_bytes = 0  # So much has arrived behind commands that were waiting already.
        self.refused = 0  # So many commands behind these do not run, because their client has left.

    def add(self, requests: Sequence[Request], size_bytes: int) -> None:
        self.read_ahead_bytes = self.read_ahead_bytes + size_bytes if self else 0
        self.extend(requests)

    def put_back(self, requests: Sequence[Request]) -> None:
        """Puts commands that cannot begin yet at the front of the backlog, in their order."""
        self.extendleft(reversed(requests))

    def take(self, count: int) -> list[Request]:
        return [self.popleft() for _ in range(count)]

    def refuse_from(self, is_refused: Callable[[Request], bool]) -> None:
        """Removes the first command that `is_refused` and all behind it, and counts them in `refused`."""
        kept = [*takewhile(lambda request: not is_refused(request), self)]
        self.refused += len(self) - len(kept)
        self.clear()
        self.extend(kept)

    def resume_later(self) -> None:
        if not self._will_resume:
            self._will_resume = True
            self._transport.later(self._resume)

    def _resume(self) -> None:
        self._will_resume = False
        self.is_resumed = True
        self._go_on()
        self.is_resumed = False
