"""Some nodes, and one that may join: each is a `ringwise serve` with default settings, on a host of its own."""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import redis

from harness import servers
from harness.clients import call
from harness.network import Network, address_of
from harness.trials import Trial

NODES, NEWCOMER = 5, 6
PORT, PEER_PORT = 7379, 9379
TIMEOUT_S, PATIENCE_S = 30.0, 120.0
POLL_S = 0.3  # the questions are a load of their own


class Cluster:
    """Make it before any thread (harness/network.py)."""

    def __init__(self, trial: Trial, nodes: int = NODES) -> None:
        self.nodes, self.newcomer = nodes, nodes + 1
        self.network = Network(trial, self.newcomer)
        self.serving: list[int] = []  # the nodes that get requests
        self._trial, self._data = trial, trial.directory
        self._nodes: dict[int, servers.Node] = {}

    def ask(self, node: int, *words: str) -> Any:
        return call(PORT, *words, timeout_s=TIMEOUT_S, host=address_of(node))

    def start(self, *nodes: int, behind: tuple[str, ...] = ()) -> None:
        """The nodes get requests as soon as they answer. `behind`: a command that runs them."""
        for node in nodes:
            options = ["--insecure", "--host", address_of(node), "--expect", str(self.nodes)]
            options += ["--join", f"{address_of(1)}:{PEER_PORT}"] if node > 1 else []
            self._nodes[node] = servers.Node.at(self._data, f"n{node}", *options, port=PORT)
            self._nodes[node].start([*self.network.inside(node), *behind])
            self._trial.callback(self._nodes[node].stop)
        for node in nodes:
            servers.wait_until_ready(lambda node=node: self._answers(node), self._nodes[node].process, f"n{node}")
            self.serving = [*self.serving, node]

    def restart(self, node: int, behind: tuple[str, ...]) -> None:
        self.kill(node)
        self.start(node, behind=behind)
        self.wait_for_links()

    def form(self) -> None:
        self.start(1)
        self.start(*range(2, self.nodes + 1))
        self.wait_for_links()
        self.wait_for_moves()

    def erase(self) -> None:
        """Ends all nodes and deletes their data, so that a new cluster can form."""
        self.kill(*self._nodes)
        while self._nodes:
            shutil.rmtree(self._nodes.popitem()[1].data)

    @contextmanager
    def paused(self, node: int) -> Iterator[None]:
        self.pause(node)
        try:
            yield
        finally:
            self.resume(node)

    def pause(self, node: int) -> None:
        self._nodes[node].send_signal(signal.SIGSTOP)

    def resume(self, node: int) -> None:
        self._nodes[node].send_signal(signal.SIGCONT)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            self._nodes[node].send_signal(signal.SIGKILL)
        for node in nodes:
            self._nodes[node].end(signal.SIGKILL)
        self.serving = [node for node in self.serving if node not in nodes]

    def wait_for_moves(self) -> None:
        self._until(lambda node: not self.ask(node, "RW.MEMBERS", "STATUS")["changing"], "the slots have moved")

    def wait_for_leave(self, leaver: int) -> None:
        self.serving = [node for node in self.serving if node != leaver]
        servers.until(lambda: self._nodes[leaver].ended() is not None, f"n{leaver} has left", PATIENCE_S)
        self.wait_for_moves()

    def wait_for_links(self) -> None:
        self._until(lambda node: self.ask(node, "INFO", "ringwise")["members_up"] == len(self.serving), "all are up")

    def wait_for_hints(self) -> None:
        self._until(lambda node: not self.ask(node, "INFO", "ringwise")["hints_waiting"], "all hints are delivered")

    def repair(self) -> None:
        """Compares all copies now, as the nodes do by themselves every ten seconds."""
        for node in self.serving:
            self.ask(node, "RW.REPAIR")
        self._until(lambda node: not self.ask(node, "RW.REPAIR", "STATUS")["running"], "the repair is over")

    def _answers(self, node: int) -> bool:
        try:
            return bool(self.ask(node, "PING"))
        except redis.RedisError:
            return False

    def _until(self, holds: Callable[[int], bool], what: str) -> None:
        def holds_everywhere() -> bool:
            time.sleep(POLL_S)
            return all(map(holds, self.serving))

        servers.until(holds_everywhere, what, PATIENCE_S)
