"""Automatic scaling from end to end: the load rises and falls, and `ringwise autoscale` adds and drains real nodes.

    .venv/bin/python -m checks.membership.autoscale [--short]

All nodes share the processors of one machine, and a new node brings no real capacity. So the load generator caps each node at
a fixed rate, and does not send the requests beyond it. Like a load balancer, it avoids nodes that join or leave. It repeats no
request. The autoscaler is killed during the first drain, and started again.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable

import redis
from harness.clients import client_of
from harness.dev_cluster import DevCluster
from harness.ledger import Ledger
from harness.servers import NODES, RINGWISE, BenchmarkError, Process
from harness.trials import Parser, Trial

from ringwise.admin.node_client import Credentials, NodeClient

CAP = 150  # requests a second of each node: so few that a busy machine serves them, too
TICK_S = 0.25
PATIENCE_S = 240.0
TIMEOUT_S = 30.0
COUNTER = "writes"


class Load:
    """Sends requests in threes: it writes a new key, reads an earlier one, and increments a counter."""

    def __init__(self, port: int) -> None:
        self.served = 0
        self.failures: list[str] = []
        self.keys: list[str] = []  # acknowledged; each has its name as its value
        self.nodes = NODES
        self.changing = False
        self._seed = NodeClient("127.0.0.1", port, Credentials())
        self._clients: dict[int, redis.Redis] = {}  # by port
        self._due = 0.0  # requests that each node is still to get
        self._last_s = time.monotonic()

    def tick(self, offered: float) -> None:
        """Sends the requests that have become due, at `offered` a second."""
        time.sleep(TICK_S)
        status = self._seed.json("RW.MEMBERS", "STATUS", timeout_s=TIMEOUT_S)
        self.nodes, self.changing = len(status["members"]), bool(status["changing"])
        serving = [each for each in status["members"] if each["node"] not in status["joining"] + status["leaving"]]
        now_s = time.monotonic()
        seconds = min(1.0, now_s - self._last_s)  # a longer stall is not made up for
        threes, self._due = divmod(self._due + seconds * min(CAP, offered / len(serving)), 3)
        self._last_s = now_s
        for member in serving:
            try:
                self._send(int(member["address"].rpartition(":")[2]), int(threes))
            except redis.RedisError as error:
                self.failures.append(f"{member['node']}: {error}")

    def _send(self, port: int, threes: int) -> None:
        written = [f"key:{len(self.keys) + number}" for number in range(threes)]
        read = random.choices(self.keys, k=threes) if self.keys else written
        if port not in self._clients:
            self._clients[port] = client_of(port, TIMEOUT_S)
        pipeline = self._clients[port].pipeline(transaction=False)
        for new, old in zip(written, read, strict=True):
            pipeline.set(new, new)
            pipeline.get(old)
            pipeline.incr(COUNTER)
        values = pipeline.execute()[1::3]
        self.failures += [f"{key} is {value}" for key, value in zip(read, values, strict=True) if key != value]
        self.keys += written
        self.served += 3 * threes

    def lost(self) -> list[str]:
        ledger = Ledger.of({key: key for key in self.keys})
        ledger.counter(COUNTER).acknowledged = len(self.keys)
        return list(ledger.lost(self._clients[self._seed.port]).values())


class Scene:
    """A cluster, its load and its autoscaler."""

    def __init__(self, trial: Trial, nodes_max: int, delay_s: float) -> None:
        cluster = DevCluster.of(trial)
        port, self.data = cluster.ports[1], cluster.data
        self.load = Load(port)
        self.rows: list[tuple[str, int, int, int]] = []
        self.decisions: list[str] = []
        self._trial = trial
        self._delay_s = delay_s
        self._log = trial.directory / "decisions.log"
        self._log.touch()
        options = {"min": NODES, "max": nodes_max, "port": port, "data-dir": self.data, "interval-s": delay_s / 2}
        options |= {"node-requests": CAP, "node-cores": 100}  # so that the speed of the machine decides nothing
        options |= dict.fromkeys(("grow-after-s", "shrink-after-s", "cool-down-s"), delay_s)
        self._options = [f"--{name}={value}" for name, value in options.items()]

    def start_autoscaler(self) -> Process:
        process = Process([str(RINGWISE), "autoscale", *self._options], self._log)
        self._trial.callback(process.stop)
        return process

    def run_until(self, offered: int, done: Callable[[], bool]) -> None:
        """Offers a load, and prints the decisions. Raises BenchmarkError if it takes too long."""
        deadline_s = time.monotonic() + PATIENCE_S
        while not done():
            if time.monotonic() > deadline_s:
                raise BenchmarkError(f"the cluster still has {self.load.nodes} nodes after {PATIENCE_S:.0f} s")
            self.load.tick(offered)
            for line in self._log.read_text().split("\n")[len(self.decisions) : -1]:
                self.decisions.append(line)
                print(line, flush=True)

    def measure(self, title: str, offered: int) -> None:
        """Adds a row to the table."""
        nodes, served, began_s = self.load.nodes, self.load.served, time.monotonic()
        self.run_until(offered, lambda: time.monotonic() > began_s + self._delay_s)
        self.rows.append((title, nodes, offered, round((self.load.served - served) / (time.monotonic() - began_s))))


def check(trial: Trial, short: bool) -> None:
    nodes_max, delay_s = (4, 1.0) if short else (6, 4.0)
    low, high = CAP // 2, round(0.9 * CAP * nodes_max)
    scene = Scene(trial, nodes_max, delay_s)
    load, autoscaler = scene.load, scene.start_autoscaler()
    scene.measure("at first", low)
    scene.measure("the load has risen", high)
    scene.run_until(high, lambda: load.nodes == nodes_max and not load.changing)
    scene.measure("nodes were added", high)
    scene.run_until(low, lambda: any(" drain " in line for line in scene.decisions))
    autoscaler.popen.kill()
    print("(the autoscaler is killed, and started again)")
    scene.start_autoscaler()
    scene.run_until(low, lambda: any(f" release n{NODES + 1}:" in line for line in scene.decisions))
    scene.run_until(low, lambda: load.nodes == NODES)  # the load has asked before the log was read
    scene.measure("the load has fallen", low)
    headings = "when", "nodes", "offered a second", "served a second"
    trial.table(f"Each node is capped at {CAP} requests a second", headings, scene.rows)
    trial.note(f"{load.served:,} requests, of which {2 * len(load.keys):,} were writes")
    trial.expect_none(load.failures, "requests failed")
    trial.expect_none(load.lost(), "keys are lost")
    directories = sorted(path.parent.name for path in scene.data.glob("*/identity"))
    trial.figures = {"rows": scene.rows, "served": load.served, "directories": directories}


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--short", action="store_true", help="from three nodes to four and back")
    parser.run(check)
