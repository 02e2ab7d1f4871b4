"""Three times the capacity, offered for a minute: the cluster must go on serving, in bounded memory.

    python -m checks.overload [--seconds 60] [--share 0.3] [--connections 48]

The load is an open loop (bench/openloop.py) of reads, writes with an expiry, counters and fields of hashes. Each node gets
`--share` of a core, so that the load generator has the processor time to offer so much; that needs root, and `--share 0` does
not. A request is not taken if it is due while the node does not read its connection.

Mostly it is enough that a node does not read. To pass a limit, a crowd then writes to nodes with the smallest memtable, faster
than they flush it. Some writes must be refused, and exactly the others must be stored.

Exits with 1 if less than 80% of the best rate is served, if memory grows in the second half, or if an error is not TRYAGAIN.
"""

import argparse
import random
import socket
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.openloop import Load, best_rate, watch
from harness import generator, report, servers
from harness.generator import command, key_of
from harness.servers import BenchmarkError, System
from harness.shares import capped

TIMES = 3
SERVED_SHARE_MIN = 0.8
GROWTH_MAX = 1.1
KEYS = 10_000
REQUESTS = 99_991  # prime, so that each connection comes round to all
VALUE = b"x" * 100
RAMP_SECONDS = 6
CROWD, WAVES = 300, 8
LARGE = b"x" * 8_000  # not so large that the node stops reading its sender
PERIOD_MS = 20  # of the cap: short, so that a node is slow, and does not stand still


def mixed_requests() -> list[bytes]:
    rng = random.Random(1)

    def request(number: int) -> bytes:
        read = command(b"GET", key_of(number))
        write = command(b"SET", key_of(number), VALUE, b"EX", b"86400")
        count = command(b"INCR", b"counter:%d" % number)
        field = command(b"HSET", b"hash:%d" % (number // 10), b"%d" % (number % 10), VALUE)
        return rng.choices((read, write, count, field), (6, 2, 1, 1))[0]

    return [request(rng.randrange(KEYS)) for _ in range(REQUESTS)]


def cap(stack: ExitStack, system: System, share: float) -> None:
    for pid in system.pids if share else ():
        stack.enter_context(capped([pid], share, PERIOD_MS))


def crowd(share: float) -> tuple[Counter[str], int]:
    """The replies to its writes, and the number of keys that contradict their reply."""
    replies: dict[bytes, str] = {}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-overload-")))
        system = servers.ringwise(stack, directory / "cluster", "quorum", more=["--memtable-mb", "1"])
        cap(stack, system, share)
        addresses = [("127.0.0.1", system.ports[number % servers.NODES]) for number in range(CROWD)]
        sockets = [stack.enter_context(socket.create_connection(address, 60)) for address in addresses]
        lines = [stack.enter_context(each.makefile("rb")) for each in sockets]

        def ask(wave: int, name: bytes, *rest: bytes) -> dict[bytes, str]:
            keys = [b"%d:%d" % (wave, number) for number in range(CROWD)]
            for each, key in zip(sockets, keys, strict=True):
                each.sendall(command(name, key, *rest))
            return {key: each.readline().decode()[1:-2] for each, key in zip(lines, keys, strict=True)}

        for wave in range(WAVES):
            replies |= ask(wave, b"SET", LARGE)
        found = {key: reply for wave in range(WAVES) for key, reply in ask(wave, b"EXISTS").items()}
    return Counter(replies.values()), sum(found[key] != str(int(reply == "OK")) for key, reply in replies.items())


def check(seconds: int, share: float, connections: int) -> None:
    requests, lanes = mixed_requests(), max(1, connections // servers.NODES)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-overload-")))
        system = servers.ringwise(stack, directory / "cluster", "quorum")
        generator.preload(system.ports[0], KEYS, len(VALUE))
        generator.measure_all(system.ports, generator.ANY, requests[: 3 * KEYS])  # makes most counters and hashes
        cap(stack, system, share)
        best = best_rate(system, lambda _: requests, lanes, RAMP_SECONDS)
        load = Load(requests, TIMES * best, seconds, persists=True)
        good, memory = [0], [system.rss_bytes() / 1e6]

        def look(second: int) -> None:
            good.append(load.answered - load.failures)
            memory.append(system.rss_bytes() / 1e6)
            if second % 10 == 0:
                report.say(f"{second} s: {(good[-1] - good[-11]) / 10:,.0f}/s served, {memory[-1]:,.0f} MB")

        watch(load, system.ports, look, lanes)
    replies, contradictions = crowd(share)
    served, first, second = good[-1] / seconds, max(memory[: seconds // 2 + 1]), max(memory[seconds // 2 + 1 :])
    rows = [
        ["best rate, a second", f"{best:,.0f}"],
        ["offered", f"{load.rate:,.0f}"],
        ["served", f"{served:,.0f} ({served / best:.0%} of the best rate)"],
        ["not taken", f"{load.dropped / seconds:,.0f}"],
        ["errors", ", ".join(f"{count:,} {word}" for word, count in load.errors.items()) or "none"],
        ["MB of all nodes: before, first half, second half", f"{memory[0]:,.0f}, {first:,.0f}, {second:,.0f}"],
        *([f"the crowd: {text}", f"{count:,}"] for text, count in replies.most_common()),
    ]
    print(report.markdown_table((f"{seconds} s, {lanes * servers.NODES} connections", ""), rows))
    words = {text.partition(" ")[0] for text in replies}
    faults = {
        f"less than {SERVED_SHARE_MIN:.0%} of the best rate was served": served < SERVED_SHARE_MIN * best,
        "memory has grown in the second half": second > GROWTH_MAX * first,
        f"not every error is TRYAGAIN; the first was: {load.first_failure}": bool(load.errors.keys() - {"TRYAGAIN"}),
        "the crowd has not got both OK and TRYAGAIN, and only these": words != {"OK", "TRYAGAIN"},
        f"{contradictions:,} keys of the crowd contradict their reply": contradictions > 0,
    }
    if any(faults.values()):
        raise BenchmarkError("; ".join(text for text, is_true in faults.items() if is_true))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m checks.overload", description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--share", type=float, default=0.3, help="of a core for each node; 0: no limit")
    parser.add_argument("--connections", type=int, default=48)
    return servers.run_to_the_end(partial(check, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
