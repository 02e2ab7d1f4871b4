"""Flushes and drops a bucket under load, and undoes that; then measures what many small flushes cost (S13).

    python -m checks.durability.undo [--only flush,drop,many,speed] [--keys 20000] [--members 20000] [--flushes 10000]
        [--players 0]

* flush: five nodes, of which one misses the last writes. The bucket is flushed twice, all nodes are killed and started, one is
  killed again, and the first flush is undone.
* drop: the same for a bucket of the engine btree that is dropped, beside a larger one. So its rows are copied, and not linked.
* many: a test suite's flushes, on nodes that keep them and on nodes that do not. A mistake in another bucket must outlast them.
* speed: the time and the memory of an undo, beside the last release, and with --merge. `--runs` chooses among these.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from hashlib import shake_128
from itertools import count
from pathlib import Path
from typing import Any

import redis
from harness import servers
from harness.clients import call, client_of, for_each_key
from harness.dev_cluster import DevCluster
from harness.servers import until
from harness.trials import Parser, Trial

from checks.upgrades import releases
from ringwise.storage.backups.flushed import DIRECTORY, NOTES_MAX

BUCKET = "shop"
PAGE = 500
ACCOUNTS = [f"account:{number}" for number in range(6)]
ROUNDS = 20  # Each writer has so many acknowledged before the next fault.
READS = {
    "text": ["GET"],
    "long text": ["GET"],
    "bits": ["BITCOUNT"],
    "counter": ["GET"],
    "visitors": ["PFCOUNT"],
    "places": ["GEOPOS", "rome"],
    "lock": ["GET"],
    "session": ["PEXPIRETIME"],
    "fields": ["HPEXPIRETIME", "FIELDS", "2", "a", "b"],
    "large hash": ["HGETALL"],
    "large list": ["LRANGE", "0", "-1"],
    "large set": ["SMEMBERS"],
    "large sorted": ["ZRANGE", "0", "-1", "WITHSCORES"],
    "large stream": ["XRANGE", "-", "+"],
    "jobs": ["XPENDING", "workers"],
}


def value_of(number: int) -> str:
    return shake_128(b"%d" % number).hexdigest(50)


def patiently(request: Callable[[], Any]) -> Any:
    """Repeats a request that does no harm twice, while nodes start or the machine is busy."""
    replies = []

    def succeeds() -> bool:
        with suppress(redis.RedisError):
            replies.append(request())
        return bool(replies)

    until(succeeds, "an answer")
    return replies[0]


def fill_strings(client: redis.Redis, keys: int) -> None:
    for at in range(0, keys, PAGE):
        patiently(partial(client.mset, {f"key:{each}": value_of(each) for each in range(at, min(at + PAGE, keys))}))


def fill(client: redis.Redis, keys: int, members: int) -> None:
    """Writes all types. A command whose outcome is unknown is repeated, since the check reads what the bucket has."""

    def run(*words: object) -> None:
        patiently(lambda: client.execute_command(*words))

    fill_strings(client, keys)
    for at in range(0, members, PAGE):
        page = range(at, min(at + PAGE, members))
        run("HSET", "large hash", *(word for each in page for word in (each, value_of(each))))
        run("ZADD", "large sorted", *(word for each in page for word in (each, value_of(each))))
        run("RPUSH", "large list", *map(value_of, page))
        run("SADD", "large set", *map(value_of, page))
        run("SADD", "growing", *map(value_of, page))
        run("XADD", "large stream", "*", "values", "".join(map(value_of, page)))
    for line in (
        "SET text old; SET text new; SETBIT bits 1000 1; INCRBY counter 7; PFADD visitors a b c; GEOADD places 12.5 41.9 rome",
        "SET lock owner NX EX 3600; SET session s EX 3600; HSET fields a 1 b 2; HEXPIRE fields 3600 FIELDS 1 a",
        "XADD jobs * job 1; XGROUP DESTROY jobs workers; XGROUP CREATE jobs workers 0; XREADGROUP GROUP workers w STREAMS jobs >",
        "SET expired 1 PX 1; SET released 1 NX; DEL released; SADD emptied a; SREM emptied a",
    ):
        for command in line.split(";"):
            run(*command.split())
    run("SETRANGE", "long text", 300_000, "end")
    run("HDEL", "large hash", 0)
    run("MSET", *(word for account in ACCOUNTS for word in (account, 100)))


def contents(client: redis.Redis) -> dict[str, Any]:
    return {key: patiently(partial(client.execute_command, name, key, *more)) for key, (name, *more) in READS.items()}


class Writer:
    """Runs numbered rounds until it is stopped, and notes those that were acknowledged."""

    def __init__(self, pool: ThreadPoolExecutor, port: int, write: Callable[[redis.Redis, int], object]) -> None:
        self.acknowledged: list[int] = []
        self._is_stopped = False
        self._running = pool.submit(self._run, port, write)

    def _run(self, port: int, write: Callable[[redis.Redis, int], object]) -> None:
        with client_of(port, db=BUCKET) as client:
            for number in count():
                if self._is_stopped:
                    return
                try:
                    write(client, number)
                    self.acknowledged.append(number)
                    time.sleep(0.005)
                except redis.RedisError:  # The round may have taken effect or not.
                    time.sleep(0.05)

    def go_on(self) -> None:
        wanted = len(self.acknowledged) + ROUNDS
        until(lambda: len(self.acknowledged) >= wanted, "more rounds of a writer")

    def stop(self) -> None:
        self._is_stopped = True
        self._running.result()


def write_keys(client: redis.Redis, number: int) -> None:
    client.set(f"new:{number}", number)


def write_and_delete(client: redis.Redis, number: int) -> None:
    client.set(f"deleted:{number}", 1)
    client.delete(f"deleted:{number}")
    client.sadd("growing", number)


def transfer(client: redis.Redis, number: int) -> None:
    client.pipeline().decrby(ACCOUNTS[number % 6], 3).incrby(ACCOUNTS[(number + 1) % 6], 3).execute()


def undo(cluster: DevCluster, *words: object, code: int | None = 0) -> Any:
    said = cluster.command("undo", *words, "--port", cluster.port, "--json", code=code, timeout_s=600)
    return json.JSONDecoder().raw_decode(said)[0]


def has_notes(port: int) -> bool:
    return bool(json.loads(call(port, "RW.UNDO", "LIST")))


def absent(client: redis.Redis, keys: Sequence[str]) -> list[str]:
    found = patiently(partial(for_each_key, client, ["EXISTS"], keys))
    return [key for key, exists in zip(keys, found, strict=True) if not exists]


def check_mistake(trial: Trial, keys: int, members: int, drops: bool) -> list[object]:
    cluster = DevCluster.of(trial, nodes=5)
    rules = ("ENGINE", "btree", "TTL", "7200") if drops else ()
    create = partial(patiently, partial(call, cluster.port, "RW.BUCKET", "CREATE", BUCKET, *rules))
    create()
    client = trial.enter_context(client_of(cluster.port, db=BUCKET))
    if drops:
        for number in range(100 + (keys + 8 * members) // 300):
            patiently(partial(call, cluster.port, "SET", f"ballast:{number}", "x" * 100_000))
    fill(client, keys, members)
    before = contents(client)
    pool = trial.enter_context(ThreadPoolExecutor(4))
    works = write_keys, write_and_delete, transfer, transfer
    writers = adding, deleting, *_ = [Writer(pool, cluster.port + at, work) for at, work in enumerate(works)]
    for writer in writers:
        trial.callback(writer.stop)
        writer.go_on()
    cluster.kill(5)
    for writer in writers:
        writer.go_on()

    added, deleted = adding.acknowledged.copy(), deleting.acknowledged.copy()
    with suppress(redis.ResponseError):  # A busy machine may leave the outcome unknown. The notes then tell.
        call(cluster.port, "RW.BUCKET", "DROP", BUCKET) if drops else client.flushdb()
    until(lambda: has_notes(cluster.port), "the first flush")
    for writer in writers[1:]:  # They would make their keys anew, and those stay.
        writer.stop()
    create()
    adding.go_on()
    patiently(client.flushdb)
    patiently(partial(client.set, "key:0", "newer"))
    cluster.kill(1, 2, 3, 4)
    cluster.start_again(1, 2, 3, 4, 5)
    until(lambda: has_notes(cluster.ports[5]), "the node that was away to hear of the flushes")
    first, *later = undo(cluster, "--list")
    snapshots = partial((cluster.data / "n1" / DIRECTORY).glob, f"*/{first['flush']}.note")
    cluster.kill(2)
    adding.go_on()

    began = time.monotonic()
    [result] = undo(cluster, first["flush"], code=4)["buckets"]
    took_s = time.monotonic() - began
    adding.stop()
    [note] = snapshots()
    is_linked = not any(note.parent.rglob("LOG"))  # Only an engine that was opened there has a log.
    trial.expect(
        result["different"] == 1 and patiently(partial(client.get, "key:0")) == "newer", "a newer key was replaced"
    )
    after = contents(client)
    trial.expect_none([key for key in READS if before[key] != after[key]], "keys differ")
    names = [f"key:{each}" for each in range(1, keys)]
    values = patiently(partial(for_each_key, client, ["GET"], names))
    trial.expect(values == [*map(value_of, range(1, keys))], "strings differ")
    trial.expect_none(absent(client, [f"new:{each}" for each in added]), "acknowledged keys are missing")
    gone = ["expired", "released", "emptied", *(f"deleted:{each}" for each in deleted)]
    trial.expect_none({*gone}.difference(absent(client, gone)), "deleted keys are back")
    grown = patiently(partial(client.smembers, "growing"))
    trial.expect_none({*map(str, deleted), *map(value_of, range(members))} - {*grown}, "members are missing")
    trial.expect(sum(map(int, patiently(partial(client.mget, ACCOUNTS)))) == 600, "a transfer came back in part")
    trial.expect(not patiently(partial(client.set, "lock", "thief", nx=True)), "the lock is free")
    for each in later:
        undo(cluster, each["flush"], code=None)
    everything = [f"new:{each}" for each in adding.acknowledged]
    trial.expect_none(absent(client, everything), "keys from during and after the flushes are missing")
    trial.expect_clean_logs()
    return [
        result["keys"],
        first["keys"],
        sum(len(each.acknowledged) for each in writers),
        f"{took_s:.1f}",
        "links" if is_linked else "a copy",
    ]


def check_many(trial: Trial, flushes: int, nodes: int, *options: str) -> list[object]:
    cluster = DevCluster.of(trial, *options, nodes=nodes)
    client, suite = (trial.enter_context(client_of(cluster.port, db=number)) for number in (1, 15))
    fill_strings(client, 3)
    patiently(client.flushdb)
    cluster.system.settle()
    began_s = cluster.system.cpu_seconds()
    for number in range(flushes):
        patiently(partial(suite.mset, {f"{number}:{each}": each for each in range(10)}))
        patiently(suite.flushdb)
    directories = [cluster.data / f"n{node}" / DIRECTORY for node in cluster.ports]
    undo(cluster, *(["--list"] if options else ["--bucket", 15, "--as", 14, "--yes"]))  # The last snapshot counts, too.
    cluster.system.settle()
    cpu_ms = 1000 * (cluster.system.cpu_seconds() - began_s) / flushes
    notes = max(len([*each.rglob("*.note")]) for each in directories)
    trial.expect(notes <= (0 if options else NOTES_MAX), f"a node has {notes} notes")
    if not options:
        [result] = undo(cluster, "--bucket", 1, "--yes")["buckets"]
        trial.expect(result["keys"] == 3, "the flushes have displaced the mistake")
    trial.expect_clean_logs()
    sizes = [max(map(servers.disk_bytes, each)) // 1024 for each in (directories, [one.parent for one in directories])]
    return [f"{cpu_ms:.2f}", notes, *sizes, cluster.system.rss_bytes() // len(directories) // 2**20]


def measure(trial: Trial, behind: Sequence[str], keys: int, players: int, *options: str) -> list[float]:
    """Fills, flushes and undoes a bucket on three nodes. With --merge among the `options`, the board is written in between.

    Returns the seconds, the processor seconds of the command and of all nodes, and the peak MiB of the largest node.
    """
    nodes = servers.serve(trial, trial.directory / "nodes", behind=behind, count=3)
    system = servers.running("ringwise", "Ringwise", [node.port for node in nodes])
    client = trial.enter_context(client_of(nodes[0].port))
    fill_strings(client, keys)
    for at in range(0, players, PAGE):
        patiently(
            partial(client.zadd, "board", {f"player:{each}": each for each in range(at, min(at + PAGE, players))})
        )
    size = patiently(client.dbsize)
    patiently(client.flushdb)
    until(lambda: all(any((node.data / DIRECTORY).glob("*/*.note")) for node in nodes), "the snapshots of the flush")
    if options:
        patiently(partial(client.zadd, "board", {"player:0": 0}))
    system.settle()
    for pid in system.pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")  # The peak of the memory begins anew.
    line = [*behind, servers.RINGWISE, "undo", "--yes", *options, "--port", str(nodes[0].port)]
    began_s = time.monotonic()
    nodes_s = -system.cpu_seconds()
    with subprocess.Popen(line, stdout=subprocess.DEVNULL) as command:
        _, status, usage = os.wait4(command.pid, 0)
    took_s = time.monotonic() - began_s
    nodes_s += system.cpu_seconds()
    trial.expect(status == 0, "the undo has failed")
    trial.expect(patiently(client.dbsize) == size, "keys are missing")
    trial.expect(patiently(partial(client.zcard, "board")) == players, "players are missing")
    peaks_kib = [int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) for pid in system.pids]
    return [took_s, usage.ru_utime + usage.ru_stime, nodes_s, max(peaks_kib) / 1024]


def check_speed(trial: Trial, keys: int, players: int, runs: list[str]) -> None:
    rows = []
    for name in runs:
        behind = releases.check_out(releases.RELEASES[-1]) if name == "release" else ()
        with trial.part(name) as part:
            figures = measure(part, behind, keys, players, *["--merge"] * (name == "merge"))
        each_us = 1e6 * (figures[1] + figures[2]) / (keys + players)
        rows.append([name, *(f"{each:.1f}" for each in (*figures, each_us))])
    headings = ["undo", "seconds", "command, CPU s", "nodes, CPU s", "node, MiB", "CPU µs for each"]
    trial.table(f"{keys:,} keys of 100 bytes, and a board of {players:,} players", headings, rows)


def check(
    trial: Trial, only: list[str], keys: int, members: int, flushes: int, nodes: int, players: int, runs: list[str]
) -> None:
    if "speed" in only:
        check_speed(trial, keys, players, runs)
    rows = []
    for name in sorted({"flush", "drop"}.intersection(only), reverse=True):
        with trial.part(name) as part:
            rows.append([name, *check_mistake(part, keys, members, drops=name == "drop")])
    if rows:
        trial.table("Undone", ["mistake", "keys", "keys in the list", "rounds of writers", "seconds", "kept as"], rows)
    if "many" in only:
        rows = []
        for name, options in ("kept", ()), ("not kept", ("--undo-minutes", "0")):
            with trial.part(name) as part:
                rows.append([name, *check_many(part, flushes, nodes, *options)])
        headings = ["flushes", "CPU ms of all nodes for each", "notes", "KiB kept", "KiB on disk", "MiB of memory"]
        trial.table(f"{flushes:,} times ten keys and a FLUSHDB", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", ["flush", "drop", "many", "speed"])
    parser.add_some_of("--runs", ["release", "now", "merge"])
    parser.add_argument("--players", type=int, default=0, help="of the board whose speed is measured")
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--members", type=int, default=20_000, help="of each large collection")
    parser.add_argument("--flushes", type=int, default=10_000)
    parser.add_argument("--nodes", type=int, default=3, help="for the many flushes")
    parser.run(check)
