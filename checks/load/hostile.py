"""A hostile hour: what clients see while others do their worst. Real nodes, one command, a table.

    python -m checks.load.hostile [--scenes hot,large] [--seconds 30] [--json FILE] [--markdown FILE] [--quick]

Each scene has a new cluster of three (`ringwise serve`), a crowd (checks.workloads.crowd), and a bystander: a process of
its own (checks.workloads.keys) that writes and reads values of 100 bytes under other keys, through every node.

    bystander ─ idle ─▶ crowd ─ `ringwise status` every few seconds ─▶ crowd ends ─▶ status, until all is well
                                                                                  └ everything read back through two nodes

Ends with 1 where something acknowledged is lost, where a client gets an error that is no stated refusal, or where the
bystander waits too long.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from threading import Event, Thread

import uvloop
from bench import members
from harness import report, servers
from harness.clients import client_of
from harness.ledger import Key, Ledger, Operation
from harness.trials import Parser, Trial

from checks.workloads.crowd import ANSWER_S, Crowd, Write, without_numbers
from checks.workloads.keys import ClientProcess

BYSTANDER_RATE = 150.0  # operations a second, over all nodes
IDLE_S = 5.0
STATUS_S = 5.0
CALM_S = 60.0  # until `status` has nothing to say any more
AGAIN_S = 3.0  # when all is over, some of the crowd write to another node, without any error
AGAIN_CLIENTS = 20
READABLE_S = 30.0  # how long a node may refuse reads at the end
EXPIRY_S = 540  # shorter than a clock is wrong, longer than a scene
MEBIBYTE = 1 << 20


@dataclass
class Site:
    """The cluster of one scene, and how large the scene is."""

    nodes: list[servers.Node]
    ledger: Ledger
    clients: int
    size: int

    @property
    def ports(self) -> list[int]:
        return [node.port for node in self.nodes]


class SkippedError(Exception):
    """This machine cannot play the scene; the message says why."""


Fault = Callable[[Site], AbstractContextManager[None]]


@dataclass(frozen=True)
class Scene:
    title: str
    clients: int
    works: Callable[[Site], list[Iterator[Write]]]
    size: int  # members, or values of each client
    size_quick: int
    value_bytes: int = 0
    one_node: bool = False  # the whole crowd talks to the first
    behind: tuple[str, ...] = ()  # the command that starts each node: `prlimit`, say
    disk_mb: int = 0  # n3 keeps its data on a file system of its own, which is so small
    fault: Fault | None = None  # while the bystander and the crowd are there
    passing_fault: Fault | None = None  # in the middle of the crowd's time
    attention: str = ""  # part of what `ringwise status` has to say meanwhile
    refusals: tuple[str, ...] = ()  # how texts begin that are stated for this case
    options: tuple[str, ...] = ()  # of `ringwise serve`
    pause_s: float = 0.0
    answer_s: float = ANSWER_S
    memory_mb_max: int = 0  # of a node; 0: any


def hot_collections(site: Site) -> list[Iterator[Write]]:
    """Each client changes members of its own in the same three collections."""
    size = site.size
    members.fill(site.ports[0], size)
    initial: tuple[tuple[str, str, Callable[[int], str]], ...] = (
        ("HMGET", f"hash:{size}", lambda _: "a value of some length"),
        ("SMISMEMBER", f"set:{size}", lambda _: "1"),
        ("ZMSCORE", f"sorted:{size}", str),
    )
    names = [(members.NAME % number).decode() for number in range(size)]
    for reader, key, value in initial:
        site.ledger.members[reader, key] = {name: Key(acknowledged=value(i)) for i, name in enumerate(names)}
    fields, present, scores = site.ledger.members.values()

    def work(client: int) -> Iterator[Write]:
        chance, own = random.Random(client), names[client :: site.clients]
        for number in count():
            name = chance.choice(own)
            member, value = name.encode(), f"{client * 1_000_000 + number}"
            yield Write((b"HSET", b"hash:%d" % size, member, value.encode()), fields[name], value)
            # A change of unknown outcome may outlive a later one that has not seen it: such a member is left alone.
            if not scores[name].unknown:
                if number % 2:
                    yield Write((b"ZADD", b"sorted:%d" % size, value.encode(), member), scores[name], value)
                else:
                    more = str(int(scores[name].acknowledged or 0) + 1)
                    yield Write((b"ZINCRBY", b"sorted:%d" % size, b"1", member), scores[name], more)
            if not present[name].unknown:
                verb, then = (b"SREM", None) if present[name].acknowledged else (b"SADD", "1")
                yield Write((verb, b"set:%d" % size, member), present[name], then)

    return [work(client) for client in range(site.clients)]


def values(site: Site) -> list[Iterator[Write]]:
    """Each client writes keys of its own, again and again; every other one lives for a while."""

    def work(client: int) -> Iterator[Write]:
        for number in count():
            key, value = f"{client}:{number % site.size}", f"{client}.{number}."
            padded = value.ljust(site.ledger.value_bytes, "x").encode()
            expiry = (b"EX", b"%d" % EXPIRY_S) if number % 2 else ()
            yield Write((b"SET", key.encode(), padded, *expiry), site.ledger.key(key), value)

    return [work(client) for client in range(site.clients)]


def small_disk(stack: ExitStack, directory: Path, megabytes: int) -> Path:
    """A file system of its own; raises SkippedError where none can be mounted."""
    directory.mkdir()
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", str(directory)],
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode:
        raise SkippedError(f"no file system can be mounted here: {done.stderr.strip()}")
    stack.callback(subprocess.run, ["umount", str(directory)], check=True)
    return directory


@contextmanager
def full_disk(site: Site) -> Iterator[None]:
    """A file of ours takes all the room beside n3's data, and what the node frees, too."""
    filler, over = site.nodes[2].data.parent / "filler", Event()

    def fill() -> None:
        with filler.open("ab", buffering=0) as file:
            while not over.wait(0.05):
                with suppress(OSError):
                    while True:
                        file.write(bytes(65536))
                with suppress(OSError):
                    while True:
                        file.write(bytes(512))

    thread = Thread(target=fill)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
        filler.unlink()


