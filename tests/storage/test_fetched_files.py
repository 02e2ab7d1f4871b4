"""A restore keeps only some files of a backup on its machine, and opens a snapshot with only these (S8)."""

from contextlib import closing

import pytest

from ringwise.core.data.keys import BucketIncarnation, storage_key
from ringwise.storage.backups.engine_files import EngineFiles
from ringwise.storage.backups.fetched_files import FetchedFiles, RemoteFile
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import BackupUnusable
from ringwise.storage.integrity.manifest import manifest_in

BUCKET = BucketIncarnation(0, 1)


def key_in(slot):
    return storage_key(slot, BUCKET.row_key(b"k"))


@pytest.fixture
def snapshot(tmp_path, monkeypatch):
    """Has an SSTable for each of four ranges of slots, and a later one that deletes a key in the second."""
    monkeypatch.setattr("ringwise.storage.engines.lsm_writers._RANGE_BYTES_MIN", 0)
    flushes = [[(key_in(slot), b"%d" % slot) for slot in range(first, first + 10)] for first in range(0, 40, 10)]
    with closing(Engines(tmp_path / "data")) as engine:
        for log_offset, rows in enumerate([*flushes, [(key_in(15), b"")]], 1):
            writer = engine.flush()
            writer.add(rows)
            writer.add([(SUMMARY_KEYS + bytes(8), b"summary")])
            writer.finish(log_offset, 0)
        engine.begin_snapshot(tmp_path / "snapshot")()
    return tmp_path / "snapshot"


@pytest.mark.parametrize("slots", [range(10), range(14, 17), range(29, 31)])
def test_a_snapshot_opens_with_the_files_of_some_slots(snapshot, slots):
    files = EngineFiles(snapshot, {})
    needed = files.needed_for([key_in(slot)[:8] for slot in slots])
    others = set(files.paths) - needed
    assert len(others) >= 2
    for path in others:
        path.unlink()
    with files.opened(needed) as engine:
        rows = engine.scan(slots.start.to_bytes(2), slots.stop.to_bytes(2), 100)
    assert rows == [(key_in(slot), b"%d" % slot) for slot in slots if slot != 15]
    with pytest.raises(BackupUnusable, match="is missing"):
        EngineFiles(snapshot, {})


def test_all_files_are_needed_if_the_manifest_is_cut_short(snapshot):
    manifest = manifest_in(snapshot / "engine")
    manifest.write_bytes(manifest.read_bytes()[:-1])
    files = EngineFiles(snapshot, {})
    assert files.needed_for([key_in(0)[:8]]) == set(files.paths)


@pytest.mark.parametrize(("room", "fetches", "peak"), [(9, "abcd", 3), (2, "abcda", 2), (0, "abcda", 2)])
def test_a_file_stays_until_its_last_use_unless_the_room_is_short(tmp_path, room, fetches, peak):
    fetched = []
    remote = {tmp_path / name: RemoteFile(1, lambda name=name: fetched.append(name) or [b"x"]) for name in "abcd"}
    files = FetchedFiles(remote, room)
    tasks = [[tmp_path / name for name in names] for names in ("ab", "bc", "cd", "da")]
    for number, paths in enumerate(tasks):
        files.expect(number, paths)
    present = []
    for number, paths in enumerate(tasks):
        with files.held(paths, number):
            for path in paths:
                files.fetch(path)
            assert all(path.read_bytes() == b"x" for path in paths)
            present.append(len(list(tmp_path.iterdir())))
    assert ("".join(fetched), max(present)) == (fetches, peak) and not list(tmp_path.iterdir())


def test_a_fetch_that_is_stopped_leaves_no_file(tmp_path):
    def pieces():
        yield b"first"
        files.stop()
        yield b"second"

    files = FetchedFiles({tmp_path / "a": RemoteFile(11, pieces)}, 0)
    with files.held([tmp_path / "a"]):
        with pytest.raises(InterruptedError):
            files.fetch(tmp_path / "a")
        assert not list(tmp_path.iterdir())
