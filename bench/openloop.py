"""Open-loop load, and the search for the highest rate at which the 99th percentile holds.

A closed loop waits for answers and so never asks for more than the server gives: when the server stalls, so does the
clock. Here every request has an intended time, fixed by the offered rate alone, and its latency counts from that time,
late sending by this process included (coordinated omission: Tene, "How NOT to Measure Latency"). What is due is sent
at the latest a millisecond later, request i on connection i mod L, behind whatever is unanswered there.

The search begins below the full rate, and lowers the rate until one holds for the whole time.
"""

import asyncio
import gc
import random
import socket
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from time import perf_counter
from typing import Protocol, cast

import hiredis
import uvloop
from harness import generator, report, servers
from harness.latency import BUCKETS, BUCKETS_PER_SECOND, Histogram
from harness.servers import System

FIRST_RATE = 4_000
RATE_MIN, STEP = 100, 1.4
PRECISION = 1.05
BEHIND_SECONDS_MAX = 1.0  # more unanswered than this much load: the rate is lost, and going on measures only the queue
DRAIN_SECONDS_MAX = 15.0
LANES_PER_NODE = 8
PREPARED = 299_993  # requests built beforehand, sent in a circle; prime, so that each lane comes round to all
READ_SHARE = 2 / 3
TICK_SECONDS = 0.001
CHECK_SECONDS = 2.0  # so that one stall does not fail several rates in a row
SEND_BUFFER_BYTES = 64 * 1024


@dataclass(frozen=True)
class Probe:
    offered: float
    seconds: float
    achieved: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    sent_late_p99_ms: float  # how far this process was behind its own schedule: its share of the latency
    cpu_cores: float  # of the servers
    failures: int
    first_failure: str
    lost: bool  # fell behind for good, or lost a connection

    def holds(self, limit_ms: float) -> bool:
        return not self.lost and not self.failures and self.p99_ms < limit_ms and self.achieved >= 0.99 * self.offered


class Requests(Protocol):
    """They are sent in a circle."""

    def __len__(self) -> int: ...
    def __getitem__(self, number: int, /) -> bytes: ...


class Load:
    """The schedule and the tally, shared by all lanes.

    It ends if it falls behind, unless it `persists`. Then it drops the requests of a connection that takes no more bytes.
    If it `waits`, it neither ends nor drops requests, so a slow server shows in the latencies.
    With a `limit_ms`, it also ends early if its p99 cannot be below that any more.
    """

    def __init__(
        self,
        requests: Requests,
        rate: float,
        seconds: float,
        *,
        persists: bool = False,
        limit_ms: float = 0.0,
        waits: bool = False,
    ) -> None:
        self.requests = requests
        self.limit_ms = limit_ms
        self.persists = persists
        self.behind_max = float("inf") if waits else max(rate * BEHIND_SECONDS_MAX, 1000)  # unanswered requests
        self.dropped = 0
        self.errors: Counter[str] = Counter()  # by their first word
        self.rate = rate
        self.total = int(rate * seconds)
        self.started = 0.0
        self.sent = 0
        self.answered = 0
        self.failures = 0
        self.first_failure = ""
        self.on_miss: Callable[[int], None] | None = None  # gets the number of a request that has found no key
        self.latencies = Histogram()
        self.lateness = Histogram()
        self.lanes: list[_Lane] = []
        self.broken = False  # a connection was closed by its server

    def send_due(self) -> None:
        """Everything that is due by now, in one write for each lane."""
        started, rate, lanes, requests = self.started, self.rate, self.lanes, self.requests
        now = perf_counter()
        first, end = self.sent, min(int((now - started) * rate) + 1, self.total)
        if first >= end:
            return
        self.lateness.add(now - (started + first / rate))
        self.sent, count = end, len(requests)
        for start in range(first, min(first + len(lanes), end)):
            lane = lanes[start % len(lanes)]
            numbers = range(start, end, len(lanes))
            if self.persists and lane.transport.get_write_buffer_size():
                self.dropped += len(numbers)
                continue
            lane.due.extend([started + number / rate for number in numbers])
            lane.transport.write(b"".join([requests[number % count] for number in numbers]))

    async def run(self) -> bool:
        """True when all was sent and answered. It sleeps between ticks, because the servers need the processors."""
        self.started = checked = perf_counter()
        while self.sent < self.total:
            self.send_due()
            if self.broken or (self.sent - self.answered > self.behind_max and not self.persists):
                return False
            if self.limit_ms and perf_counter() - checked > CHECK_SECONDS:
                checked = perf_counter()
                if self._has_missed_its_limit():
                    return False
            await asyncio.sleep(TICK_SECONDS)
        deadline = perf_counter() + DRAIN_SECONDS_MAX
        while self.answered < self.total and not (self.broken or self.persists) and perf_counter() < deadline:
            await asyncio.sleep(TICK_SECONDS)
        return self.answered == self.total

    def _has_missed_its_limit(self) -> bool:
        """Whether over 1% of all its requests have taken longer, however fast the rest would be."""
        in_time = sum(self.latencies.counts[: int(self.limit_ms * BUCKETS_PER_SECOND / 1000) + 1])
        return self.answered - in_time > self.total / 100


