"""Closed-loop load generator: what `redis-benchmark` cannot do, the same for both systems.

`SET` followed by `WAIT 1` has to be one request with two answers, and both have to be awaited, before it can be
compared with a `SET` that is acknowledged by a quorum. The generator shares the machine with the servers, so it
must be cheap: requests are built before the clock starts, an answer is compared as bytes and never parsed, a
latency is one increment, and nothing is allocated for a request. Fifty connections, one request each in flight:
the next is sent from the callback that saw the last answer.

    python -m harness.generator --port 6379 [--port …] [--wait] [-n 300000]
"""

import argparse
import asyncio
import gc
import random
import socket
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from time import perf_counter
from typing import cast

import uvloop

from harness.latency import BUCKETS, BUCKETS_PER_SECOND, Histogram

OK = b"+OK\r\n"
PRELOAD_CHUNK = 200  # requests in one write while preloading: some tens of KB, well inside every server's buffers
PRELOAD_CONNECTIONS = 4
ANSWER_TIMEOUT_SECONDS = 60.0  # a connection that stays silent for this long fails the run


def command(*words: bytes) -> bytes:
    return b"*%d\r\n%b" % (len(words), b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))


def key_of(number: int) -> bytes:
    """The key that `redis-benchmark -t set,get -r …` uses, so that either tool reads what the other wrote."""
    return b"key:%012d" % number


@dataclass(frozen=True)
class Measured:
    requests: int
    failures: int
    first_failure: str
    seconds: float
    rps: float
    p50_ms: float
    p99_ms: float
    most: int  # answers that one connection got
    fewest: int


@dataclass(frozen=True)
class Kind:
    """One sort of request: what follows the command, how many lines answer it, and which answers are good."""

    suffix: bytes
    lines: int
    good: Container[bytes]
    bucket: int = 0


SET = Kind(b"", 1, frozenset({OK}))
# With two replicas the answer is 1 or 2; 0 would be a write that no second server has.
WAIT = command(b"WAIT", b"1", b"1000")
SET_WAIT = Kind(WAIT, 2, frozenset({OK + b":1\r\n", OK + b":2\r\n"}))
COUNTS = (b":0\r\n", b":1\r\n")  # what is answered to a write of one member
ADD = Kind(b"", 1, frozenset(COUNTS))
ADD_WAIT = Kind(WAIT, 2, frozenset(count + held for count in COUNTS for held in (b":1\r\n", b":2\r\n")))


class _Values:
    """All replies but errors and null. They must be so short that a server writes them at once."""

    def __contains__(self, reply: object) -> bool:
        return isinstance(reply, bytes) and reply.endswith(b"\r\n") and not reply.startswith((b"-", b"$-"))


ANY = Kind(b"", 1, _Values())


class _Run:
    """What the connections of one run share: how far they have got, and the tally."""

    def __init__(self, total: int, kind: Kind) -> None:
        self.total = total
        self.kind = kind
        self.answered = 0
        self.failures = 0
        self.first_failure = ""
        self.histogram = Histogram()
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def fail(self, answer: bytes) -> None:
        self.failures += 1
        self.first_failure = self.first_failure or answer.decode(errors="replace").strip()


class _Lane(asyncio.Protocol):
    __slots__ = ("answer", "answered", "counts", "good", "requests", "run", "sent_at", "transport", "write")

    def __init__(self, run: _Run, requests: Iterator[bytes]) -> None:
        self.run = run
        self.counts = run.histogram.counts
        self.good = run.kind.good
        self.requests = requests
        self.answer = b""
        self.answered = 0
        self.sent_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)  # uvloop's is one in all but name
        self.write = self.transport.write

    def connection_lost(self, error: Exception | None) -> None:
        if not self.run.done.done():
            self.run.done.set_exception(ConnectionError(f"the server closed a connection: {error}"))

    def send_next(self) -> None:
        if request := next(self.requests, None):
            self.sent_at = perf_counter()
            self.write(request)

    def data_received(self, data: bytes) -> None:
        if self.answer:
            data = self.answer + data
        run = self.run
        if data not in self.good:
            if data.count(b"\r\n") < run.kind.lines or not data.endswith(b"\r\n"):
                self.answer = data
                return
            run.fail(data)
        self.answer = b""
        now = perf_counter()
        self.counts[min(int((now - self.sent_at) * BUCKETS_PER_SECOND), BUCKETS)] += 1
        if request := next(self.requests, None):
            self.sent_at = now
            self.write(request)
        self.answered += 1
        run.answered += 1
        if run.answered == run.total and not run.done.done():
            run.done.set_result(None)


async def _finish(run: _Run) -> None:
    """Wait for the run; a server that stops answering ends it with an error instead of hanging the table."""
    while not run.done.done():
        before = run.answered
        await asyncio.wait({run.done}, timeout=ANSWER_TIMEOUT_SECONDS)
        if not run.done.done() and run.answered == before:
            raise TimeoutError(f"no answer for {ANSWER_TIMEOUT_SECONDS:.0f} s after {run.answered} of {run.total}")
    run.done.result()


def _connected(port: int, bucket: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), ANSWER_TIMEOUT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if bucket:
        connection.sendall(command(b"SELECT", b"%d" % bucket))
        if (answer := connection.recv(1024)) != OK:
            raise RuntimeError(f"SELECT at port {port}: {answer.decode(errors='replace')}")
    return connection


