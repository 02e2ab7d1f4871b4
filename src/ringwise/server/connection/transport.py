"""The socket of a connection as the shell offers it (runtime/server.py, sim/connection.py), and the ways in which it ends.

open ─ close_when_answered, kill ─▶ closing ─ the shell has closed the socket ─▶ gone
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ringwise.core.fibers import Cancelled, wait

# The states of the client's end: it may send more; it has closed at least its sending side; it takes no replies either.
OPEN, SHUT, RESET = range(3)


@dataclass(eq=False, slots=True, kw_only=True)
class Transport:
    address: str
    local_address: str  # The client has connected to this address of the node.
    write: Callable[[bytes], None]
    close: Callable[[], None]  # It closes the socket when all that was written is sent.
    abort: Callable[[], None]  # It closes the socket at once.
    later: Callable[[Callable[[], None]], object]  # It runs a callback as an input of a coming turn.
    pause_reading: Callable[[], None]
    resume_reading: Callable[[], None]
    unsent_bytes: Callable[[], int]  # So much of what was written still waits for the client.
    client_end: Callable[[], int]  # It is OPEN, SHUT or RESET, even while the client's last requests are unread.
    report: Callable[[Exception, str], None]  # It logs a mistake of the program, with the address of the client.
    is_reading: bool = field(default=True, init=False)
    is_congested: bool = field(default=False, init=False)  # The client does not read its replies.
    closing: bool = field(default=False, init=False)  # No further command begins.
    gone: bool = field(default=False, init=False)

    def set_reading(self, is_reading: bool) -> None:
        if is_reading != self.is_reading:
            self.is_reading = is_reading
            (self.resume_reading if is_reading else self.pause_reading)()

    def set_congested(self, is_congested: bool) -> None:
        self.is_congested = is_congested

    def close_when_answered(self) -> None:
        """Lets no further command begin, and closes the socket when those that have begun are answered."""
        self.closing = True

    def kill(self) -> None:
        """Ends the connection in the next turn, whether its client reads or not."""
        self.closing = True
        self.in_next_turn(self.abort)

    def note_closed(self) -> None:
        self.closing = self.gone = True

    def crash(self, error: Exception) -> None:
        """Reports an unexpected exception, and ends this connection. The command gets no reply, since its outcome is unknown."""
        self.report(error, self.address)
        self.kill()

    def guarded[T](self, callback: Callable[[T], None]) -> Callable[[T], None]:
        """Returns a wrapper of `callback` in which an exception ends only this connection. A callback often runs while the
        node handles a peer's message, where an uncaught exception would close the link to that peer.
        """

        def run(result: T) -> None:
            try:
                callback(result)
            except Exception as error:
                self.crash(error)

        return run

    def in_next_turn(self, callback: Callable[[], None]) -> None:
        """Runs a callback in the next turn, unless this connection is gone by then."""
        self.later(lambda: None if self.gone else callback())

    def wait_for_next_turn(self, may_cancel: bool = True) -> None:
        """Pauses the running fiber until the next turn. With `may_cancel`, raises Cancelled if the connection is gone by then."""
        wait(self.later)
        if self.gone and may_cancel:
            raise Cancelled
