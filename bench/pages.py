"""What a command on a collection costs when the data are on disk, beside strings and beside Kvrocks.

    python -m bench.pages [--sizes 50,1000,100000] [--members 200000] [--memtable-mb 16] [--cache-mb 4] [--only ringwise,kvrocks]

Each system has three nodes. For each size, each type gets `--members` members, in collections of that size, and there are as many
strings. Then 50 connections ask one node for random members. The table has the processor time of all nodes for a request: the
mean, and the worst of several windows. Each window of a read is paired with one of `GET`, because the speed of a machine drifts.
Writes begin with empty memtables, and their last window ends with a flush and the compactions that follow it.
"""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from hashlib import shake_128
from pathlib import Path
from random import Random
from statistics import fmean
from typing import Any, NamedTuple

from harness import generator, servers
from harness.generator import command
from harness.kvrocks import kvrocks
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers
from xxhash import xxh3_64_digest

from ringwise.core.cluster.ring import slot_of
from ringwise.runtime.settings import MEBIBYTE, block_cache_mb

VALUE_BYTES, LOADED_AT_ONCE, WINDOWS = 100, 250, 3
SCORES = 1_000_000
SETS_FACTOR = 12  # it takes so many more `SET`s to fill as many memtables
# Of names and values: a string, a field, a member, a member with its score, an element, and an entry with its ID.
BYTES_OF_ALL_TYPES = 5 * VALUE_BYTES + 3 * len(generator.key_of(0)) + 8 + 17
# The system's is optimised. It can use the installed packages if it has the same version.
PYTHON = shutil.which("python{}.{}".format(*sys.version_info), path=os.defpath) or sys.executable

rng = Random(1)


