"""What the clients of four nodes notice while the link of a fifth one is narrow, or loses packets (R6).

Each node runs on a host of its own. Two clients of each healthy node send requests one after another, and a client of n5 sends a
few. A pair is the rate with the fault, and the mean of the rates before and after it. `status` has to name n5 and no other
node, and its note has to go when the link is well again. No node may be named for a short pause, or when all links are bad.
"""

import random
import re
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from statistics import median

import redis
from harness.hosts import NODES, PORT, TIMEOUT_S, Cluster
from harness.load import Load, Role
from harness.network import Network, address_of
from harness.preloaded import RINGWISE
from harness.servers import until
from harness.trials import Parser, Trial

SLOW = NODES
HEALTHY = range(1, SLOW)
KEYS = 20_000
SETTLE_S = 4.0  # from the start of a fault to the measurement
NOTE_S_MAX = 30.0  # until the note comes, or goes. TCP may take ten seconds to try a stalled connection again.
KEPT_MIN = 0.7  # of the rate. The margin is for a machine that has other work.

FAULTS: dict[str, Callable[[Network], AbstractContextManager[None]]] = {
    "narrow": lambda network: network.narrowed(SLOW, kbit=700),
    "lossy": lambda network: network.lossy([SLOW], percent=20),
}
REQUESTS: dict[str, Callable[[int], list[tuple[str, ...]]]] = {
    "small": lambda key: [("SET", f"value:{key}", "x" * 100), ("GET", f"value:{key}"), ("INCR", f"counter:{key}")],
    "large": lambda key: [("SET", f"large:{key % 100}", "x" * 100_000)],
}


class Clients:
    """Counts the replies and the errors at each node."""

    def __init__(self) -> None:
        self.replies: Counter[int] = Counter()
        self.errors: Counter[int] = Counter()

    def role(self, node: int, requests: str) -> Role:
        connection = redis.Connection(host=address_of(node), port=PORT, socket_timeout=TIMEOUT_S)

        def send() -> None:
            connection.send_command(*random.choice(REQUESTS[requests](random.randrange(KEYS))))
            try:
                connection.read_response()
                self.replies[node] += 1
            except redis.ResponseError:
                self.errors[node] += 1

        return send

    def measure(self, seconds: float) -> tuple[float, int]:
        """Returns the replies a second, and the number of errors, at the healthy nodes."""
        self.replies.clear()
        self.errors.clear()
        began_s = time.monotonic()
        time.sleep(seconds)
        rate = sum(self.replies[node] for node in HEALTHY) / (time.monotonic() - began_s)
        return rate, sum(self.errors[node] for node in HEALTHY)


def named_in(text: str) -> set[str]:
    return set(re.findall(r"n\d+", " ".join(re.findall(r"the answers of (.*?) are slow", text))))


def named_by_nodes(cluster: Cluster) -> set[str]:
    """Returns the members that any node calls slow. Unlike `status`, this is cheap enough to be repeated."""
    time.sleep(0.3)
    return named_in(str([cluster.ask(node, "INFO", "ringwise").get("note_slow_members") for node in cluster.serving]))


def named_by_status() -> set[str]:
    command = [RINGWISE, "status", "--host", address_of(1), "--port", str(PORT)]
    return named_in(subprocess.run(command, capture_output=True, text=True, check=False).stdout)


def measure_pair(trial: Trial, cluster: Cluster, clients: Clients, fault: str, seconds: float) -> tuple[float, float]:
    """Returns the rates without the fault and with it."""
    before, _ = clients.measure(seconds)
    with FAULTS[fault](cluster.network):
        time.sleep(SETTLE_S)
        during, errors = clients.measure(seconds)
        named = named_by_status()
        end_s = time.monotonic() + NOTE_S_MAX
        while not named and time.monotonic() < end_s:
            named = named_by_status()
    trial.expect(not errors, f"{fault}: {errors} errors at the healthy nodes")
    trial.expect(named == {f"n{SLOW}"}, f"{fault}: status names {sorted(named)}")
    healed_s = time.monotonic()
    until(lambda: not named_by_nodes(cluster), "the note has gone", NOTE_S_MAX)
    trial.note(f"{fault}: the last note has gone {time.monotonic() - healed_s:.0f} s after the fault")
    cluster.wait_for_links()
    cluster.wait_for_hints()
    after, _ = clients.measure(seconds)
    return (before + after) / 2, during


def expect_no_note(trial: Trial, cluster: Cluster, situation: str) -> None:
    named: set[str] = set()
    end_s = time.monotonic() + 2 * SETTLE_S
    while time.monotonic() < end_s:
        named |= named_by_nodes(cluster)
    trial.expect(not named, f"{situation}: the nodes name {sorted(named)}")


def measure_row(trial: Trial, cluster: Cluster, kind: str, fault: str, pairs: int, seconds: float) -> list[object]:
    clients = Clients()
    with Load([clients.role(SLOW, "small")], rate=10), Load(clients.role(node, kind) for node in [*HEALTHY] * 2):
        rates = [measure_pair(trial, cluster, clients, fault, seconds) for _ in range(pairs)]
    ratios = [during / usual for usual, during in rates]
    trial.expect(median(ratios) >= KEPT_MIN, f"{kind}, {fault}: the clients keep {median(ratios):.0%}")
    usual = round(median(usual for usual, _ in rates))
    return [kind, fault, usual, f"{median(ratios):.2f}", " ".join(f"{each:.2f}" for each in ratios)]


def check(trial: Trial, faults: list[str], requests: list[str], pairs: int, seconds: float) -> None:
    cluster = Cluster(trial)
    cluster.form()
    rows = [measure_row(trial, cluster, kind, fault, pairs, seconds) for kind in requests for fault in faults]
    headings = "requests", "link of n5", "usual rate", "ratio, median", "ratios"
    trial.table("The rate that the clients of the other nodes keep", headings, rows, left=2)
    with Load(Clients().role(node, "small") for node in HEALTHY):
        with cluster.paused(SLOW):
            time.sleep(1.5)
        expect_no_note(trial, cluster, "a short pause")
        with cluster.network.lossy(range(1, NODES + 1), percent=20):
            expect_no_note(trial, cluster, "all links lose packets")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--faults", FAULTS)
    parser.add_some_of("--requests", REQUESTS)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4.0, help="of each measurement")
    parser.run(check)