def set_clock(site: Site, seconds: int) -> Path:
    """How far ahead n3's wall clock is from now on: libfaketime reads it from a file."""
    clock = site.nodes[2].log.with_name("clock")
    clock.write_text(f"{seconds:+d}s\n")
    return clock


def wrong_clock(seconds: int) -> Fault:
    """The last node starts with a wall clock that is so far ahead; its other clocks run as they should."""

    @contextmanager
    def fault(site: Site) -> Iterator[None]:
        library = servers.faketime_library()
        if library is None:
            raise SkippedError("libfaketime is not installed: scripts/debian-packages libfaketime")
        clock = set_clock(site, seconds)
        settings = f"LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE={clock} FAKETIME_CACHE_DURATION=1"
        restart(site, ("env", *settings.split(), "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"))
        yield
        restart(site, ())

    def restart(site: Site, behind: tuple[str, ...]) -> None:
        site.nodes[2].stop()
        site.nodes[2].start(behind)
        servers.until(site.nodes[2].answers, "n3 answers")

    return fault


def turned_clock(seconds: int) -> Fault:
    """Somebody turns the clock of the running node, and back."""

    @contextmanager
    def fault(site: Site) -> Iterator[None]:
        set_clock(site, seconds)
        yield
        set_clock(site, 0)

    return fault


SMALL_VALUES = Scene("", 30, values, size=50, size_quick=5, value_bytes=1_000, pause_s=0.02)


def clock_scene(title: str, fault: Fault, passing_fault: Fault | None = None) -> Scene:
    return replace(
        SMALL_VALUES, title=title, fault=fault, passing_fault=passing_fault, refusals=("CLOCKSKEW ",), attention="clock"
    )


