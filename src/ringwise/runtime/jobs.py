"""The long jobs that an operator asks a node for: a backup, the verification of a restore (S8), an undo (S13), and a compaction.

A node runs one job at a time. A job has a thread of its own, and works in short steps, so that the node can stop at any time.
A backup begins with a *hold*: the node deletes no record until it has taken its snapshot.
"""

from __future__ import annotations

import asyncio
import math
import secrets
import shutil
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.restoring import layout_of
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.errors import Busy, Failure, Refused
from ringwise.core.local.counts import total
from ringwise.core.node import Node
from ringwise.runtime import log
from ringwise.runtime.flushed_data import FlushedData
from ringwise.runtime.last_backups import read_last_backups, write_last_backups
from ringwise.runtime.undo_orders import UndoOrders
from ringwise.runtime.worker import ThreadWorker, result_of
from ringwise.server.jobs import Job, LastBackups
from ringwise.server.node_interface import document_of
from ringwise.storage.backups.backup import (
    Manifest,
    begin_snapshot,
    discard_snapshot,
    finish_snapshot,
    make_durable,
    prefixes_of,
    write_manifest,
)
from ringwise.storage.backups.snapshot_files import can_link, copy_file, describe, files_in, piece_at, pieces_of
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import DataLost, StorageError
from ringwise.storage.identity import TOPOLOGY_FILE
from ringwise.storage.integrity.verification import Verification, open_to_read
from ringwise.storage.reclaim import slots_of_a_job
from ringwise.storage.store import Store
from ringwise.storage.volume import volume_of

HOLD_S = 60.0  # The command has so long to reach all members. If it has died, the node then deletes records again.
PAUSE_S = 15.0  # The steps on groups stay paused for at most so long.
POLL_S = 0.02
# In the data directory: the snapshot that is being copied elsewhere. It keeps replaced SSTables on the disk, so it does not stay.
OUTGOING = "outgoing"
OUTGOING_S = 600.0  # That snapshot is removed if nobody asks for it for so long.
PAGE_PAUSE_S = 0.004  # So a backup verifies at most 64,000 records a second, which takes a quarter of a core.


