"""Flips one bit in each kind of stored block, on real nodes under write load (S4).

    python -m checks.durability.bit_flips [--keys 20000] [--only lsm-records,btree-index] [--when running,stopped]

Each case has a cluster of its own. Its keys are written and compacted. Then most are overwritten, deleted or made linearizable,
so a lower level has older values. A bit flips on the last node, which then compacts and restarts. If it stays unready, or does
not start, the check does what the node says. A flip is *harmless* if a compaction has replaced the file without reading the
block, which it had in its cache or did not need.

Ends with 1 if a read gives a wrong value at any time, or if an acknowledged write is lost. At the end, the node must be ready,
pass `ringwise check`, and have all keys by itself. Anti-entropy is off, so that it hides nothing.
"""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from itertools import batched, chain, count, product
from pathlib import Path
from typing import NamedTuple

import lmdb
import redis
from harness import servers
from harness.blocks import Block, Layout, flip_bit, layout_of, places_in_btree
from harness.clients import PIPELINE, call, client_of, info_if_up
from harness.trials import Parser, Trial

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.keys import HINTS, is_page
from ringwise.core.local.step_rows import STEPS
from ringwise.core.status_conditions import SEE_STATUS
from ringwise.storage.engine import SUMMARY_KEYS

PATIENCE_S = 300.0
BUCKET = 1
LOAD_WRITES, LOAD_PAUSE_S = 20, 0.1
REGISTERS_MAX = 1000
HASH, HASH_FIELDS = "large", 2000
Place = Callable[[Path], tuple[Path, int]]  # the file and the offset, for a data directory


def in_table(choose: Callable[[Layout], Block]) -> Place:
    def place(data: Path) -> tuple[Path, int]:
        table = max(data.glob("engine/*.sst"))
        return table, choose(layout_of(table)).middle

    return place


def in_btree(name: str) -> Place:
    return lambda data: (file := data / "btree/data.mdb", getattr(places_in_btree(file), name))


def first_summaries(layout: Layout) -> Block:
    """The block before it may also have records."""
    return layout.data[layout.data.index(layout.block_of(SUMMARY_KEYS + b"s")) + 1]


def amid_pages(layout: Layout) -> Block:
    return layout.data[layout.data.index(layout.block_of(slot_of(HASH.encode()).to_bytes(2))) + 3]


