"""Has an earlier release write the fixture of tests/cluster/upgrades/test_upgrade.py.

    scripts/debian-packages libfaketime && python -m checks.upgrades.release_fixtures RELEASE

Four nodes of the release get keys of every kind (releases.py). tests/cluster/releases/RELEASE.tar.xz then has:

    n1 to n4        their directories. n4 has stopped early, so the others have hints for it, and copies as fallback nodes.
                    The last writes are only in the logs. n1 has ended by SIGTERM, n2 and n3 by SIGKILL
    backups, backup.tar, export.jsonl   if the release can write them
    answers.json    what the release answered at the end (`last`) and at the backup (`saved`), the hints of each node, and
                    what its pending step has to leave (`pending`)

From 0.4.0 on, each disk engine also has a collection of each type with 1,200 members, flushed and with deltas in the logs.
The last write is a step that the owners have chosen, and that none has stored yet: it is pending in their logs (R12).

From 0.5.0 on, those collections lie in pages (S10), the topology has a user, and forwarded pops have left receipts (R19).
Two transfers across groups have left their intents in the logs: one has committed, and the other has no decision (R17).

From 0.6.0 on, three more transfers are pending as bulk parts of n3: one has no decision, one has committed, and one has committed
and is stored at one of its two partners. `balances` has what all transfers have to leave. The directory `processes` is another
cluster, that of one `serve --processes`. It has flushed and logged keys of every kind, and answers under the same name.

From 0.7.0 on, the intents of the transfers lie in joint votes, and two more transfers have both keys in one such vote of n3.
Keys of each type have expired while n4 was away, and are only remainders (V12). One of them hides an older value that n4 has.

From 0.8.0 on, the directories have disk marks (T9), and keep a flush of bucket 14 (S13). `undone` has what that bucket answered
before, and `flushed_s` the time of the flush by the nodes' clocks. The folder `incremental` has the objects of two incremental
backups in S3, which share files. The second one has the data of `saved`.

From 0.9.0 on, bucket 13 has collections and a counter into which `undo --merge` has brought their flushed values (S13). Two more
clusters have crashed. The one node in `restoring` has the note of one task of a restore of `backups` (S8). In `resized`, n4 has
joined and got its rows in bulk, and n1 has hidden the slots that it has left, but not purged them (T4). `resized` has its
answers.

No file is changed. Only RocksDB's diary (`LOG`), which names paths of the machine, and the empty reserve stay out. The clocks of
the nodes are set back, so that the stamps are in the past on any machine that runs the tests.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import redis
from harness import s3_server, servers
from harness.servers import BenchmarkError, Node, until

from checks.upgrades import releases
from checks.upgrades.releases import (
    EIGHTH,
    FIFTH,
    FOURTH,
    NINTH,
    ROOT,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    changes,
    creations,
    numbered,
    reads,
    run,
    since,
)

DIRECTORY = ROOT / "tests/cluster/releases"
NODES = 4
PORT = 8_600  # so that the addresses in the saved topology are below those of any test (ports.py)
FLUSHED, LOGGED = "flushed:", "logged:"  # prefixes of keys
LARGE, PENDING, SETTLED = "large:", "{pending}", "{settled}"
DISK_BUCKETS = "0", "pages"  # one of each engine
LARGE_MEMBERS = 1_200
WIDE = "wide"  # with four owners, none stores a step before its holder says that it is chosen
BALANCES = {"committed:debit": 9, "committed:credit": 11, "undecided:debit": 10, "undecided:credit": 10}  # in the end
QUEUES = [f"queue{number}" for number in range(12)]  # so many that each node has to forward the pop of some
# From 0.6.0 on, the owners of a key decide whether it is in the bulk part. These nodes do not own the debit and the credit.
_NO_OWNERS = {
    **dict.fromkeys(("committed", "undecided"), ("n3", "n3")),
    **dict.fromkeys(("bulk-committed", "bulk-undecided", "bulk-half-stored"), ("n1", "n2")),
}
_SAME_OWNERS = dict.fromkeys(("joint-committed", "joint-undecided"), ("n4", "n4"))  # These follow from 0.7.0 on.
EXPIRED_VALUE = "expired-value" * 300
# The commands that leave each remainder. The first key also has an older value at n4.
REMAINDERS = {
    "remainder:hiding": [f"SET @ {EXPIRED_VALUE} PX 1"],
    "remainder:string": [f"SET @ {EXPIRED_VALUE} PX 1"],
    "remainder:hash": [f"HSET @ field {EXPIRED_VALUE}", "PEXPIRE @ 1"],
    "remainder:fields": [f"HSETEX @ PX 1 FIELDS 1 field {EXPIRED_VALUE}"],
    "remainder:set": [f"SADD @ {EXPIRED_VALUE}", "PEXPIRE @ 1"],
    "remainder:sorted": [f"ZADD @ 1 {EXPIRED_VALUE}", "PEXPIRE @ 1"],
    "remainder:list": [f"RPUSH @ {EXPIRED_VALUE}", "PEXPIRE @ 1"],
    "remainder:stream": [f"XADD @ * field {EXPIRED_VALUE}", "PEXPIRE @ 1"],
}
HIDING = next(iter(REMAINDERS))
UNDONE_BUCKET, INCREMENTAL = "14", "incremental"
MERGED_BUCKET, RESTORING, RESIZED = "13", "restoring", "resized"

# Python runs this when a node of the release starts. No signal from outside could hit the moment.
_CRASH_POINT = """
import os, signal
from ringwise.core.coordinator.updates.group_hold import GroupHold