SCENES = {
    "hot": Scene("hot collections", 50, hot_collections, size=100_000, size_quick=5_000),
    "large": Scene(
        "values of 16 MiB",
        20,
        values,
        size=3,
        size_quick=1,
        value_bytes=16 * MEBIBYTE,
        options=("--memtable-mb", "128", "--cache-mb", "128"),
        answer_s=60.0,  # each waits for the nineteen others
        memory_mb_max=1_200,  # two memtables, the cache, a request of each client, and the copies of one on its way
        one_node=True,
        refusals=("OOM ", "TRYAGAIN "),
    ),
    "connections": replace(
        SMALL_VALUES,
        title="400 clients, 256 files",
        clients=400,
        pause_s=0.2,
        one_node=True,
        behind=("prlimit", "--nofile=256:256"),
        options=("--memtable-mb", "4"),
        refusals=("ERR max number of clients reached",),
    ),
    "disk": replace(
        SMALL_VALUES,
        title="a disk fills, is freed",
        disk_mb=512,
        passing_fault=full_disk,
        options=("--memtable-mb", "4"),
        refusals=("READONLYNODE ",),
        attention="disk",
    ),
    "ahead": clock_scene("a node starts 10 min ahead", wrong_clock(600)),
    "behind": clock_scene("a node starts 10 min behind", wrong_clock(-600)),
    "forward": clock_scene("a clock jumps 10 min ahead", wrong_clock(0), turned_clock(600)),
    "back": clock_scene("a clock jumps 10 min back", wrong_clock(0), turned_clock(-600)),
}


@dataclass
class Status:
    """What `ringwise status` said, and when."""

    seconds: float
    code: int
    attention: list[str]


@dataclass
class Result:
    scene: str
    title: str
    seconds: float = 0.0
    acknowledged: int = 0
    slowest_s: float = 0.0  # answer to the crowd
    others_share: float | None = None  # of the processors, taken by strangers; None if a node has ended
    refusals: dict[str, int] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)
    bystander: int = 0  # operations
    bystander_errors: dict[str, int] = field(default_factory=dict)  # by node and code
    bystander_texts: list[str] = field(default_factory=list)
    idle_ms: float = 0.0  # the slowest answer before the crowd came
    slowest_ms: float = 0.0  # and while it was there
    slowest_by_node_ms: dict[str, int] = field(default_factory=dict)
    memory_mb: int = 0  # the most that a node has used by then
    kept: int = 0  # keys and members whose last write was acknowledged
    lost: list[str] = field(default_factory=list)
    during: list[Status] = field(default_factory=list)
    after: Status | None = None
    errors_afterwards: dict[str, int] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    skipped: str = ""


