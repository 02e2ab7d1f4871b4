"""The scenarios of `checks.load.overload` whose clients come from harness/impatient.py. Each case prints one line."""

import asyncio
import random
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import chain, count, cycle, product
from pathlib import Path

import uvloop
from harness import report
from harness.clients import call
from harness.dev_cluster import DevCluster
from harness.impatient import OK, Clients, Request, http, pipeline
from harness.network_disk import NetworkDisk
from harness.servers import RINGWISE
from harness.trials import Trial

from ringwise.admin.cluster_status import cluster_status
from ringwise.admin.node_client import CallError, Credentials, NodeClient

FEW_CLIENTS = 30  # What these get is the capacity.
PATIENCE_S = 30.0
RECOVERY_S_MAX = 3.0
SURGE_SHARE_MIN, PATIENT_SHARE_MIN = 0.7, 0.8
MEMTABLE_MB, CACHE_MB = 32, 128
MEMORY_MB_MAX = 150 + 2 * CACHE_MB + 5 * MEMTABLE_MB  # the formula of docs/operate/storage.md
SLOW_DISK_NOTICED_S = 6.0
RESETS, RESET_S = 10, 0.08

# The scripts have tabs, because spaces separate the words of a command.
_RELEASE = "if\tredis.call('get',KEYS[1])==ARGV[1]\tthen\treturn\tredis.call('del',KEYS[1])\tend\treturn\t0"
_COUNT = "redis.call('incr',KEYS[1]);return\tredis.call('incr',KEYS[2])"
_LONG = "for\ti=1,3e7\tdo\tend;return\tredis.call('incr',KEYS[1])"
# Each shape makes a request from a key and a serial number.
SHAPES: dict[str, Callable[[str, int], Request]] = {
    "plain": lambda key, n: [pipeline(f"SET {key} {n:0100}" if n % 2 else f"GET {key}")],
    "update": lambda key, _: [pipeline(f"INCR {key}")],
    "lock": lambda key, n: [pipeline(f"SET {key} {n} NX PX 1000"), pipeline(f"EVAL {_RELEASE} 1 {key} {n}")],
    "multi": lambda key, _: [pipeline("MULTI", f"INCR a{key}", f"INCR b{key}", "EXEC")],
    "watch": lambda key, n: [
        pipeline(f"WATCH a{key} b{key}", f"MGET a{key} b{key}"),
        pipeline("MULTI", f"SET a{key} {n}", f"SET b{key} {n}", "EXEC"),
    ],
    "script": lambda key, _: [pipeline(f"EVAL {_COUNT} 2 a{key} b{key}")],
    "pop": lambda key, n: [pipeline(f"RPUSH {key} {n}"), pipeline(f"BLPOP {key} 1" if n % 2 else f"LPOP {key}")],
    "scan": lambda _key, _: [pipeline("SELECT 1", "SCAN 0 COUNT 100")],
    "http": lambda key, n: [http("PUT", f"/api/v1/kv/{key}", f"{n:0100}")],
}


@dataclass(frozen=True)
class Options:
    """The fields are options of `checks.load.overload`."""

    clients: int = 1_000
    timeout_s: float = 1.0
    times: float = 2.5
    capacity_s: float = 2.0
    pause_s: float = 2.0
    surge_s: float = 10.0
    patient_s: float = 4.0
    wait_s: float = 10.0
    sync_s: float = 3.0
    disk_s: float = 12.0
    disk_rate: float = 5.0
    each_second: bool = False
    program: Path | str = RINGWISE