def chosen(self, stored_at, store=GroupHold.chosen):
    if b"{pending}count" in getattr(self, "_run", self).used(0):  # in 0.4.0, the hold has the drafts itself
        os.kill(os.getpid(), signal.SIGKILL)
    store(self, stored_at)

GroupHold.chosen = chosen
"""
_HALTING_POINTS = """
from ringwise.core.coordinator.transactions.coordinator import COMMIT, Attempt

def decide(self, changed, *rest, go_on=Attempt._decide):
    print("halted: undecided", flush=True) if b"undecided:debit" in changed else go_on(self, changed, *rest)

def ask_all(self, requests, *rest, go_on=Attempt._ask_all, **named):
    is_commit = requests.get(b"committed:debit") == (COMMIT, b"")
    print("halted: committed", flush=True) if is_commit else go_on(self, requests, *rest, **named)

Attempt._decide, Attempt._ask_all = decide, ask_all
"""
_SIXTH_POINTS = """
import os, signal
from ringwise.core.coordinator.transactions.bulk_part import BulkPart
from ringwise.core.coordinator.transactions.coordinator import Attempt
from ringwise.core.coordinator.updates.proposer import Proposer
from ringwise.core.fibers import Future

def accept(self, agreement, writes, go_on=Proposer._accept):
    stored_at = go_on(self, agreement, writes)
    if b"{pending}count" in writes.chunk and b"{pending}S" in writes.chunk:
        os.kill(os.getpid(), signal.SIGKILL)
    return stored_at

def is_of(part, transfer):
    keys = part.parts if isinstance(part, Attempt) else [each.key for each in part.changes]
    return any(key.startswith(transfer) for key in keys)

def halting(go_on, transfer):
    def method(self, *given, **named):
        if is_of(self, transfer):
            print("halted:", transfer, flush=True)
            Future().get()
        return go_on(self, *given, **named)
    return method

def decide(self, may_propose, go_on=BulkPart.decide):  # a decision in a step of its own carries no changes to a partner
    return go_on(self, may_propose and not is_of(self, b"bulk-committed"))

Proposer._accept = accept
Attempt._decide = halting(Attempt._decide, b"undecided")
Attempt._store_parts = halting(Attempt._store_parts, b"committed")
BulkPart.decide = halting(decide, b"bulk-undecided")
BulkPart.store = halting(BulkPart.store, b"bulk-")
"""
_SEVENTH_POINTS = """
import os, signal
from ringwise.core.consensus.proposer import Proposer
from ringwise.core.fibers import Future
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.deciding import Decision
from ringwise.core.transactions.part import Part

