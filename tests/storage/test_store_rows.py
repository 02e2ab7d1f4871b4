"""The log has only the changes of collections (V3). A start restores the collections from log and engine."""

from __future__ import annotations

import pytest
from sim.engine import ModelEngine
from tests.core.changes import AddMembers, RemoveMembers
from tests.core.nodes import Cluster, Heard
from tests.storage.fakes import BUCKET, ManualWorker, row
from tests.storage.machine import Machine

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ONE
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections.collection_excerpts import excerpt
from ringwise.core.data.collections.collection_supplement import supplement
from ringwise.core.data.collections.collection_sync import as_sent
from ringwise.core.data.collections.deltas import decode_delta, is_delta
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.keys import key_of, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import merge
from ringwise.core.data.record import encode, encoded, pack, with_checksum
from ringwise.core.peers.chunks import encode_chunk, encode_rows
from ringwise.storage.errors import BlockDamaged, DataLost, ReadFailed, StorageError
from ringwise.storage.store import Store, StoreConfig

NOW_MS = 1_700_000_000_000
MEGABYTE = 1 << 20
SLOT, RKEY = row(1)


class Scene:
    """A set in a store that is started several times."""

    def __init__(self) -> None:
        self.machine = Machine()
        self.dots = DotSource(b"node01", b"inc1")
        self.state = b""
        self.stamp = 0
        self.logged = 0  # bytes of the last change

    def change(self, change: AddMembers | RemoveMembers) -> None:
        self.stamp += 1
        before, self.state = self.state, change.apply(self.dots, self.state, self.stamp, NOW_MS)
        chunk = encode_rows([(SLOT, RKEY, before[:8], self.state)])
        self.logged = len(chunk)
        self.machine.store.put(SLOT, RKEY, before[:8], self.state)
        self.machine.store.append([chunk])

    def add(self, *members: bytes) -> None:
        self.change(AddMembers(members, MEGABYTE))

    @property
    def loaded(self) -> bytes:
        self.machine.load(1, lambda: None)
        self.machine.store.end_turn()
        self.machine.worker.drain()
        record = self.machine.find(1)
        assert record is not None
        return encoded(record)


@pytest.fixture
def scene() -> Scene:
    scene = Scene()
    scene.add(*[b"member-%d" % each for each in range(300)])
    assert isinstance(scene.state, IndexedCollection)
    return scene


def test_the_log_gets_only_the_change(scene: Scene) -> None:
    scene.add(b"one more")
    assert scene.logged < 200
    assert (
        is_delta(as_sent(scene.state.revisions.last.base, scene.state)[1])
        if isinstance(scene.state, IndexedCollection)
        else False
    )


def test_a_start_restores_a_collection_from_the_log(scene: Scene) -> None:
    scene.add(b"one more")
    scene.change(RemoveMembers((b"member-7",)))
    scene.machine.open()
    assert scene.loaded == encoded(scene.state)


def test_a_start_restores_a_collection_from_engine_and_log(scene: Scene) -> None:
    scene.machine.flush_and_forget()
    assert scene.loaded == encoded(scene.state)
    scene.add(b"one more")
    scene.change(RemoveMembers((b"member-7",)))
    scene.machine.open()
    assert scene.loaded == encoded(scene.state)
    scene.machine.flush_and_forget()
    assert scene.loaded == encoded(scene.state)


def test_a_start_merges_what_another_owner_has_sent_in_pages(scene: Scene) -> None:
    """core/transfer/catch_up.py logs the supplement as it came."""
    mine = scene.state
    assert isinstance(mine, IndexedCollection)
    theirs = AddMembers((b"missed",), MEGABYTE).apply(DotSource(b"node02", b"inc1"), mine, 99, NOW_MS)
    assert isinstance(theirs, IndexedCollection)
    chunk = encode_chunk([SLOT], [RKEY], [mine[:8] + b"\1"], [supplement(theirs, mine.progress)])
    scene.machine.store.put(SLOT, RKEY, mine[:8], theirs)
    scene.machine.store.append([chunk])
    scene.machine.open()
    assert scene.loaded == encoded(theirs) and scene.machine.store.stamp == 99


