"""The engines, measured: `python -m bench.engines [bloom] [stalls] [start] [sizes] [reads] [space] [--scale 0.1]`.

bloom    false positives of the Bloom filters, and the block reads that they save
stalls   p99.9 of writes at a fixed rate, through flushes and compactions and without them
start    seconds until the first answer of a node with 5,000,000 keys, and its memory
sizes    bytes a key in memory and on disk: long and short keys, and values that compress
reads    reads a second of `lsm` and `btree`, with data beyond the LRU cache and within the page cache
space    the disk use of an idle node before, with and after 10,000 values of 8 kB that expire
"""

from __future__ import annotations

import asyncio
import json
import random
import re
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from statistics import median
from unittest.mock import patch

import uvloop
from harness import servers
from harness.generator import command, key_of
from harness.trials import Parser, Trial
from rocksdict import Options

from bench import openloop
from bench.one_node import BUCKET, OneNode, send_all
from ringwise.client.key_hashing import stored_key
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import ENGINES, MEMORY, BucketIncarnation, storage_key
from ringwise.storage.engines import lsm

STALL_RATE = 5_000  # writes a second
STALL_SECONDS = 20
STALL_PAIRS = 3
READ_PAIRS = 5
SPACE_LEFT_BYTES = 2_000_000  # more than before


def bloom(directory: Path, scale: float) -> None:
    """RocksDB counts. The keys are in four SSTables that overlap, so each read asks four filters."""
    keys, bucket, make_options, made = int(1_000_000 * scale), BucketIncarnation(0, 1), lsm._options, list[Options]()

    def counting(*arguments: int) -> Options:
        made.append(make_options(*arguments))
        made[-1].enable_statistics()
        return made[-1]

    def stored(numbers: Iterable[int]) -> list[bytes]:
        return [storage_key(slot_of(key), bucket.row_key(key)) for key in map(key_of, numbers)]

    with patch.object(lsm, "_options", counting), closing(lsm.LsmEngine(directory)) as engine:
        for part in range(4):
            writer = engine.flush()
            writer.add([(key, random.randbytes(100)) for key in sorted(stored(range(part, keys, 4)))])
            writer.finish(part + 1, 0)
        for first in range(keys, 2 * keys, 20):
            assert not any(engine.get_many(stored(range(first, first + 20))))
        counts = {
            name: int(n) for name, n in re.findall(r"rocksdb\.(\S+) COUNT : (\d+)", made[-1].get_statistics() or "")
        }
    saved, wrong = counts["bloom.filter.useful"], counts["bloom.filter.full.positive"]
    blocks = counts["block.cache.data.miss"] + counts["block.cache.data.hit"]
    print(
        f"{keys:,} absent keys: {wrong / (saved + wrong):.2%} false positives; {saved:,} block reads saved, {blocks:,} made"
    )
    if not 0.005 <= wrong / (saved + wrong) <= 0.015:
        raise servers.BenchmarkError("the false positives are not between 0.5% and 1.5%")


def stalls(directory: Path, scale: float) -> None:
    """Latency counts from the time at which a write was due (bench/openloop.py). Only the size of the memtable differs."""
    rng, ratios = random.Random(1), []
    requests = [command(b"SET", key_of(number), rng.randbytes(400)) for number in range(openloop.PREPARED)]
    for pair in range(STALL_PAIRS):
        p999_ms = []
        for memtable_mb in (4096, 6):
            with closing(OneNode(directory / f"{pair}-{memtable_mb}", f"--memtable-mb={memtable_mb}")) as node:
                node.start()
                node.settle()
                load = openloop.Load(requests, STALL_RATE, STALL_SECONDS * scale, waits=True)
                finished = uvloop.run(_drive(load, node.port, compacts=memtable_mb < 4096))
                if load.failures or not finished:
                    raise servers.BenchmarkError(f"writes have failed: {load.first_failure}")
                node.end(signal.SIGTERM)
            log = "".join(file.read_text() for file in node.data.glob("engine/LOG*"))
            p50, p99, p999 = map(load.latencies.percentile_ms, (50, 99, 99.9))
            flushes = log.count('"ingest_finished"') - (node.data.parent / "n1.log").read_text().count(" flushing")
            compactions = log.count('"compaction_finished"')
            print(
                f"{flushes:3} flushes, {compactions:3} compactions: p50 {p50} ms, p99 {p99} ms, p99.9 {p999} ms",
                flush=True,
            )
            p999_ms.append(p999)
        ratios.append(p999_ms[1] / p999_ms[0])
    print(f"p99.9 is {median(ratios):.1f} times that without (pairs: {', '.join(f'{each:.1f}' for each in ratios)})")


