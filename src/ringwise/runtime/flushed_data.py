"""Keeps the rows of flushed and dropped buckets for some hours, outside of the store (S13).

    a flush ─▶ a note; the store holds the rows ─▶ a snapshot has them ─▶ the store purges them ─▶ … ─▶ the snapshot is erased

A *flush* here is a FLUSHDB, a FLUSHALL or a drop, and its *note* is the file that describes it. The store *holds* the rows by
not purging them yet.

A snapshot consists of hard links if the held rows are most of the node's data. Otherwise it is a copy of
just these rows, because links would keep the replaced files of other buckets on the disk.

storage/backups/flushed.py has the files. There is no timer here: the measurements of the disk drive the work (disk_reserve.py).
"""

from __future__ import annotations

import asyncio
import secrets
import shutil
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from math import ceil
from pathlib import Path

from msgspec import structs

from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.consistency import canonical
from ringwise.core.data.keys import BucketIncarnation, is_memory_row
from ringwise.core.errors import Refused
from ringwise.core.keyspace.full_disks import Space
from ringwise.runtime import log
from ringwise.runtime.settings import MEBIBYTE, Settings
from ringwise.runtime.worker import ThreadWorker, result_of
from ringwise.storage.backups.backup import make_durable
from ringwise.storage.backups.flushed import (
    DIRECTORY,
    NOTES_MAX,
    SNAPSHOT,
    FlushedBucket,
    FlushNote,
    copy_rows,
    least_needed,
    load_notes,
    vote_rows,
    write_note,
)
from ringwise.storage.backups.old_copies import OpenSnapshot
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import Engine
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store

PAUSE_S = 15.0  # Small flushes that follow a snapshot within this time share the next one.
SMALL_BYTES = 16 * MEBIBYTE
STEP_PAUSE_S = 0.002  # It leaves the interpreter lock to the event loop while rows are copied.
POLL_S = 0.02
SYNC_AFTER_MS = 1_000  # Most notes of a test suite are gone by then, and need no sync.
MARGIN_BYTES = 32 * MEBIBYTE  # The room may shrink by so much between two measurements.
NO_LONGER_KEPT = "this node does not keep that flush any more"
LACKS_ROOM_NOTE = (
    "the disk has too little room to keep a flushed or dropped bucket, so 'ringwise undo' may restore nothing: "
    "back up before a flush, or enlarge the disk"
)


