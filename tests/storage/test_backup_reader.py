"""A restore reads only the rows that it needs, and notices if they are not those that were saved (S8)."""

import msgspec
import pytest
from sim.backups import MediumSnapshot
from sim.engine import Medium, ModelEngine
from tests.core.nodes import Cluster

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.keys import HINTS, MEMORY, BucketIncarnation, first_incarnation, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.local.eviction_marks import MARKS, encode_marks
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import EVERY_SLOT, BackupReader, Unsettled, records_in
from ringwise.storage.errors import BackupUnusable

DOTS = DotSource(b"source", b"run1")
OLD = DOTS.put(b"", b"old", 1)
NEW = DOTS.put(OLD, b"new", 2)
LARGE, SMALL = BucketIncarnation(0, 1), BucketIncarnation(1, 1)
KEY = SMALL.row_key(b"7")
ROWS = {LARGE.row_key(b"%d" % number): NEW for number in range(100)}


def write(medium, rows):
    medium.write([(storage_key(slot_of_row(row_key), row_key), record) for row_key, record in rows.items()])
    return medium


def backup_of(*copies):
    """Each node has ROWS, and its copy of KEY."""
    media = zip(Cluster(3).nodes, [write(Medium(), {**ROWS, KEY: copy}) for copy in copies], strict=True)
    return Backup([MediumSnapshot(medium, node.id, node.topology.document) for node, medium in media])


def rows_read(monkeypatch):
    rows, scan = [], ModelEngine.scan
    monkeypatch.setattr(ModelEngine, "scan", lambda *arguments: rows.extend(page := scan(*arguments)) or page)
    return rows


@pytest.mark.parametrize("copies", [(NEW, NEW, NEW), (OLD, OLD, NEW), (b"", NEW, OLD), (b"", b"", NEW)])
def test_each_distinct_copy_is_read_once(copies, monkeypatch):
    backup, read = backup_of(*copies), rows_read(monkeypatch)
    assert {row_key: record for _, row_key, record in records_in(backup)} == {**ROWS, KEY: NEW}
    assert len(read) == len(ROWS) + len({*copies} - {b""})


def test_a_bucket_costs_what_it_holds(monkeypatch):
    backup, read = backup_of(NEW, NEW, NEW), rows_read(monkeypatch)
    assert list(records_in(backup, {SMALL.prefix})) == [(slot_of_row(KEY), KEY, NEW)]
    assert len(read) == 1


def test_a_snapshot_of_an_earlier_release_needs_no_table_of_contents():
    backup = backup_of(OLD, OLD, NEW)
    *_, last = backup.snapshots.values()
    last.manifest = msgspec.structs.replace(last.manifest, contents=None)
    assert {row_key: record for _, row_key, record in records_in(backup)} == {**ROWS, KEY: NEW}


@pytest.mark.parametrize(
    ("marks", "is_kept"), [((0, 0, 0), True), ((1, 1, 1), True), ((0, 2, 0), False), ((0, 0, None), False)]
)
def test_a_rare_copy_of_a_cached_key_is_kept_unless_it_may_have_been_evicted(marks, is_kept, monkeypatch):
    """Only the first node has the key, whose stamp is 2. With None, a snapshot has no mark, as that of release 0.9.0."""
    cache = BucketIncarnation(0, first_incarnation(MEMORY))
    monkeypatch.setattr(Cluster, "first_buckets", (BucketRules(engine=MEMORY, incarnation=cache.incarnation),))
    rows = [{} if mark is None else {HINTS.row_key(MARKS): encode_marks({cache.prefix: mark})} for mark in marks]
    rows[0][cache.row_key(b"k")] = NEW
    media = zip(Cluster(3).nodes, [write(Medium(), each) for each in rows], strict=True)
    backup = Backup([MediumSnapshot(medium, node.id, node.topology.document) for node, medium in media])
    assert [record for _, _, record in records_in(backup)] == [NEW] * is_kept


def records_after_damage(backup, damaged):
    """Returns the records that a second attempt gets, which avoids the snapshot in which the first has found damage."""
    first, snapshot = next(iter(backup.snapshots.items()))
    write(snapshot._medium, {KEY: damaged})
    reader = BackupReader(backup)
    with pytest.raises(BackupUnusable):
        list(reader.records(Unsettled([], []), EVERY_SLOT))
    assert list(reader.take_damage()) == [first]
    return {row_key: record for _, row_key, record in reader.records(Unsettled([], []), EVERY_SLOT, avoided={first})}


@pytest.mark.parametrize("damaged", [b"", OLD, NEW[:-1] + b"?"], ids=["lost", "outdated", "flipped"])
def test_only_an_equal_copy_takes_the_place_of_a_damaged_one(damaged):
    assert records_after_damage(backup_of(NEW, OLD, NEW), damaged) == {**ROWS, KEY: NEW}
    with pytest.raises(BackupUnusable, match="is damaged"):
        records_after_damage(backup_of(NEW, OLD, OLD), damaged)
