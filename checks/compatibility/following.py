"""`ringwise import --follow` keeps up with a Redis that is written to, and says that nothing is left soon after the writes stop.

    single    one Redis with two databases
    cluster   a Redis Cluster, with a fiftieth of the keys
    faults    one Redis with as many; the import is killed twice, and its connections are cut twice

The import is killed as soon as it says that nothing is left. Then redis-py compares all keys, as in moving_in.py.
"""

from __future__ import annotations

import random
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis
from harness import report, servers
from harness.dev_cluster import DevCluster
from harness.redis_sources import RedisCluster, Server
from harness.trials import Parser, Trial

from checks.compatibility.moving_in import DATABASES, DAY_S, contents, create, differences

SCENARIOS = ("single", "cluster", "faults")
SMALLER = 50
DOWNTIME_S_MAX = 10.0
BEHIND_S_MAX = 3.0  # at which a user would stop the writers
COPY_S_MAX = 4 * 3600.0
BRIEF_MS = 2000  # the longest of the times to live that end during the check
RIGHTS = "~* +@read +info +time +select +function|list +hello +client|tracking"  # as in the manual


class Import:
    """The process, and its status."""

    def __init__(self, trial: Trial, url: str, port: int) -> None:
        self._trial = trial
        self._words = [servers.RINGWISE, "import", url, "--follow", "--port", port]
        self.start()

    def start(self) -> None:
        self.process = servers.Process(self._words, self._trial.directory / "import.log", self._trial.directory)
        self._trial.callback(self.kill)

    def kill(self) -> None:
        self.process.end(signal.SIGKILL)

    def status(self) -> str:
        if self.process.popen.poll() is not None:
            raise servers.BenchmarkError(f"the import has ended:\n{self.process.tail()}")
        return self.process.said().rstrip().rpartition("\n")[2]

    def wait_until_behind(self, seconds_max: float) -> None:
        def is_close() -> bool:
            found = re.match(r"following: ([\d.]+) s behind", self.status())
            return found is not None and float(found[1]) <= seconds_max

        servers.until(is_close, "the import follows closely", COPY_S_MAX)

    def wait_until_nothing_is_left(self) -> float:
        """Returns the seconds until a new line says so. An old one may be from a stall of the writer."""
        text = "nothing is left"
        before = self.process.said().count(text)
        return servers.until(
            lambda: self.status().startswith(text) and self.process.said().count(text) > before, text, 600
        )


