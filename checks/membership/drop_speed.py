"""Processor time with which the earlier owners delete their copies after a join, beside release 0.8.0 (T4).

    python -m checks.membership.drop_speed [--megabytes 40] [--data small,large,hashes,expiring]
        [--engines lsm,btree] [--writes 0]

Three nodes have the data, and a fourth one joins. The time is that of all four nodes, from the end of the last move until the
copies are gone and the nodes have calmed down. What they use afterwards in as many seconds is taken off, so the writes and the
idle work do not count. On a busy machine, that makes small figures uncertain.
"""

from __future__ import annotations

import random
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from bench.one_node import send_all
from harness import generator, servers
from harness.clients import total
from harness.trials import Parser, Trial

from checks.upgrades import releases

VALUE_BYTES = {"small": 100, "large": 1000, "hashes": 100, "expiring": 100}
FIELDS = 2000  # of a hash
BUCKET = "data"
WAIT_S_MAX = 3600.0
SPACE_S = 3.0  # The nodes begin to rewrite their files within this time.
USUAL_S = 5.0  # The usual processor time of the nodes is measured for so long.
BURST_S = 0.01


class Deletion(NamedTuple):
    copies: int  # keys, or fields of hashes
    processor_us: float  # for each
    seconds: float
    disk_before: int  # bytes, of the three earlier owners
    disk_after: int


def _write(data: str, number: int, chance: random.Random) -> bytes:
    value = chance.randbytes(VALUE_BYTES[data])
    if data == "hashes":
        return generator.command(b"HSET", generator.key_of(number // FIELDS), b"%d" % number, value)
    expiry = (b"EX", b"%d" % chance.randrange(86_400, 172_800)) if data == "expiring" else ()
    return generator.command(b"SET", generator.key_of(number), value, *expiry)


def _load(data: str, count: int) -> Iterator[bytes]:
    chance = random.Random(1)
    if data != "hashes":
        yield from (_write(data, number, chance) for number in range(count))
        return
    for first in range(0, count, 100):
        pairs = [word for number in range(first, first + 100) for word in (b"%d" % number, chance.randbytes(100))]
        yield generator.command(b"HSET", generator.key_of(first // FIELDS), *pairs)


def _overwrite(port: int, data: str, count: int, per_s: int, stop: threading.Event) -> None:
    chance, began, sent = random.Random(2), time.monotonic(), 0
    with socket.create_connection(("127.0.0.1", port), 120) as connection:
        servers.exchange(connection, b"SELECT", BUCKET.encode())
        replies = connection.makefile("rb")
        while not stop.wait(BURST_S):
            due = min(per_s, int((time.monotonic() - began) * per_s) - sent)
            connection.sendall(b"".join(_write(data, chance.randrange(count), chance) for _ in range(due)))
            for _ in range(due):
                replies.readline()
            sent += due


def measure(directory: Path, behind: Sequence[str], data: str, engine: str, megabytes: int, writes: int) -> Deletion:
    per_key = FIELDS if data == "hashes" else 1
    keys = max(1, megabytes * 1_000_000 // VALUE_BYTES[data] // per_key)
    memory = "--memtable-mb=16", "--cache-mb=32"
    with ExitStack() as stack:
        ports = [node.port for node in servers.serve(stack, directory, *memory, behind=behind)]
        send_all(
            ports[0], "0", [generator.command(b"RW.BUCKET", b"CREATE", BUCKET.encode(), b"ENGINE", engine.encode())]
        )
        owned = 3 * (keys + int(str(servers.ask(ports[0], "DBSIZE"))))  # The start has written some keys.
        send_all(ports[0], BUCKET, _load(data, keys * per_key))
        servers.until(lambda: total(ports, "stored_keys") == owned, "all owners have the keys", WAIT_S_MAX)
        servers.running("donors", "the donors", ports).settle()

        new = servers.Node.at(directory, "n4", f"--join=127.0.0.1:{ports[0] + 2000}", "--membership=local", *memory)
        stack.callback(new.stop)
        if writes:
            stop = threading.Event()
            writer = threading.Thread(target=_overwrite, args=(ports[0], data, keys * per_key, writes, stop))
            writer.start()
            stack.callback(writer.join)
            stack.callback(stop.set)
        new.start(behind)
        servers.until(new.answers, "n4 answers")
        servers.until(partial(_has_joined, new.port), "all slots have moved", WAIT_S_MAX)
        nodes = servers.running("nodes", "the nodes", [*ports, new.port])

        def disk_bytes() -> int:
            return sum(servers.disk_bytes(directory / f"n{number}") for number in (1, 2, 3))

        copies, disk_before = total(nodes.ports, "stored_keys") - owned, disk_bytes()
        began, began_cpu = time.monotonic(), nodes.cpu_seconds()
        while total(nodes.ports, "stored_keys") > owned:
            if time.monotonic() > began + WAIT_S_MAX:
                raise servers.BenchmarkError("the earlier owners keep their copies")
            time.sleep(1.0)
        time.sleep(SPACE_S)
        _wait_for_files(disk_bytes)
        seconds, processor_s = time.monotonic() - began, nodes.cpu_seconds() - began_cpu
        disk_after, ended_cpu = disk_bytes(), nodes.cpu_seconds()
        time.sleep(USUAL_S)
        processor_s -= (nodes.cpu_seconds() - ended_cpu) * seconds / USUAL_S
        if total(nodes.ports, "stored_keys") != owned or copies <= 0:
            raise servers.BenchmarkError(f"{copies} copies were left to delete, or too many are gone")
    return Deletion(copies * per_key, 1e6 * processor_s / (copies * per_key), seconds, disk_before, disk_after)


def _has_joined(port: int) -> bool:
    return total([port], "stored_keys") > 0 and not total([port], "slot_moves_left", "filling")


def _wait_for_files(disk_bytes: Callable[[], int]) -> None:
    """Returns when the size of the files has changed by less than a megabyte and a percent within two seconds."""
    before, size = -1, disk_bytes()
    while abs(size - before) > min(size / 100, 1e7) + 1e6:
        time.sleep(2.0)
        before, size = size, disk_bytes()


def check(trial: Trial, megabytes: int, data: list[str], engines: list[str], writes: int) -> None:
    release = releases.check_out(releases.EIGHTH, trial.directory / "release")
    for kind, engine in product(data, engines):
        for title, behind in ("0.8.0", release), ("now", ()):
            with trial.part(f"{kind}-{engine}-{title}") as part:
                each = trial.figures[f"{kind} {engine} {title}"] = measure(
                    part.directory / "nodes", behind, kind, engine, megabytes, writes
                )
                part.expect_clean_logs()
            trial.note(
                f"{kind}, {engine}, {title}: {each.copies:,} copies, {each.processor_us:.1f} µs for each, in "
                f"{each.seconds:.0f} s; {each.disk_before / 1e6:.0f} MB on the disks became {each.disk_after / 1e6:.0f}"
            )


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--megabytes", type=int, default=40, help="of values; each of the three nodes has all")
    parser.add_some_of("--data", VALUE_BYTES)
    parser.add_some_of("--engines", ("lsm", "btree"))
    parser.add_argument("--writes", type=int, default=0, help="so many keys are overwritten in a second meanwhile")
    parser.run(check)
