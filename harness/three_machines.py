"""Three machines in network namespaces, or more. Each runs one `ringwise serve --processes`, and fails as a whole."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis

from harness.clients import call, client_of
from harness.network import Network, address_of
from harness.servers import RINGWISE, BenchmarkError, Process, until
from harness.trials import Trial

MACHINES = (1, 2, 3)
PORT, PEER_PORT, CLUSTER_PORT = 7379, 9379, 10379
PATIENCE_S = 300.0
POLL_S = 0.5  # the questions are a load of their own


class ThreeMachines:
    """A formed cluster. Make it before any thread (harness/network.py). Its methods raise BenchmarkError."""

    def __init__(
        self,
        trial: Trial,
        processes: int,
        *options: str,
        program: Path = RINGWISE,
        network: Network | None = None,
        hosts_before: int = 0,
        machines: int = len(MACHINES),
    ) -> None:
        """Several clusters share a `network`, in which each has the three hosts that follow `hosts_before`."""
        self.network, self._hosts_before = network or Network(trial, machines), hosts_before
        self.processes, self._machines = processes, machines
        self._trial, self._options, self.program = trial, options, program
        self._supervisors: dict[int, Process] = {}
        self._counts: dict[int, int] = {}  # the processes with which each machine has started
        for machine in range(1, machines + 1):
            self.start(machine)
        self.wait_for_members()
        with self.client(1) as client:
            until(lambda: _holds(lambda: client.set("formed", 1)), "the cluster takes writes")
        self.until_all(lambda info: info["formed"], "the cluster is formed")

    def address(self, machine: int) -> str:
        return address_of(self._hosts_before + machine)

    def directory(self, machine: int) -> Path:
        return self._trial.directory / f"machine{self._hosts_before + machine}"

    def start(self, machine: int) -> None:
        """Starts it with the present `program` and `processes`."""
        self._counts[machine] = self.processes
        words = [*self.network.inside(self._hosts_before + machine), self.program, "serve"]
        words += ["--insecure", "--host", self.address(machine)]
        words += ["--data-dir", self.directory(machine), "--processes", self.processes]
        words += ["--expect", self._machines * self.processes, *self._options]
        words += [word for seed in MACHINES for word in ("--join", f"{self.address(seed)}:{PEER_PORT}")]
        self._supervisors[machine] = Process(words, self.directory(machine).with_suffix(".log"))
        self._trial.callback(self._supervisors[machine].stop)

    def stop(self, machine: int) -> None:
        self._supervisors.pop(machine).end(signal.SIGTERM)

    def kill(self, machine: int) -> None:
        """Kills the supervisor and its nodes. The supervisor is stopped first, so that it restarts none."""
        pids, supervisor = [info["process_id"] for info in self.infos(machine)], self._supervisors.pop(machine)
        supervisor.popen.send_signal(signal.SIGSTOP)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        supervisor.end(signal.SIGKILL)

    def client(self, machine: int) -> redis.Redis:
        """Returns a client of the shared port. The system gives each connection to any of the processes."""
        return client_of(PORT, host=self.address(machine))

    def process_clients(self, machine: int) -> list[redis.Redis]:
        """Returns a client for each process of the machine."""
        return [client_of(CLUSTER_PORT + each, host=self.address(machine)) for each in range(self._counts[machine])]

    def infos(self, *machines: int) -> list[dict[str, Any]]:
        """Returns the INFO of each process of these machines, or of all that run. Raises RedisError."""
        return [
            call(CLUSTER_PORT + each, "INFO", "server", "memory", "ringwise", host=self.address(machine))
            for machine in machines or self._supervisors
            for each in range(self._counts[machine])
        ]

    def ringwise(self, *words: str, code: int = 0) -> str:
        """Runs a command against the first machine, and returns its output. It must end with `code`."""
        line = [self.program, *words, "--host", self.address(1)]
        done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
        if done.returncode != code:
            raise BenchmarkError(f"ringwise {words[0]} has ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def wait_for_members(self) -> float:
        """Waits until each member that runs has its data, and reaches exactly the others that run. Returns the seconds."""
        count = sum(self._counts[machine] for machine in self._supervisors)
        took_s = self.until_all(
            lambda info: info["members_up"] == count and not info["filling_members"], f"{count} members serve"
        )
        hosts = [*map(self.address, self._supervisors)]
        return took_s + self.until(
            lambda: all(call(PORT, "PING", host=each) for each in hosts), "the shared ports are open"
        )

    def until_all(self, holds: Callable[[dict[str, Any]], object], what: str) -> float:
        """Waits until this holds for the INFO of each process that runs. Returns the seconds."""
        return self.until(lambda: all(map(holds, self.infos())), what)

    def until(self, holds: Callable[[], object], what: str, patience_s: float = PATIENCE_S) -> float:
        """Waits for a condition, which may raise RedisError until then. Returns the seconds."""

        def poll() -> bool:
            time.sleep(POLL_S)
            for machine, supervisor in self._supervisors.items():
                if supervisor.popen.poll() is not None:
                    raise BenchmarkError(f"machine {machine} has ended:\n{supervisor.tail()}")
            return _holds(holds)

        return until(poll, what, patience_s)


def _holds(condition: Callable[[], object]) -> bool:
    try:
        return bool(condition())
    except redis.RedisError:
        return False