def in_btree_page(data: Path) -> tuple[Path, int]:
    """In a page of the hash that the file has only once. LMDB's free pages keep old copies, which nothing reads."""
    with lmdb.open(str(data / "btree"), readonly=True, lock=False) as tree, tree.begin() as transaction:
        entries = [value for key, value in transaction.cursor() if is_page(key)]
    content = (file := data / "btree/data.mdb").read_bytes()
    entry = next(each for each in entries[len(entries) // 2 :] if content.count(each) == 1)
    return file, content.index(entry) + len(entry) // 2


def in_manifest(data: Path) -> tuple[Path, int]:
    return max(data.glob("engine/MANIFEST-*")), 10


class Case(NamedTuple):
    place: Place
    must_heal: bool = True  # without `ringwise replace`
    has_hints: bool = False  # n2 misses the second writes, and is down when the bit flips
    nodes: int = 3
    has_hash: bool = False  # in pages (S10)
    is_noticed: bool = True  # RocksDB does without a damaged filter, and says nothing


RECORDS = in_table(lambda layout: layout.block_of((SLOTS // 2).to_bytes(2)))
VOTES = in_table(lambda layout: layout.block_of(slot_of(STEPS).to_bytes(2) + HINTS.prefix))
# Each name begins with the engine of the bucket. The B-tree has no filters, and its summaries and hints are in SSTables.
CASES = {
    "lsm-records": Case(RECORDS),
    "lsm-pages": Case(in_table(amid_pages), has_hash=True),
    "lsm-index": Case(in_table(lambda layout: layout.index[0]), must_heal=False),
    "lsm-filter": Case(in_table(lambda layout: layout.filters), must_heal=False, is_noticed=False),
    "lsm-footer": Case(in_table(lambda layout: layout.footer), must_heal=False),
    "lsm-summaries": Case(in_table(first_summaries)),
    "lsm-hints": Case(RECORDS, has_hints=True),
    "lsm-votes": Case(VOTES),
    "lsm-manifest": Case(in_manifest, must_heal=False),
    "lsm-one-copy": Case(RECORDS, nodes=1),
    "btree-records": Case(in_btree("value")),
    "btree-pages": Case(in_btree_page, has_hash=True),
    "btree-keys": Case(in_btree("key"), must_heal=False),
    "btree-index": Case(in_btree("branch_key"), must_heal=False),
    "btree-summaries": Case(in_table(first_summaries)),
    "btree-hints": Case(RECORDS, has_hints=True),
    "btree-manifest": Case(in_btree("meta"), must_heal=False),
}


def value_of(key: str, version: str) -> str:
    return version + hashlib.sha256(f"{key} {version}".encode()).hexdigest()


def ringwise(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([servers.RINGWISE, *map(str, words)], capture_output=True, text=True, check=False)


def send(node: servers.Node, level: str, commands: list[tuple[str, ...]], may_fail: bool = False) -> list[object]:
    replies = []
    with client_of(node.port, db=BUCKET) as client:
        for start in range(0, len(commands), PIPELINE):
            pipeline = client.pipeline(transaction=False)
            for command in commands[start : start + PIPELINE]:
                pipeline.execute_command("RW.AT", level, *command)
            replies += pipeline.execute(raise_on_error=not may_fail)
    return replies


def complaint_of(node: servers.Node) -> str:
    """Why the node does not serve all keys, in its own words. Empty if it does."""
    if node.ended() is not None:
        return node.log.read_text().splitlines()[-1]
    try:
        with closing(HTTPConnection("127.0.0.1", node.port + 1000, timeout=30)) as connection:
            connection.request("GET", "/quorum")
            response = connection.getresponse()
            return "" if response.status == 200 else response.read().decode()
    except OSError as error:
        return str(error)


class Run:
    """One case."""

    def __init__(self, trial: Trial, name: str, keys: int) -> None:
        self.trial, self.case = trial, CASES[name]
        options = "--repair-interval-s=0", "--cache-mb=1", "--memtable-mb=512", f"--replicas={self.case.nodes}"
        self.nodes = servers.serve(trial, trial.directory, *options, "--membership=lan", count=self.case.nodes)
        self.first, self.victim = self.nodes[0], self.nodes[-1]
        self.expected: dict[str, str | None] = {f"key:{n}": value_of(f"key:{n}", "old") for n in range(keys)}
        self.registers = set(list(self.expected)[2::4][:REGISTERS_MAX])
        self.fields = {f"field:{n}": value_of(f"field:{n}", "") for n in range(HASH_FIELDS * self.case.has_hash)}
        self.remedies: list[str] = []
        self.is_n2_down = False
        self.command("bucket", "set", BUCKET, "--engine", name.partition("-")[0], "--port", self.first.port)

    def command(self, *words: object) -> None:
        if (done := ringwise(*words)).returncode:
            raise servers.BenchmarkError(f"ringwise {words[0]}: {done.stdout}{done.stderr}")

    def fill(self) -> None:
        keys, level = list(self.expected), "quorum" if self.case.has_hints else "all"
        send(self.victim, "all", [("SET", key, value_of(key, "old")) for key in keys])
        self.command("compact", "--port", self.victim.port)
        if self.case.has_hints:
            self.nodes[1].stop()
            self.is_n2_down = True
        send(self.victim, level, [("SET", key, value_of(key, "new")) for key in keys[0::4]])
        send(self.victim, level, [("DEL", key) for key in keys[1::4]])
        send(self.victim, "linearizable", [("SET", key, value_of(key, "new")) for key in self.registers])
        self.expected |= {key: value_of(key, "new") for key in (*keys[0::4], *self.registers)}
        self.expected |= dict.fromkeys(keys[1::4])
        batches = batched(self.fields.items(), 100, strict=False)
        send(self.victim, level, [("HSET", HASH, *chain(*some)) for some in batches])
        self.step(1)
        call(self.victim.port, "SAVE")

    def step(self, number: int) -> None:
        """A transaction, on which the owners vote (R12)."""
        with client_of(self.victim.port) as client:
            sums = client.pipeline().incr("{group}a").incr("{group}b").execute()
        self.trial.expect(sums == [number, number], f"transaction {number} gives {sums}")

    def write_until(self, stop: threading.Event) -> list[str]:
        """Returns the keys that were acknowledged."""
        acknowledged, numbers = [], count()
        while not stop.wait(LOAD_PAUSE_S):
            keys = [f"load:{next(numbers)}" for _ in range(LOAD_WRITES)]
            with suppress(redis.RedisError):  # the only node restarts
                replies = send(self.first, "quorum", [("SET", key, key) for key in keys], may_fail=True)
                acknowledged += [key for key, reply in zip(keys, replies, strict=True) if reply == "OK"]
        return acknowledged

    def settle(self) -> None:
        """Waits until the node serves, compacts and knows its summaries, and follows its remedies meanwhile."""

        def is_settled() -> bool:
            if complaint := complaint_of(self.victim):
                self.follow(complaint)
                return False
            return self.compacts() and not complaint_of(self.victim) and self.is_whole()

        servers.until(is_settled, "the node is healed", PATIENCE_S)

    def is_whole(self) -> bool:
        time.sleep(0.5)  # each try compacts
        members = call(self.victim.port, "RW.MEMBERS", "STATUS")
        return info_if_up(self.victim.port).get("repair_ready") == SLOTS and not members["changing"]

    def compacts(self) -> bool:
        try:
            job = call(self.victim.port, "RW.COMPACT")
            servers.until(
                lambda: not call(self.victim.port, "RW.JOB", job)["running"], "the compaction ends", PATIENCE_S
            )
        except redis.RedisError:
            return False
        return True

    def follow(self, complaint: str) -> None:
        victim = self.victim
        if SEE_STATUS in complaint:
            status = json.loads(ringwise("status", "--json", "--port", victim.port).stdout or "{}")
            advice = (status.get("next_step") or {}).get("text", "")
        else:
            advice = complaint
        if advice.startswith("start n2 ") and self.is_n2_down:
            self.remedies.append("start n2")
            self.start_n2()
        elif "otherwise stop that member" in advice or "ringwise replace" in complaint:
            self.trial.expect(not self.case.must_heal, f"it has not healed: {complaint}")
            self.remedies.append("replace")
            victim.stop()
            servers.until(lambda: not ringwise("replace", victim.name, "--port", self.first.port).returncode, "replace")
            shutil.rmtree(victim.data)
            victim.log.unlink()
            victim.start()
            servers.until(lambda: " filled " in victim.log.read_text(), "the new node is filled", PATIENCE_S)
        elif "recover --data-dir" in advice and self.case.nodes == 1:
            self.remedies.append("recover")
            victim.stop()
            victim.start()  # so that the cache has no key
            servers.until(victim.answers, "the node answers")
            refused = self.read("one", self.expected)
            self.trial.expect(len(refused) < 200, f"one block has cost {len(refused)} keys")
            self.expected |= dict.fromkeys(refused)
            victim.stop()
            self.command("recover", "--data-dir", victim.data, "--yes")
            victim.start()
        elif victim.ended() is not None and complaint == complaint_of(victim):  # else it has ended since
            raise servers.BenchmarkError(f"the node has ended without a remedy: {complaint}")

    def start_n2(self) -> None:
        self.is_n2_down = False
        self.nodes[1].start()
        servers.until(self.nodes[1].takes_writes, "n2 takes writes")

    def read(self, level: str, expected: dict[str, str | None]) -> list[str]:
        """Expects no wrong value from the damaged node. Returns the keys that it has refused."""
        replies = dict(zip(expected, send(self.victim, level, [("GET", key) for key in expected], True), strict=True))
        values = {key: reply for key, reply in replies.items() if not isinstance(reply, Exception)}
        self.trial.expect_none([f"{key} is {got}" for key, got in values.items() if got != expected[key]], "wrong")
        return sorted(replies.keys() - values.keys())

    def has_hash(self) -> bool:
        """Expects no wrong field from the damaged node. Returns whether it has refused none."""
        (reply,) = send(self.victim, "one", [("HMGET", HASH, *self.fields)], True) if self.fields else [[]]
        self.trial.expect(isinstance(reply, Exception) or reply == list(self.fields.values()), "the hash is wrong")
        return not isinstance(reply, Exception)

    def damage_and_heal(self, when: str, file: Path, at: int) -> None:
        victim = self.victim
        if when == "stopped":
            victim.stop()
        if file.suffix == ".mdb":  # each flush moves its pages
            file, at = self.case.place(victim.data)
        flip_bit(file, at)
        if when == "running":
            self.settle()
            victim.stop()  # a start reads what a running node does not
        elif self.case.is_noticed:
            self.trial.expect(ringwise("check", victim.data).returncode == 3, "'ringwise check' finds no damage")
        victim.start()
        if file.suffix == ".mdb":  # no compaction reads it, so clients have to
            servers.until(lambda: victim.ended() is not None or servers.answers(victim.port), "the start")
            self.settle()
            self.read("one", self.expected)
        self.settle()
        servers.until(self.has_hash, "the hash is healed", PATIENCE_S)

    def verify(self, acknowledged: list[str]) -> None:
        """First the node's own disk, before any read can repair it."""
        trial, victim = self.trial, self.victim
        call(victim.port, "SAVE")
        for node in reversed(self.nodes):
            node.stop()
        self.command("check", victim.data)
        victim.start()
        servers.until(victim.answers, "the node answers")
        ordinary = {key: value for key, value in self.expected.items() if key not in self.registers}
        trial.expect_none(self.read("one", ordinary), "keys are refused by the node alone")
        trial.expect(self.has_hash(), "the hash is refused by the node alone")
        for node in self.nodes[:-1]:
            node.start()
        for node in self.nodes:
            servers.until(node.takes_writes, f"{node.name} takes writes")
        servers.until(lambda: not ringwise("repair", "--watch", "--port", victim.port).returncode, "repair", PATIENCE_S)
        trial.expect_none(self.read("quorum", self.expected | {key: key for key in acknowledged}), "keys are refused")
        self.step(2)
        servers.until(lambda: info_if_up(victim.port).get("hints_waiting") == 0, "the hints are handed over")


def check(trial: Trial, keys: int, only: list[str], when: list[str]) -> None:
    rows = []
    for name, moment in product(only, when):
        with trial.part(f"{name}-{moment}") as part, ThreadPoolExecutor(1) as pool:
            run, stop = Run(part, name, keys), threading.Event()
            run.fill()
            place = run.case.place(run.victim.data)
            load, began_s = pool.submit(run.write_until, stop), time.monotonic()
            try:
                run.damage_and_heal(moment, *place)
            finally:
                stop.set()
            took_s = time.monotonic() - began_s
            part.expect(load.result(), "no write was acknowledged")
            run.verify(load.result())
            is_met = run.remedies or "records_damaged" in run.victim.log.read_text()
            part.expect(is_met or moment == "running" or not run.case.is_noticed, "the damage was not reported")
            end = "FAILED" if part.failures else ", ".join(run.remedies) or ("healed" if is_met else "harmless")
            rows.append([name, moment, end, f"{took_s:.0f}", len(load.result())])
            trial.figures[f"{name}, {moment}"] = end
            print(f"{name}, {moment}: {end}", flush=True)
    trial.table(f"A flipped bit among {keys:,} keys", ["block", "node", "remedy", "seconds", "writes"], rows, left=3)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_some_of("--only", CASES)
    parser.add_some_of("--when", ["running", "stopped"])
    parser.run(check)
