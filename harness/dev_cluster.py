"""A cluster of `ringwise dev` whose nodes can be killed, paused, cut off and started again. They have numbers from 1 on."""

import os
import shutil
import signal
import subprocess
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import redis

from harness import servers
from harness.clients import client_of, total
from harness.ports import free_base
from harness.servers import RINGWISE, START_SECONDS_MAX, BenchmarkError, Process, System, until
from harness.trials import Trial
from ringwise.admin.supervision.supervisor import ask
from ringwise.core.cluster.ring import SLOTS


class DevCluster:
    """It runs in a directory of its own. As a context manager, it starts and ends. Its methods raise BenchmarkError."""

    def __init__(
        self, directory: Path, *options: str, nodes: int = 3, nodes_max: int = 0, program: Path | str = RINGWISE
    ) -> None:
        """It has ports for `nodes_max`."""
        self.directory, self.data = directory, directory / "data"
        self.options, self.nodes = options, nodes
        self.port = free_base(max(nodes, nodes_max))
        self.ports = {node + 1: self.port + node for node in range(nodes)}
        self.process: Process | None = None  # the supervisor
        self._program = Path(program).absolute()
        self._paused: dict[int, int] = {}  # process ids by node: a paused node cannot tell its own

    @classmethod
    def of(cls, trial: Trial, *options: str, name: str = "cluster", **more: Any) -> Self:
        """One that ends with the trial. Each node has taken a write."""
        cluster = trial.enter_context(cls(trial.directory / name, *options, **more))
        for port in cluster.ports.values():
            until(lambda port=port: servers.takes_writes(port), f"port {port} takes writes")
        return cluster

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.abandon()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.abandon()

    def start(self) -> None:
        """Returns when it says that it is ready."""
        self.directory.mkdir(parents=True, exist_ok=True)
        words = [self._program, "dev", "--nodes", self.nodes, "--port", self.port, *self.options]
        self.process = Process(words, self.directory / "log", self.directory)
        ready = '{"seconds":' if "--json" in self.options else "Ctrl-C stops it"
        self.process.wait_for(ready, seconds_max=START_SECONDS_MAX * max(1, self.nodes / 10))

    def stop(self) -> None:
        """A clean stop, as by Ctrl-C."""
        if code := self.process.end(signal.SIGINT):
            raise BenchmarkError(f"ringwise dev has ended with {code}:\n{self.said()}")

    def abandon(self) -> None:
        """Ends whatever is left."""
        self.resume()  # a paused process could not end itself
        if self.process is not None:
            self.process.stop()

    def said(self) -> str:
        return self.process.said()

    def logs(self) -> str:
        return "\n".join(f"--- {path.name}\n{path.read_text()[-4000:]}" for path in sorted(self.data.glob("*.log")))

    @cached_property
    def system(self) -> System:
        """For measurements. Merkle trees that a load has outrun are made anew once it is quiet (R5), which counts as its work."""
        system = servers.running("ringwise", "Ringwise", list(self.ports.values()))
        system.done = lambda: total(system.ports, "repair_ready") == SLOTS * len(system.ports)
        return system

    def client(self, node: int) -> redis.Redis:
        """It tells every error instead of trying again. Its replies have redis-py's default form."""
        return client_of(self.port + node - 1, protocol=None)

    def pid(self, node: int) -> int:
        with self.client(node) as client:
            return int(client.info("server")["process_id"])

    def command(self, *words: object, code: int | None = 0, timeout_s: float = START_SECONDS_MAX) -> str:
        """What `ringwise WORDS` prints in the cluster's directory. `code`: how it must end; None: anyhow."""
        line = [self._program, *map(str, words)]
        done = subprocess.run(line, cwd=self.directory, capture_output=True, text=True, timeout=timeout_s)
        if code not in (None, done.returncode):
            raise BenchmarkError(f"ringwise {words[0]} has ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def supervisor(self, command: str, node: int | None = None, **more: Any) -> dict[str, Any]:
        """`ringwise dev COMMAND NODE`, without a new process in between."""
        return ask(self.data, command, node, **more)

    def kill(self, *nodes: int) -> None:
        """kill -9, all at once; returns when the supervisor knows."""
        pids = {node: self._paused.pop(node, 0) or self.pid(node) for node in nodes}
        for pid in pids.values():
            os.kill(pid, signal.SIGKILL)
        for node, pid in pids.items():
            self.process.wait_for(f"n{node} (pid {pid}) was killed")

    def start_again(self, *nodes: int) -> None:
        """Returns when they answer."""
        for node in nodes:
            self.supervisor("start", node)

    def replace_disk(self, node: int) -> None:
        """A node that was killed is to come back without its data."""
        shutil.rmtree(self.data / f"n{node}")
        self.command("replace", f"n{node}", "--port", next(port for other, port in self.ports.items() if other != node))

    def pause(self, node: int) -> None:
        self._paused[node] = self.pid(node)
        os.kill(self._paused[node], signal.SIGSTOP)

    def resume(self) -> None:
        """All nodes that are paused."""
        while self._paused:
            with suppress(ProcessLookupError):
                os.kill(self._paused.popitem()[1], signal.SIGCONT)