class _Lane(asyncio.Protocol):
    def __init__(self, load: Load) -> None:
        self.load = load
        self.due: deque[float] = deque()  # intended times of what is unanswered: answers come in the order of requests
        self.reader = hiredis.Reader()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        if self.load.persists:  # or megabytes would wait in the system, and seem to be taken
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)

    def connection_lost(self, _: Exception | None) -> None:
        self.load.broken = True

    def data_received(self, data: bytes) -> None:
        load, take_due, counts, gets = self.load, self.due.popleft, self.load.latencies.counts, self.reader.gets
        now = perf_counter()
        self.reader.feed(data)
        answered = 0
        while (answer := gets()) is not False:
            answered += 1
            due = take_due()
            counts[min(int((now - due) * BUCKETS_PER_SECOND), BUCKETS)] += 1
            if answer is None or isinstance(answer, Exception):
                load.failures += 1
                load.errors[str(answer).partition(" ")[0]] += 1
                load.first_failure = load.first_failure or str(answer or "a key that was written was not found")
                if answer is None and load.on_miss:
                    load.on_miss(round((due - load.started) * load.rate))
        load.answered += answered
        load.send_due()


async def drive(load: Load, ports: Sequence[int], lanes_per_node: int = LANES_PER_NODE) -> tuple[bool, float]:
    loop = asyncio.get_running_loop()
    try:
        for number in range(lanes_per_node * len(ports)):
            port = ports[number % len(ports)]
            load.lanes.append((await loop.create_connection(lambda: _Lane(load), "127.0.0.1", port))[1])
        gc.collect()
        gc.disable()
        finished = await load.run()
        return finished, perf_counter() - load.started
    finally:
        gc.enable()
        for lane in load.lanes:
            lane.transport.abort()


def watch(load: Load, ports: Sequence[int], look: Callable[[int], None], lanes_per_node: int = LANES_PER_NODE) -> None:
    """Runs a load, and calls `look` after each second of it, with the number of seconds."""

    async def both() -> None:
        driver = asyncio.ensure_future(drive(load, ports, lanes_per_node))
        while not (load.started or driver.done()):
            await asyncio.sleep(TICK_SECONDS)
        for second in range(1, round(load.total / load.rate) + 1):
            await asyncio.sleep(load.started + second - perf_counter())
            if load.sent < load.total and driver.done():
                await driver
                raise servers.BenchmarkError(f"a connection was closed, or the load fell behind, after {second} s")
            look(second)
        await driver

    uvloop.run(both())


def good_answers(load: Load, ports: Sequence[int], lanes_per_node: int) -> list[int]:
    """How many there were after each second of a load."""
    good: list[int] = []
    watch(load, ports, lambda _: good.append(load.answered - load.failures), lanes_per_node)
    return good


def best_rate(
    system: System, requests: Callable[[float], Requests], lanes_per_node: int = LANES_PER_NODE, seconds: int = 3
) -> float:
    """The most good answers a second, whatever their latency: doubles the offered rate until hardly more is served.

    `requests` makes those for a rate. Each rate is offered for so many `seconds`, of which the first third does not count.
    """
    best, rate = 0.0, FIRST_RATE / 2
    while True:
        load = Load(requests(rate), rate, seconds, persists=True)
        good = good_answers(load, system.ports, lanes_per_node)
        system.settle()  # The nodes still run what the closed connections have sent (R22), which would slow the next load.
        served = (good[-1] - good[seconds // 3 - 1]) / (seconds - seconds // 3)
        report.say(f"{rate:,.0f}/s offered, {served:,.0f}/s served")
        if not (served or best):
            raise servers.BenchmarkError(f"no request was served: {load.first_failure}")
        if served < PRECISION * best and rate > 2 * best:
            return max(best, served)
        best, rate = max(best, served), rate * 2


def reads_and_writes(keys: int, value_bytes: int) -> list[bytes]:
    rng, value = random.Random(1), b"x" * value_bytes
    return [
        generator.command(b"GET", generator.key_of(rng.randrange(keys)))
        if rng.random() < READ_SHARE
        else generator.command(b"SET", generator.key_of(rng.randrange(keys)), value)
        for _ in range(PREPARED)
    ]


class Bench:
    """Probes one system at one rate after another, and says what it finds."""

    def __init__(self, system: System, requests: list[bytes], say: report.Say) -> None:
        self.requests = requests
        self.system = system
        self.say = say
        self.probes: list[Probe] = []

    def probe(self, rate: float, seconds: float, limit_ms: float = 0.0, *, waits: bool = False) -> Probe:
        self.system.settle()
        load = Load(self.requests, rate, seconds, limit_ms=limit_ms, waits=waits)
        cpu_before = self.system.cpu_seconds()
        finished, took = uvloop.run(drive(load, self.system.ports))
        probe = Probe(
            offered=rate,
            seconds=seconds,
            achieved=load.answered / took,
            p50_ms=load.latencies.percentile_ms(50),
            p99_ms=load.latencies.percentile_ms(99),
            p999_ms=load.latencies.percentile_ms(99.9),
            sent_late_p99_ms=load.lateness.percentile_ms(99),
            cpu_cores=(self.system.cpu_seconds() - cpu_before) / took,
            failures=load.failures,
            first_failure=load.first_failure,
            lost=not finished,
        )
        self.say(
            f"{rate:,.0f}/s for {seconds:.0f} s: p50 {probe.p50_ms:.2f}, p99 {probe.p99_ms:.2f} ms"
            + (f", given up after {took:.0f} s" if probe.lost else "")
            + (f", {probe.failures} failures: {probe.first_failure}" if probe.failures else "")
        )
        self.probes.append(probe)
        at = load.sent % len(self.requests)  # or the next probe would find its keys in the caches
        self.requests = self.requests[at:] + self.requests[:at]
        return probe

    def highest(self, limit_ms: float, seconds: float, full_rate: float) -> Probe | None:
        """Returns the first of the falling rates that holds `limit_ms` for `seconds`, or None."""
        rate = full_rate
        while (rate := round(rate / STEP, -1)) >= RATE_MIN:
            if (probe := self.probe(rate, seconds, limit_ms)).holds(limit_ms):
                return probe
        return None
