"""A node is paused at each message of a step that decides, while another node uses the same key.

    python -m checks.consistency.late_steps [--races 'a stock of one'] [--logs DIRECTORY]

Five nodes have default settings, and the late one is 10 ms away. It is paused for two seconds when the first, second, … packet
of its step is on its way, and that packet waits, too. The races are in checks/consistency/late_races.py. It needs user namespaces
(harness/network.py), and libfaketime for the last race, in which the clock of the late node is 0.8 s ahead: too little
for it to use the time of the others.

Ends with 1 if the replies of a race fit no serial order.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from urllib.parse import unquote

import redis
from harness.clients import client_of
from harness.hosts import PORT, Cluster
from harness.network import Detour, address_of
from harness.servers import BenchmarkError, faketime_library
from harness.trials import Parser, Trial

from checks.consistency.late_races import FURTHER_RACES, RACES, REFUSED, WITH_CLOCK_AHEAD, lines_of

LATE, AWAY_MS, PAUSE_S = 5, 10.0, 2.0
QUIET_S = 0.3  # before a step, so that the packets that follow are its own
PAUSES_MIN = 3  # of a race
ALL_RACES = RACES | FURTHER_RACES


def shown(reply: object) -> str:
    if isinstance(reply, list):
        return f"[{', '.join(map(shown, reply))}]"
    return "nil" if reply is None else str(reply)


def ask(node: int, line: str) -> str:
    """The last reply. Of an error, only its code."""
    with client_of(PORT, host=address_of(node), protocol=2) as client:
        client.response_callbacks.clear()
        try:
            return [shown(client.execute_command(*map(unquote, each.split()))) for each in line.split(";")][-1]
        except redis.exceptions.TryAgainError, redis.ConnectionError:  # R22: a write in a pause ends its connection.
            return REFUSED
        except redis.ResponseError as error:
            return f"-{str(error).split()[0]}"


def keys_of_the_late_node(cluster: Cluster) -> Iterator[tuple[str, int]]:
    """Each with another owner."""
    for key in (f"race:{number}" for number in count()):
        owners = [int(owner["node"][1:]) for owner in cluster.ask(1, "RW.EXPLAIN", key)["owners"]]
        if LATE in owners:
            yield key, min(owners)


def race(cluster: Cluster, detour: Detour, lines: list[str], other: int, passing: int) -> list[str] | None:
    """The replies of the late node, of the other one, and of a read. None if the step has ended before the pause."""
    first, late_step, other_step, read = lines
    is_paused = threading.Event()
    ask(other, first)
    time.sleep(QUIET_S)
    detour.stall(passing, PAUSE_S, lambda: (cluster.pause(LATE), is_paused.set()))
    with ThreadPoolExecutor(2) as pool:
        late = pool.submit(ask, LATE, late_step)
        while not (is_paused.wait(0.001) or late.done()):
            pass
        detour.call_off()
        has_ended = late.done()
        try:
            meanwhile = None if has_ended else pool.submit(ask, other, other_step)
            time.sleep(PAUSE_S)
        finally:
            cluster.resume(LATE)
    cluster.wait_for_links()
    return None if meanwhile is None else [late.result(), meanwhile.result(), ask(other, read)]


def set_clock_ahead(cluster: Cluster) -> None:
    if (library := faketime_library()) is None:
        raise BenchmarkError("libfaketime is not installed: scripts/debian-packages libfaketime")
    cluster.restart(
        LATE, ("env", f"LD_PRELOAD={library}", "FAKETIME=+0.8s", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1")
    )


def check(trial: Trial, races: list[str]) -> None:
    cluster = Cluster(trial)
    cluster.form()
    detour, keys = cluster.network.move_away(LATE, AWAY_MS), keys_of_the_late_node(cluster)
    rows: list[list[object]] = []
    for name in races:
        steps, orders = ALL_RACES[name]
        if name == WITH_CLOCK_AHEAD:
            set_clock_ahead(cluster)
        for passing, (key, other) in enumerate(keys):
            if (replies := race(cluster, detour, lines_of(steps, key), other, passing)) is None:
                trial.expect(passing >= PAUSES_MIN, f"{name}: only {passing} pauses have hit the step")
                break
            outcome = tuple(each.replace(key, "KEY") for each in replies)
            rows.append([name, passing + 1, *outcome])
            trial.expect(outcome in orders, f"{name}, paused at packet {passing + 1}: no serial order has {outcome}")
    trial.figures["races"] = rows
    trial.table("Replies", ("", "paused at packet", "late node", "other node", "read"), rows)
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--races", ALL_RACES)
    parser.run(check)