def test_a_crash_at_every_stage_of_a_flush_loses_nothing(scene: Scene) -> None:
    machine = scene.machine
    machine.flush_and_forget()
    scene.add(b"one more")
    stages = 0
    machine.store._flush_due = True
    while machine.store.background(0.0) or machine.worker.jobs:
        stages += 1
        if stages == 2:
            scene.add(b"while it is flushed")
        life = Scene()
        life.machine.disk, life.machine.medium = machine.disk, machine.medium
        life.machine.open()
        assert life.loaded == encoded(scene.state)
        if not machine.store._flush or not machine.store._flush._writing:
            machine.worker.drain()
    assert stages > 4


@pytest.mark.parametrize("members", [0, 1_900], ids=["on the loop", "in a worker"])
def test_a_flush_and_a_backup_have_one_state_while_changes_go_on(scene: Scene, members: int) -> None:
    machine, backups, changes = scene.machine, [], 0
    scene.add(b"first", *[b"more-%d" % each for each in range(members)])
    frozen = scene.state.state()
    machine.store.checkpoint(lambda: machine.medium.records[storage_key(SLOT, RKEY)], backups.append)
    while not backups:
        machine.store.background(0.0)
        scene.add(b"later-%d" % changes)
        scene.change(RemoveMembers((b"member-%d" % changes, b"later-%d" % (changes - 1))))
        changes += 1
        machine.worker.drain()
    assert changes > 3 and backups == [encode(frozen)]
    machine.open()
    assert scene.loaded == encode(scene.state.state())


def test_the_engine_has_whole_records_and_the_store_indexed_ones(scene: Scene) -> None:
    scene.machine.flush_and_forget()
    assert scene.machine.medium.records[storage_key(SLOT, RKEY)] == encoded(scene.state)
    scene.machine.load(1, lambda: None)
    scene.machine.store.end_turn()
    scene.machine.worker.drain()
    assert isinstance(scene.machine.find(1), IndexedCollection)


def test_a_damaged_record_loses_its_changes_in_the_log(scene: Scene) -> None:
    """S4: alone, the delta would look like everything that this node had of the key."""
    scene.machine.flush_and_forget()
    scene.add(b"one more")
    scene.machine.medium.damage(storage_key(SLOT, RKEY))
    scene.machine.open()
    scene.machine.load(1, lambda: None)
    scene.machine.store.end_turn()
    scene.machine.worker.drain()
    assert scene.machine.find(1) is None


def test_a_disk_that_does_not_answer_prevents_the_start(scene: Scene) -> None:
    """If it answered later, the delta would be missing. The error says what to do."""
    scene.machine.flush_and_forget()
    scene.add(b"one more")
    engine = ModelEngine(scene.machine.medium)
    engine.fail_reads = True
    with pytest.raises(ReadFailed, match=r"key:1.*try again, or replace the node"):
        Store(scene.machine.disk, engine, ManualWorker(), scene.machine.config, scene.machine.clock_ms)
    scene.machine.open()
    assert scene.loaded == encoded(scene.state)


