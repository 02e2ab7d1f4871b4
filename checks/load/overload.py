"""Too much load: the cluster must go on serving in bounded memory, and recover.

    python -m checks.load.overload [--only pause,surge,patient] [--shapes multi,script] [--keys 10,5000] [--nodes 3,5]
    python -m checks.load.overload --only pipelines [--seconds 60] [--share 0.3] [--connections 48]

The first three scenarios run for each shape of command, number of keys and number of nodes. The capacity is what 30 patient
clients get. Impatient clients send at a fixed rate on up to 1,000 connections, and close one after a second without a reply.

    pause      Impatient clients offer half of the capacity, and all nodes pause. All requests must succeed 3 s afterwards.
    surge      They offer 2.5 times the capacity, and then a fifth. 0.7 of the capacity must succeed, and everything 3 s later.
    patient    1,000 patient clients must get 0.8 of the capacity, and no error.
    replies    50 clients each pipeline 20 GETs of 1 MB.
    holders    500 clients wait in BLPOP, and 50 run long scripts. A short script must not wait for them.
    disk       One of five nodes has slow syncs. After six seconds, no SET NX at the others may take a sync's time, or a second.
    links      The links of one of five nodes are reset for 80 ms. No MULTI may fail or be cut.
    pipelines  A few connections offer three times their best rate, for a minute.

In all but the last, memory must stay within the manual's formula, and gossip must declare nobody dead. During `surge`,
`patient` and `holders`, a reader of other keys, /health and `status` must be served. Their longest waits are printed.
"offered" counts only the requests that have found a connection, and "generator" is the share of a core that the clients have
taken.

`pipelines` is an open loop (bench/openloop.py) of reads, writes with an expiry, counters and fields of hashes. Each node gets
`--share` of a core, so that the load generator has the processor time to offer so much; that needs root, and `--share 0` does
not. A request is not taken if it is due while the node does not read its connection.

Mostly it is enough that a node does not read. To pass a limit, a crowd then writes to nodes with the smallest memtable, faster
than they flush it. Some writes must be refused, and exactly the others must be stored.

It fails if less than 80% of the best rate is served, if memory grows in the second half, or if an error is not TRYAGAIN.
"""

import random
import socket
from collections import Counter
from typing import Any

from bench.openloop import Load, best_rate, watch
from harness import generator, report, servers
from harness.dev_cluster import DevCluster
from harness.generator import command, key_of
from harness.shares import cap_each
from harness.trials import Parser, Trial, numbers

from checks.load import surges
from ringwise.runtime.files import raise_file_limit

FOR_EACH_SHAPE = ("pause", "surge", "patient")
TIMES = 3
SERVED_SHARE_MIN = 0.8
GROWTH_MAX = 1.1
KEYS = 10_000
REQUESTS = 99_991  # prime, so that each connection comes round to all
VALUE = b"x" * 100
RAMP_SECONDS = 6
CROWD, WAVES = 900, 8
LARGE = b"x" * 8_000  # not so large that the node stops reading its sender


