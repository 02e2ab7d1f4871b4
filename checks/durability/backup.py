"""A backup under load, restored into a cluster of another size (S8).

    python -m checks.durability.backup [--keys 300000] [--nodes 3] [--new-nodes 4]

Three things are checked, with buckets of all engines:

* The hash trees of the restored nodes equal those of the backup, slot by slot.
* Plain reads of the new cluster show every write that was acknowledged before the backup began, and none that was sent after
  its end. This check knows nothing of records and their merging.
* The new cluster goes on: counters count on, locks stay taken, and fencing tokens grow.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from hashlib import shake_128
from pathlib import Path
from typing import Any

from harness import servers
from harness.clients import client_of
from harness.dev_cluster import DevCluster
from harness.servers import RINGWISE, BenchmarkError
from harness.trials import Parser, Trial

from ringwise import Client
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.storage.backups.backup import Backup, Snapshot, prefixes_of, snapshots_in
from ringwise.storage.backups.reader import records_in

BUCKETS = {
    "events": ("ENGINE", "lsm"),
    "pages": ("ENGINE", "btree"),
    "cache": ("ENGINE", "memory", "MAX_MB", "512"),
    "pairs": ("N", "2"),
}
PAGE = 500
LARGE_FIELDS = 300  # of 8 KB: the hash needs several requests of a restore
ROUNDS_BEFORE = 20


def command(*arguments: str) -> Any:
    done = subprocess.run([RINGWISE, *arguments, "--json"], capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"ringwise {arguments[0]}: {done.stderr}{done.stdout}")
    return json.loads(done.stdout)


def start(stack: ExitStack, directory: Path, nodes: int) -> int:
    """The first port of a cluster to which nothing was written."""
    options = "--data-dir", directory.name, "--membership", "wan"
    return stack.enter_context(DevCluster(directory.parent, *options, nodes=nodes)).port


def connect(port: int, bucket: Any = 0) -> Any:
    return client_of(port, 60, db=bucket, protocol=2, decode_responses=False)


def value_of(number: int, size: int = 100) -> bytes:
    return shake_128(b"%d" % number).digest(size)


def expect(condition: object, text: str) -> None:
    if not condition:
        raise BenchmarkError(text)


class Writer:
    """Writes to one bucket in numbered rounds. Each key shows which round it has reached."""

    def __init__(self, bucket: str, keys: int) -> None:
        self.bucket = bucket
        self.pages = [range(at, min(at + PAGE, keys)) for at in range(0, keys, PAGE)]
        self.acknowledged = 0  # rounds
        self.writes = 0
        self.stopped = False
        # A bucket that evicts has no linearizable keys.
        self.counters = ["count"] if bucket == "cache" else ["count", "ticket"]

    def fill(self, port: int) -> None:
        with connect(port, self.bucket) as client:
            client.set("flushed", 1)
            client.flushdb()
            for page in self.pages:
                client.mset({f"key:{number}": value_of(number) for number in page})
            client.set("expires", 1, ex=3600)
            client.pfadd("visitors", "a", "b", "c")
            if "ticket" in self.counters:
                client.set("ticket", 0, nx=True)

    def run(self, port: int) -> None:
        with connect(port, self.bucket) as client:
            while not self.stopped:
                number = self.acknowledged + 1
                batch = client.pipeline(transaction=False)
                batch.set("last", number).set(f"new:{number}", number).set(f"deleted:{number}", 1)
                batch.delete(f"deleted:{number}").sadd("set", number).hincrby("hash", "n").zincrby("sorted", 1, "n")
                for key in self.counters:
                    batch.incr(key)
                self.writes += len(batch.execute())
                client.pipeline().decr(f"{{bank}}{number % 3}").incr(f"{{bank}}{(number + 1) % 3}").execute()
                self.acknowledged = number

    def check(self, port: int, least: int, most: int) -> None:
        """The cluster must have all rounds up to `least`, and none after `most`."""
        rounds, name = range(1, least + 1), self.bucket
        with connect(port, name) as client:
            for page in self.pages:
                values = client.mget([f"key:{number}" for number in page])
                expect(values == list(map(value_of, page)), f"{name}: keys of {page} differ")
            reached = [*client.mget("last", *self.counters), client.hget("hash", "n"), client.zscore("sorted", "n")]
            expect(all(least <= int(each or 0) <= most for each in reached), f"{name}: {least}, {reached}, {most}")
            expect(client.mget([f"new:{n}" for n in rounds]) == [b"%d" % n for n in rounds], f"{name}: keys are lost")
            expect(not client.exists("flushed", *(f"deleted:{n}" for n in rounds)), f"{name}: deleted keys are back")
            accounts = client.mget([f"{{bank}}{number}" for number in range(3)])
            expect(not sum(int(each or 0) for each in accounts), f"{name}: a transfer is there in part: {accounts}")
            members = set(map(int, client.smembers("set")))
            expect(members >= set(rounds) and max(members) <= most, f"{name}: the set differs")
            expect(0 < client.ttl("expires") <= 3600, f"{name}: a time to live is lost")
            expect(client.pfcount("visitors") == 3, f"{name}: the HyperLogLog differs")
            for key in self.counters:
                expect(int(client.get(key)) + 1 == client.incr(key), f"{name}: {key} does not count on")


def differing_trees(saved: Path, restored: Path) -> tuple[int, int]:
    """Compares the tree of each slot on each restored node with that of the backup. Returns (compared, different).

    Records that show nothing are left out on both sides, because the new cluster has begun to collect them.
    """
    backup, nodes = (Backup([Snapshot(path) for path in snapshots_in(each)]) for each in (saved, restored))
    live, now_ms = prefixes_of(backup.document), time.time_ns() // 1_000_000

    def roots(rows: Iterable[tuple[int, bytes, bytes]]) -> Sequence[int]:
        tree = MerkleTree()
        for slot, row_key, record in rows:
            if row_key[:BUCKET_BYTES] in live and not is_dead(record, now_ms):
                tree.apply(slot, row_key, b"", record[:8])
        return tree.roots

    expected, owners = roots(records_in(backup)), nodes.document.owners()
    different = 0
    for node, snapshot in nodes.snapshots.items():
        actual = roots(row[1:] for row in snapshot.rows())
        different += sum(actual[slot] != (expected[slot] if node in each else 0) for slot, each in enumerate(owners))
    return sum(map(len, owners)), different


def cart_of(port: int) -> object:
    with Client(f"127.0.0.1:{port}") as client:
        cart = client.get("cart")
        return cart and (cart.context, [(each.value, each.stamp) for each in cart.siblings])


def token_of(port: int) -> int:
    with Client(f"127.0.0.1:{port}") as client, client.lock("fenced", ttl=60) as lock:
        return lock.token


def run(directory: Path, keys: int, nodes: int, new_nodes: int) -> dict[str, float]:
    """Returns the figures. Raises BenchmarkError if a check fails."""
    figures: dict[str, float] = {}
    writers = [Writer(bucket, keys // len(BUCKETS)) for bucket in BUCKETS]
    large = {b"%d" % number: value_of(number, 8000) for number in range(LARGE_FIELDS)}

    def timed(name: str, action: str, port: int) -> Any:
        began_s = time.monotonic()
        result = command(action, str(directory / "backups"), "--port", str(port))
        figures[f"{name}_s"] = round(time.monotonic() - began_s, 1)
        for size in ("bytes", "new_bytes") if action == "backup" else ():
            figures[f"{name}_{size}"] = sum(member[size] for member in result["members"].values())
        return result

    with ExitStack() as stack:
        port = start(stack, directory / "old", nodes)
        client = stack.enter_context(connect(port))
        for writer in writers:
            client.execute_command("RW.BUCKET", "CREATE", writer.bucket, *BUCKETS[writer.bucket])
            writer.fill(port)
        for field, value in large.items():
            client.hset("large", field, value)
        client.set("lock", "taken", nx=True, ex=3600)
        with Client(f"127.0.0.1:{port}") as shop:
            shop.put("cart", "empty")
            empty = shop.get("cart")
            assert empty is not None
            for value in (b"apple", b"pear"):
                shop.put("cart", value, context=empty.context)
        buckets, cart = client.execute_command("RW.BUCKET", "LIST"), cart_of(port)
        expect("apple" in str(cart) and "pear" in str(cart), "the cart has no siblings")
        token_of(port)
        timed("first_backup", "backup", port)
        with ThreadPoolExecutor(len(writers)) as pool:
            running = [pool.submit(writer.run, port + number % nodes) for number, writer in enumerate(writers)]
            try:
                servers.until(lambda: min(each.acknowledged for each in writers) >= ROUNDS_BEFORE, "the first writes")
                least, before = [each.acknowledged for each in writers], sum(each.writes for each in writers)
                timed("backup", "backup", port)
                most = [each.acknowledged + 1 for each in writers]
                figures |= {"writes_before": before, "writes_during": sum(each.writes for each in writers) - before}
            finally:
                for writer in writers:
                    writer.stopped = True
                for each in running:
                    each.result()  # no request may fail
        token = token_of(port)

    with ExitStack() as stack:
        port = start(stack, directory / "new", new_nodes)
        figures["records"] = timed("restore", "restore", port)["records"]
        command("backup", str(directory / "restored"), "--port", str(port))
        figures["trees"], figures["trees_different"] = differing_trees(directory / "backups", directory / "restored")
        expect(not figures["trees_different"], f"{figures['trees_different']} hash trees differ")
        for writer, first, last in zip(writers, least, most, strict=True):
            writer.check(port, first, last)
        client = stack.enter_context(connect(port))
        expect(client.execute_command("RW.BUCKET", "LIST") == buckets, "the buckets differ")
        expect(cart_of(port) == cart, "the siblings differ")
        expect(client.hgetall("large") == large, "the large hash differs")
        expect(not client.set("lock", "again", nx=True), "the lock is free")
        expect(token_of(port) > token, "the fencing token has not grown")
    return figures


def check(trial: Trial, keys: int, nodes: int, new_nodes: int) -> None:
    trial.figures = run(trial.directory, keys, nodes, new_nodes)
    trial.table("All hash trees are equal, and no acknowledged write is missing", ("", ""), list(trial.figures.items()))


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--new-nodes", type=int, default=4)
    parser.run(check)
