"""Incremental backups and prunings run at once, and are killed between any two requests to the store (S8)."""

import io
import random
from contextlib import nullcontext, suppress
from functools import partial
from types import SimpleNamespace

import pytest
from greenlet import getcurrent, greenlet
from xxhash import xxh3_128_hexdigest

from ringwise.admin import incremental, s3_backups
from ringwise.admin.incremental import IncrementalUpload, Summary, listed_in, read_list, sweep
from ringwise.admin.object_store import ObjectMissing, StoredObject, StoreError
from ringwise.storage.backups.catalog import State
from ringwise.storage.backups.retention import Keep
from ringwise.storage.backups.snapshot_files import SnapshotFile
from ringwise.storage.errors import BackupUnusable

SNAPSHOT = f"n1-{bytes(6).hex()}"
DOCUMENT = SimpleNamespace(former_ids=frozenset(), members=[SimpleNamespace(id=bytes(6))])


class Store:
    """Lets other runs go on before each request. A listing takes a request for each page of two keys."""

    url = "s3://vault"
    keeps_versions = False

    def __init__(self):
        self.data = {}

    def _request(self):
        if getcurrent().parent is not None:
            getcurrent().parent.switch()

    def objects(self, folder=None):
        found, last = {}, ""
        while True:
            self._request()
            page = sorted(key for key in self.data if key > last and key.rpartition("/")[0] == (folder or ""))[:2]
            found |= {key: StoredObject(len(self.data[key]), 1) for key in page}
            if len(page) < 2:
                return found
            last = page[-1]

    def read(self, key):
        self._request()
        if key not in self.data:
            raise ObjectMissing(key)
        return self.data[key]

    def pieces(self, key, _start, _end):
        yield self.read(key)

    def write(self, key, data):
        self._request()
        self.data[key] = data

    def remove(self, keys):
        for key in keys:
            self._request()
            self.data.pop(key, None)

    def upload(self, key, _size, write):
        write(stream := io.BytesIO())
        self.write(key, stream.getvalue())


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    for module in (incremental, s3_backups):
        monkeypatch.setattr(module, "ThreadPoolExecutor", lambda _: nullcontext(SimpleNamespace(map=map)))
    monkeypatch.setattr(s3_backups, "ObjectStore", lambda *_: Store())


def name_of(number):
    return f"20260101-{number:06}.000"


def back_up(backups, number, contents, keep=0, finishes=True, warn=pytest.fail):
    """Returns the bytes that it has uploaded."""
    files = {SnapshotFile(each.decode(), len(each), xxh3_128_hexdigest(each)): each for each in contents}
    upload = IncrementalUpload(backups.store, name_of(number), {SNAPSHOT: list(files)}, warn)
    sent = sum(upload.add(file, partial(list, [content])) for file, content in files.items())
    if finishes:
        upload.finish(Summary(State.COMPLETE, 1, 1, [SNAPSHOT]))
    if keep:
        backups.prune(DOCUMENT, name_of(number), Keep(keep))
    return sent


def new_place():
    return s3_backups.S3Backups(Store.url, pytest.fail)


def expect_whole(store):
    """Returns the number of finished backups."""
    finished = [name for name, summary in listed_in(store.data).items() if summary]
    for name in finished:
        files = read_list(store, name)
        for file in files.snapshots[SNAPSHOT]:
            assert store.data.get(files.key_of(file.digest)) == file.name.encode(), f"{name} lacks {file.name}"
    return len(finished)


def run_history(seed):
    rng, backups = random.Random(seed), new_place()
    back_up(backups, 0, [b"a", b"b"])

    def run(number):
        with suppress(StoreError):  # A later run has aborted this one.
            back_up(backups, number, rng.sample([b"a", b"b", b"c"], rng.randint(1, 2)), rng.choice((1, 1, 2)))

    # A run may reach the store long after it has got its name.
    waiting, running = sorted(range(1, 7), key=lambda number: rng.uniform(0, 3) - number), []
    while waiting or running:
        if waiting and (not running or rng.random() < 0.3):
            running.append(greenlet(partial(run, waiting.pop())))
        chosen = rng.choice(running)
        for _ in range(rng.choice((1, 2, 3, 5, 8, 30))):
            before = len(backups.store.data)
            chosen.switch()
            assert len(backups.store.data) == before or expect_whole(backups.store)
            if chosen.dead:
                break
        if chosen.dead or rng.random() < 0.03:
            running.remove(chosen)
            chosen.throw()
    back_up(backups, 9, [b"a"], keep=1)
    assert len(backups.store.data) == 3 and expect_whole(backups.store) == 1


def test_each_backup_that_counts_has_its_files_at_all_times_and_nothing_is_left_over():
    for seed in range(100):
        run_history(seed)


def finish(run):
    while not run.dead:
        run.switch()


