"""What pipelines, idle readers and unheard key events cost, in processor time of all nodes.

    python -m bench.overheads [--only pipelines,readers,events] [--pairs 5]

Pipelines have 500 updates of one key, on four nodes, and alternate with the same commands in a MULTI. Twelve readers wait for the
same 300 streams, again and again. `SET`s alternate between two clusters, of which one has key events with a subscriber of
another bucket.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import fmean, median

import redis
from harness import generator, servers
from harness.ports import CLUSTER_PORT_OFFSET
from harness.servers import System
from harness.trials import Parser, Trial

from bench.pages import PYTHON, ringwise, send
from ringwise.core.cluster.ring import slot_of
from ringwise.core.events.audience import LINGER_MS

UPDATES, READERS, STREAMS, SETS = 500, 12, 300, 10_000
ARGUMENTS = {"INCR": "", "HSET": "f{} v", "RPUSH": "v{}", "XADD": "* f v{}"}


def start(trial: Trial, count: int = servers.NODES) -> System:
    return ringwise(trial, 256, 256, PYTHON, count)


def seconds_of(system: System, work: Callable[[], object]) -> float:
    before = system.cpu_seconds()
    work()
    return system.cpu_seconds() - before


def pipelines(trial: Trial, pairs: int) -> None:
    system, rows = start(trial, servers.NODES + 1), []
    slots = redis.Redis(port=system.ports[0] + CLUSTER_PORT_OFFSET).execute_command("CLUSTER", "SLOTS")
    places = next(each[2:] for each in slots if each[0] <= slot_of(b"k") <= each[1])
    owners = [port for port in system.ports if any(each[1] in (port, port + CLUSTER_PORT_OFFSET) for each in places)]
    (stranger,) = set(system.ports) - set(owners)

    def run(port: int, name: str, is_transaction: bool) -> None:
        with redis.Redis(port=port) as client:
            client.delete("k")
            for _ in range(4):
                pipeline = client.pipeline(transaction=is_transaction)
                for number in range(UPDATES):
                    pipeline.execute_command(name, "k", *ARGUMENTS[name].format(number).split())
                pipeline.execute()

    for name in ARGUMENTS:
        rows.append([name])
        for port in owners[0], stranger:
            times = [
                [seconds_of(system, partial(run, port, name, each)) for each in (False, True)] for _ in range(pairs)
            ]
            piped, whole = map(fmean, zip(*times, strict=True))
            rows[-1].append(f"{piped * 1e6 / 4 / UPDATES:.0f} µs = {piped / whole:.1f} ({max(times)[0] / whole:.1f})")
    trial.table("A pipelined update, in those of a MULTI (worst run)", ["command", "at an owner", "forwarded"], rows)


def readers(trial: Trial, pairs: int) -> None:
    system, keys, rows = start(trial), [f"stream:{number}" for number in range(STREAMS)], []
    send(system, [generator.command(b"XADD", key.encode(), b"1-0", b"f", b"v") for key in keys])

    def cores() -> list[float]:
        time.sleep(4)
        return [seconds_of(system, partial(time.sleep, 2.2)) / 2.2 for _ in range(pairs)]

    def read(number: int, id_: str, stop: threading.Event) -> None:
        with redis.Redis(port=system.ports[number % servers.NODES]) as client:
            while not stop.is_set():
                client.xread(dict.fromkeys(keys, id_), block=1_000)

    idle = fmean(cores())
    for id_ in "1-0", "$":
        with ThreadPoolExecutor(READERS) as pool:
            ends = pool.map(partial(read, id_=id_, stop=(stop := threading.Event())), range(READERS))
            try:
                more = [each - idle for each in cores()]
            finally:
                stop.set()
            list(ends)
        rows.append([id_, f"{fmean(more):.1%} ({max(more):.1%})"])
    trial.table(f"XREAD BLOCK 1000, beyond the {idle:.1%} of idle nodes", ["id", "of a core (worst window)"], rows)


def events(trial: Trial, pairs: int) -> None:
    on, off = (start(trial.enter_context(trial.part(name))) for name in ("on", "off"))
    client = trial.enter_context(redis.Redis(port=on.ports[0]))
    client.config_set("notify-keyspace-events", "KEA")
    trial.enter_context(client.pubsub()).psubscribe("__keyevent@1__:*")
    time.sleep(LINGER_MS / 1000 + 3)
    sets = [generator.command(b"SET", generator.key_of(number), b"v" * 100) for number in range(SETS)]
    ratios = [
        seconds_of(on, partial(send, on, sets)) / seconds_of(off, partial(send, off, sets)) for _ in range(4 * pairs)
    ]
    trial.note(
        f"With unheard events, a SET costs {median(ratios):.2f} times as much ({min(ratios):.2f} to {max(ratios):.2f})."
    )


PARTS = {"pipelines": pipelines, "readers": readers, "events": events}


def measure(trial: Trial, only: list[str], pairs: int) -> None:
    for name in only:
        with trial.part(name) as part:
            PARTS[name](part, pairs)
            trial.markdown += part.markdown


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_some_of("--only", PARTS)
    parser.run(measure)