async def _drive(
    requests: Sequence[tuple[int | socket.socket, Iterator[bytes]]], total: int, kind: Kind, connections: int
) -> tuple[_Run, float, list[int]]:
    loop = asyncio.get_running_loop()
    run = _Run(total, kind)
    lanes = []
    for number in range(connections):
        target, own = requests[number % len(requests)]
        sock = _connected(target, kind.bucket) if isinstance(target, int) else target.dup()
        _, lane = await loop.create_connection(partial(_Lane, run, own), sock=sock)
        lanes.append(lane)
    gc.collect()
    gc.disable()  # a collection over hundreds of thousands of request objects would be charged to the server as latency
    try:
        started = perf_counter()
        for lane in lanes:
            lane.send_next()
        await _finish(run)
        return run, perf_counter() - started, [lane.answered for lane in lanes]
    finally:
        gc.enable()
        for lane in lanes:
            lane.transport.abort()


def measure(
    ports: Sequence[int],
    kind: Kind,
    *,
    requests: int,
    keys: int,
    value_bytes: int,
    connections: int = 50,
    seed: int = 1,
) -> Measured:
    """`requests` SETs of random keys, as fast as `connections` connections (spread over `ports`) get their answers."""
    rng = random.Random(seed)
    value = b"x" * value_bytes
    return measure_all(
        ports, kind, [command(b"SET", key_of(rng.randrange(keys)), value) for _ in range(requests)], connections
    )


def measure_all(
    ports: Sequence[int | socket.socket], kind: Kind, commands: Sequence[bytes], connections: int = 50
) -> Measured:
    """These commands, each with what the kind has behind it, as fast as the connections get their answers.

    A connected socket may stand in the place of a port. It stays open.
    """
    prepared = iter([each + kind.suffix for each in commands])
    return _measured(*uvloop.run(_drive([(port, prepared) for port in ports], len(commands), kind, connections)))


def in_windows(
    port: int, commands: Iterator[bytes], seconds: float, count: int, look: Callable[[float, float], None]
) -> None:
    """Fifty connections send endless commands. After each window, `look` gets its rate, and its slowest reply in ms."""

    async def drive() -> None:
        loop, run = asyncio.get_running_loop(), _Run(-1, ANY)
        lanes = [
            (await loop.create_connection(partial(_Lane, run, commands), sock=_connected(port, 0)))[1]
            for _ in range(50)
        ]
        try:
            for lane in lanes:
                lane.send_next()
            for _ in range(count):
                answered, began = run.answered, perf_counter()
                await asyncio.wait({run.done}, timeout=seconds)
                if run.failures or run.done.done():
                    raise RuntimeError(run.first_failure or run.done.exception())
                rate = (run.answered - answered) / (perf_counter() - began)
                await asyncio.to_thread(look, rate, run.histogram.take_slowest_ms())  # the load goes on
        finally:
            run.done.cancel()
            for lane in lanes:
                lane.transport.abort()

    uvloop.run(drive())


def measure_routed(commands: Mapping[int, Sequence[bytes]], connections: int) -> Measured:
    """Each port has commands of its own, and at least one of the connections."""
    requests = [(port, iter(own)) for port, own in commands.items()]
    return _measured(*uvloop.run(_drive(requests, sum(map(len, commands.values())), ANY, connections)))


def _measured(run: _Run, seconds: float, answered: Sequence[int]) -> Measured:
    return Measured(
        requests=run.total,
        failures=run.failures,
        first_failure=run.first_failure,
        seconds=seconds,
        rps=run.total / seconds,
        p50_ms=run.histogram.percentile_ms(50),
        p99_ms=run.histogram.percentile_ms(99),
        most=max(answered),
        fewest=min(answered),
    )


async def _preload_part(port: int, numbers: range, value: bytes) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for start in range(0, len(numbers), PRELOAD_CHUNK):
        part = numbers[start : start + PRELOAD_CHUNK]
        writer.write(b"".join(command(b"SET", key_of(number), value) for number in part))
        answer = await asyncio.wait_for(reader.readexactly(len(OK) * len(part)), ANSWER_TIMEOUT_SECONDS)
        if answer != OK * len(part):
            raise RuntimeError(f"preloading port {port}: {answer[:200].decode(errors='replace')}")
    writer.close()


async def _preload(port: int, keys: int, value: bytes) -> None:
    parts = (range(start, keys, PRELOAD_CONNECTIONS) for start in range(PRELOAD_CONNECTIONS))
    await asyncio.gather(*(_preload_part(port, part, value) for part in parts))


def preload(port: int, keys: int, value_bytes: int) -> None:
    """Write every key once, so that every later GET finds a value."""
    uvloop.run(_preload(port, keys, b"x" * value_bytes))


def main() -> None:
    parser = argparse.ArgumentParser(description="SET, or SET followed by WAIT 1, from one request to the next")
    parser.add_argument("--port", type=int, action="append", required=True, help="may be given several times")
    parser.add_argument("--wait", action="store_true", help="follow each SET by WAIT 1")
    parser.add_argument("-n", "--requests", type=int, default=300_000)
    parser.add_argument("-r", "--keys", type=int, default=1_000_000)
    parser.add_argument("-d", "--value-bytes", type=int, default=100)
    parser.add_argument("-c", "--connections", type=int, default=50)
    given = parser.parse_args()
    print(
        measure(
            given.port,
            SET_WAIT if given.wait else SET,
            requests=given.requests,
            keys=given.keys,
            value_bytes=given.value_bytes,
            connections=given.connections,
        )
    )


if __name__ == "__main__":
    main()