class FlushedData:
    """Keeps the flushed and dropped buckets of one node. Build it before the node, whose start would purge the held rows."""

    def __init__(
        self,
        settings: Settings,
        node: NodeId,
        store: Store,
        engine: Engines,
        worker: ThreadWorker,
        enter_turn: Callable[[], None],
    ) -> None:
        """Loads the notes of earlier flushes, and lets the store hold the rows that no snapshot has yet. Raises OSError. `worker`
        must have exactly one thread, because the work on files relies on its order.
        """
        self._directory = settings.data_dir.absolute() / DIRECTORY
        self._keep_ms = settings.undo_minutes * 60_000
        self._node = node
        self._level = canonical(settings.level.encode()).decode()
        self._store = store
        self._engine = engine
        self._worker = worker
        self._enter_turn = enter_turn
        loaded = load_notes(self._directory, node)
        self.notes = {note.epoch: note for note, _ in loaded}  # They are in the order of their epochs.
        self._saved = {note.epoch: place for note, place in loaded if place != self._directory}
        self._synced = 0  # The held notes up to this epoch are durable.
        self._space = Space(0, 0, 0)
        self._lacks_room = False
        self._saving: asyncio.Task[None] | None = None
        self._due_s = 0.0
        self._urgent: frozenset[bytes] = frozenset()
        self._removals = 0  # So many are under way in the worker.
        self._unremoved: set[Path] = set()  # These notes and snapshots are being deleted, or that has failed.
        self.erasures = 0  # So many snapshots have given their space back.
        self._is_closed = False
        # The undo of these flushes is unfinished. So they stay until the given wall-clock time, even if the disk needs room.
        self._pinned = {
            note.epoch: _wall_ms() + self._keep_ms for note, place in loaded if (place / note.pin_name).exists()
        }
        self._opened: tuple[int, OpenSnapshot] | None = (
            None  # An undo reads this snapshot, of the note with this epoch.
        )
        store.held.update(*(note.prefixes for note in self._held()))

    def resume(self, epoch: int) -> None:
        """At a start, drops the notes that are newer than `epoch`, the epoch of the stored topology, unless they have a
        snapshot. The node will hear of their flushes again.
        """
        for note in self._held():
            if note.epoch > epoch:
                self._store.held -= note.prefixes
                self._forget([note.epoch])

    async def close(self) -> None:
        """Closes the open snapshot, and cancels any snapshot that is being written. The next start writes it again."""
        self._is_closed = True
        if self._saving is not None:
            self._saving.cancel()
            await asyncio.wait([self._saving])
        self.close_snapshot()
        await self._worker.close()

    @property
    def takes_space(self) -> bool:
        """Returns whether flushed data take up disk space that the node can still free, or is freeing now."""
        return bool(self._erasable_places() or self._removals or (self._saving and self._held()))

    @property
    def needed_free_bytes(self) -> int:
        """Returns the free space of the file system below which the node erases flushes."""
        return _needed_free_bytes(self._space)

    def hold(self, before: Document, after: Document, ended: Collection[bytes]) -> None:
        """Writes the note of a flush, and lets the store hold the rows of the `ended` incarnations. Call it before the store
        hears of the flush. It keeps nothing if undo is off, if the disk lacks room, or if the buckets are caches.
        """
        is_flush = not after.restoring  # A restore replaces the incarnations of an empty cluster.
        if not (is_flush and self._keep_ms) or after.epoch in self.notes:
            return
        prefixes = {BucketIncarnation(each.number, each.incarnation).prefix: each for each in before.all_buckets()}
        kept = {prefix: rules for prefix, rules in prefixes.items() if prefix in ended and not rules.evicts}
        if not kept:
            return
        if self._lacks_room:
            log.warning("flush_not_kept", epoch=after.epoch, reason="the disk is low on space")
            return
        labels = {rules.label for rules in after.all_buckets()}
        sizes = self._store.sizes_of(kept)
        buckets = [
            FlushedBucket(prefix, rules.label, rules.label not in labels, before.copies(rules.n), *sizes[prefix])
            for prefix, rules in kept.items()
        ]
        document = structs.replace(before, users=[], libraries=[]).encode()
        note = FlushNote(self._node, before.epoch, after.epoch, _wall_ms(), self._level, buckets, document)
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            write_note(self._directory, note)
        except OSError as error:
            log.warning("flush_not_kept", epoch=note.epoch, reason=error)
            self._unlink(self._directory / note.file_name)
            return
        self.notes[note.epoch] = note
        self._store.held.update(kept)
        if len(self.notes) > NOTES_MAX:
            self._forget([least_needed([*self.notes.values()], self._pinned).epoch])
        self._save_if_due()

    def measured(self, space: Space, *, is_outdated: bool = False) -> None:
        """Acts on a new measurement of the disk: erases the flushes that are too old, and saves held rows if that is due.

        If the disk is nearly low on space (S12), it also erases the oldest snapshot that is not pinned. It skips that if the
        measurement `is_outdated`, which means that the measurement began before the last erasure had ended.
        """
        self._space = space
        now_ms = _wall_ms()
        self._lacks_room = lacks_room(space, 0)
        self._warn_of_next_flush()
        self._forget([note.epoch for note in self.notes.values() if self._kept_until_ms(note) <= now_ms])
        places = self._erasable_places()
        if self._lacks_room and not (self._removals or is_outdated) and (places or self._store.held):
            oldest = places[0] if places else None
            epochs = [epoch for epoch in self.notes if self._saved.get(epoch) == oldest]
            log.warning("flushes_erased", flushes=len(epochs), reason="the disk is low on space")
            self._forget(epochs)
            if oldest is None:
                self._release_all()
        self._save_if_due()
        old = [each for each in self._held() if each.epoch > self._synced and each.wall_ms + SYNC_AFTER_MS < now_ms]
        if old:
            self._synced = old[-1].epoch
            paths = [self._directory / each.file_name for each in old]
            self._worker.submit(partial(_sync_existing, [*paths, self._directory]), _log_failure)

    def hurry(self) -> None:
        """Has the held rows saved and purged from the store without the usual pause, so that a backup does not include them."""
        self._urgent = frozenset(self._store.held)
        self._save_if_due()

    @property
    def is_in_a_hurry(self) -> bool:
        """Returns whether the store still has rows that were held at the last call of `hurry`."""
        return bool(self._urgent) and (self._store.is_purging or not self._urgent.isdisjoint(self._store.held))

    async def snapshot_of(self, flush: int) -> tuple[Path, Document]:
        """Waits for the snapshot of a flush, and returns its directory and the topology from before the flush. Raises Refused if
        the node does not keep the flush.
        """
        epoch = self._epoch_of(flush)
        self.hurry()
        while epoch in self.notes and epoch not in self._saved:
            await asyncio.sleep(POLL_S)
        document = Document.decode(self.topology_of(epoch))
        return self._saved[epoch] / SNAPSHOT, document

    # -- an undo

    async def pin(self, flush: int) -> None:
        """Protects a saved flush from being erased while an undo reads it. Raises Refused and OSError.

        Otherwise the restored keys could fill the disk, and make the node erase the only copy of the remaining keys. The pin
        lasts until `unpin`, or for `--undo-minutes` after the last `renew_pin` or start of the node.
        """
        epoch = self._epoch_of(flush)
        if epoch not in self._saved:
            raise Refused(NO_LONGER_KEPT)
        self._pinned[epoch] = _wall_ms() + self._keep_ms
        path = self._saved[epoch] / self.notes[epoch].pin_name
        path.touch()
        await self._run(partial(sync_path, path.parent))

    def renew_pin(self, flush: int) -> None:
        """Extends the pin of a flush until `--undo-minutes` from now. Does nothing if the flush is not pinned."""
        if (epoch := self._epoch_of(flush)) in self._pinned:
            self._pinned[epoch] = _wall_ms() + self._keep_ms

    def unpin(self, flush: int) -> None:
        epoch = self._epoch_of(flush)
        if self._pinned.pop(epoch, None) is not None:
            self._unlink(self._saved[epoch] / self.notes[epoch].pin_name)

    def is_short_of_room(self, flush: int) -> bool:
        """Returns whether the disk is nearly low on space, this flush is pinned, and there is no other flush to erase."""
        return self._lacks_room and self._epoch_of(flush) in self._pinned and not self.takes_space

    def open(self, flush: int, engine: Engine, contents: bytes) -> OpenSnapshot:
        """Records the snapshot of a flush as the one that is open for an undo, and returns it. `engine` has the verified
        snapshot. Call `close_snapshot` first. Raises Refused if the flush is no longer kept.
        """
        epoch = self._epoch_of(flush)
        if epoch not in self._saved:
            raise Refused(NO_LONGER_KEPT)
        self._opened = epoch, OpenSnapshot(engine, contents, self.notes[epoch].prefixes)
        return self._opened[1]

    def opened(self, flush: int) -> OpenSnapshot | None:
        return self._opened[1] if self._opened is not None and self._opened[0] == self._epoch_of(flush) else None

    def close_snapshot(self) -> None:
        if self._opened is not None:
            self._worker.submit(self._opened[1].give_up, _log_failure)
        self._opened = None

    async def await_files(self) -> None:
        """Waits until the worker has done all that it was given so far."""
        await self._run(lambda: None)

    def _epoch_of(self, flush: int) -> int:
        """Returns the epoch of the note that covers the flush with this number, or 0 if no note covers it."""
        return next((note.epoch for note in self.notes.values() if note.before < flush <= note.epoch), 0)

    def _kept_until_ms(self, note: FlushNote) -> int:
        return max(note.wall_ms + self._keep_ms, self._pinned.get(note.epoch, 0))

    def _erasable_places(self) -> list[Path]:
        """Returns the directories of the snapshots without a pinned flush, the oldest first."""
        pinned = {self._saved[epoch] for epoch in self._pinned}
        return [place for _, place in sorted(self._saved.items()) if place not in pinned]

    def topology_of(self, epoch: int) -> bytes:
        """Returns the topology document from before the flush whose note has this epoch. Raises Refused if the note is gone."""
        if epoch not in self.notes:
            raise Refused(NO_LONGER_KEPT)
        return self.notes[epoch].document

    async def erase(self) -> int:
        """Erases all flushed data, and returns the number of flushes when the store has purged their rows, or has failed to.
        Raises OSError if a file cannot be deleted.
        """
        count = len(self.notes)
        saving = self._saving
        releases = bool(self._store.held)
        self._forget([*self.notes])
        self._release_all()
        while self._removals or (saving and not saving.done()) or (releases and self._store.is_purging):
            await asyncio.sleep(POLL_S)
        for path in sorted(self._unremoved):
            await self._run(partial(self._delete, path))
        return count

    def _warn_of_next_flush(self) -> None:
        """Shows a note in `ringwise status` while the disk has too little room to keep a future flush of some bucket."""
        if self._keep_ms and not self._has_room_for_any_flush():
            self._store.conditions.set_note("undo_lacks_room", LACKS_ROOM_NOTE)
        else:
            self._store.conditions.clear_note("undo_lacks_room")

    def _has_room_for_any_flush(self) -> bool:
        """Estimates whether the disk could keep a future flush of any one bucket, with a snapshot for each member on this
        file system.

        A snapshot needs room to copy the flushed rows or to rewrite the others, whichever are fewer. The disk's reserve
        counts twice, because the files that a snapshot links stay after a running compaction has replaced them.
        """
        space = self._space
        fixed_bytes = max(space.reserve_bytes, self._btree_copy_bytes())
        if not lacks_room(space, fixed_bytes + space.stored_bytes // 2):
            return True
        sizes = [size for prefix, size in self._store.settled_bytes().items() if not is_memory_row(prefix)]
        total = sum(sizes)
        share = max((min(size, total - size) for size in sizes), default=0) / max(1, total)
        return not lacks_room(space, fixed_bytes + ceil(share * space.stored_bytes))

    def _btree_copy_bytes(self) -> int:
        """Returns the bytes that the members on this file system need to copy their B-trees, which cannot be linked."""
        engine = self._engine
        return engine.btree.file_bytes * self._space.stored_bytes // max(1, engine.table_bytes) if engine.btree else 0

    def _held(self) -> list[FlushNote]:
        """Returns the notes whose rows are still in the store, and in no snapshot."""
        return [note for note in self.notes.values() if note.epoch not in self._saved]

    def _forget(self, epochs: Iterable[int]) -> None:
        """Deletes the notes with these epochs, and each snapshot that then has no note. It does not release held rows."""
        for epoch in epochs:
            place = self._saved.pop(epoch, self._directory)
            note = self.notes.pop(epoch)
            self._unlink(place / note.file_name)
            if self._pinned.pop(epoch, None) is not None:
                self._unlink(place / note.pin_name)
            if self._opened is not None and self._opened[0] == epoch:
                self.close_snapshot()
            if place != self._directory and place not in self._saved.values():
                self._remove(partial(self._delete, place))

    def _release_all(self) -> None:
        """Lets the store purge the held rows, whose notes are gone."""
        if self._store.held:
            self._remove(partial(sync_path, self._directory), frozenset(self._store.held))

    def _remove(self, work: Callable[[], None], released: Collection[bytes] = ()) -> None:
        """Runs `work`, which deletes or syncs files, in the worker. Then it lets the store purge the `released` incarnations."""

        def done(error: BaseException | None) -> None:
            self._removals -= 1
            self.erasures += not released
            _log_failure(error)
            if released:
                self._store.release(released)

        self._removals += 1
        self._worker.submit(work, done)

    def _unlink(self, path: Path) -> None:
        try:
            self._delete(path)
        except OSError as error:
            _log_failure(error)

    def _delete(self, path: Path) -> None:
        """Deletes a note or a snapshot, if it exists. If that fails, it raises OSError, and the next `erase` tries again."""
        self._unremoved.add(path)
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
        self._unremoved.discard(path)

    # -- snapshots

    def _save_if_due(self) -> None:
        """Begins a snapshot of the held rows if they are large or urgent, or if the pause after the last snapshot is over."""
        if not self._store.held or self._saving or self._is_closed:
            return
        is_large = any(note.size_bytes > SMALL_BYTES for note in self._held())
        if is_large or time.monotonic() >= self._due_s or not self._urgent.isdisjoint(self._store.held):
            self._saving = asyncio.create_task(self._save())

    async def _save(self) -> None:
        """Saves the held rows and their notes in a new snapshot. Then it lets the store purge the rows, even after a failure."""
        notes = self._held()
        prefixes = frozenset(self._store.held)
        place = self._directory / secrets.token_hex(6)
        try:
            if notes and await self._write_snapshot(notes, place / SNAPSHOT):
                for note in filter(self._is_wanted, notes):
                    (self._directory / note.file_name).rename(place / note.file_name)
                    self._saved[note.epoch] = place
                await self._run(partial(_sync_existing, [*(place / each.file_name for each in notes), place]))
        except Exception as error:  # rocksdict raises bare Exception. The flush itself is done, so the node goes on.
            log.warning("flush_not_kept", epoch=notes[-1].epoch, reason=error)
        self._forget([note.epoch for note in notes if self._is_wanted(note) and note.epoch not in self._saved])
        if notes and place not in self._saved.values():
            self._remove(partial(self._delete, place))
        self._remove(partial(sync_path, self._directory), prefixes)
        await self.await_files()
        self._saving = None
        self._due_s = time.monotonic() + PAUSE_S
        self._save_if_due()

    def _is_wanted(self, note: FlushNote) -> bool:
        return note.epoch in self.notes

    async def _write_snapshot(self, notes: list[FlushNote], snapshot: Path) -> bool:
        """Makes a durable snapshot with the rows of these notes. Returns False if all notes were erased meanwhile."""
        engine = self._engine
        space = self._space
        copied = self._btree_copy_bytes()
        if sum(note.size_bytes for note in notes) > self._store.live_bytes and not lacks_room(space, copied):
            await self._run(await self._run(partial(engine.begin_snapshot, snapshot), after_flush=True))
        else:
            votes = await self._run(partial(vote_rows, engine), after_flush=True)
            steps = copy_rows(engine, set().union(*(note.prefixes for note in notes)), votes, snapshot)
            try:
                while await self._run(lambda: next(steps, True)) is None:
                    if not any(map(self._is_wanted, notes)):
                        return False
                    await asyncio.sleep(STEP_PAUSE_S)
            finally:
                self._worker.submit(steps.close, _log_failure)
        await self._run(partial(make_durable, snapshot, None))
        return True

    async def _run[T](self, work: Callable[[], T], *, after_flush: bool = False) -> T:
        """Runs `work` in a thread. With `after_flush`, it runs when the engines have all writes so far."""
        if after_flush:
            self._enter_turn()
        return await result_of(self._store.checkpoint if after_flush else self._worker.submit, work)


def lacks_room(space: Space, more_bytes: int) -> bool:
    """Returns whether storing `more_bytes` would leave so little free space that the node would erase flushes."""
    return space.free_bytes - more_bytes < _needed_free_bytes(space)


def _needed_free_bytes(space: Space) -> int:
    return space.reserve_bytes + ceil(space.ample_bytes) + MARGIN_BYTES


def _sync_existing(paths: list[Path]) -> None:
    for path in paths:
        with suppress(FileNotFoundError):  # The note has been moved or removed since.
            sync_path(path)


def _log_failure(error: BaseException | None) -> None:
    if error is not None:
        log.warning("flushed_files_failed", reason=error)


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
