"""A node saves the rows of a flush before it purges them, and erases them in time (S13). The store and its files are real."""

import asyncio
import random
from contextlib import asynccontextmanager, closing

import pytest
from msgspec import structs
from tests.server.racing import Racing
from tests.storage.fakes import chunk, record

from ringwise.core.cluster.document_changes import flush
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import HINTS, key_of, split_storage_key
from ringwise.core.keyspace.full_disks import Space
from ringwise.core.local.late_writes import LATE
from ringwise.core.local.step_rows import STEPS
from ringwise.runtime import flushed_data
from ringwise.runtime.flushed_data import FlushedData
from ringwise.runtime.settings import Settings
from ringwise.runtime.worker import ThreadWorker
from ringwise.storage.backups.flushed import NOTES_MAX
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import FlushFailed
from ringwise.storage.integrity.verification import open_to_read
from ringwise.storage.store import Store

AMPLE, TIGHT = Space(10**12, 10**7, 10**6), Space(2 * 10**7, 10**7, 10**6)


def keys_in(engine):
    return {key_of(split_storage_key(key)[1]) for key, _ in engine.scan(b"", b"\xff", 10_000)}


class Site:
    """A store with its flushed data. It does what a node does with a new document."""

    def __init__(self, path, document, minutes, level):
        self.errors, self.document, self.directory = [], document, path / "flushed"
        self.worker, own = (ThreadWorker(asyncio.get_running_loop(), lambda: None, self.errors.append, 1) for _ in "ab")
        self.disk, self.engine = OsDisk(path), Engines(path)
        self.store = Store(self.disk, self.engine, self.worker)
        self.flushed = FlushedData(
            Settings(path, undo_minutes=minutes, level=level), b"node 1", self.store, self.engine, own, lambda: None
        )
        self._tell_store()
        self.flushed.resume(document.epoch)

    def _tell_store(self):
        live = [self.document.bucket(number) for number in (0, 1)]
        self.store.set_live_buckets([each.prefix for each in live], [], [(bytes(6), live[0].prefix)])

    def write(self, key, bucket=None, value=b"v"):
        row = slot_of(key), (bucket or self.document.bucket(0)).row_key(key), b"", record(value)
        self.store.put(*row)
        self.store.append([chunk(row)])

    def flush(self):
        before, self.document = self.document, structs.replace(flush(self.document, 0), format=self.document.format)
        self.flushed.hold(before, self.document, {before.bucket(0).prefix})
        self._tell_store()
        return self.document.epoch

    async def until(self, condition):
        while not condition():
            self.store.background(10.0)
            assert not self.errors
            await asyncio.sleep(0.002)

    async def settle(self):
        await self.until(lambda: not (self.store.held or self.store.is_purging or self.flushed._removals))

    async def kept(self, epoch):
        task = asyncio.create_task(self.flushed.snapshot_of(epoch))
        await self.until(task.done)
        with closing(open_to_read(task.result()[0])) as engine:
            return keys_in(engine)


@pytest.fixture(scope="module")
def document():
    return Racing(1).nodes[0].topology.document


@pytest.fixture
def running(tmp_path, document):
    @asynccontextmanager
    async def start(present=document, minutes=360, level=""):
        site = Site(tmp_path, present, minutes, level)
        try:
            async with asyncio.timeout(90):
                yield site
        finally:
            await site.flushed.close()
            await site.worker.close()
            site.store.close()
            site.disk.close()

    return start


def test_a_copy_has_the_rows_the_late_writes_and_the_votes_and_no_other_bucket(running):
    async def scene():
        async with running() as site:
            late, foreign = (LATE + bytes(8) + site.document.bucket(each).row_key(b"k") for each in (0, 1))
            site.write(b"mine")
            site.write(b"theirs", site.document.bucket(1), bytes(1000))
            for key in (late, foreign, STEPS + b"lane", b"owner1 hint"):
                site.write(key, HINTS)
            assert await site.kept(site.flush()) == {b"mine", late, STEPS + b"lane"}
            await site.settle()
            assert keys_in(site.engine) & {b"mine", b"theirs"} == {b"theirs"}

    asyncio.run(scene())


def test_a_note_names_the_level_as_earlier_versions_know_it(running):
    async def scene():
        async with running(level="eventual") as site:
            site.write(b"k")
            epoch = site.flush()
            assert site.flushed.notes[epoch].level == "one"

    asyncio.run(scene())


@pytest.mark.parametrize("is_document_stored", [True, False])
def test_held_rows_outlast_a_restart(running, document, is_document_stored):
    async def scene():
        async with running() as site:
            site.write(b"k")
            epoch = site.flush()
        async with running(site.document if is_document_stored else document) as site:
            if not is_document_stored:
                assert not (site.store.held or site.flushed.notes)
                site.flush()
            assert await site.kept(epoch) == {b"k"}
            await site.settle()
        async with running(site.document) as site:
            assert await site.kept(epoch) == {b"k"} and not keys_in(site.engine)

    asyncio.run(scene())