def mixed_requests() -> list[bytes]:
    rng = random.Random(1)

    def request(number: int) -> bytes:
        read = command(b"GET", key_of(number))
        write = command(b"SET", key_of(number), VALUE, b"EX", b"86400")
        count = command(b"INCR", b"counter:%d" % number)
        field = command(b"HSET", b"hash:%d" % (number // 10), b"%d" % (number % 10), VALUE)
        return rng.choices((read, write, count, field), (6, 2, 1, 1))[0]

    return [request(rng.randrange(KEYS)) for _ in range(REQUESTS)]


def crowd(trial: Trial, share: float) -> Counter[str]:
    """Returns the replies to its writes."""
    system = DevCluster.of(trial, "--memtable-mb", "1").system
    cap_each(trial, system.pids, share)
    addresses = [("127.0.0.1", system.ports[number % servers.NODES]) for number in range(CROWD)]
    sockets = [trial.enter_context(socket.create_connection(address, 60)) for address in addresses]
    lines = [trial.enter_context(each.makefile("rb")) for each in sockets]

    def ask(wave: int, name: bytes, *rest: bytes) -> dict[str, str]:
        keys = [f"{wave}:{number}" for number in range(CROWD)]
        for each, key in zip(sockets, keys, strict=True):
            each.sendall(command(name, key.encode(), *rest))
        return {key: each.readline().decode()[1:-2] for each, key in zip(lines, keys, strict=True)}

    replies = {key: reply for wave in range(WAVES) for key, reply in ask(wave, b"SET", LARGE).items()}
    found = {key: reply for wave in range(WAVES) for key, reply in ask(wave, b"EXISTS").items()}
    contradicting = [key for key, reply in replies.items() if found[key] != str(int(reply == "OK"))]
    trial.expect_none(contradicting, "keys contradict their reply")
    words = {text.partition(" ")[0] for text in replies.values()}
    trial.expect(words == {"OK", "TRYAGAIN"}, "it has not got both OK and TRYAGAIN, and only these")
    return Counter(replies.values())


def pipelines(trial: Trial, seconds: int, share: float, connections: int) -> None:
    requests, lanes = mixed_requests(), max(1, connections // servers.NODES)
    with trial.part("load") as part:
        system = DevCluster.of(part).system
        generator.preload(system.ports[0], KEYS, len(VALUE))
        generator.measure_all(system.ports, generator.ANY, requests[: 3 * KEYS])  # makes most counters and hashes
        cap_each(part, system.pids, share)
        best = best_rate(system, lambda _: requests, lanes, RAMP_SECONDS)
        load = Load(requests, TIMES * best, seconds, persists=True)
        good, memory = [0], [system.rss_bytes() / 1e6]

        def look(second: int) -> None:
            good.append(load.answered - load.failures)
            memory.append(system.rss_bytes() / 1e6)
            if second % 10 == 0:
                report.say(f"{second} s: {(good[-1] - good[-11]) / 10:,.0f}/s served, {memory[-1]:,.0f} MB")

        watch(load, system.ports, look, lanes)
    with trial.part("crowd") as part:
        replies = crowd(part, share)
    served, first, second = good[-1] / seconds, max(memory[: seconds // 2 + 1]), max(memory[seconds // 2 + 1 :])
    rows = [
        ["best rate, a second", f"{best:,.0f}"],
        ["offered", f"{load.rate:,.0f}"],
        ["served", f"{served:,.0f} ({served / best:.0%} of the best rate)"],
        ["not taken", f"{load.dropped / seconds:,.0f}"],
        ["errors", ", ".join(f"{count:,} {word}" for word, count in load.errors.items()) or "none"],
        ["MB of all nodes: before, first half, second half", f"{memory[0]:,.0f}, {first:,.0f}, {second:,.0f}"],
        *([f"the crowd: {text}", count] for text, count in replies.most_common()),
    ]
    trial.table(f"{seconds} s, {lanes * servers.NODES} connections", ("", ""), rows)
    trial.expect(served >= SERVED_SHARE_MIN * best, f"less than {SERVED_SHARE_MIN:.0%} of the best rate was served")
    trial.expect(second <= GROWTH_MAX * first, "memory has grown in the second half")
    trial.expect(load.errors.keys() <= {"TRYAGAIN"}, f"not every error is TRYAGAIN; the first: {load.first_failure}")


def check(trial: Trial, only: list[str], shapes: list[str], keys: list[int], nodes: list[int], **more: Any) -> None:
    of_pipelines = [more.pop(name) for name in ("seconds", "share", "connections")]
    options = surges.Options(**more)
    raise_file_limit()
    for count in nodes:
        surges.check_shapes(trial, count, shapes, keys, [name for name in only if name in FOR_EACH_SHAPE], options)
        if "replies" in only:
            surges.check_large_replies(trial, count, options)
        if "holders" in only:
            surges.check_long_holders(trial, count, options)
    if "disk" in only:
        surges.check_slow_disk(trial, options)
    if "links" in only:
        surges.check_reset_links(trial, options)
    if "pipelines" in only:
        pipelines(trial, *of_pipelines)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", [*FOR_EACH_SHAPE, "replies", "holders", "disk", "links", "pipelines"])
    parser.add_some_of("--shapes", surges.SHAPES)
    parser.add_argument("--keys", type=numbers, default=[10, 5_000])
    parser.add_argument("--nodes", type=numbers, default=[3, 5])
    for name, text in {
        "clients": "the most connections",
        "timeout_s": "of impatient clients and bystanders",
        "times": "the rate of a surge, in capacities",
        "capacity_s": "how long the capacity is measured",
        "pause_s": "how long the nodes pause",
        "surge_s": "how long a surge lasts",
        "patient_s": "how long `patient` and `replies` are measured",
        "wait_s": "the longest wait for a recovery",
        "sync_s": "a sync of the slow disk",
        "disk_s": "how long `disk` is measured",
        "disk_rate": "its requests a second",
        "program": "the `ringwise` to check",
    }.items():
        usual = getattr(surges.Options, name)
        parser.add_argument(f"--{name.replace('_', '-')}", type=type(usual), default=usual, help=f"{text} ({usual})")
    parser.add_argument("--each-second", action="store_true", help="print the successes and failures of each second")
    parser.add_argument("--seconds", type=int, default=60, help="of `pipelines`, like the next two")
    parser.add_argument("--share", type=float, default=0.3, help="of a core for each node; 0: no limit")
    parser.add_argument("--connections", type=int, default=48)
    parser.run(check)