def accept(self, agreement, writes, go_on=Proposer._accept):
    stored_at = go_on(self, agreement, writes)
    if b"{pending}count" in writes.chunk and b"{pending}S" in writes.chunk:
        os.kill(os.getpid(), signal.SIGKILL)
    return stored_at

def halt_if(keys, *endings):
    if any(ending + b":debit" in key for key in keys for ending in endings):
        print("halted:", endings, flush=True)
        Future().get()

def decide(self, written, go_on=Attempt.commit):
    halt_if(written, b"undecided")
    go_on(self, written)

def store(self, go_on=Part.commit):
    halt_if(self.copies.drafts, b"committed", b"half-stored")
    go_on(self)

def along(self, frame, go_on=Decision._along):  # The voter would store the changes that come with the decision.
    changes = go_on(self, frame)
    return changes[:1] if any(b"committed:" in each.row_key for each in changes) else changes

Proposer._accept, Attempt.commit, Part.commit, Decision._along = accept, decide, store, along
"""
_NINTH_POINTS = """
import sys
from ringwise.core.transfer.task_notes import TaskNotes
from ringwise.storage.memtable.slot_drops import SlotDrops

def crash(*_):
    os.kill(os.getpid(), signal.SIGKILL)

def step(self, go_on=SlotDrops.step):  # With a purge, this runs once the flush of the drop has ended.
    return crash() if self._purge is not None else go_on(self)

if any(word.endswith("/restoring/n1") for word in sys.orig_argv):
    TaskNotes._end_save = crash
if any(word.endswith("/resized/n1") for word in sys.orig_argv):
    SlotDrops.step = step
