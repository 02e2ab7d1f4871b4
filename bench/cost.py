"""What an operation costs in instructions, which noise cannot blur: `make cost`.

    client bytes ─▶ Session ─▶ n1 ─ frames ─▶ n2, n3 ─ frames ─▶ n1 ─▶ reply bytes      all nodes in one process, no sockets

valgrind's cachegrind counts the instructions of a whole process, and writes the count when that ends. So before and after the
operations of a row, the process forks a child that ends at once.

Hash seed, clocks and random numbers are fixed, so two runs differ by less than 1%.

The cluster has three nodes, unless the row says 12. There, n1 owns the keys, unless the row says otherwise. Keys
"on disk" are in an SSTable that the page cache has, and in no cache of records. A store updates its summaries (S9) by the
clock, so only the rows "+ summary" count that work. There, each write replaces a record that the summaries already have.

`bench/cost.toml` has the figures to compare with, and the Python that they hold for. A commit that makes an operation more than
3% dearer writes them anew (`--write`) and says what was bought with it. The table also compares with the figures that
this file had in the last release, so that many small steps do not go unnoticed.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.cluster.users import with_users
from ringwise.core.config import NodeConfig
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.node import Node
from ringwise.core.peers import window
from ringwise.core.peers.messages import Message, NodeId, decode
from ringwise.core.peers.scripts import digest_of
from ringwise.runtime import turn
from ringwise.runtime.memory import tune_garbage_collector
from ringwise.runtime.turn import Turn
from ringwise.server.access.rights import rights_of
from ringwise.server.commands.table import TABLE, forwarded_commands, part_commands
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.server.scripting.lua import interpreter, ticker
from ringwise.sim.engine import Medium, ModelEngine
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import lsm, page_cache
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store, StoreConfig
from ringwise.wire.frame import FrameReader

T = TypeVar("T")

FIGURES = Path(__file__).with_name("cost.toml")
RELEASE = "16d6f7f"  # the last one
DEARER_MAX = 1.03
PYTHON = "/usr/bin/python3"  # Debian's: optimised, and the same wherever it is installed
WARM_UP, ROUNDS = 40, 60  # turns of the node that the clients are connected to
CLIENTS = 16  # whose requests share a turn
KEYS = 2_000
MEMBERS = 100
LARGE = 12  # nodes
SLICE_TURNS = 5  # from one slice of the store's background work to the next
# A fixed window, as the library `limits` has it.
USER, RULES = b"team", (b"on", b"nopass", b"db=0", b"~*", b"+@all", b"-@dangerous")  # it has no patterns of keys
LIMITER = b"""local count = redis.call('incrby', KEYS[1], ARGV[2])
if count == tonumber(ARGV[2]) then redis.call('expire', KEYS[1], ARGV[1]) end
return count"""
TRANSFER = b"""if tonumber(redis.call('get', KEYS[1]) or 0) < -100 then return 0 end
redis.call('decr', KEYS[1])
return redis.call('incr', KEYS[2])"""


class Loop:
    """An event loop without time: it runs what was called for `soon`, when it is told to."""

    def __init__(self) -> None:
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()

    def call_soon(self, call: Callable[..., object], *arguments: Any) -> None:
        self._calls.append((call, arguments))

    def run(self) -> None:
        while self._calls:
            call, arguments = self._calls.popleft()
            call(*arguments)


class Inline:
    """A worker that works at once: there are no threads, whose order would differ from run to run."""

    def submit(self, work: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        done(work())


class Link:
    """One end of a connection between two nodes."""

    def __init__(self, machine: Machine, peer: NodeId) -> None:
        self.peer = peer
        self.outbox: list[bytes] = []
        self.other: Link
        self._machine = machine
        self._reader: FrameReader[Message] = FrameReader(decode)

    def flush(self) -> bool:
        frames, self.outbox = self.outbox, []
        if frames:
            self.other._machine.inbox.append((self.other, b"".join(frames)))
        return True

    def connected(self) -> bool:
        return True

    def ready(self) -> bool:
        return True

    def receive(self, data: bytes) -> None:
        messages = self._reader.feed(data)
        self._machine.turn.enter()
        for message in messages:
            self._machine.node.receive(self, message)


class Machine:
    """A node and its store, with what the runtime has around them but sockets and timers."""

    def __init__(self, member: Member, document: Document, directory: Path, on_disk: bool = False) -> None:
        config, rng = NodeConfig(), random.Random(member.name)
        topology = Topology()
        topology.install(document)
        disk, engine = OsDisk(directory), Engines(directory) if on_disk else ModelEngine(Medium())
        self.store = Store(disk, engine, Inline(), StoreConfig(cache_bytes=1) if on_disk else None, lambda: 0.0)
        self.node = Node(
            member,
            topology,
            None,
            self.store,
            DotSource(member.id, b"inc" + member.id[:1]),
            HybridClock(config.max_clock_offset_ms),
            lambda _: None,
            config,
            rng,
            0,
            commands=forwarded_commands,
            part_commands=part_commands,
        )
        self.loop, self._synced_log = Loop(), self.node._shared.synced_log
        self.turn = Turn(self.loop, self.node, self.store, lambda: None, _fail)  # type: ignore[arg-type]
        self.inbox: list[tuple[Link, bytes]] = []

    def work(self) -> bool:
        """A turn of what other nodes have sent; False where that is nothing."""
        inbox, self.inbox = self.inbox, []
        for link, data in inbox:
            link.receive(data)
        self.loop.run()
        while self._synced_log.has_work:
            self.turn.enter()  # as the end of a sync does
            self.loop.run()
        self.node.liveness.datagrams.clear()
        return bool(inbox)

    def slice(self) -> None:
        """What the store does beside the requests, as far as they are its cause. Timers do not run: what they start is not paid
        by the operation, and comes when it comes."""
        self.turn.enter()
        self.store.background(1.0)

    def flush(self) -> None:
        self.store.checkpoint(lambda: None, lambda error: error and _fail(error))
        while any(map(any, self.store.layers())):
            self.slice()


def _fail(error: BaseException) -> None:
    raise error


class Cluster:
    """Some machines, and clients that are connected to the first."""

    def __init__(
        self, directory: Path, size: int = 3, on_disk: bool = False, summarizes: bool = False, has_user: bool = False
    ) -> None:
        self._summarizes = summarizes
        document: Document | None = None
        members = [Member(f"n{i}", bytes([i]) * 6, f"127.0.0.{i}", 9000, 7000, 8000) for i in range(1, size + 1)]
        for member in members:
            document = join(document, member) if document is not None else first_document(b"c" * 16, member)
        assert document is not None
        formed = form(document)
        formed = with_users(formed, {USER: RULES}) if formed is not None and has_user else formed
        assert formed is not None
        self.machines = [Machine(member, formed, directory / member.name, on_disk) for member in members]
        for machine in self.machines:
            machine.turn.enter()
            for peer in self.machines:
                if peer is not machine:
                    ours, theirs = Link(machine, peer.node.id), Link(peer, machine.node.id)
                    ours.other, theirs.other = theirs, ours
                    machine.node.link_up(ours)
            while not machine.node.hints.ready:  # until then, the changes of large collections are only offered
                machine.node.hints.tick()
        self.replies: list[bytes] = []
        clients = Clients()
        first = self.machines[0]
        self.sessions = [
            Session(
                first.node,
                TABLE,
                self.replies.append,
                lambda: None,
                later=first.loop.call_soon,
                pause_reading=lambda: None,
                resume_reading=lambda: None,
                clients=clients,
            )
            for _ in range(CLIENTS)
        ]
        if rights := rights_of(formed, USER):
            for session in self.sessions:
                session.authenticate(rights)
        self.settle()

    def settle(self) -> None:
        while sum(machine.work() for machine in self.machines):
            pass

    def keys(self, kind: str, owned: bool = True) -> list[str]:
        """Keys of which the first machine has a copy, or none."""
        node = self.machines[0].node
        names = (f"{kind}:{number:012}" for number in count())
        chosen = (name for name in names if (node.id in node.topology.serving[slot_of(name.encode())]) == owned)
        return list(islice(chosen, KEYS))

    def serve(self, requests: list[bytes], number: int) -> None:
        """One request of each client, from its bytes to its reply."""
        if number % SLICE_TURNS == 0:
            for machine in self.machines:
                machine.slice()
                if self._summarizes:
                    machine.store.settle(KEYS)
        first = self.machines[0]
        first.turn.enter_clients()  # once for all sockets that are ready, as in runtime/server.py
        for session, request in zip(self.sessions, requests, strict=True):
            first.turn.enter()
            session.receive(request)
        self.settle()


def encoded(*arguments: bytes | str | int) -> bytes:
    """A request as clients send it."""
    parts = [part if isinstance(part, bytes) else str(part).encode() for part in arguments]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts)


class Case(NamedTuple):
    """A row. Its functions get a key, and the random numbers."""

    keys: str  # their prefix
    request: Callable[[str, random.Random], bytes]
    before: Callable[[str, random.Random], bytes] | None = None  # runs first for each request, and is not counted
    operations: int = 1  # in a request
    nodes: int = 3
    owned: bool = True
    on_disk: bool = False  # what `before` has written
    summarizes: bool = False
    has_user: bool = False


def cases(only: Collection[str] = ()) -> dict[str, Case]:
    value = b"v" * 100

    def command(name: str, *rest: bytes | str | int) -> Callable[[str, random.Random], bytes]:
        return lambda key, _: encoded(name, key, *rest)

    def pipeline(_: str, chance: random.Random) -> bytes:
        def key(kind: str) -> str:
            return f"{kind}:{chance.randrange(KEYS):012}"

        return b"".join([encoded("GET", key("key")) + encoded("SET", key("new"), value) for _ in range(8)])

    def member(chance: random.Random) -> str:
        return f"member:{chance.randrange(MEMBERS)}"

    def linearizable(key: str) -> bytes:
        return encoded("RW.AT", "linearizable", "SET", key, value)

    def limit(name: str, script: bytes) -> Callable[[str, random.Random], bytes]:
        return lambda key, _: encoded(name, script, 1, key, 600, 1)

    def transfer(key: str, _: random.Random) -> bytes:
        return encoded("MULTI") + encoded("DECR", f"{{{key}}}n") + encoded("INCR", f"{{{key}}}m") + encoded("EXEC")

    def set_bit(name: str, size: int) -> Case:
        """Each client has a string of its own."""

        def own(key: str) -> str:
            return f"{name}:{int(key[-4:]) % CLIENTS}"

        return Case(
            name,
            lambda key, chance: encoded("SETBIT", own(key), chance.randrange(8 * size), chance.randrange(2)),
            before=lambda key, _: encoded("SETBIT", own(key), 8 * size - 1, 1),
        )

    put, put_expiring, get = command("SET", value), command("SET", value, "EX", 600), command("GET")
    every = {
        "SET": Case("key", put),
        "GET": Case("key", get),
        "INCR": Case("counter", command("INCR")),
        "HSET": Case("hash", lambda key, chance: encoded("HSET", key[:-1], member(chance), value)),
        "ZADD": Case("board", lambda key, chance: encoded("ZADD", key[:-1], chance.randrange(1000), member(chance))),
        "pipeline of 16": Case("key", pipeline, operations=16),
        "linearizable": Case("lock", lambda _, chance: linearizable(f"lock:{chance.randrange(KEYS // 10)}")),
        "first of a key": Case("new", lambda _, chance: linearizable(f"new:{chance.getrandbits(64)}")),
        "SET EX": Case("ttl", put_expiring),
        "GET, expiring": Case("ttl", get),
        "SADD": Case("set", lambda key, chance: encoded("SADD", key[:-1], member(chance))),
        "HSET, large": Case("large", lambda key, chance: encoded("HSET", key[:-2], member(chance), 4 * value)),
        "EXPIRE": Case("aging", command("EXPIRE", 600), before=put),
        "DEL": Case("gone", command("DEL"), before=put),
        "RPUSH": Case("list", lambda key, _: encoded("RPUSH", key[:-1], value)),
        "XADD": Case("log", lambda key, _: encoded("XADD", key[:-1], "*", "f", value)),
        "LPOP": Case("queue", command("LPOP"), before=command("RPUSH", *[value] * 6)),
        "script": Case("limit", limit("EVALSHA", digest_of(LIMITER)), before=limit("EVAL", LIMITER)),
        "INCR, hash tag": Case("tagged", lambda key, _: encoded("INCR", f"{{{key}}}n")),
        "SET NX": Case(
            "taken", lambda _, chance: encoded("SET", f"taken:{chance.getrandbits(64)}", value, "NX", "EX", 600)
        ),
        "MULTI, hash tag": Case("tagged", transfer),
        "transfer, hash tag": Case("bank", lambda key, _: encoded("EVAL", TRANSFER, 2, f"{{{key}}}n", f"{{{key}}}m")),
        "transfer, 2 groups": Case("bank", lambda key, _: encoded("EVAL", TRANSFER, 2, f"{key}:n", f"{key}:m")),
        "MGET, hash tag": Case("tagged", lambda key, _: encoded("MGET", f"{{{key}}}n", f"{{{key}}}m")),
        "SETBIT": set_bit("bits", 100),
        "SETBIT, 1 MB": set_bit("bitmap", 1_000_000),
        "SET, 12 nodes": Case("key", put, nodes=LARGE),
        "GET, 12 nodes": Case("key", get, nodes=LARGE),
        "INCR, 12 nodes": Case("counter", command("INCR"), nodes=LARGE),
        "LPOP, forwarded": Case("queue", command("LPOP"), command("RPUSH", *[value] * 6), nodes=LARGE, owned=False),
        "BLPOP, receipt": Case("queue", command("BLPOP", 1), command("RPUSH", *[value] * 6), nodes=LARGE, owned=False),
        "SET, forwarded": Case("key", put, nodes=LARGE, owned=False),
        "GET, no copy": Case("key", get, nodes=LARGE, owned=False),
        "SET + summary": Case("key", put, before=put, summarizes=True),
        "SET EX + summary": Case("ttl", put_expiring, before=put_expiring, summarizes=True),
        "SET, a user": Case("key", put, has_user=True),
        "GET, a user": Case("key", get, has_user=True),
        # Last, because the threads of RocksDB would count in later rows.
        "GET, on disk": Case("read", get, before=put, on_disk=True),
        "SET, on disk": Case("written", put, before=put, on_disk=True),
        "absent, on disk": Case("some", lambda key, _: encoded("GET", key + "?"), before=put, on_disk=True),
    }
    return {name: case for name, case in every.items() if not only or name in only}


def stop_clocks() -> None:
    """Time passes only by being read. Otherwise a node would take the slowness of valgrind for a pause of its own."""
    # Of both clocks. If they drifted apart, the nodes would compare their times in the middle of some row.
    reads = count()
    turn._clock = map((5e-6).__mul__, map((200_000_000).__add__, reads)).__next__
    time.time_ns = map((1_800_000_000 * 10**9).__add__, map((5_000).__mul__, reads)).__next__
    window.PAUSE_TICKS = 0  # no tick would end the pause of a huge frame
    lsm.perf_counter = page_cache.perf_counter = float  # type: ignore[attr-defined]
    page_cache._faults, page_cache.WARM_READS = int, 1
    lsm._options = partial(_without_timers, lsm._options)
    interpreter.thread_time, ticker.TICK_S = count(0.0, 1e-5).__next__, 3600.0  # type: ignore[attr-defined]


def _without_timers(make_options: Callable[..., Any], *arguments: Any) -> Any:
    """RocksDB would write its statistics by the real clock."""
    options = make_options(*arguments)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def write_count() -> None:
    """Forks a child, for which cachegrind writes the count so far. Prints the child's id, which names that file."""
    if (child := os.fork()) == 0:
        os._exit(0)
    os.waitpid(child, 0)
    print(child)