def value() -> bytes:
    return rng.randbytes(VALUE_BYTES // 2).hex().encode()


def long_name(member: bytes) -> bytes:
    return shake_128(member).hexdigest(VALUE_BYTES // 2).encode()


def score() -> bytes:
    return b"%d" % rng.randrange(SCORES)


class Load(NamedTuple):
    unit: str  # the command on strings to compare with
    words: Callable[[bytes, bytes], tuple[bytes, ...]]  # for a key and a member


LOADS = {
    "GET": Load("GET", lambda _key, member: (b"GET", member)),
    "HGET": Load("GET", lambda key, member: (b"HGET", b"h" + key, member)),
    "SISMEMBER": Load("GET", lambda key, member: (b"SISMEMBER", b"s" + key, long_name(member))),
    "ZSCORE": Load("GET", lambda key, member: (b"ZSCORE", b"z" + key, member)),
    "top ten": Load("GET", lambda key, _member: (b"ZREVRANGE", b"z" + key, b"0", b"9", b"WITHSCORES")),
    "ZREVRANK": Load("GET", lambda key, member: (b"ZREVRANK", b"z" + key, member)),
    "SET": Load("SET", lambda _key, member: (b"SET", member, value())),
    "HSET": Load("SET", lambda key, member: (b"HSET", b"h" + key, member, value())),
    "ZINCRBY": Load("SET", lambda key, member: (b"ZINCRBY", b"z" + key, score(), member)),
    "LPUSH": Load("SET", lambda key, _member: (b"LPUSH", b"l" + key, value())),
    "XADD": Load("SET", lambda key, _member: (b"XADD", b"x" + key, b"*", b"f", value())),
}


def filling(size: int, members: int) -> Iterator[bytes]:
    """Members come in the order of their pages, so each page is written about once."""
    names = sorted(map(generator.key_of, range(size)), key=xxh3_64_digest)
    long_names = sorted(map(long_name, names), key=xxh3_64_digest)
    add_all = b"for _, v in ipairs(ARGV) do redis.call('xadd', KEYS[1], '*', 'f', v) end return 1"
    for number in range(members // size):
        key, scores = b"%d:%d" % (size, number), iter(sorted((score() for _ in names), key=int))
        for first in range(0, size, LOADED_AT_ONCE):
            some = names[part := slice(first, first + LOADED_AT_ONCE)]
            yield command(b"HSET", b"h" + key, *(word for name in some for word in (name, value())))
            yield command(b"SADD", b"s" + key, *long_names[part])
            yield command(b"ZADD", b"z" + key, *(word for name in some for word in (next(scores), name)))
            yield command(b"RPUSH", b"l" + key, *(value() for _ in some))
            yield command(b"EVAL", add_all, b"1", b"x" + key, *(value() for _ in some))


def send(system: System, commands: list[bytes], connections: int = 50) -> None:
    if (sent := generator.measure_all(system.ports[:1], generator.ANY, commands, connections)).failures:
        raise BenchmarkError(f"{system.title}: {sent.failures} requests have failed: {sent.first_failure}")


def flush(system: System) -> None:
    """Returns when the compactions have ended, too."""
    name = "FLUSHMEMTABLE" if system.key == "kvrocks" else "SAVE"
    with ThreadPoolExecutor() as pool:
        for reply in pool.map(lambda port: servers.ask(port, name, timeout_seconds=60), system.ports):
            if reply != "OK":
                raise BenchmarkError(f"{system.title}: {name}: {reply}")
    system.settle()


def fill(system: System, sizes: list[int], members: int) -> None:
    strings = sorted(map(generator.key_of, range(len(sizes) * members)), key=slot_of)
    parts = (strings[at : at + LOADED_AT_ONCE] for at in range(0, len(strings), LOADED_AT_ONCE))
    send(system, [command(b"MSET", *(word for key in part for word in (key, value()))) for part in parts], 2)
    for size in sizes:
        send(system, list(filling(size, members)), connections=5)
    flush(system)


def window(system: System, name: str, size: int, members: int, requests: int, flushes: bool = False) -> float:
    """Microseconds for a request."""
    if system.key == "kvrocks" and name == "ZREVRANK":  # it walks over the members
        requests = max(10, min(requests, 500 * requests // size))
    drawn = (divmod(rng.randrange(members // size * size), size) for _ in range(requests))
    commands = [command(*LOADS[name].words(b"%d:%d" % (size, key), generator.key_of(member))) for key, member in drawn]
    before = system.cpu_seconds()
    send(system, commands)
    if flushes:
        flush(system)
    return (system.cpu_seconds() - before) * 1e6 / requests


def read_tables(directory: Path) -> None:
    """Into the page cache, from which a system may drop what was idle."""
    for path in directory.rglob("*.sst"):
        with suppress(FileNotFoundError):  # it was compacted
            path.read_bytes()


def report(trial: Trial, system: System, sizes: list[int], members: int, requests: int) -> None:
    strings, rows = len(sizes) * members, []
    get = partial(window, system, "GET", strings, strings, requests)

    def writes(*load: Any) -> Sequence[float]:
        return [window(system, *load, flushes=at == WINDOWS - 1) for at in range(WINDOWS)]

    get()  # a warm-up
    for name, (unit, _) in LOADS.items():
        read_tables(trial.directory)
        if name == unit:
            units = (
                writes(name, strings, strings, SETS_FACTOR * requests)
                if name == "SET"
                else [get() for _ in range(WINDOWS)]
            )
            rows.append([name, *[f"{fmean(units):,.0f} ({max(units):,.0f})"] * len(sizes)])
            continue
        rows.append([name])
        for size in sizes:
            if unit == "SET":
                times = writes(name, size, members, requests)
            else:
                pairs = [(get(), window(system, name, size, members, requests)) for _ in range(WINDOWS)]
                units, times = zip(*pairs, strict=True)
            if not all(units):
                raise BenchmarkError(f"{system.title}: too few --requests to measure")
            ratio = fmean(times) / fmean(units)
            rows[-1].append(f"{fmean(times):,.0f} ({max(times):,.0f}) = {ratio:.1f} {unit}")
    trial.table(f"{system.title}: µs (worst window)", ["members", *(f"{size:,}" for size in sizes)], rows)
    memory, disk = max(servers.rss_bytes([pid]) for pid in system.pids), servers.disk_bytes(trial.directory)
    trial.note(f"A node has up to {memory / 1e6:.0f} MB of memory, and {disk / servers.NODES / 1e6:.0f} MB on disk.")


def ringwise(trial: Trial, memtable_mb: int, cache_mb: int, python: str, count: int = servers.NODES) -> System:
    options = f"--memtable-mb={memtable_mb}", f"--cache-mb={cache_mb}", "--membership=lan"
    behind = "env", f"PYTHONPATH={os.pathsep.join(path for path in sys.path if not _is_standard(path))}", python
    nodes = servers.serve(trial, trial.directory, *options, behind=() if _is_ours(python) else behind, count=count)
    return servers.running("ringwise", "Ringwise", [node.port for node in nodes])


def _is_ours(python: str) -> bool:
    return Path(python).resolve() == Path(sys.executable).resolve()


def _is_standard(path: str) -> bool:
    return path.startswith(sysconfig.get_path("stdlib")) and not path.endswith("-packages")


def measure(
    trial: Trial,
    sizes: list[int],
    members: int,
    memtable_mb: int,
    cache_mb: int,
    requests: int,
    python: str,
    only: list[str],
) -> None:
    if not 0 < min(sizes) <= max(sizes) <= members or requests < 1:
        raise BenchmarkError("--sizes have to be from 1 to --members, and --requests at least 1")
    caches_mb = cache_mb + block_cache_mb(cache_mb)
    data_mb = len(sizes) * members * BYTES_OF_ALL_TYPES / MEBIBYTE
    trial.note(
        f"Names and values take {data_mb:.0f} MiB, or {data_mb / (memtable_mb + caches_mb):.1f} times a node's memtable "
        f"({memtable_mb} MiB) and caches ({caches_mb} MiB). Ringwise runs on {python}."
    )
    for name in only:
        with trial.part(name) as part:
            if name == "kvrocks":
                system = kvrocks(part, part.directory, memtable_mb, caches_mb)
            else:
                system = ringwise(part, memtable_mb, cache_mb, python)
            fill(system, sizes, members)
            report(part, system, sizes, members, requests)
            trial.markdown += part.markdown


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--sizes", type=numbers, default=[50, 1_000, 100_000], help="members of a collection")
    parser.add_argument("--members", type=int, default=200_000, help="of each type and size, in all collections")
    parser.add_argument("--memtable-mb", type=int, default=16)
    parser.add_argument("--cache-mb", type=int, default=4)
    parser.add_argument("--requests", type=int, default=4_000, help="of one window")
    parser.add_argument("--python", default=PYTHON, help="for the nodes of Ringwise")
    parser.add_some_of("--only", ("ringwise", "kvrocks"))
    parser.run(measure)
