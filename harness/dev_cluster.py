"""A cluster of `ringwise dev` whose nodes can be killed, paused, cut off and started again. They have numbers from 1 on."""

import os
import shutil
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from harness import servers
from harness.clients import call
from harness.trials import Trial
from ringwise.admin.supervision.supervisor import ask


class DevCluster:
    def __init__(
        self,
        trial: Trial,
        level: str = "quorum",
        membership: str = "local",
        nodes: int = 3,
        more: Sequence[str] = (),
        nodes_max: int = 0,
    ) -> None:
        directory = trial.directory / "cluster"
        self.system = servers.ringwise(trial, directory, level, membership, nodes, more, nodes_max=nodes_max)
        self.data = directory / "data"
        self.ports = dict(enumerate(self.system.ports, 1))  # by node
        self._paused: dict[int, int] = {}  # process ids by node: a paused node cannot tell its own
        # If a node dies before the supervisor knows of all, it gives all of them up.
        servers.until(lambda: "is ready" in (directory / "log").read_text(), "the supervisor knows of all nodes")
        trial.callback(self.resume)  # a paused process could not end itself

    def supervisor(self, command: str, node: int | None = None, **more: Any) -> dict[str, Any]:
        """`ringwise dev COMMAND NODE`, without a new interpreter in between."""
        return ask(self.data, command, node, **more)

    def command(self, *words: str, node: int = 1) -> str:
        """What `ringwise WORDS` prints, which asks this node. Raises BenchmarkError."""
        line = [servers.RINGWISE, *words, f"--port={self.ports[node]}"]
        if (done := subprocess.run(line, capture_output=True, text=True, check=False)).returncode:
            raise servers.BenchmarkError(f"ringwise {words[0]}: {done.stdout}{done.stderr}")
        return done.stdout

    def replace_disk(self, node: int) -> None:
        """A node that was killed is to come back without its data."""
        shutil.rmtree(self.data / f"n{node}")
        self.command("replace", f"n{node}", node=next(other for other in self.ports if other != node))

    def kill(self, *nodes: int) -> None:
        for pid in [self._paused.pop(node, 0) or self._pid(node) for node in nodes]:
            os.kill(pid, signal.SIGKILL)

    def start(self, *nodes: int) -> None:
        """Starts nodes that were killed, and waits until they answer."""
        for node in nodes:
            self.supervisor("start", node)
        servers.until(lambda: all(servers.answers(self.ports[node]) for node in nodes), f"nodes {nodes} answer")

    def pause(self, node: int) -> None:
        self._paused[node] = self._pid(node)
        os.kill(self._paused[node], signal.SIGSTOP)

    def resume(self) -> None:
        """All nodes that are paused."""
        while self._paused:
            with suppress(ProcessLookupError):
                os.kill(self._paused.popitem()[1], signal.SIGCONT)

    def _pid(self, node: int) -> int:
        return int(call(self.ports[node], "INFO", "server")["process_id"])