def status(port: int, since_s: float) -> Status:
    command = [servers.RINGWISE, "status", "--port", str(port), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    told = json.loads(done.stdout)["attention"] if done.returncode in (0, 3) else [done.stderr.strip()[-300:]]
    return Status(round(time.monotonic() - since_s, 1), done.returncode, told)


class Play:
    """One scene, from a new cluster to its figures."""

    def __init__(self, trial: Trial, name: str, seconds: float, slowest_max_ms: float) -> None:
        self.scene = SCENES[name]
        self.result = Result(name, self.scene.title, failures=trial.failures)
        self._trial, self._seconds, self._slowest_max_ms = trial, seconds, slowest_max_ms

    def run(self, quick: bool) -> Result:
        trial, scene = self._trial, self.scene
        try:
            data = {2: small_disk(trial, trial.directory / "disk", scene.disk_mb) / "n3"} if scene.disk_mb else {}
            nodes = servers.serve(trial, trial.directory, *scene.options, behind=scene.behind, data=data)
            size = scene.size_quick if quick else scene.size
            self._go(Site(nodes, Ledger(value_bytes=scene.value_bytes), scene.clients, size))
        except SkippedError as error:
            self.result.skipped = str(error)
        return self.result

    def _go(self, site: Site) -> None:
        scene = self.scene
        report.say("  preparing")
        works = scene.works(site)
        crowd = Crowd(site.ports[: 1 if scene.one_node else None], works, scene.pause_s, scene.answer_s)
        with scene.fault(site) if scene.fault else nullcontext():
            system = servers.running("ringwise", "Ringwise", site.ports)
            system.settle()
            others_s, start_s = system.others_cpu_seconds(), time.monotonic()
            bystander = ClientProcess("bystander", site.ports, BYSTANDER_RATE)
            self._trial.callback(bystander.abandon)
            servers.until(lambda: bystander.answered() > 0, "the bystander gets answers")
            idle_s = time.monotonic()
            time.sleep(min(IDLE_S, self._seconds))
            report.say("  the crowd comes")
            began_s = time.monotonic()
            uvloop.run(self._crowded(crowd, site, began_s))
            ended_s = time.monotonic()
            seen = bystander.stop()
            with suppress(OSError):
                spent_s = system.others_cpu_seconds() - others_s
                self.result.others_share = max(0.0, spent_s / (time.monotonic() - start_s) / (os.cpu_count() or 1))
        self._tell(site, crowd, seen, (idle_s, began_s, ended_s))
        self._afterwards(site, works)
        self._judge()

    async def _crowded(self, crowd: Crowd, site: Site, began_s: float) -> None:
        """The crowd's time, with a look at `ringwise status` now and then."""
        gc.collect()
        gc.disable()  # a collection over all the notes would be charged to the nodes
        start = asyncio.get_running_loop().create_task
        load, fault = start(asyncio.to_thread(crowd.run, self._seconds)), start(self._pass(site, began_s))
        try:
            while not load.done():
                await asyncio.wait({load}, timeout=min(STATUS_S, self._seconds / 4))
                if not load.done():
                    self.result.during.append(await asyncio.to_thread(status, site.ports[1], began_s))
            await load
            await fault
        finally:
            gc.enable()

    async def _pass(self, site: Site, began_s: float) -> None:
        """The fault that comes and goes while the crowd is there; `ringwise status` is asked before it goes."""
        if self.scene.passing_fault:
            fault = self.scene.passing_fault(site)
            await asyncio.sleep(self._seconds / 4)
            await asyncio.to_thread(fault.__enter__)
            await asyncio.sleep(self._seconds / 2)
            self.result.during.append(await asyncio.to_thread(status, site.ports[1], began_s))
            await asyncio.to_thread(fault.__exit__, None, None, None)

    def _tell(self, site: Site, crowd: Crowd, seen: Ledger, at_s: tuple[float, float, float]) -> None:
        result, refusals = self.result, self.scene.refusals
        idle_s, began_s, ended_s = at_s
        result.seconds = ended_s - began_s
        result.acknowledged, result.slowest_s = crowd.answered, crowd.slowest_s
        for text, times in crowd.errors.items():
            (result.refusals if any(map(text.startswith, refusals)) else result.errors)[text] = times
        names = {node.port: node.name for node in site.nodes}
        during = [each for each in seen.operations if each.overlaps(began_s, ended_s)]
        result.bystander = len(during)
        for each in during:
            stated = any(refusal.startswith(f"{each.error} ") for refusal in refusals if not refusal.startswith("ERR "))
            if each.error:
                where = result.refusals if stated else result.bystander_errors
                told = f"{each.error} to the bystander at {names[each.port]}"
                where[told] = where.get(told, 0) + 1
        result.bystander_texts = list(dict.fromkeys(without_numbers(text) for text in seen.errors))
        result.idle_ms = slowest_ms([each for each in seen.operations if idle_s <= each.began_s < began_s - 1])
        result.slowest_ms = slowest_ms(during)
        result.slowest_by_node_ms = {
            name: round(slowest_ms([each for each in during if each.port == port])) for port, name in names.items()
        }
        result.lost += seen.wrong
        result.memory_mb = max((peak_mb(node) for node in site.nodes if node.answers()), default=0)

    def _afterwards(self, site: Site, works: list[Iterator[Write]]) -> None:
        result = self.result
        for node in site.nodes:
            if (code := node.ended()) is not None:
                result.failures.append(f"{node.name} ended with code {code}: {node.log.read_text()[-500:]}")
                node.start()
                servers.until(node.answers, f"{node.name} is back")
        ended_s = time.monotonic()
        while True:
            result.after = status(site.ports[1], ended_s)
            if not result.after.code or time.monotonic() - ended_s > CALM_S:
                break
            time.sleep(0.5)
        report.say("  writing again, and reading back")
        again = Crowd([*site.ports[1:], site.ports[0]], works[:AGAIN_CLIENTS], self.scene.pause_s, self.scene.answer_s)
        again.run(min(AGAIN_S, self._seconds))
        result.errors_afterwards = dict(again.errors)
        result.kept = site.ledger.acknowledged()
        for port in site.ports[1:]:  # whichever node took a write, one of these is another
            with client_of(port) as client:
                result.lost += site.ledger.lost(client, patience_s=READABLE_S).values()

    def _judge(self) -> None:
        result, failures = self.result, self.result.failures
        self._trial.expect_none(result.lost, "reads do not show what was acknowledged")
        failures += [f"{times:,} times: {text}" for text, times in result.errors.items()]
        failures += [f"{times:,} times when all was over: {text}" for text, times in result.errors_afterwards.items()]
        if result.bystander_errors:
            failures.append(f"errors of the bystander: {result.bystander_errors}: {'; '.join(result.bystander_texts)}")
        if self._slowest_max_ms and result.slowest_ms > self._slowest_max_ms:
            slowest = ", ".join(f"{each:,} at {name}" for name, each in result.slowest_by_node_ms.items())
            failures.append(f"the bystander waited for more than {self._slowest_max_ms:g} ms: {slowest}")
        if 0 < self.scene.memory_mb_max < result.memory_mb:
            failures.append(f"a node has used {result.memory_mb:,} MiB of memory")
        said = [line for look in result.during for line in look.attention]
        if not any(self.scene.attention in line for line in said or [""]):
            failures.append(f"`ringwise status` said nothing about the {self.scene.attention}")
        if result.after is None or result.after.code:
            failures.append(f"`ringwise status` still needs attention {CALM_S:g} s later: {result.after}")


def peak_mb(node: servers.Node) -> int:
    with client_of(node.port) as client:
        return int(client.info("memory")["used_memory_peak"]) // MEBIBYTE


def slowest_ms(operations: Sequence[Operation]) -> float:
    return max((each.seconds * 1000 for each in operations), default=0.0)


HEADINGS = (
    "scene",
    "writes",
    "refused as stated",
    "other errors",
    "bystander: slowest ms idle",
    "in the crowd",
    "errors",
    "MiB of a node",
    "kept",
    "lost",
    "`status`",
    "after",
    "",
)


def rows(results: list[Result]) -> list[list[str]]:
    return [
        [
            result.title,
            f"{result.acknowledged:,}",
            f"{sum(result.refusals.values()):,}",
            f"{sum(result.errors.values()):,}",
            f"{result.idle_ms:,.0f}",
            f"{result.slowest_ms:,.0f}",
            f"{sum(result.bystander_errors.values()):,}",
            f"{result.memory_mb:,}",
            f"{result.kept:,}",
            f"{len(result.lost):,}",
            ", ".join(map(str, sorted({look.code for look in result.during}))),
            str(result.after.code) if result.after else "",
            "skipped" if result.skipped else "failed" if result.failures else "held",
        ]
        for result in results
    ]


def check(trial: Trial, scenes: list[str], seconds: float, quick: bool, slowest_max_ms: float) -> None:
    results = trial.figures["results"] = []
    for name in scenes:
        report.say(f"{SCENES[name].title}: a new cluster")
        with trial.part(name) as part:
            results.append(Play(part, name, seconds, slowest_max_ms).run(quick))
    trial.table("A hostile hour", HEADINGS, rows(results))
    for result in results:
        if result.skipped:
            trial.note(f"SKIPPED {result.title}: {result.skipped}")
        if result.others_share is not None:
            trial.note(f"{result.title}: others took {result.others_share:.0%} of the processors meanwhile")
        for line in dict.fromkeys(line for look in result.during for line in look.attention):
            trial.note(f"`status` during {result.title}: {line}")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--scenes", SCENES)
    parser.add_argument("--seconds", type=float, default=30.0, help="how long the crowd stays (default 30)")
    parser.add_argument("--quick", action="store_true", help="few members and values, to see that everything runs")
    parser.add_argument("--slowest-max-ms", type=float, default=250.0, help="for the bystander (default 250); 0: any")
    parser.run(check)
