"""Clients that do not wait for each other: their requests come at a fixed rate, and they hang up if a reply is late.

A connection has one request under way. A request that is due takes an idle connection, or opens one. If all are busy, it is
counted as not sent. The clients share the processors with the servers, so they use plain protocols and prepared bytes.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import cycle, islice
from typing import NamedTuple, Self, cast

import hiredis

from harness.generator import command

TICK_S = 0.004
SWEEP_S = 0.05  # between two searches for late replies
OK, TIMEOUT, NOT_SENT = "ok", "timeout", "not sent"
_CONTENT_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)")


class RoundTrip(NamedTuple):
    data: bytes
    replies: int = 1


Request = Sequence[RoundTrip]  # A nil ends it early and counts as a success, as when a lock is taken already.


def pipeline(*lines: str) -> RoundTrip:
    """Returns these commands as one round trip. Spaces separate their words."""
    return RoundTrip(b"".join(command(*line.encode().split(b" ")) for line in lines), len(lines))


def http(method: str, path: str, body: str = "") -> RoundTrip:
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}"
    return RoundTrip(f"{head}\r\n\r\n{body}".encode())


@dataclass
class Tally:
    """What has happened during one phase of a load."""

    seconds: float = 0.0
    sent: int = 0
    outcomes: Counter[str] = field(default_factory=Counter)  # OK, TIMEOUT, NOT_SENT, or the first word of an error
    durations_s: list[float] = field(default_factory=list)  # of the successes

    @property
    def rate(self) -> float:
        """Returns the successes a second."""
        return self.outcomes[OK] / self.seconds

    @property
    def failures(self) -> dict[str, int]:
        return {outcome: count for outcome, count in self.outcomes.most_common() if outcome != OK}


class Clients:
    """A pool of connections, which are spread over the ports. As a context manager, it closes them."""

    def __init__(self, ports: Sequence[int], requests: Iterator[Request], connections: int, timeout_s: float) -> None:
        """`requests` has no end. Its first one only shows the protocol. `timeout_s` holds for each round trip."""
        self.timeout_s = timeout_s
        self.tally = Tally()  # of the present phase
        self.totals = Counter[str]()  # the outcomes of all phases
        self.last_failure_s = 0.0  # when the latest request that has failed was due, by the monotonic clock
        self._reader = hiredis.Reader if next(requests)[0].data.startswith(b"*") else _HttpReader
        self._requests = requests
        self._unopened = deque(islice(cycle(ports), connections))
        self._idle: deque[_Connection] = deque()
        self._idle_min = len(ports)  # so that a light load, too, reaches every port
        self._busy: set[_Connection] = set()
        self._is_closed_loop = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in (*self._idle, *self._busy):
            connection.close()

    async def run(self, rate: float | None, seconds: float, until: Callable[[], bool] = lambda: False) -> Tally:
        """Offers `rate` requests a second. With None, each connection sends again as soon as it has its reply.

        The requests that are under way at the end count for the next phase.
        """
        tally = self.tally = Tally()
        self._is_closed_loop = rate is None
        began_s = swept_s = time.monotonic()
        while (now_s := time.monotonic()) < began_s + seconds and not until():
            if now_s >= swept_s + SWEEP_S:
                swept_s = now_s
                for late in [each for each in self._busy if each.deadline_s < now_s]:
                    late.fail(TIMEOUT)
            free = len(self._idle) + len(self._unopened)
            due = free if rate is None else int((now_s - began_s) * rate) - tally.sent - tally.outcomes[NOT_SENT]
            for _ in range(min(due, free)):
                self._send()
            if due > free:
                self._count(NOT_SENT, now_s, due - free)
            await asyncio.sleep(min(SWEEP_S, max(TICK_S, 1 / rate)) if rate else SWEEP_S)
        tally.seconds, self.tally, self._is_closed_loop = now_s - began_s, Tally(), False
        return tally

    async def finish(self) -> Tally:
        """Waits for the requests that are under way."""
        return await self.run(0, float("inf"), lambda: not self._busy)

    async def recovery_s(self, rate: float, seconds_max: float) -> float | None:
        """Offers `rate` until all requests of one second have succeeded. Returns the time before that second, or None."""
        began_s = self.last_failure_s = time.monotonic()

        def has_recovered() -> bool:
            end_s = self.last_failure_s + 1
            return time.monotonic() > end_s and all(each.began_s > end_s for each in self._busy)

        await self.run(rate, seconds_max, has_recovered)
        return self.last_failure_s - began_s if has_recovered() else None

    def _send(self) -> None:
        reuses = self._idle and (len(self._idle) >= self._idle_min or not self._unopened)
        connection = self._idle.popleft() if reuses else _Connection(self, self._unopened.popleft())
        self._busy.add(connection)
        self.tally.sent += 1
        connection.begin(next(self._requests))

    def _count(self, outcome: str, began_s: float, count: int = 1) -> None:
        self.tally.outcomes[outcome] += count
        self.totals[outcome] += count
        if outcome == OK:
            self.tally.durations_s.append(time.monotonic() - began_s)
        else:
            self.last_failure_s = max(self.last_failure_s, began_s)

    def _answered(self, connection: _Connection, outcome: str) -> None:
        self._count(outcome, connection.began_s)
        self._busy.remove(connection)
        self._idle.append(connection)
        if self._is_closed_loop:
            self._send()

    def _lost(self, connection: _Connection, outcome: str) -> None:
        if connection in self._busy:
            self._busy.remove(connection)
            self._count(outcome, connection.began_s)
        else:
            self._idle.remove(connection)
        self._unopened.append(connection.port)


class _Connection(asyncio.Protocol):
    def __init__(self, clients: Clients, port: int) -> None:
        self._clients, self.port, self._reader = clients, port, clients._reader()
        self._transport: asyncio.Transport | None = None
        self._is_closed = False
        self._opening = asyncio.create_task(self._open())

    def begin(self, request: Request) -> None:
        self._trips, self._outcome, self.began_s = iter(request), OK, time.monotonic()
        self._write(next(self._trips))

    def fail(self, outcome: str) -> None:
        if not self._is_closed:
            self.close()
            self._clients._lost(self, outcome)

    def close(self) -> None:
        self._is_closed = True
        if self._transport is None:
            self._opening.cancel()
        else:
            self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._is_closed:
            self._transport.write(self._data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.fail("closed")

    def data_received(self, data: bytes) -> None:
        if time.monotonic() > self.deadline_s:
            self.fail(TIMEOUT)
            return
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            for part in reply if type(reply) is list else (reply,):  # EXEC has its errors in a list
                if type(part) is hiredis.ReplyError and self._outcome == OK:
                    self._outcome = str(part).partition(" ")[0]
            self._missing -= 1
            if self._missing:
                continue
            if reply is not None and self._outcome == OK and (trip := next(self._trips, None)):
                self._write(trip)
            else:
                self._clients._answered(self, self._outcome)

    def _write(self, trip: RoundTrip) -> None:
        self._data, self._missing = trip
        self.deadline_s = time.monotonic() + self._clients.timeout_s
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(self._data)

    async def _open(self) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", self.port)
        except OSError as error:
            self.fail(type(error).__name__)


class _HttpReader:
    """Reads HTTP responses as `hiredis.Reader` reads replies. A status from 300 on is an error."""

    def __init__(self) -> None:
        self._data = b""

    def feed(self, data: bytes) -> None:
        self._data += data

    def gets(self) -> object:
        head, has_ended, rest = self._data.partition(b"\r\n\r\n")
        size = int(found[1]) if (found := _CONTENT_LENGTH.search(head)) else 0
        if not has_ended or len(rest) < size:
            return False
        self._data, status = rest[size:], head[9:12].decode()
        return status if status < "300" else hiredis.ReplyError(status)