@dataclass
class Case:
    """One shape on one cluster. Each scenario returns the text of its figures, and adds what was wrong to `faults`."""

    cluster: DevCluster
    options: Options
    ports: list[int]
    requests: Iterator[Request]
    capacity: float = 0.0
    faults: list[str] = field(default_factory=list)
    has_collapsed: bool = False

    async def measure_capacity(self) -> None:
        async with self.clients(FEW_CLIENTS, PATIENCE_S) as clients:
            await clients.run(None, self.options.capacity_s / 2)
            self.capacity = max(1.0, (await clients.run(None, self.options.capacity_s)).rate)
            await clients.finish()
        self._expect_only_successes(clients, f"{FEW_CLIENTS} clients")

    async def pause(self) -> str:
        rate = self.capacity / 2
        async with self.clients(self.options.clients, self.options.timeout_s) as clients:
            before = await clients.run(rate, 1.0)
            for node in self.cluster.ports:
                self.cluster.pause(node)
            await clients.run(rate, self.options.pause_s)
            self.cluster.resume()
            return f"offered {before.sent / before.seconds:,.0f}/s, {await self._recover(clients, rate)}"

    async def surge(self) -> str:
        async with self.clients(self.options.clients, self.options.timeout_s) as clients, self._bystanders() as waits:
            surge = await clients.run(self.options.times * self.capacity, self.options.surge_s)
            recovery = await self._recover(clients, self.capacity / 5)
        offered, share = surge.sent / surge.seconds / self.capacity, surge.rate / self.capacity
        self.expect(share >= SURGE_SHARE_MIN, f"less than {SURGE_SHARE_MIN} of the capacity")
        return f"offered {offered:.2f}, served {share:.2f} ({_listed(surge.failures)}), {recovery}, {', '.join(waits)}"

    async def patient(self) -> str:
        async with self.clients(self.options.clients, PATIENCE_S) as clients, self._bystanders() as waits:
            await clients.run(None, 1.0)
            tally = await clients.run(None, self.options.patient_s)
            slowest_s = max(tally.durations_s + (await clients.finish()).durations_s, default=PATIENCE_S)
        share = tally.rate / self.capacity
        self.expect(share >= PATIENT_SHARE_MIN, f"less than {PATIENT_SHARE_MIN} of the capacity")
        self._expect_only_successes(clients, "clients")
        return f"served {share:.2f}, slowest {slowest_s:.1f} s, {', '.join(waits)}"

    async def replies(self) -> str:
        async with self.clients(50, PATIENCE_S) as clients:
            await clients.run(None, self.options.patient_s)
            await clients.finish()
        self._expect_only_successes(clients, "clients")
        return f"{clients.totals[OK]} pipelines"

    async def holders(self) -> str:
        """Half of the clients wait in a pop, and a twentieth run a long script again and again."""
        pops = ([pipeline(f"BLPOP empty:{number} 0")] for number in count())
        with Clients(self.ports, pops, self.options.clients // 2, float("inf")) as blocked:
            await blocked.run(None, 1.0)
            async with self.clients(self.options.clients // 20, 2 * PATIENCE_S) as clients, self._bystanders() as waits:
                with Clients(self.ports, cycle([SHAPES["script"]("short", 0)]), 10, PATIENCE_S) as others:
                    long, short = await asyncio.gather(
                        clients.run(None, self.options.surge_s), others.run(5, self.options.surge_s)
                    )
        slowest_s = max(short.durations_s, default=PATIENCE_S)
        self.expect(slowest_s < self.options.surge_s / 4, "a short script has waited for the long ones")
        self._expect_only_successes(others, "short scripts")
        return f"{long.outcomes[OK]} long scripts, a short one {slowest_s:.2f} s, {', '.join(waits)}"

    async def disk(self) -> str:
        rate = self.options.disk_rate
        async with self.clients(self.options.clients, PATIENCE_S) as clients:
            await clients.run(rate, SLOW_DISK_NOTICED_S)
            async with self.clients(self.options.clients, PATIENCE_S) as later:
                times_s = (await later.run(rate, self.options.disk_s)).durations_s
                times_s = sorted(times_s + (await later.finish()).durations_s) or [PATIENCE_S]
        slow = sum(each >= min(self.options.sync_s, self.options.timeout_s) for each in times_s)
        self.expect(not slow, f"{slow} of {len(times_s)} have waited for the slow disk")
        self._expect_only_successes(later, "clients")
        median, tenth, slowest = (times_s[int(share * (len(times_s) - 1))] * 1000 for share in (0.5, 0.9, 1))
        return f"at first {_listed(clients.totals)}; then p50 {median:,.0f}, p90 {tenth:,.0f}, max {slowest:,.0f} ms"

    async def links(self) -> str:
        """Transactions begin while their node has no link."""
        async with self.clients(self.options.clients, PATIENCE_S) as clients:
            for _ in range(RESETS):
                await clients.run(100, 0.5)
                await clients.finish()
                call(self.cluster.port, "RW.DEV", "PARTITION")
                await clients.run(100, RESET_S)
                call(self.cluster.port, "RW.DEV", "HEAL")
            await clients.finish()
        self._expect_only_successes(clients, "clients")
        with self.cluster.client(1) as client:
            self.expect(not (cut := client.info("everything")["transactions_in_parts"]), f"{cut} were cut")
        return f"{_listed(clients.totals)}, {cut} cut"

    @asynccontextmanager
    async def clients(self, connections: int, timeout_s: float) -> AsyncIterator[Clients]:
        """Each pool goes on with the requests where the one before has stopped."""
        with Clients(self.ports, self.requests, connections, timeout_s) as clients:
            printer = asyncio.create_task(_print_each_second(clients)) if self.options.each_second else None
            yield clients
            if printer:
                printer.cancel()

    async def _recover(self, clients: Clients, rate: float) -> str:
        before = clients.totals.copy()
        seconds = await clients.recovery_s(rate, self.options.wait_s)
        self.has_collapsed = seconds is None
        self.expect(seconds is not None and seconds <= RECOVERY_S_MAX, f"not back within {RECOVERY_S_MAX:.0f} s")
        return f"NOT BACK ({_listed(clients.totals - before)})" if seconds is None else f"back in {seconds:.1f} s"

    @asynccontextmanager
    async def _bystanders(self) -> AsyncIterator[list[str]]:
        """Others must be served during the block. Afterwards, the list has the longest wait of each."""
        ports, ended, waits = list(self.cluster.ports.values()), asyncio.Event(), list[str]()

        async def ask(name: str, ports: list[int], requests: list[Request]) -> str:
            with Clients(ports, cycle(requests), 100, self.options.timeout_s) as clients:
                times_s = (await clients.run(10, float("inf"), ended.is_set)).durations_s
                times_s += (await clients.finish()).durations_s
            self._expect_only_successes(clients, name)
            return f"{name} {max(times_s, default=self.options.timeout_s):.2f} s"

        async def status() -> str:
            await asyncio.sleep(2.0)  # The queues fill first.
            began_s = time.monotonic()
            try:
                found = await asyncio.to_thread(cluster_status, NodeClient("127.0.0.1", ports[0], Credentials()))
                self.expect(all(each.answers for each in found.members), "status: a member does not answer")
            except CallError as error:
                self.faults.append(f"status: {error}")
            return f"status {time.monotonic() - began_s:.2f} s"

        asking = asyncio.gather(
            ask("reader", ports, [[pipeline(f"GET other:{number}")] for number in range(101)]),
            ask("/health", [port + 1000 for port in ports], [[http("GET", "/health")]]),
            status(),
        )
        yield waits
        ended.set()
        waits += await asking

    def expect(self, is_true: bool, fault: str) -> None:
        if not is_true:
            self.faults.append(fault)

    def _expect_only_successes(self, clients: Clients, name: str) -> None:
        self.expect(clients.totals.keys() == {OK}, f"{name}: {_listed(clients.totals)}")


def start_cluster(trial: Trial, nodes: int, options: Options) -> DevCluster:
    settings = f"--memtable-mb={MEMTABLE_MB}", f"--cache-mb={CACHE_MB}"
    return DevCluster.of(trial, *settings, nodes=nodes, program=options.program)


def prepare(cluster: DevCluster, shape: str, keys: int, options: Options) -> Case:
    """Returns a case whose capacity is measured."""
    rng, names = random.Random(1), [f"{shape}:{keys}:{number}" for number in range(keys)]
    if shape == "scan":
        call(cluster.port, "FLUSHDB", db=1)
        for at in range(0, keys, 500):
            call(cluster.port, "MSET", *(word for name in names[at : at + 500] for word in (name, "v")), db=1)
    ports = [port + 1000 * (shape == "http") for port in cluster.ports.values()]
    requests = [SHAPES[shape](rng.choice(names), number) for number in range(max(5_000, 2 * keys))]
    case = Case(cluster, options, ports, cycle(requests))
    uvloop.run(case.measure_capacity())
    return case


def check_shapes(
    trial: Trial, nodes: int, shapes: Sequence[str], keys: Sequence[int], scenarios: Sequence[str], options: Options
) -> None:
    """Runs all combinations on one cluster, and replaces it only if it does not recover."""
    left = list(product(product(shapes, keys), scenarios))
    while left:
        with trial.part(f"{nodes}-nodes-{len(left)}") as part:
            cluster, case, prepared = start_cluster(part, nodes, options), None, None
            while left and not (case and case.has_collapsed):
                (shape, size), scenario = left.pop(0)
                if prepared != (shape, size):
                    case, prepared = prepare(cluster, shape, size, options), (shape, size)
                _run(trial, case, scenario, f"{nodes} nodes, {shape}, {size} keys, capacity {case.capacity:,.0f}/s")
            part.expect_clean_logs()


def check_large_replies(trial: Trial, nodes: int, options: Options) -> None:
    """All clients read the same values, and then each one its own, most of which are on the disk or at another node."""
    for sets in (1, 50):
        with trial.part(f"replies-{nodes}-{sets}") as part:
            cluster = start_cluster(part, nodes, options)
            keys = [[f"large:{number}:{at}" for at in range(20)] for number in range(sets)]
            for key in chain.from_iterable(keys):
                call(cluster.port, "SET", key, random.randbytes(500_000).hex())
            requests = cycle([[pipeline(*(f"GET {key}" for key in each))] for each in keys])
            title = f"{nodes} nodes, 50 clients with 20 GETs of 1 MB, {20 * sets} keys"
            _run(trial, Case(cluster, options, [cluster.port], requests), "replies", title)


def check_long_holders(trial: Trial, nodes: int, options: Options) -> None:
    with trial.part(f"holders-{nodes}") as part:
        cluster = start_cluster(part, nodes, options)
        requests = ([pipeline(f"EVAL {_LONG} 1 long:{number}")] for number in count())
        case = Case(cluster, options, list(cluster.ports.values()), requests)
        _run(trial, case, "holders", f"{nodes} nodes, blocked pops and long scripts")


def check_slow_disk(trial: Trial, options: Options) -> None:
    with trial.part("disk") as part:
        disk = NetworkDisk(part.directory)
        with disk.attached():
            cluster = start_cluster(part, 5, options)
        disk.set_sync_delay(cluster.pid(5), options.sync_s * 1000)
        part.callback(disk.set_sync_delay, 0, 0)
        requests = ([pipeline(f"SET lock:{number} v NX")] for number in count())
        case = Case(cluster, options, list(cluster.ports.values())[:4], requests)
        _run(trial, case, "disk", f"5 nodes, SET NX, one syncs in {options.sync_s} s")


def check_reset_links(trial: Trial, options: Options) -> None:
    with trial.part("links") as part:
        cluster = start_cluster(part, 5, options)
        requests = ([pipeline("MULTI", f"SET a{number} v", f"SET b{number} v", "EXEC")] for number in count())
        _run(trial, Case(cluster, options, [cluster.port], requests), "links", "5 nodes, MULTI, links reset for 80 ms")


def peak_mb(cluster: DevCluster) -> int:
    """Returns the most resident memory that a node has had since the last call."""
    peaks = []
    for pid in cluster.system.pids:
        peaks.append(int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) // 1024)
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    return max(peaks)


def _run(trial: Trial, case: Case, scenario: str, title: str) -> None:
    def deaths() -> int:
        return sum(log.read_text().count(" member_dead ") for log in case.cluster.data.glob("*.log"))

    deaths_before, began_s, used_s = deaths(), time.monotonic(), time.process_time()
    figures = uvloop.run(getattr(case, scenario)())
    share, memory_mb = (time.process_time() - used_s) / (time.monotonic() - began_s), peak_mb(case.cluster)
    case.expect(memory_mb <= MEMORY_MB_MAX, f"a node takes more than {MEMORY_MB_MAX} MiB")
    case.expect(deaths() == deaths_before, "gossip has declared a member dead")
    verdict, case.faults = "; ".join(case.faults), []
    line = f"{scenario:7} {title}: {figures}, {memory_mb} MiB, generator {share:.0%}"
    trial.note(f"FAIL {line} [{verdict}]" if verdict else f"ok   {line}")
    trial.expect(not verdict, f"{scenario}, {title}: {verdict}")


async def _print_each_second(clients: Clients) -> None:
    began_s, before = time.monotonic(), Counter[str]()
    for second in count(1):
        await asyncio.sleep(began_s + second - time.monotonic())
        report.say(f"{second:5} s: {_listed(clients.totals - before)}")
        before = clients.totals.copy()


def _listed(outcomes: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {outcome}" for outcome, count in outcomes.items()) or "none"
