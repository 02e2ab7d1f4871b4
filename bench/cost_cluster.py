"""The cluster of sim/lockstep.py with all that a request passes in a real node but sockets and threads.

    client bytes ─▶ Session ─▶ n1 ─ frames ─▶ n2, n3 ─ frames ─▶ n1 ─▶ reply bytes

Nodes have real stores, and the runtime begins and ends their turns. This file also has to run on the source of the last release.
"""

from __future__ import annotations

import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from sim.engine import Medium, ModelEngine
from sim.link import MemoryLink
from sim.lockstep import LockstepCluster

from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.window import Window
from ringwise.runtime import turn
from ringwise.runtime.turn import Turn
from ringwise.server.commands.table import TABLE
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.server.scripting.lua import interpreter, ticker
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import lsm, page_cache
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store, StoreConfig

STEPS_MAX = 1_000  # of a start or a flush


class Loop:
    """The event loop and the worker of a node. It has no threads, whose order would differ from run to run."""

    turn: Turn

    def __init__(self) -> None:
        self._calls: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._timers: dict[object, Callable[[], None]] = {}

    def call_soon(self, call: Callable[..., object], *arguments: Any) -> None:
        self._calls.append((call, arguments))

    def call_later(self, _delay_s: float, call: Callable[[], None]) -> SimpleNamespace:
        self._timers[key := object()] = call
        return SimpleNamespace(cancel=partial(self._timers.pop, key, None))

    def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.call_soon(self._finish, done, work())

    def _finish(self, done: Callable[[Any], None], result: object) -> None:
        self.turn.enter()
        done(result)

    def run(self) -> None:
        while self._calls:
            call, arguments = self._calls.popleft()
            call(*arguments)

    def run_timer(self) -> None:
        """Runs the oldest one, whenever it is due."""
        self._timers.pop(next(iter(self._timers)))()


class Cluster(LockstepCluster[Store]):
    """Its timers run only during the start: what they do later is not the cost of a request."""

    def __init__(self, directory: Path, document: Document, on_disk: bool = False) -> None:
        self._directory, self._on_disk = directory, on_disk
        self._loops: dict[NodeId, Loop] = defaultdict(Loop)
        self.replies: list[bytes] = []
        super().__init__(document)
        for node in self.nodes:
            loader = getattr(node.hints, "loader", node.hints)  # In 0.9.0, the hints load themselves.
            loader._load_step = SLOTS  # saves hundreds of turns
        # Until then, the changes of large collections are only offered.
        _repeat(self._run_timers, until=lambda: all(node.hints.ready for node in self.nodes))

    def new_store(self, member: Member) -> Store:
        directory = self._directory / member.name
        disk, engine = OsDisk(directory), Engines(directory) if self._on_disk else ModelEngine(Medium())
        config = StoreConfig(cache_bytes=1) if self._on_disk else None
        return Store(disk, engine, self._loops[member.id], config, lambda: 0.0)

    def begin(self, node: Node) -> None:
        """The first turn of a node. Inputs begin the others, so a node without any costs nothing."""
        loop = self._loops[node.id]
        loop.turn = Turn(loop, node, node.store, _nothing, _fail)
        loop.turn.enter()
        loop.turn.start()

    def carry(self, link: MemoryLink) -> None:
        self._loops[link.peer].turn.enter()
        super().carry(link)

    def step(self, node: Node) -> None:
        self._loops[node.id].run()

    def deliver_datagrams(self) -> bool:
        """Gossip is not the cost of a request, either."""
        return False

    def _run_timers(self) -> None:
        for loop in self._loops.values():
            loop.run_timer()
        self.run()

    def sessions(self, node: Node, number: int) -> list[Session]:
        """Connects so many clients, whose replies go to `replies`."""
        connect = partial(Session, node, TABLE, self.replies.append, _nothing, clients=Clients())
        later = self._loops[node.id].call_soon
        return [connect(later=later, pause_reading=_nothing, resume_reading=_nothing) for _ in range(number)]

    def send(self, node: Node, sessions: Sequence[Session], requests: Sequence[bytes]) -> None:
        """The node gets one request of each client, all in one turn."""
        turn = self._loops[node.id].turn
        turn.enter_clients()  # once for all sockets that are ready, as in runtime/server.py
        for session, request in zip(sessions, requests, strict=True):
            turn.enter()
            session.receive(request)

    def slice(self) -> None:
        """Each store does a slice of the background work that requests have caused."""
        for loop, store in zip(self._loops.values(), self.stores, strict=True):
            loop.turn.enter()
            store.background(1.0)

    def flush(self) -> None:
        """Writes all memtables to SSTables."""

        def work() -> None:
            self.slice()
            self.run()

        for store in self.stores:
            store.checkpoint(_nothing, lambda error: error and _fail(error))
        _repeat(work, until=lambda: not any(any(layer) for store in self.stores for layer in store.layers()))


def _repeat(step: Callable[[], None], until: Callable[[], bool]) -> None:
    for _ in range(STEPS_MAX):
        step()
        if until():
            return
    raise AssertionError(f"{step.__qualname__} is not done after {STEPS_MAX} steps")


def _nothing() -> None: ...


def _fail(error: BaseException) -> None:
    raise error


def stop_clocks() -> None:
    """Time passes only by being read. Otherwise a node would take the slowness of valgrind for a pause of its own."""
    # Of both clocks. If they drifted apart, the nodes would compare their times in the middle of some row.
    reads = count()
    turn._clock = map((5e-6).__mul__, map((200_000_000).__add__, reads)).__next__
    time.time_ns = map((1_800_000_000 * 10**9).__add__, map((5_000).__mul__, reads)).__next__
    time.monotonic = float
    Window.pause = lambda _: None  # no timer would end the pause of a huge frame
    for name, module in sys.modules.items():  # The last release may divide the LSM engine into other files.
        if name.startswith((lsm.__name__, page_cache.__name__)):
            vars(module)["perf_counter"] = float
    page_cache._faults, page_cache.WARM_READS = int, 1
    lsm._options = partial(_without_timers, lsm._options)
    interpreter.thread_time, ticker.TICK_S = count(0.0, 1e-5).__next__, 3600.0  # type: ignore[attr-defined]


def _without_timers(make_options: Callable[..., Any], *arguments: Any) -> Any:
    """RocksDB would write its statistics by the real clock."""
    options = make_options(*arguments)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options