@pytest.mark.parametrize("cause", ["age", "room", "room before the snapshot", "a failure"])
def test_nothing_is_left_of_a_flush_that_is_given_up(running, monkeypatch, cause):
    def fail(*_):
        raise FlushFailed("the disk is broken")

    async def scene():
        async with running() as site:
            site.write(b"k")
            if cause == "a failure":
                monkeypatch.setattr(flushed_data, "make_durable", fail)
            epoch = site.flush()
            if cause in ("age", "room"):
                await site.settle()
                site.flushed.measured(AMPLE)
                assert await site.kept(epoch) == {b"k"} and site.flushed.takes_space
            if cause == "age":
                monkeypatch.setattr(flushed_data, "_wall_ms", lambda: site.flushed.notes[epoch].wall_ms + 6 * 3_600_000)
            site.flushed.measured(TIGHT if cause.startswith("room") else AMPLE)
            await site.until(lambda: not site.flushed._saving)
            await site.settle()
            assert not (site.flushed.notes or site.flushed.takes_space or any(site.directory.iterdir()))
            assert not keys_in(site.engine)

    asyncio.run(scene())


@pytest.mark.parametrize("ending", ["finished", "age", "erased"])
def test_an_unfinished_undo_keeps_its_flush_on_a_tight_disk_and_after_a_restart(running, monkeypatch, ending):
    async def scene():
        async with running() as site:
            site.write(b"k")
            epoch = site.flush()
            await site.kept(epoch)
            await site.flushed.pin(epoch)
            for _ in range(NOTES_MAX + 1):
                site.write(b"k", value=bytes(1000))
                site.flush()
            site.flushed.hurry()
            await site.settle()
        async with running(site.document) as site:
            while site.flushed.takes_space:
                site.flushed.measured(TIGHT)
                await site.settle()
            site.flushed.measured(TIGHT)
            assert [*site.flushed.notes] == [epoch] and await site.kept(epoch) == {b"k"}
            assert site.flushed.is_short_of_room(epoch)
            if ending == "finished":
                site.flushed.unpin(epoch)
            elif ending == "age":
                later_ms = flushed_data._wall_ms() + 6 * 3_600_000
                monkeypatch.setattr(flushed_data, "_wall_ms", lambda: later_ms)
            else:
                await site.flushed.erase()
            site.flushed.measured(TIGHT)
            await site.settle()
            assert not (site.flushed.notes or any(site.directory.iterdir()))

    asyncio.run(scene())


def test_nothing_is_held_without_undo(running):
    async def scene():
        async with running(minutes=0) as site:
            site.write(b"k")
            site.flush()
            assert site.store.is_purging and not site.directory.exists()

    asyncio.run(scene())


def test_many_flushes_share_a_snapshot_and_leave_few_notes(running):
    async def scene():
        async with running() as site:
            for number in range(200):
                site.write(b"%d" % number)
                epoch = site.flush()
            assert b"199" in await site.kept(epoch)
            await site.settle()
            assert len([*site.directory.rglob("*.note")]) == NOTES_MAX and len([*site.directory.iterdir()]) == 1
            assert not keys_in(site.engine)

    asyncio.run(scene())


def test_an_erasure_fails_until_its_files_are_gone(running, monkeypatch):
    def fail(_path):
        raise OSError(5, "Input/output error")

    async def erase(site):
        task = asyncio.create_task(site.flushed.erase())
        await site.until(task.done)
        return task.result()

    async def scene():
        async with running() as site:
            site.write(b"secret")
            site.flush()
            await site.settle()
            with monkeypatch.context() as patch, pytest.raises(OSError, match="Input/output error"):
                patch.setattr("shutil.rmtree", fail)
                await erase(site)
            assert any(site.directory.iterdir())
            await erase(site)
            assert not any(site.directory.iterdir())

    asyncio.run(scene())


@pytest.mark.parametrize(("minutes", "buckets", "is_noted"), [(360, 1, False), (360, 2, True), (0, 2, False)])
def test_a_note_tells_that_the_copy_of_a_bucket_would_not_fit(running, minutes, buckets, is_noted):
    """A bucket that is all of the data is kept by links. One of two equal buckets needs half of the stored bytes."""
    short = Space(free_bytes=3 * 10**8, reserve_bytes=10**7, stored_bytes=10**9)

    async def scenario():
        async with running(minutes=minutes) as site:
            for number in range(buckets):
                site.write(b"k", site.document.bucket(number), random.randbytes(100_000))
            saved = []
            site.store.checkpoint(lambda: None, saved.append)
            await site.until(lambda: saved and sum(site.store.settled_bytes().values()) > 100_000 * buckets)
            site.flushed.measured(short)
            assert bool(site.store.conditions.notes) == is_noted and not site.store.conditions.all()
            site.flushed.measured(AMPLE)
            assert not site.store.conditions.notes

    asyncio.run(scenario())