async def _drive(load: openloop.Load, port: int, compacts: bool) -> bool:
    """RocksDB compacts after 16 flushes. So the node is asked for it, too."""
    driver = asyncio.ensure_future(openloop.drive(load, [port]))
    while not (await asyncio.wait([driver], timeout=STALL_SECONDS / 12))[0]:
        if compacts:
            await asyncio.to_thread(servers.ask, port, "RW.COMPACT")  # it is refused while the last one runs
    return driver.result()[0]


def start(directory: Path, scale: float) -> None:
    """The time is from the start of the process until it has taken a write and has read the last key."""
    keys = int(5_000_000 * scale)
    for engine in ("lsm", "btree"):
        with closing(OneNode(directory / engine)) as node:
            node.start()
            node.create(engine)
            empty = servers.rss_bytes([node.pid])
            send_all(node.port, BUCKET, (command(b"SET", key_of(number), b"%010d" % number) for number in range(keys)))
            print(
                f"{engine}: {keys:,} keys; {(servers.rss_bytes([node.pid]) - empty) / keys:.0f} bytes of memory a key, warm"
            )
            for name, number in (("kill -9", signal.SIGKILL), ("a clean stop", signal.SIGTERM)):
                began = time.perf_counter()
                node.end(number)
                ended = time.perf_counter()
                node.start()
                assert send_all(node.port, BUCKET, [command(b"GET", key_of(keys - 1))]) == b"%010d" % (keys - 1)
                took = time.perf_counter() - ended
                records = int(re.findall(r"recovered records=(\d+)", (node.data.parent / "n1.log").read_text())[-1])
                print(
                    f"  after {name} of {ended - began:.1f} s: first answer in {took:.2f} s, {records:,} records replayed"
                )
            memory = (servers.rss_bytes([node.pid]) - empty) / keys
            print(
                f"  then {memory:.1f} bytes of memory a key, and {node.engine_bytes() / keys:.0f} on disk", flush=True
            )


def session(rng: random.Random) -> bytes:
    """About 300 bytes of JSON."""
    fields = {
        "user_id": rng.randrange(10**7),
        "csrf_token": rng.randbytes(8).hex(),
        "language": rng.choice(["en-GB", "de-DE", "fr-FR"]),
        "last_seen": 1_700_000_000 + rng.randrange(10**7),
        "user_agent": f"Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/{rng.randrange(110, 130)}.0",
        "cart": [{"product_id": rng.randrange(10**5), "quantity": rng.randrange(1, 4)} for _ in range(3)],
    }
    return json.dumps(fields).encode()


def sizes(directory: Path, scale: float) -> None:
    """The disk for `lsm` and `btree`, after a compaction. For `memory`, the bytes that count towards its limit."""
    rng, keys = random.Random(1), int(30_000 * scale)
    size = len(session(rng))
    cases: dict[str, Callable[[], tuple[bytes, bytes]]] = {
        "keys of 1,000 bytes": lambda: (rng.randbytes(1000), b"v"),
        "the same with `hash_keys`": lambda: (stored_key(rng.randbytes(500).hex().encode()), b"v"),
        "keys of 10 bytes": lambda: (rng.randbytes(10), b"v"),
        f"random values of {size} bytes": lambda: (rng.randbytes(10), rng.randbytes(size)),
        f"JSON of {size} bytes": lambda: (rng.randbytes(10), session(rng)),
        f"JSON of {10 * size:,} bytes": lambda: (rng.randbytes(10), b"".join(session(rng) for _ in range(10))),
    }
    print("| bytes a key | lsm | btree | memory |\n| --- | --- | --- | --- |")
    for number, (name, pair) in enumerate(cases.items()):
        requests, figures = [command(b"SET", *pair()) for _ in range(keys)], []
        for engine in ENGINES:
            with closing(OneNode(directory / f"{engine}-{number}", "--key-bytes-max=1024")) as node:
                node.start()
                node.create(engine)
                for part in (requests[::2], requests[1::2]):
                    send_all(node.port, BUCKET, part)
                    node.flush()
                if engine == MEMORY:
                    figures.append(int(re.findall(r",bytes=(\d+)", node.info()[f"bucket_{BUCKET}"])[0]))
                else:
                    node.compact()
                    figures.append(node.engine_bytes())
        print(f"| {name} | {' | '.join(f'{each / keys:,.0f}' for each in figures)} |", flush=True)