def run_inside(only: Collection[str], mark: Callable[[], object] = write_count) -> None:
    """Under cachegrind: every case, with a `mark` before and after what is to be counted."""
    stop_clocks()
    with tempfile.TemporaryDirectory() as directory:
        clusters: dict[tuple[int, bool, bool, bool], Cluster] = {}
        for case in cases(only).values():
            kind = case.nodes, case.on_disk, case.summarizes, case.has_user
            if kind not in clusters:
                clusters[kind] = Cluster(Path(directory) / str(len(clusters)), *kind)
                tune_garbage_collector()
            _run_case(clusters[kind], case, mark)


def _run_case(cluster: Cluster, case: Case, mark: Callable[[], object]) -> None:
    chance, keys = random.Random(1), cluster.keys(case.keys, case.owned)
    if case.before is not None:  # each key is used once, so that the request finds what `before` has left
        drawn = iter(keys).__next__
        for number in range(WARM_UP + ROUNDS):
            cluster.serve([case.before(key, chance) for key in keys[number * CLIENTS :][:CLIENTS]], number)
        for machine in cluster.machines if case.on_disk else ():
            machine.flush()
    else:
        drawn = partial(chance.choice, keys)
    rounds = [[case.request(drawn(), chance) for _ in range(CLIENTS)] for _ in range(WARM_UP + ROUNDS)]
    cluster.replies.clear()
    for number, requests in enumerate(rounds):
        if number == WARM_UP:
            mark()
        cluster.serve(requests, number)
    mark()
    lines = b"".join(cluster.replies).split(b"\r\n")
    refused = [line for line in lines if line.startswith(b"-")]
    if refused or len(lines) <= case.operations * CLIENTS * len(rounds):
        raise SystemExit(f"{len(lines)} lines of replies, with these errors: {refused[:3]}")


