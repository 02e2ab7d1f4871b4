"""A restored cluster has each step on a group as a whole or not at all (S8, R12)."""

import pytest
from msgspec import structs
from sim.backups import MediumSnapshot
from sim.engine import Medium
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Grouped, Racing

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.consensus.step_pause import StepPause
from ringwise.core.data.collections.collection_sync import stub
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.keys import key_of, storage_key
from ringwise.core.data.record import encoded
from ringwise.core.local.step_rows import STEPS, decode_row, encode_row
from ringwise.core.peers.chunks import decode_chunk, encode_rows
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in

ACCOUNTS = "{k}a {k}b {k}c"


def snapshot_of(node):
    rows = {
        storage_key(slot_of_row(row_key), row_key): encoded(each)
        for row_key, each in node.store.records.items()
        if each
    }
    (medium := Medium()).write(rows.items())
    return MediumSnapshot(medium, node.id, node.topology.document)


def restored(snapshots, line):
    """The reply of a cluster that has their records."""
    cluster = Racing(1)
    cluster.stores[0].records.update({row_key: record for _, row_key, record in records_in(Backup(snapshots))})
    return cluster.client()(line)


def pause(scene):
    idle = []
    for node in scene.nodes:
        node.steps.keys.pause.begin(lambda: idle.append(True))
    scene.until(lambda: len(idle) == len(scene.nodes))


def back_up_around_two_transfers():
    """c misses the first one, and makes its snapshot last."""
    scene = Scene(3, FAST)
    scene.command("a>", "MSET {k}a 10 {k}b 0 {k}c 0")
    pause(scene)
    early = [snapshot_of(scene.node(name)) for name in "ab"]
    scene.command("drop", "ab>c", "Write")
    replies = scene.command("a>", "MSET {k}a 0 {k}b 10") + scene.command("heal")
    replies += scene.command("a>", "MSET {k}b 0 {k}c 10")
    snapshots = [*early, snapshot_of(scene.node("c"))]
    replies += scene.command("tick", "3000")  # past all deadlines
    for node in scene.nodes:
        node.steps.keys.pause.end()
    assert replies + scene.command("tick", "10") == ["a< OK"] * 2
    return restored(snapshots, f"MGET {ACCOUNTS}")


def test_steps_wait_for_the_last_snapshot(monkeypatch):
    assert back_up_around_two_transfers() == ["10", "0", "0"]
    monkeypatch.setattr(StepPause, "begin", lambda _pause, then: then())
    assert back_up_around_two_transfers() == ["10", "0", "10"]


def test_the_pause_waits_for_a_step_that_writes_and_not_for_reads():
    scene, idle = Scene(3, FAST), []
    scene.command("drop", "a>*", "AcceptStep")
    scene.command("a>", "MSET {k}a 1 {k}b 1")
    scene.node("a").steps.keys.pause.begin(lambda: idle.append(True))
    assert scene.command("a>", "MGET {x}a {x}b") == ["a< [nil, nil]"] and not idle
    assert scene.command("cut", "a") == ["a< -UNKNOWN"] and idle


@pytest.mark.parametrize(
    ("first", "change", "read", "shown"),
    [
        ("PING", "SET {k}a 1", "GET {k}a", "1"),
        ("SADD {k}a " + " ".join(f"member{at}" for at in range(500)), "SREM {k}a member7", "SCARD {k}a", 499),
        ("SETRANGE {k}a 5000 x", "SETRANGE {k}a 1 y", "GETRANGE {k}a 1 1", "y"),
        ("SET {k}a 1", "DEL {k}a", "EXISTS {k}a", 0),
    ],
    ids=["record", "delta", "patch", "tombstone"],
)
def test_a_restore_finishes_a_step_of_which_an_owner_has_stored_a_part(first, change, read, shown):
    scene = Scene(3, FAST)
    scene.command("a>", first)
    scene.command("a>", "SET {k}b 0")
    before = {node: dict(node.store.records) for node in scene.nodes}
    scene.command("drop", "ab>c", "WriteReply")
    scene.command("drop", "c>*", "Write")
    scene.command("c>", f"MULTI; {change}; SET {{k}}b 1; EXEC")
    row_key = scene.node("a").bucket.row_key(b"{k}a")
    for node, records in before.items():  # as if it still waited for the disk, or for a missed change
        node.store.records[row_key] = records.get(row_key, b"")
    assert restored([*map(snapshot_of, scene.nodes)], f"MULTI; {read}; GET {{k}}b; EXEC") == [shown, "1"]


