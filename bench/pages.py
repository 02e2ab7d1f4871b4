"""What a command on a collection costs when the data are on disk, beside strings and beside Kvrocks.

    python -m bench.pages [--sizes 50,1000,100000] [--members 100000] [--memtable-mb 4] [--cache-mb 8] [--only ringwise,kvrocks]

Each system has three nodes. For each size, each type gets `--members` members, in collections of that size. Then 50
connections ask one node for random members. The table has the processor time of all nodes for a request: the mean, with the
flushes and compactions that follow, and the worst of several windows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random

from harness import generator, servers
from harness.generator import command
from harness.kvrocks import kvrocks
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers

VALUE_BYTES, LOADED_AT_ONCE, WINDOWS = 100, 250, 3
SCORES = 1_000_000

rng = Random(1)


def value() -> bytes:
    return rng.randbytes(VALUE_BYTES // 2).hex().encode()


def score() -> bytes:
    return b"%d" % rng.randrange(SCORES)


# By name: the command on strings to compare with, and the words for a key and a member.
LOADS: dict[str, tuple[str, Callable[[bytes, bytes], tuple[bytes, ...]]]] = {
    "GET": ("GET", lambda _key, member: (b"GET", member)),
    "SET": ("SET", lambda _key, member: (b"SET", member, value())),
    "HGET": ("GET", lambda key, member: (b"HGET", b"h" + key, member)),
    "SISMEMBER": ("GET", lambda key, member: (b"SISMEMBER", b"s" + key, member.ljust(VALUE_BYTES))),
    "ZSCORE": ("GET", lambda key, member: (b"ZSCORE", b"z" + key, member)),
    "top ten": ("GET", lambda key, _member: (b"ZREVRANGE", b"z" + key, b"0", b"9", b"WITHSCORES")),
    "ZREVRANK": ("GET", lambda key, member: (b"ZREVRANK", b"z" + key, member)),
    "HSET": ("SET", lambda key, member: (b"HSET", b"h" + key, member, value())),
    "ZINCRBY": ("SET", lambda key, member: (b"ZINCRBY", b"z" + key, score(), member)),
    "LPUSH": ("SET", lambda key, _member: (b"LPUSH", b"l" + key, value())),
    "XADD": ("SET", lambda key, _member: (b"XADD", b"x" + key, b"*", b"f", value())),
}


def filling(size: int, members: int) -> Iterator[bytes]:
    for number in range(members // size):
        key = b"%d:%d" % (size, number)
        for first in range(0, size, LOADED_AT_ONCE):
            names = [generator.key_of(each) for each in range(first, min(size, first + LOADED_AT_ONCE))]
            yield command(b"HSET", b"h" + key, *(word for name in names for word in (name, value())))
            yield command(b"SADD", b"s" + key, *(name.ljust(VALUE_BYTES) for name in names))
            yield command(b"ZADD", b"z" + key, *(word for name in names for word in (score(), name)))
            yield command(b"RPUSH", b"l" + key, *(value() for _ in names))
            add_all = b"for _, v in ipairs(ARGV) do redis.call('xadd', KEYS[1], '*', 'f', v) end return 1"
            yield command(b"EVAL", add_all, b"1", b"x" + key, *(value() for _ in names))


def send(system: System, commands: list[bytes], connections: int = 50) -> None:
    if (sent := generator.measure_all(system.ports[:1], generator.ANY, commands, connections)).failures:
        raise BenchmarkError(f"{system.title}: {sent.failures} requests have failed: {sent.first_failure}")


def microseconds(system: System, name: str, size: int, members: int, requests: int) -> tuple[float, float]:
    """The mean, and the worst window."""
    if system.key == "kvrocks" and name == "ZREVRANK":  # it walks over the members
        requests = max(50, min(requests, 100 * requests // size))
    words, windows, began = LOADS[name][1], [], system.cpu_seconds()
    for _ in range(WINDOWS):
        drawn = (divmod(rng.randrange(members // size * size), size) for _ in range(requests))
        commands = [command(*words(b"%d:%d" % (size, key), generator.key_of(member))) for key, member in drawn]
        before = system.cpu_seconds()
        send(system, commands)
        windows.append(system.cpu_seconds() - before)
    system.settle()
    return (system.cpu_seconds() - began) * 1e6 / (WINDOWS * requests), max(windows) * 1e6 / requests


def report(trial: Trial, system: System, sizes: list[int], members: int, requests: int) -> None:
    strings = len(sizes) * members
    generator.preload(system.ports[0], strings, VALUE_BYTES)
    for size in sizes:
        send(system, list(filling(size, members)), connections=2)
    system.settle()
    plain = {name: microseconds(system, name, strings, strings, 4 * requests) for name in ("GET", "SET")}
    rows = [[name, *[f"{mean:.0f} ({worst:.0f})"] * len(sizes)] for name, (mean, worst) in plain.items()]
    for name, (unit, _) in list(LOADS.items())[len(plain) :]:
        found = [microseconds(system, name, size, members, requests) for size in sizes]
        rows.append(
            [name, *(f"{mean:.0f} ({worst:.0f}) = {mean / plain[unit][0]:.1f} {unit}" for mean, worst in found)]
        )
    trial.table(f"{system.title}: µs (worst window)", ["members", *(f"{size:,}" for size in sizes)], rows)
    memory, disk = max(servers.rss_bytes([pid]) for pid in system.pids), servers.disk_bytes(trial.directory)
    trial.note(f"A node has up to {memory / 1e6:.0f} MB of memory, and {disk / servers.NODES / 1e6:.0f} MB on disk.")


def measure(
    trial: Trial, sizes: list[int], members: int, memtable_mb: int, cache_mb: int, requests: int, only: list[str]
) -> None:
    if members < max(sizes):
        raise BenchmarkError(f"--members is {members}, less than the largest of --sizes")
    for name in only:
        with trial.part(name) as part:
            if name == "kvrocks":
                system = kvrocks(part, part.directory, memtable_mb, cache_mb)
            else:
                options = f"--memtable-mb={memtable_mb}", f"--cache-mb={cache_mb}", "--membership=lan"
                nodes = servers.serve(part, part.directory, *options)
                system = servers.running(name, "Ringwise", [node.port for node in nodes])
            report(part, system, sizes, members, requests)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--sizes", type=numbers, default=[50, 1_000, 100_000], help="members of a collection")
    parser.add_argument("--members", type=int, default=100_000, help="of each type and size, in all collections")
    parser.add_argument("--memtable-mb", type=int, default=4)
    parser.add_argument("--cache-mb", type=int, default=8)
    parser.add_argument("--requests", type=int, default=3_000, help="of one window")
    parser.add_some_of("--only", ("ringwise", "kvrocks"))
    parser.run(measure)