def test_a_damaged_block_does_not_prevent_the_start(scene: Scene) -> None:
    """S4: the store does not find the record, and does not call it absent. So it is fetched from the other owners."""
    scene.machine.flush_and_forget()
    scene.add(b"one more")
    engine = ModelEngine(scene.machine.medium)

    def get_many(_keys: object) -> list[bytes]:
        raise BlockDamaged("Corruption: block checksum mismatch")

    engine.get_many = get_many  # type: ignore[assignment,method-assign]
    worker = ManualWorker()
    store = Store(scene.machine.disk, engine, worker, scene.machine.config, scene.machine.clock_ms)
    assert store.find(SLOT, RKEY) is None

    cluster, heard = Cluster(), Heard()
    for other in cluster.stores[1:]:
        other.put(SLOT, RKEY, b"", scene.state)
    cluster.stores[0] = store
    node = cluster.restart(cluster.nodes[0], cluster.nodes[0].member.peer_port)
    for other in cluster.nodes[1:]:
        cluster.connect(node, other)
    node.get(key_of(RKEY), ONE, heard, 0)
    for _ in range(3):
        store.end_turn()
        worker.drain()
        cluster.run()
    assert node.shared.loader.damaged == 1 and encoded(heard.outcomes[0][1]) == encoded(scene.state)
    again = Store(scene.machine.disk, engine, worker, scene.machine.config, scene.machine.clock_ms)
    assert encoded(again.find(SLOT, RKEY)) == encoded(scene.state), "the log has the fetched record"


def first_form(delta):
    """As release 0f4377a wrote it."""
    content, dots = decode_delta(delta), DotSet()
    dots.add(content.dots())
    return with_checksum(b"\x04" + pack([content.names, *dots.lists(), content.siblings]))


@pytest.mark.parametrize("is_missed", [False, True])
def test_a_start_reads_the_deltas_of_the_first_release(scene, is_missed):
    """The mark of the second removal covers that of the first, so its dot hides that this node has missed the first."""
    for number in range(2):
        before = scene.state
        scene.state = RemoveMembers((b"member-%d" % number,)).apply(scene.dots, before, 2 + number, NOW_MS)
        base, delta = as_sent(before[:8], scene.state)
        if number or not is_missed:
            scene.machine.store.append([encode_chunk([SLOT], [RKEY], [base], [first_form(delta)])])
    scene.machine.open()
    replayed = scene.machine.find(1)
    assert len(replayed.rows) == 298 + is_missed and len(replayed.progress.missing) == is_missed
    as_flushed_by_that_release = encode(replayed.state())
    for record in (replayed, as_flushed_by_that_release):
        assert encoded(merge(record, encoded(scene.state))) == encoded(scene.state)


def test_an_excerpt_in_the_log_changes_nothing(scene):
    record = excerpt(scene.state, [b"absent"])
    scene.machine.store.append([encode_chunk([SLOT], [RKEY], [scene.state[:8] + b"\1"], [record])])
    scene.machine.open()
    assert encoded(scene.machine.find(1)) == encoded(scene.state)


def test_an_intact_entry_of_an_unknown_form_is_not_called_damaged(scene):
    scene.machine.store.append([encode_chunk([SLOT], [RKEY], [b""], [with_checksum(b"\x7f of a later version")])])
    with pytest.raises(StorageError, match="is intact, but this version cannot read") as caught:
        scene.machine.open()
    assert not isinstance(caught.value, DataLost)


def test_the_memory_of_changed_collections_causes_a_flush() -> None:
    """Their memory is much larger than what was appended."""
    machine = Machine(StoreConfig(memtable_bytes=100_000, segment_bytes=1 << 30))
    dots = DotSource(b"node01", b"inc1")
    keys = [(slot_of(key), BUCKET.row_key(key)) for key in (b"board:%d" % number for number in range(8))]
    states = [b""] * len(keys)

    def add(stamp: int, *members: bytes) -> None:
        for number, (slot, row_key) in enumerate(keys):
            before = states[number]
            states[number] = after = AddMembers(members, MEGABYTE).apply(dots, before, stamp, NOW_MS)
            machine.store.put(slot, row_key, before[:8], after)
            machine.store.append([encode_rows([(slot, row_key, before[:8], after)])])

    add(1, *[b"member-%d" % each for each in range(300)])
    machine.flush()
    flushes = machine.medium.flushes
    add(2, b"one more")
    assert machine.store._memtable_bytes < 0.1 * machine.config.memtable_bytes
    assert machine.store.pressure >= 1
    machine.flush()
    assert machine.medium.flushes == flushes + 1