def measure(only: Collection[str] = (), python: str = PYTHON) -> dict[str, int]:
    """Instructions of an operation, by case, on all nodes together."""
    with tempfile.TemporaryDirectory() as directory:
        valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={directory}/%p"]
        paths = [path for path in sys.path if path]
        environment = {"PATH": os.defpath, "PYTHONPATH": os.pathsep.join(paths), "PYTHONHASHSEED": "0"}
        # Compiles the modules of a fresh clone, which would take many times as long under valgrind.
        subprocess.run([python, __file__, "--inside", "GET"], env=environment, stdout=subprocess.DEVNULL, check=True)
        done = subprocess.run(
            [*valgrind, python, __file__, "--inside", *only],
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            raise SystemExit(f"valgrind ended with {done.returncode}:\n{done.stderr[-3000:]}")
        counts = [_count(Path(directory, child)) for child in done.stdout.split()]
    return {
        name: round((after - before) / ROUNDS / CLIENTS / case.operations)
        for (name, case), before, after in zip(cases(only).items(), counts[::2], counts[1::2], strict=True)
    }


def _count(file: Path) -> int:
    found = re.search(r"^summary: (\d+)", file.read_text(), re.MULTILINE)
    assert found is not None, "cachegrind writes a total at the end of each file"
    return int(found[1])


def python_version(python: str) -> str:
    """Of an interpreter: the figures hold for one alone."""
    return subprocess.run([python, "--version"], capture_output=True, text=True, check=True).stdout.split()[1]


def released_figures(version: str) -> dict[str, int]:
    """Those of the last release. Empty if they are of another Python, or if this clone lacks the release."""
    command = ["git", "show", f"{RELEASE}:bench/{FIGURES.name}"]
    shown = subprocess.run(command, cwd=FIGURES.parent, capture_output=True, text=True, check=False)
    kept = tomllib.loads(shown.stdout)
    return kept["instructions"] if kept.get("python") == version else {}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("only", nargs="*", help="these operations alone")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--python", default=PYTHON)
    parser.add_argument("--write", action="store_true", help=f"put the figures into {FIGURES.name}")
    options = parser.parse_args()
    if options.inside:
        run_inside(options.only)
        return 0
    for needed in ("valgrind", options.python):
        if shutil.which(needed) is None:
            raise SystemExit(f"{needed} is missing; on Debian and Ubuntu: apt-get install valgrind python3")
    version = python_version(options.python)
    kept = tomllib.loads(FIGURES.read_text())
    known = kept["instructions"] if kept["python"] == version else {}
    if not known:
        print(f"The figures to compare with are of Python {kept['python']}; this is {version}.")
    released = released_figures(version)
    found = measure(options.only, options.python)
    print(f"{'instructions':<16}{'now':>10}{'before':>10}{'release':>18}")
    dearer = []
    for name, now in found.items():
        before = known.get(name, now)
        figures = [before, released[name]] if name in released else [before]
        print(f"{name:<16}{now:>10,}" + "".join(f"{each:>10,}{now / each - 1:>+8.1%}" for each in figures))
        if now > before * DEARER_MAX:
            dearer.append(name)
    if options.write:
        lines = [f'"{name}" = {figure}' for name, figure in (known | found).items()]
        FIGURES.write_text("\n".join([f'python = "{version}"', "", "[instructions]", *lines]) + "\n")
        return 0
    if dearer:
        print(
            f"More than 3% dearer: {', '.join(dearer)}. If that is worth it, `--write` the figures and say in the commit why."
        )
    return 1 if dearer else 0


if __name__ == "__main__":
    sys.exit(main())