def reads(directory: Path, scale: float) -> None:
    """Values of 1,000 random bytes, twelve times the LRU cache, are read in random order, by pipelines on one connection."""
    rng, keys = random.Random(1), int(200_000 * scale)
    nodes: dict[str, OneNode] = {}
    with ExitStack() as stack:
        for engine in ("lsm", "btree"):
            options = f"--cache-mb={max(1, round(16 * scale))}", "--memtable-mb=64"
            node = nodes[engine] = stack.enter_context(closing(OneNode(directory / engine, *options)))
            node.start()
            node.create(engine)
            send_all(node.port, BUCKET, (command(b"SET", key_of(n), rng.randbytes(1000)) for n in range(keys)))
            node.flush()
            node.compact()
            node.settle()
        rates: dict[str, list[tuple[float, float]]] = {engine: [] for engine in nodes}
        for _ in range(READ_PAIRS):
            requests = [command(b"GET", key_of(number)) for number in rng.choices(range(keys), k=50_000)]
            for engine, node in nodes.items():
                began_s, began_cpu_s = time.perf_counter(), servers.cpu_seconds([node.pid])
                if not send_all(node.port, BUCKET, requests):
                    raise servers.BenchmarkError(f"{engine} has lost a key")
                took_s, cpu_s = time.perf_counter() - began_s, servers.cpu_seconds([node.pid]) - began_cpu_s
                rates[engine].append((len(requests) / took_s, len(requests) / cpu_s))
    print("| reads | lsm | btree | times |\n| --- | --- | --- | --- |")
    for at, name in enumerate(("a second", "a second of the node's processor time")):
        of_lsm, of_btree = (median(pair[at] for pair in each) for each in rates.values())
        print(f"| {name} | {of_lsm:,.0f} | {of_btree:,.0f} | {of_btree / of_lsm:.2f} |")


def space(directory: Path, scale: float) -> None:
    """The size of all files of the node, with its log."""
    rng = random.Random(1)

    def used(node: OneNode) -> int:
        size = 0
        for file in node.data.rglob("*"):
            with suppress(FileNotFoundError):  # the node has just removed it
                size += file.stat().st_size
        return size

    def is_below(node: OneNode, size: int) -> bool:
        time.sleep(1.0)
        return used(node) < size

    for engine in ("lsm", "btree"):
        with closing(OneNode(directory / engine, "--memtable-mb=16")) as node:
            node.start()
            node.create(engine)
            before, keys = used(node), map(key_of, range(int(10_000 * scale)))
            send_all(node.port, BUCKET, (command(b"SET", key, rng.randbytes(8000), b"EX", b"45") for key in keys))
            full = used(node)
            took_s = servers.until(partial(is_below, node, before + SPACE_LEFT_BYTES), "the space comes back", 300)
            print(
                f"{engine}: {before / 1e6:.1f} MB before, {full / 1e6:.1f} MB with the values, "
                f"{used(node) / 1e6:.1f} MB {took_s:.0f} s after the last write",
                flush=True,
            )


PARTS = {part.__name__: part for part in (bloom, stalls, start, sizes, reads, space)}


def run(trial: Trial, parts: list[str], scale: float) -> None:
    if set(parts) - set(PARTS):
        raise servers.BenchmarkError(f"the parts are {', '.join(PARTS)}")
    for name in parts or PARTS:
        with trial.part(name) as part:
            PARTS[name](part.directory, scale)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("parts", nargs="*")
    parser.add_argument("--scale", type=float, default=1.0, help="a share of the keys and the seconds")
    parser.run(run)