class NodeJobs:
    """Runs the long jobs of one node. It implements `Jobs` of server/jobs.py, which describes the public methods."""

    def __init__(
        self,
        node: Node,
        store: Store,
        engine: Engines,
        data_dir: Path,
        worker: ThreadWorker,
        enter_turn: Callable[[], None],
        flushed: FlushedData,
    ) -> None:
        self.last: Job | None = None
        self.last_backups = read_last_backups(data_dir)
        self.undo = UndoOrders(node, flushed)
        self._node = node
        self._store = store
        self._engine = engine
        self._data_dir = data_dir
        self._worker = worker
        self._enter_turn = enter_turn
        self._flushed = flushed
        self._task: asyncio.Task[None] | None = None
        self._hold: tuple[str, Document, asyncio.TimerHandle] | None = None
        self._pause: tuple[str, asyncio.TimerHandle] | None = None
        self._when_cut: list[Callable[[], None]] = []
        self._snapshot: Path | None = None  # the last one that was begun
        self._is_verified = False
        self._verified: tuple[Job, int] | None = None  # the last verification, and the log offset at its start
        self._finished_s = math.inf  # when that snapshot began to count
        self._outgoing = data_dir.absolute() / OUTGOING
        self._staged: tuple[str, dict[str, Path], asyncio.TimerHandle] | None = None  # backup, files by name, end
        self._staged_flush: tuple[str, dict[str, Path]] | None = None  # An undo may run beside a backup.
        self._drop_staged()

    def hold(self, backup: str, document: Document) -> None:
        self._check_idle()
        self._release()
        self._hold = backup, document, asyncio.get_running_loop().call_later(HOLD_S, self._release)
        self._node.keep_records(True)
        self._flushed.hurry()

    def await_flush(self, done: Callable[[], None], left_s: float = PAUSE_S) -> None:
        if (self._store.is_flushing or self._flushed.is_in_a_hurry) and left_s > 0:
            asyncio.get_running_loop().call_later(POLL_S, self.await_flush, done, left_s - POLL_S)
        else:
            self._enter_turn()
            done()

    def pause_steps(self, backup: str, done: Callable[[], None]) -> None:
        self._held(backup)
        if self._pause is not None:
            self._pause[1].cancel()
        self._pause = backup, asyncio.get_running_loop().call_later(PAUSE_S, self.resume_steps, backup)
        self._node.steps.keys.pause.begin(done)

    def resume_steps(self, backup: str) -> None:
        self._pause_timer(backup).cancel()
        self._pause = None
        self._enter_turn()
        self._node.steps.keys.pause.end()
        self._tell_cut()

    def await_cut(self, done: Callable[[], None]) -> None:
        if self._pause is None:
            done()
        else:
            self._when_cut.append(done)

    def back_up(self, backup: str, directory: str) -> Job:
        return self._start_held(backup, partial(self._back_up, backup, Path(directory)))

    def stage(self, backup: str) -> Job:
        return self._start_held(backup, partial(self._stage, backup))

    def read(self, backup: str, name: str, offset: int, done: Callable[[bytes | Failure], None]) -> None:
        if self._staged is not None and self._staged[0] == backup:
            self._keep_staged(backup, files := self._staged[1])
        elif self._staged_flush is not None and self._staged_flush[0] == backup:
            files = self._staged_flush[1]
        else:
            raise Refused("this node has restarted, or has no such snapshot: try again")
        if not name:
            done(b"")
        elif name not in files:
            raise Refused("the snapshot has no such file")
        else:
            read = partial(piece_at, files[name], offset)
            self._worker.submit(read, lambda piece: done(piece if isinstance(piece, bytes) else Failure(str(piece))))

    def end_backup(self, backup: str, *, keep: bool) -> Job:
        if not keep and self._staged is not None and self._staged[0] == backup:
            return self._start("removal", lambda _: self._remove_outgoing())
        self._check_idle()
        snapshot = self._snapshot
        if snapshot is None or snapshot.parent.name != backup or (keep and not self._is_verified):
            raise Refused("this node has restarted, or has no such snapshot: try again")
        if time.monotonic() > self._finished_s + HOLD_S:  # until then, another member may fail to finish
            raise Refused(f"backup {backup} is finished; to remove it, delete its directory")
        if keep:
            return self._start("completion", lambda _: self._finish(snapshot))
        return self._start("removal", lambda _: self._run(partial(discard_snapshot, snapshot)))

    def note_backup(self, began_ms: int, is_complete: bool, done: Callable[[Failure | None], None]) -> None:
        self.last_backups = LastBackups(began_ms, began_ms if is_complete else self.last_backups.complete_ms)
        write = partial(write_last_backups, self._data_dir, self.last_backups)
        self._worker.submit(write, lambda error: done(None if error is None else Failure(str(error))))

    def verify(self, document: Document) -> Job:
        """Starts the job that verifies this node's restored records, and returns the job.

        During a restore, it returns the previous verification instead, if that has not failed and nothing was written since.
        So the machines that share a restore need only one verification.
        """
        job = self.last
        is_current = job is not None and not job.error and self._verified == (job, self._store.log_offset)
        if job is None or not (document.restoring and is_current):
            job = self._start("verification", partial(self._verify, document))
            self._verified = job, self._store.log_offset
        return job

    def compact(self) -> Job:
        return self._start("compaction", self._compact)

    def flushes(self) -> bytes:
        notes = self._flushed.notes.values()
        return msgspec.json.encode([msgspec.structs.replace(note, document=b"") for note in notes])

    def topology_before(self, epoch: int) -> bytes:
        return self._flushed.topology_of(epoch)

    def stage_flush(self, backup: str, flush: int) -> Job:
        self.undo.check_idle()
        return self._start("undo", partial(self._stage_flush, backup, flush))

    def open_flush(self, flush: int) -> Job:
        self.undo.check_idle()
        return self._start("undo", partial(self._open_flush, flush))

    def erase_flushes(self) -> Job:
        return self._start("erasure", self._erase_flushes)

    async def close(self) -> None:
        """Cancels the job that is running, and waits until its thread has finished the present step."""
        self.undo.stop()
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])
        self._drop_staged()
        await self._worker.close()

    def _check_idle(self) -> None:
        if self.last is not None and self.last.running:
            raise Busy(f"this node runs a {self.last.kind}; try again when that has ended")

    def _release(self) -> None:
        """Ends the hold of a backup, so that the node deletes records again."""
        if self._hold is not None:
            self._hold[2].cancel()
        self._hold = None
        self._node.keep_records(False)
        self._tell_cut()

    def _tell_cut(self) -> None:
        """Calls the callbacks of `await_cut`, to tell them that the backup's snapshot gets no more writes, or is sure to
        fail.
        """
        while self._when_cut:
            self._enter_turn()
            self._when_cut.pop()()

    def _held(self, backup: str) -> tuple[Document, asyncio.TimerHandle]:
        """Returns the topology document and the timer of a backup's hold. Raises Refused if that hold has ended."""
        if self._hold is None or self._hold[0] != backup:
            raise Refused(f"this node has restarted, has waited {HOLD_S:.0f} s, or has begun another backup: try again")
        return self._hold[1:]

    def _pause_timer(self, backup: str) -> asyncio.TimerHandle:
        """Returns the timer that limits how long this backup may keep steps paused (`pause_steps`). Raises Refused if the
        pause is over.
        """
        if self._pause is None or self._pause[0] != backup:
            raise Refused(f"this node has restarted, or the snapshots have not all begun in {PAUSE_S:.0f} s: try again")
        return self._pause[1]

    def _start_held(self, backup: str, work: Callable[[Document, Job], Awaitable[None]]) -> Job:
        document, timer = self._held(backup)
        job = self._start("backup", partial(work, document))
        timer.cancel()
        return job

    def _start(self, kind: str, work: Callable[[Job], Awaitable[None]]) -> Job:
        """Starts `work` as the node's job, and returns the job. Raises Busy while another job runs."""
        self._check_idle()
        job = self.last = Job(secrets.token_hex(8), kind)

        async def run() -> None:
            try:
                await work(job)
                log.info(f"{kind}_done")
            except (StorageError, OSError, Failure) as error:
                job.error = str(error)
                log.warning(f"{kind}_failed", reason=error)
            except Exception as error:  # rocksdict raises bare Exception. A job changes no record, so the node goes on
                job.error = repr(error)
                log.error(f"{kind}_failed", error)
            job.running = False

        self._task = asyncio.create_task(run())
        return job

    async def _back_up(self, backup: str, directory: Path, document: Document, job: Job) -> None:
        node = self._node
        try:
            begin = partial(begin_snapshot, directory, backup, node.name, node.id, self._data_dir)
            snapshot, previous = await self._run(begin)
            self._snapshot = snapshot
            self._is_verified = False
            self._finished_s = math.inf
            if await self._run(partial(can_link, self._data_dir / TOPOLOGY_FILE, snapshot)):
                document = await self._take_snapshot(backup, document, snapshot, previous)
            else:  # no flush waits for the copying
                linked, document = await self._link_outgoing(backup, document)
                for path in await self._run(partial(files_in, linked)):
                    file = await self._run(partial(describe, linked, path))
                    await self._run(partial(copy_file, file, pieces_of(path), snapshot, previous))
        finally:
            self._release()
            self._drop_staged()
        records = await self._describe_snapshot(backup, document, snapshot, job)
        size, new = await self._run(partial(make_durable, snapshot, previous))
        self._is_verified = True
        job.result = {"records": records, "bytes": size, "new_bytes": new}

    async def _stage(self, backup: str, document: Document, job: Job) -> None:
        try:
            snapshot, document = await self._link_outgoing(backup, document)
            self._keep_staged(backup, await self._list_files(backup, document, snapshot, job))
        except BaseException:
            self._release()
            self._drop_staged()
            raise

    async def _stage_flush(self, backup: str, flush: int, job: Job) -> None:
        snapshot, document = await self._flushed.snapshot_of(flush)
        await self._close_flush()
        self._staged_flush = backup, await self._list_files(backup, document, snapshot, job)
        volume = await self._run(partial(volume_of, self._data_dir))
        job.result = {**job.result, "volume": volume.decode(), "needed_free_bytes": self._flushed.needed_free_bytes}

    async def _open_flush(self, flush: int, job: Job) -> None:
        """Pins, verifies and opens the snapshot of a flush. The job's result has the prefixes of the buckets with rows."""
        flushed = self._flushed
        snapshot, document = await flushed.snapshot_of(flush)
        await flushed.pin(flush)
        if (opened := flushed.opened(flush)) is None:
            await self._close_flush()
            engine = await self._run(partial(open_to_read, snapshot))
            try:
                verification = Verification(engine, live=prefixes_of(document))
                await self._read_all(job, verification, 0.0)
                opened = flushed.open(flush, engine, verification.contents)
            except BaseException:
                await self._run(engine.close)
                raise
        job.result = {"prefixes": [each.hex() for each in sorted(opened.prefixes)]}

    async def _close_flush(self) -> None:
        """Waits until no snapshot of a flush is open, since a process can open the file of a B-tree only once."""
        self._flushed.close_snapshot()
        await self._flushed.await_files()

    async def _erase_flushes(self, job: Job) -> None:
        job.result = {"flushes": await self._flushed.erase()}

    async def _list_files(self, backup: str, document: Document, snapshot: Path, job: Job) -> dict[str, Path]:
        """Verifies a snapshot, and makes the list of its files the result of the job. Returns their paths by name, for `read`."""
        records = await self._describe_snapshot(backup, document, snapshot, job)
        paths = await self._run(partial(files_in, snapshot))
        files = [await self._run(partial(describe, snapshot, path)) for path in paths]
        job.result = {
            "records": records,
            "bytes": sum(each.size for each in files),
            "files": [[*each] for each in files],
        }
        return {file.name: path for file, path in zip(files, paths, strict=True)}

    async def _link_outgoing(self, backup: str, document: Document) -> tuple[Path, Document]:
        """Takes a backup's snapshot as hard links inside the data directory, from where it will be copied or downloaded.
        Returns the snapshot's path and topology document.
        """
        await self._remove_outgoing()
        await self._run(partial(self._outgoing.mkdir, mode=0o700))
        snapshot, _ = await self._run(partial(begin_snapshot, self._outgoing, backup, self._node.name, self._node.id))
        return snapshot, await self._take_snapshot(backup, document, snapshot, None)

    async def _take_snapshot(self, backup: str, document: Document, snapshot: Path, previous: Path | None) -> Document:
        """Takes a backup's snapshot of the engines. Returns the topology document of that moment, which knows of each FLUSHDB
        so far. Raises Refused if `pause_steps` is not in force, or if the members or owners have changed since `document`.
        """
        self._pause_timer(backup)
        self._store.when_cut.append(partial(asyncio.get_running_loop().call_soon, self._tell_cut))
        finish = await self._run(partial(self._engine.begin_snapshot, snapshot, previous), after_flush=True)
        self._release()
        present = document_of(self._node)
        if layout_of(present) != layout_of(document):
            raise Refused("buckets, members or owners have changed during the snapshots: try again")
        await self._run(finish)
        return present

    async def _describe_snapshot(self, backup: str, document: Document, snapshot: Path, job: Job) -> int:
        """Verifies a snapshot, writes its manifest, and returns the number of its records. Raises DataLost."""
        engine = await self._run(partial(open_to_read, snapshot))
        verification = Verification(engine, live=prefixes_of(document))
        try:
            await self._read_all(job, verification, PAGE_PAUSE_S)
        finally:
            await self._run(engine.close)
        manifest = Manifest.of(backup, self._node.id, document, verification, time.time_ns() // 1_000_000)
        await self._run(partial(write_manifest, snapshot, manifest))
        return verification.records

    def _keep_staged(self, backup: str, files: dict[str, Path]) -> None:
        """Keeps these files of a backup's snapshot available for download through `read`, for OUTGOING_S from now."""
        if self._staged is not None:
            self._staged[2].cancel()
        self._staged = backup, files, asyncio.get_running_loop().call_later(OUTGOING_S, self._drop_staged)

    def _drop_staged(self) -> None:
        """Has the worker delete the snapshot that was kept for download. If the deletion fails, the next backup fails, too."""
        if self._staged is not None:
            self._staged[2].cancel()
        self._staged = None
        self._worker.submit(partial(shutil.rmtree, self._outgoing, ignore_errors=True), lambda _: None)

    async def _remove_outgoing(self) -> None:
        self._drop_staged()
        await self._run(lambda: None)

    async def _finish(self, snapshot: Path) -> None:
        await self._run(partial(finish_snapshot, snapshot))
        self._finished_s = time.monotonic()

    async def _verify(self, document: Document, job: Job) -> None:
        await self._run(lambda: None, after_flush=True)
        store = self._store
        hashed = prefixes_of(document, caches=False)
        if 0 in store.tree.ready:  # as after a restart
            verification = Verification(self._engine, hashed)
            await self._read_all(job, verification, 0.0)
            records = verification.records
            root = verification.root
        else:  # S9: the flush has stored exactly the records of these summaries
            records = total(filter(None, (store.counts(prefix, b"") for prefix in hashed))).records
            root = store.tree.root(bytes(store.tree.ready))
        job.result = {"records": records, "root": f"{root:016x}"}

    async def _compact(self, job: Job) -> None:
        """Erases the flushed data (S13), and rewrites the engines' files. The result has the size before and after."""
        before = self._engine.table_bytes + self._store.log_bytes
        await self._flushed.erase()
        for _ in range(2):  # S10: the second flush deletes the pages that the first one has freed
            self._enter_turn()
            self._store.end_segment()
            await self._run(lambda: None, after_flush=True)
        slots = slots_of_a_job(before)
        for first in range(0, ALL_SLOTS, slots):
            job.slot = first
            await self._run(partial(self._engine.reclaim, first, min(ALL_SLOTS, first + slots)))
        job.result = {"bytes_before": before, "bytes": self._engine.table_bytes + self._store.log_bytes}

    async def _read_all(self, job: Job, verification: Verification, pause_s: float) -> None:
        """Runs a verification to its end, with a pause after each page of rows. Raises DataLost at the first damage."""
        pages = verification.pages()
        while await self._run(lambda: next(pages, None)) is not None:
            if verification.damage:
                raise DataLost(f"{verification.damage[0]}; stop this node, and run 'ringwise check' on its directory")
            job.slot = verification.slot
            await asyncio.sleep(pause_s)

    async def _run[T](self, work: Callable[[], T], *, after_flush: bool = False) -> T:
        """Runs `work` in a thread. With `after_flush`, it runs when the engines have all writes so far, before the next flush."""
        if after_flush:
            self._enter_turn()
        return await result_of(self._store.checkpoint if after_flush else self._worker.submit, work)