def test_a_restore_leaves_out_a_step_that_was_dropped():
    """Although its holder hears of that only after its snapshot, and the others could forget it before theirs."""
    scene = Scene(3, FAST)
    scene.command("a>", "MSET {k}a 10 {k}b 0 {k}c 0")
    scene.command("drop", "c>*", "AcceptStep")
    scene.command("c>", "MSET {k}a 0 {k}b 10")
    scene.command("cut", "c")
    assert scene.command("a>", "MSET {k}a 0 {k}c 10") == ["a< OK"]
    pause(scene)
    early = snapshot_of(scene.node("c"))
    scene.command("heal")
    scene.command("tick", "4000")
    assert restored([early, *(snapshot_of(scene.node(name)) for name in "ab")], f"MGET {ACCOUNTS}") == ["0", "0", "10"]


@pytest.mark.parametrize("seed", range(4))
def test_the_total_of_a_bank_is_right_whenever_links_break_and_snapshots_are_made(seed):
    cluster = Grouped("tagged", 3, seed)
    rng, snapshots = cluster.rng, []
    cluster.ask("MSET {k}a 0 {k}b 0 {k}c 0")

    def transfers():
        while len(snapshots) < 3:
            yield "MULTI; DECR {}; INCR {}; EXEC".format(*rng.sample(ACCOUNTS.split(), 2))

    def go_on(turns):
        for _ in range(rng.randrange(turns)):
            cluster.advance()

    clients = cluster.start(transfers() for _ in range(4))
    for _ in range(4):
        cluster.heal()
        go_on(200)
        cluster.cut(*rng.sample(cluster.nodes, 2))
        go_on(30)
    pause(cluster)
    cluster.heal()
    for node in rng.sample(cluster.nodes, 3):
        snapshots.append(snapshot_of(node))
        go_on(200)
    for node in cluster.nodes:
        node.steps.keys.pause.end()
    assert len(cluster.finish(clients)) > 4
    assert sum(map(int, restored(snapshots, f"MGET {ACCOUNTS}"))) == 0


def test_a_restore_leaves_out_a_pending_step_that_names_a_staged_copy():
    """Else a RENAME would lose its source, and have no target."""
    scene = Scene(3, FAST)
    scene.command("a>", "SADD {k}large " + " ".join(f"member{at}" for at in range(500)))
    scene.command("a>", "MSET {k}a 1 {k}b 0")
    scene.command("drop", "c>*", "AcceptStep")
    scene.command("c>", "MSET {k}a 0 {k}b 1")
    node, snapshots = scene.node("c"), [*map(snapshot_of, scene.nodes)]
    assert restored(snapshots, "MGET {k}a {k}b") == ["0", "1"]
    steps = {
        row: decode_row(each) for row, each in node.store.records.items() if each and key_of(row).startswith(STEPS)
    }
    ((lane, step),) = [each for each in steps.items() if each[1].changes]
    chunk, large = decode_chunk(step.changes), as_indexed(node.store.records[node.bucket.row_key(b"{k}large")])
    rows = zip(chunk.slots, chunk.row_keys, chunk.bases, [chunk.records[0], stub(large)], strict=True)
    node.store.records[lane] = encode_row(structs.replace(step, changes=encode_rows(list(rows))))
    assert restored([*map(snapshot_of, scene.nodes)], "MGET {k}a {k}b") == ["1", "0"]