@pytest.mark.parametrize("sweeps_first", [True, False])
def test_a_file_survives_when_its_backup_goes_at_any_step_of_a_sweep_and_of_the_next_backup(sweeps_first):
    """Each of the two runs stops once, after any number of requests, and the source is removed in between."""
    for sweep_steps in range(8):
        for backup_steps in range(12):
            backups = new_place()
            back_up(backups, 1, [b"a"])
            sweeping = stepped(partial(sweep, backups.store), sweep_steps)
            saving = stepped(partial(back_up, backups, 2, [b"a"]), backup_steps)
            del backups.store.data[name_of(1) + incremental.LIST]
            for run in (sweeping, saving) if sweeps_first else (saving, sweeping):
                finish(run)
            assert expect_whole(backups.store) == 1


def stepped(work, steps):
    run = greenlet(work)
    for _ in range(steps):
        run.switch()
    return run


@pytest.mark.parametrize("steps", range(8))
def test_a_backup_takes_over_no_file_that_an_unfinished_one_has_not_made_sure_of(steps):
    for unfinished_steps in range(8):
        backups = new_place()
        back_up(backups, 1, [b"a"])
        unfinished = stepped(partial(back_up, backups, 2, [b"a"]), unfinished_steps)
        del backups.store.data[name_of(1) + incremental.LIST]
        sweeping = stepped(partial(sweep, backups.store), steps)
        unfinished.switch()
        back_up(backups, 3, [b"a"])
        finish(sweeping)
        assert expect_whole(backups.store)


@pytest.mark.parametrize("steps", range(8))
def test_a_backup_takes_over_no_file_of_a_later_one_which_a_listing_could_miss(steps):
    backups = new_place()
    back_up(backups, 2, [b"b"])
    back_up(backups, 3, [b"a"])
    sweeping = stepped(partial(sweep, backups.store), steps)
    back_up(backups, 1, [b"a"])
    del backups.store.data[name_of(3) + incremental.LIST]
    finish(sweeping)
    assert expect_whole(backups.store) == 2


def test_only_new_files_travel_also_after_a_run_that_was_killed():
    backups = new_place()
    assert back_up(backups, 1, [b"a", b"bb"]) == 3
    assert back_up(backups, 2, [b"a", b"cccc"], finishes=False) == 4
    assert back_up(backups, 3, [b"a", b"cccc", b"d"], keep=1) == 1
    assert expect_whole(backups.store) == 1 and len(backups.store.data) == 2 + 3


@pytest.mark.parametrize("ended_ms", [-(10**18), 253_402_300_799_000, 10**18])
def test_an_absurd_end_gives_way_to_the_time_of_the_summary(ended_ms):
    backups = new_place()
    IncrementalUpload(backups.store, name_of(1), {SNAPSHOT: []}, pytest.fail).finish(
        Summary(State.COMPLETE, ended_ms, 1, [SNAPSHOT])
    )
    assert [(each.ended_ms, each.fault) for each in backups.catalog()] == [(1_000, "")]


def test_a_run_that_a_later_one_has_removed_fails():
    backups = new_place()
    slow = greenlet(partial(back_up, backups, 1, [b"a"]))
    while not backups.store.data:
        slow.switch()
    back_up(backups, 2, [b"b"], keep=1)
    with pytest.raises(StoreError, match="is not saved"):
        finish(slow)
    assert [each.name for each in backups.listed()] == [name_of(2)]


@pytest.mark.parametrize(("content", "cause"), [(None, "lacks s3://vault/files/"), (b"x", "delete s3://vault/files/")])
def test_a_lost_or_damaged_object_is_named_and_then_uploaded_anew(tmp_path, content, cause):
    backups = new_place()
    back_up(backups, 1, [b"a"])
    (key,) = backups.store.objects("files")
    backups.store.write(key, content) if content else backups.store.remove([key])
    with pytest.raises(BackupUnusable, match=cause):
        backups.fetch(backups.chosen(), tmp_path, lambda _: None)
    backups.store.remove([key])
    assert back_up(backups, 2, [b"a"]) == 1


def test_no_file_is_removed_while_a_file_list_is_damaged():
    backups, warnings = new_place(), []
    back_up(backups, 1, [b"a"])
    backups.store.data[name_of(1) + incremental.LIST] += b"!"
    with pytest.raises(BackupUnusable, match=r"fails its checksum.*delete that object"):
        back_up(backups, 2, [b"b"], keep=2, warn=warnings.append)
    assert len(backups.store.objects("files")) == 2 and "no file is shared" in warnings[0]


def test_objects_of_others_stay():
    backups = new_place()
    backups.store.data |= {"files/notes": b"", "notes.json": b""}
    back_up(backups, 1, [b"a"], keep=1)
    assert backups.store.data.keys() >= {"files/notes", "notes.json"}