"""
_POINTS = {
    FOURTH: _CRASH_POINT,
    FIFTH: _CRASH_POINT + _HALTING_POINTS,
    SIXTH: _SIXTH_POINTS,
    SEVENTH: _SEVENTH_POINTS,
    EIGHTH: _SEVENTH_POINTS,
    NINTH: _SEVENTH_POINTS.replace("part import Part", "participant import Participant as Part").replace(
        "copies.drafts", "copies.working_copies"
    )
    + _NINTH_POINTS,
}


def nodes_in(stack: ExitStack, directory: Path, first_port: int, *options: str) -> list[Node]:
    """Not started yet. They do not repair by themselves, so only hints bring the writes that one has missed."""
    nodes = []
    directory.mkdir(exist_ok=True)
    for number in range(NODES):
        name, port = f"n{number + 1}", first_port + number
        given = [f"--name={name}", f"--data-dir={directory / name}", f"--expect={NODES}", "--repair-interval-s=0"]
        given += [f"--port={port}", f"--http-port={port + 1000}", f"--peer-port={port + 2000}", *options]
        if number or (directory / name).exists():  # The first node founds a new cluster, but stored data have moved.
            given.append(f"--join=127.0.0.1:{first_port + 2000}")
        nodes.append(Node(name, port, directory / name, directory / f"{name}.log", given))
        stack.callback(nodes[-1].stop)
    return nodes


def info(node: Node) -> Any:
    with redis.Redis(port=node.port, socket_timeout=releases.TIMEOUT_S) as client:
        return client.info()


def start(nodes: list[Node], running: int = 0, behind: tuple[str, ...] = ()) -> None:
    """Starts all but the first `running` nodes, and waits until all reach each other."""
    for node in nodes[running:]:
        node.start(behind)
        until(node.answers, f"{node.name} answers")
    until(lambda: all(info(node)["members_up"] == len(nodes) for node in nodes), "the nodes reach each other")


def start_processes(
    stack: ExitStack, directory: Path, port: int, *options: str, behind: tuple[str, ...] = ()
) -> tuple[Node, list[Node]]:
    """Starts `serve --processes`, and waits for its links. Returns the supervisor, and the members with their own ports."""
    data, log = directory / "processes", directory / "processes.log"
    given = [f"--processes={NODES}", f"--data-dir={data}", "--no-redirects", *servers.port_options(port), *options]
    host = Node("the host", port, data, log, given)
    stack.callback(host.stop)
    host.start(behind)
    members = [Node(f"p{at + 1}", port + 3000 + at, data / f"p{at + 1}", log, ()) for at in range(NODES)]
    until(lambda: all(each.answers() for each in (host, *members)), "the processes answer")
    start(members, running=NODES)
    return host, members


def _kill(nodes: list[Node]) -> None:
    for node in nodes:
        os.kill(info(node)["process_id"], signal.SIGKILL)
        node.stop()


def _flush(nodes: list[Node]) -> None:
    """Fills the memtables, because the first release has no command for a flush."""
    before = [set(node.data.glob("engine/*.sst")) for node in nodes]

    def fill() -> bool:
        run(PORT, [f"15 SET {os.urandom(4).hex()} {'x' * 50_000}"])
        return all(set(node.data.glob("engine/*.sst")) - tables for node, tables in zip(nodes, before, strict=True))

    until(fill, "all nodes flush")


def _large(release: str, commands: Callable[..., list[str]], *arguments: int) -> list[str]:
    buckets = DISK_BUCKETS if since(FOURTH, release) else ()
    return [command for bucket in buckets for command in commands(bucket, LARGE, *arguments)]


def _step(tag: str) -> list[str]:
    return [f"{WIDE} MULTI", *releases.large_changes(WIDE, tag, 1), f"{WIDE} INCR {tag}count", f"{WIDE} EXEC"]


def _prepare_the_step() -> dict[str, Any]:
    """Returns the answers that are due when the pending step is finished: those of the same step on other keys."""
    for tag in (PENDING, SETTLED):
        run(PORT, [*releases.large_creations(WIDE, tag, 200), f"{WIDE} SET {tag}count 41"])
    run(PORT, _step(SETTLED))
    answers = run(PORT, [*releases.large_reads(WIDE, SETTLED), f"{WIDE} GET {SETTLED}count"])
    return {read.replace(SETTLED, PENDING): answer for read, answer in answers.items()}


def _pop_jobs(port: int) -> None:
    run(port, [f"0 {line}" for key in QUEUES for line in (f"RPUSH {key} job job", f"BLPOP {key} 1")])


def _key_not_at(node: str, prefix: str) -> str:
    def owners(key: str) -> Any:
        command = f"0 RW.RING SLOT {servers.ask(PORT, 'CLUSTER', 'KEYSLOT', key)}"
        return run(PORT, [command])[command]["owners"]

    return next(key for number in count() if node not in owners(key := f"{prefix}{number}"))


def _choose_accounts(release: str) -> dict[str, int]:
    """Returns the keys of the transfers, each debit before its credit, with the balances that are due in the end."""
    return {
        _key_not_at(node, f"{name}:{side}"): 10 if "undecided" in name else balance
        for name, nodes in (_NO_OWNERS | (_SAME_OWNERS if since(SEVENTH, release) else {})).items()
        for node, side, balance in zip(nodes, ("debit", "credit"), (9, 11), strict=True)
    }


def _halt_the_transfers(stack: ExitStack, nodes: list[Node], accounts: list[str]) -> None:
    """Sends one after the other to the last node, because transfers that arrive together would commit as one."""

    def have_halted(transfers: int) -> bool:
        return sum(node.log.read_text().count("halted: ") for node in nodes) == transfers

    for number, (debit, credit) in enumerate(zip(accounts[::2], accounts[1::2], strict=True), 1):
        connection = redis.Connection(port=nodes[-1].port)
        stack.callback(connection.disconnect)
        connection.send_command("EVAL", releases.TRANSFER, 2, debit, credit)
        until(partial(have_halted, number), f"the transfer from {debit} leaves its intents")


def _write_unseen_value(node: Node, behind: tuple[str, ...]) -> None:
    """Runs the node alone, so that no other one gets the value."""
    start([node], behind=behind)
    run(node.port, [f"{WIDE} SET {HIDING} older"], "one")
    node.stop()


def _leave_remainders(nodes: list[Node]) -> None:
    """Waits until the first owners have replaced all values. No other key that is so young has expired."""
    lines = [line.replace("@", key) for key, lines in REMAINDERS.items() for line in lines]
    run(PORT, [f"{WIDE} {line}" for line in lines])
    size = len(EXPIRED_VALUE) * len(REMAINDERS)
    until(lambda: sum(info(node)["reclaimed_bytes"] for node in nodes) >= size, "the expired keys become remainders")


def _back_up_incrementally(ringwise: list[str], directory: Path) -> None:
    """Makes two backups in a mock of S3, and writes its objects into the directory."""
    import boto3  # Both take long to import.
    from botocore.config import Config
    from moto.server import ThreadedMotoServer

    bucket, server = s3_server.BUCKET, ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    try:
        variables = s3_server.variables_for(server.get_host_and_port()[1])
        client = boto3.client(
            "s3",
            s3_server.REGION,
            endpoint_url=variables["AWS_ENDPOINT_URL"],
            aws_access_key_id=s3_server.KEY,
            aws_secret_access_key=s3_server.SECRET,
            config=Config(proxies={}),
        )
        client.create_bucket(Bucket=bucket)
        command = [*ringwise, "backup", f"s3://{bucket}/{INCREMENTAL}", "--incremental", f"--port={PORT}"]
        for _ in range(2):
            subprocess.run(command, env=variables, check=True)
        for each in client.list_objects_v2(Bucket=bucket)["Contents"]:
            path = directory / each["Key"]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(client.get_object(Bucket=bucket, Key=each["Key"])["Body"].read())
    finally:
        server.stop()


def _keep_a_flush(nodes: list[Node]) -> dict[str, Any]:
    """Returns `undone` and `flushed_s`, when all nodes have moved the flushed rows into a snapshot."""
    run(PORT, releases.large_creations(UNDONE_BUCKET, LARGE, 200), "all")
    undone = run(PORT, releases.large_reads(UNDONE_BUCKET, LARGE))
    before = [{note.name for note in node.data.glob("flushed/**/*.note")} for node in nodes]
    run(PORT, [f"{UNDONE_BUCKET} FLUSHDB"])
    flushed_s = int(run(PORT, ["0 TIME"])["0 TIME"][0])

    def is_saved(node: Node, earlier: set[str]) -> bool:
        return any(note.name not in earlier for note in node.data.glob("flushed/*/*.note"))

    until(lambda: all(map(is_saved, nodes, before)), "all nodes save the flush")
    return {"undone": undone, "flushed_s": flushed_s}


def _merge_a_flush(ringwise: list[str]) -> list[str]:
    """Returns the commands that show the merged keys."""
    counter = f"{MERGED_BUCKET} INCRBY counter 21"
    run(PORT, [*releases.large_creations(MERGED_BUCKET, LARGE, 200), counter], "all")
    run(PORT, [f"{MERGED_BUCKET} FLUSHDB", counter])
    newer = "SADD @S new", "HSET @H m60 new", "ZADD @Z -1 new", "RPUSH @L new"
    run(PORT, [f"{MERGED_BUCKET} {line.replace('@', LARGE)}" for line in newer])
    subprocess.run([*ringwise, "undo", "--merge", "--yes", f"--bucket={MERGED_BUCKET}", f"--port={PORT}"], check=True)
    return [*releases.large_reads(MERGED_BUCKET, LARGE), f"{MERGED_BUCKET} GET counter"]


def _crash_amid_a_restore(stack: ExitStack, directory: Path, ringwise: list[str], behind: tuple[str, ...]) -> None:
    node = nodes_in(stack, directory / RESTORING, PORT, "--expect=1")[0]
    start([node], behind=behind)
    subprocess.run([*ringwise, "restore", "backups", f"--port={PORT}"], cwd=directory, check=False)
    until(lambda: node.ended() == -signal.SIGKILL, "the restored node reaches its crash point")


def _crash_amid_a_drop(stack: ExitStack, release: str, directory: Path, behind: tuple[str, ...]) -> dict[str, Any]:
    """Returns the last answers."""
    nodes = nodes_in(stack, directory / RESIZED, PORT, "--expect=3")
    start(nodes[:3], behind=behind)
    until(nodes[0].takes_writes, "the cluster forms")
    run(PORT, ["0 RW.BUCKET CREATE pages ENGINE btree"])
    keys = [f"{bucket} @ key{number}" for bucket in DISK_BUCKETS for number in range(100)]
    run(PORT, [f"{key.replace('@', 'SET')} {key[-2:]}" for key in keys], "all")
    run(PORT, _large(release, releases.large_creations, LARGE_MEMBERS), "all")
    answers = run(PORT, [key.replace("@", "GET") for key in keys] + _large(release, releases.large_reads))
    start(nodes, 3, behind)
    until(lambda: nodes[0].ended() == -signal.SIGKILL, "n1 reaches its crash point")
    _kill(nodes[1:])
    return answers


def _crash_amid_the_step(holder: Node) -> None:
    try:
        run(holder.port, _step(PENDING))
    except BenchmarkError as error:
        if not isinstance(error.__cause__, redis.ConnectionError):
            raise
    until(lambda: holder.ended() is not None, f"{holder.name} reaches its crash point")


def _write_with_processes(stack: ExitStack, release: str, directory: Path, behind: tuple[str, ...]) -> dict[str, Any]:
    """Returns the last answers. All processes but the first end by SIGKILL, so their last writes are only in the logs."""
    host, _ = start_processes(stack, directory, PORT, behind=behind)
    until(host.takes_writes, "the cluster forms")
    releases.set_up(PORT, release)
    run(PORT, creations(release, FLUSHED) + changes(release, FLUSHED, 1))
    host.stop()
    host, members = start_processes(stack, directory, PORT, behind=behind)
    run(PORT, changes(release, FLUSHED, 2) + creations(release, LOGGED) + changes(release, LOGGED, 1))
    answers = run(PORT, reads(release, FLUSHED) + reads(release, LOGGED))
    _kill(members[1:])
    host.stop()
    return answers


def write(stack: ExitStack, release: str, directory: Path, behind: tuple[str, ...]) -> None:
    answers: dict[str, Any] = {}
    ringwise = [*behind, "LD_PRELOAD=", sys.executable, "-m", "ringwise.cli"]  # libfaketime breaks `time.sleep`
    listings = [f"{bucket} KEYS *" for bucket in releases.buckets(release)] if since(THIRD, release) else []
    nodes = nodes_in(stack, directory, PORT, "--memtable-mb=1")
    start(nodes, behind=behind)
    until(nodes[0].takes_writes, "the cluster forms")
    releases.set_up(PORT, release)
    run(PORT, creations(release, FLUSHED) + changes(release, FLUSHED, 1))
    run(PORT, _large(release, releases.large_creations, LARGE_MEMBERS) + _large(release, releases.large_changes, 1))
    listings += _large(release, releases.large_reads)
    if since(FIFTH, release):
        _pop_jobs(PORT)
        listings += [f"0 LRANGE {key} 0 -1" for key in QUEUES]
        _flush(nodes)  # so the backup has pages
        run(PORT, ["15 FLUSHDB"])
    if since(NINTH, release):
        listings += _merge_a_flush(ringwise)
    if since(SECOND, release):
        answers["saved"] = run(PORT, reads(release, FLUSHED) + listings)
        for command in (("backup", "backups"), ("export", "export.jsonl")):
            subprocess.run([*ringwise, *command, f"--port={PORT}"], cwd=directory, check=True)
        if since(THIRD, release):
            with (directory / "backup.tar").open("wb") as archive:
                subprocess.run([*ringwise, "backup", "-", f"--port={PORT}"], stdout=archive, check=True)
        if since(EIGHTH, release):
            _back_up_incrementally(ringwise, directory)
            answers |= _keep_a_flush(nodes)
    if since(FOURTH, release):
        answers["pending"] = _prepare_the_step()
    if since(FIFTH, release):
        balances = answers["balances"] = _choose_accounts(release) if since(SIXTH, release) else BALANCES
        run(PORT, [f"0 SET {key} 10" for key in balances])
        answers["pending"] |= {f"0 GET {key}": str(balance) for key, balance in balances.items()}
    _flush(nodes)
    run(PORT + 3, changes(release, FLUSHED, 2))
    nodes.pop().stop()
    run(PORT + 1, changes(release, FLUSHED, 3) + _large(release, releases.large_changes, 2))
    _flush(nodes)
    run(PORT, ["15 FLUSHDB"])
    _kill(nodes)

    *nodes, absent = nodes_in(stack, directory, PORT, "--memtable-mb=256")
    if since(SEVENTH, release):
        _write_unseen_value(absent, behind)
    start(nodes[:2], behind=behind)
    huge = [f"huge{number}" for number in range(3)]  # n3 gets these in pages, and logs them as supplements
    run(PORT, [f"0 SADD {key} {numbered('{}' + 'm' * 400, 100)}" for key in huge], "one")
    start(nodes, 2, behind)
    for_n3 = f"hints_for_{str(servers.ask(PORT + 2, 'CLUSTER', 'MYID'))[:12]}"
    until(lambda: not any(info(node).get(for_n3) for node in nodes), "n3 has its hints")
    if since(SEVENTH, release):
        _leave_remainders(nodes)
        listings += [f"{WIDE} EXISTS {key}" for key in REMAINDERS]
    run(PORT + 2, changes(release, FLUSHED, 4) + creations(release, LOGGED))
    run(PORT, changes(release, LOGGED, 1) + _large(release, releases.large_changes, 3))
    with redis.Redis(port=PORT).pipeline(transaction=False) as pipeline:  # the changes of one turn are one delta
        for number in range(5):
            pipeline.hset(FLUSHED + "H", "m70", str(number)).srem(FLUSHED + "S", f"m7{number}")
        pipeline.execute()
    # Removals that find nothing, with W above R.
    run(PORT, [f"carts SADD uneven {numbered('m{}', 100)}", "0 RW.BUCKET SET carts R 1 W 2"])
    for node in nodes:
        run(node.port, ["carts SREM uneven absent"])
    if since(FIFTH, release):
        _pop_jobs(PORT)
    others = ["carts SMEMBERS uneven", "15 DBSIZE", *(f"0 SMEMBERS {key}" for key in huge)]
    answers["last"] = run(PORT, reads(release, FLUSHED) + reads(release, LOGGED) + others + listings)
    answers["hints"] = [info(node)["hints_waiting"] for node in nodes]
    if since(FIFTH, release):
        _halt_the_transfers(stack, nodes, list(balances))
    if since(FOURTH, release):
        _crash_amid_the_step(nodes.pop())
    _kill(nodes[1:])  # first, so that no majority is left to finish the steps
    nodes[0].stop()
    if since(SIXTH, release):
        answers["processes"] = _write_with_processes(stack, release, directory, behind)
    if since(NINTH, release):
        _crash_amid_a_restore(stack, directory, ringwise, behind)
        answers[RESIZED] = _crash_amid_a_drop(stack, release, directory, behind)
    (directory / "answers.json").write_text(json.dumps(answers))


def pack(directory: Path, file: Path) -> None:
    with tarfile.open(file, "w:xz", preset=9) as archive:
        for path in sorted(filter(Path.is_file, directory.rglob("*"))):
            if any(map(path.match, ("LOG*", "reserve.tmp", "n?.log", "processes.log"))):
                continue
            if any(bytes(place) in path.read_bytes() for place in (directory.parent, ROOT)):
                raise BenchmarkError(f"{path} names a path of this machine")
            entry = tarfile.TarInfo(str(path.relative_to(directory)))
            entry.size = path.stat().st_size
            with path.open("rb") as content:
                archive.addfile(entry, content)


def work(release: str) -> None:
    library = servers.faketime_library()
    if library is None:
        raise BenchmarkError("libfaketime is missing: scripts/debian-packages libfaketime")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-fixture-")))
        behind = releases.check_out(release)
        behind += (f"LD_PRELOAD={library}", "FAKETIME=-1000d", "FAKETIME_DONT_FAKE_MONOTONIC=1")
        behind += ("FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1")
        if since(FOURTH, release):
            (directory / "source/src/sitecustomize.py").write_text(_POINTS[release])
        (directory / "data").mkdir()
        write(stack, release, directory / "data", behind)
        pack(directory / "data", DIRECTORY / f"{release}.tar.xz")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog="python -m checks.upgrades.release_fixtures", description=__doc__.partition("\n")[0]
    )
    parser.add_argument("release", choices=releases.RELEASES)
    sys.exit(servers.run_to_the_end(lambda: work(parser.parse_args().release)))