def fill(clients: list[Any], keys: int, members: int) -> None:
    chance = random.Random(1)
    for start in range(0, keys, 100):
        pipe = clients[start // 100 % len(clients)].pipeline(transaction=False)
        for number in range(start, start + 100):
            create(pipe, f"key:{number}", chance)
        pipe.execute()
    for start in range(0, members, 100):
        clients[0].hset("busy", mapping=dict.fromkeys(range(start, start + 100), "x" * 20))
    clients[0].xgroup_create("jobs", "workers", mkstream=True)


def write(clients: list[Any], keys: int, rate: int, stop: threading.Event) -> float:
    """Changes `rate` keys a second, and returns the rate that it has reached. Tracking misses its last write."""
    chance, began, count, first = random.Random(2), time.monotonic(), 0, clients[0]
    while not stop.wait(began + count / rate - time.monotonic()):
        pipes = [client.pipeline(transaction=False) for client in clients]
        for at in range(48):
            number = chance.randrange(keys * 11 // 10)
            pipe, key = pipes[number // 100 % len(pipes)], f"key:{number}"
            match at % 12:
                case 0:
                    pipe.delete(key)
                case 1:
                    pipe.pexpire(key, chance.randint(1, BRIEF_MS))
                case 2:
                    pipe.expire(key, 3 * DAY_S + 10 * count)
                case _:
                    create(pipe, key, chance)
        pipes[0].hset("busy", chance.randrange(100), count)
        pipes[0].xadd("jobs", {"number": count}, maxlen=20, approximate=False)
        for pipe in pipes:
            pipe.execute()
        count += 50
    first.xreadgroup("workers", "last", {"jobs": ">"}, count=3)
    return count / (time.monotonic() - began)


def disturb(run: Import, source: Server, target: redis.Redis) -> None:
    servers.until(lambda: bool(target.randomkey()), "the first keys arrive")
    for _ in range(2):  # while it copies all keys, and while it follows
        run.kill()
        run.start()
        run.wait_until_behind(COPY_S_MAX)
    for times, is_tracking in enumerate((True, False), 1):
        for client in source.client_list():
            if client["user"] == "mover" and ("t" in client["flags"]) == is_tracking:
                source.client_kill_filter(client["id"])
        run.process.wait_for("comparing all keys again", times)
        servers.until(lambda: any("t" in each["flags"] for each in source.client_list()), "the import tracks again")


def move(
    trial: Trial, scenario: str, ports: list[int], keys: int, rate: int, members: int, seconds: float, behind: float
) -> list[Any]:
    """Needs an empty cluster. Returns a row of the table."""
    if scenario == "cluster":
        shards = RedisCluster(trial, trial.directory)
        source, clients, readers = shards.nodes[0], [shards.client], {0: shards.nodes}
        url = source.url
    else:
        source = Server(trial, trial.directory, f"user mover on >secret {RIGHTS}")
        clients = [trial.enter_context(redis.Redis(port=source.port, db=db)) for db in DATABASES]
        readers = {db: [client] for db, client in zip(DATABASES, clients, strict=True)}
        url = source.url.replace("//", "//mover:secret@")
    targets = {db: trial.enter_context(redis.Redis(port=ports[-1], db=db, socket_timeout=60)) for db in readers}
    fill(clients, keys, members)
    stop, began = threading.Event(), time.monotonic()
    writer = trial.enter_context(ThreadPoolExecutor(1)).submit(write, clients, keys, rate, stop)
    trial.callback(stop.set)
    run = Import(trial, url, ports[0])
    if scenario == "faults":
        disturb(run, source, targets[0])
    run.wait_until_behind(behind)
    copy_s = time.monotonic() - began
    time.sleep(seconds)
    stop.set()
    reached = writer.result()
    downtime_s = run.wait_until_nothing_is_left()
    run.kill()
    report.say(f"{scenario}: close behind after {copy_s:.0f} s; nothing is left {downtime_s:.1f} s after the writes")
    time.sleep(max(0.0, BRIEF_MS / 1000 - downtime_s))
    count = compare(trial, readers, targets)
    trial.expect(targets[0].xpending("jobs", "workers")["pending"] == 3, "the last XREADGROUP is missing")
    return [scenario, count, round(reached), round(copy_s), round(downtime_s, 1)]


def compare(trial: Trial, readers: dict[int, list[Any]], targets: dict[int, Any]) -> int:
    """Takes the clients by database. Returns how many keys Redis has."""
    count = 0
    for database, target in targets.items():
        wanted = {key: value for reader in readers[database] for key, value in contents(reader).items()}
        trial.expect_none([key.decode() for key in differences(wanted, contents(target))], "keys differ")
        count += len(wanted)
    return count


def check(trial: Trial, only: list[str], keys: int, nodes: int, **load: Any) -> None:
    rows = []
    for scenario in only:
        with trial.part(scenario) as part:
            ports = DevCluster.of(part, "--membership=lan", nodes=nodes).system.ports
            servers.ask(ports[0], "FLUSHALL")
            rows.append(move(part, scenario, ports, keys if scenario == "single" else keys // SMALLER, **load))
            downtime_s = rows[-1][-1]
            part.expect(downtime_s <= DOWNTIME_S_MAX, f"something was left for {downtime_s} s")
    headings = "source", "keys compared", "writes a second", "s until close behind", "s until nothing is left"
    trial.table("An import that follows", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", SCENARIOS)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rate", type=int, default=500, help="keys that change in a second")
    parser.add_argument("--members", type=int, default=1000, help="of a hash that changes all the time")
    parser.add_argument("--behind", type=float, default=BEHIND_S_MAX, help="seconds that count as close behind")
    parser.add_argument("--seconds", type=float, default=20.0, help="of writes after the import is close behind")
    parser.run(check)
