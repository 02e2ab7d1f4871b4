"""Reads the tasks of a restore from a backup whose files may be elsewhere (S8).

    a task ─▶ its sections (reader.py) ─▶ their files (engine_files.py) ─▶ fetched (fetched_files.py) ─▶ batches (tasks.py)

A *task* is the part of a restore that covers some slots. These modules are in storage/backups/.
Only the last step may run in another process.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, HINTS
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.engine_files import EngineFiles
from ringwise.storage.backups.fetched_files import FetchedFiles, RemoteFile
from ringwise.storage.backups.reader import BackupReader, Hint, Unsettled, sources_of, unsettled_in
from ringwise.storage.backups.tasks import Batch, Owners, Task, TaskRead, batches_of, tasks_of
from ringwise.storage.errors import BackupUnusable, StorageError

FETCHED_AT_ONCE = 4  # A task fetches so many of its files side by side.

Paths: TypeAlias = Mapping[NodeId, Collection[Path]]  # It has the files that are needed of each snapshot.


class Attempt(NamedTuple):
    """One attempt to read a task, whose files are on this machine."""

    task: Task
    avoided: frozenset[NodeId]  # Earlier attempts have found damage in these snapshots.
    paths: Paths


class DamageFound(NamedTuple):
    """Reports that an attempt to read a task has failed on damaged data. `texts` describes the damage in each node's
    snapshot.
    """

    texts: dict[NodeId, str]


Item: TypeAlias = Batch | TaskRead | DamageFound
Read: TypeAlias = Callable[[Attempt], Iterable[Item]]


@dataclass(frozen=True)
class AttemptReader:
    """Reads the rows of a restore task from local files, and encodes them as batches. It can be sent to another process."""

    backup: Backup
    files: Mapping[NodeId, EngineFiles]
    unsettled: Unsettled
    owners: Owners

    def __call__(self, attempt: Attempt) -> Iterator[Item]:
        """Yields the batches of an attempt. Raises OSError, and BackupUnusable for damage that belongs to no snapshot."""
        task, avoided, paths = attempt
        with closing(_reader_of(self.backup, self.files, paths)) as reader:
            try:
                yield from batches_of(reader.runs(self.unsettled, task.slots, task.buckets, avoided), self.owners)
            except (StorageError, PageUnreadable) as error:
                if not (damage := reader.take_damage()):
                    raise BackupUnusable(str(error)) from error
                yield DamageFound(damage)


class BackupDonor:
    """Supplies the rows of a backup to a restore, and fetches its remote files while they are needed. The methods raise
    StorageError, PageUnreadable, OSError, and StoreError for S3.
    """

    def __init__(self, backup: Backup, remote: Mapping[Path, RemoteFile], room_bytes: int) -> None:
        """Prepares to read the backup, and checks that no snapshot lacks an SSTable. `remote` has the files that must be
        fetched, by their future local paths. The fetched files may take about `room_bytes` on this machine.
        """
        self.backup = backup
        sizes: defaultdict[Path, dict[Path, int]] = defaultdict(dict)  # by snapshot
        for path, file in remote.items():
            sizes[path.parents[1]][path] = file.size
        self.files = {node: EngineFiles(each.path, sizes[each.path]) for node, each in backup.snapshots.items()}
        self._fetched = FetchedFiles(remote, room_bytes)
        self._has_remote_files = bool(remote)

    def verify(self, node: NodeId, show: Callable[[int], None]) -> None:
        """Checks the whole snapshot of a node, and calls `show` with each slot that it reaches. Afterwards its manifest in memory
        has a table of contents, even if the release that wrote it made none.
        """
        with self._present({node: self.files[node].paths}):
            self.backup.snapshots[node].verify(show)

    def tasks(self) -> list[Task]:
        files = self.files.values()
        return tasks_of(self.backup, sum(each.lsm_bytes for each in files), sum(each.btree_bytes for each in files))

    def unsettled(self) -> Unsettled:
        """Reads the hints of all snapshots, and returns the writes among them that still have to be merged into their keys."""
        hints = (hint for node in self.backup.snapshots for hint in self._hints_of(node))
        return unsettled_in(self.backup, hints, self._record_of)

    def expect(self, tasks: Sequence[Task]) -> None:
        """Announces the tasks that `batches` will get, so that their files are kept. A task's number is its index here."""
        for number, task in enumerate(tasks if self._has_remote_files else ()):
            self._fetched.expect(number, _all_of(self._paths_for(task.slots, task.buckets)))

    def batches(self, number: int, task: Task, read: Read) -> Generator[Item]:
        """Yields the batches of a task, and then a `TaskRead` with its totals. `read` is an `AttemptReader`, here or in
        another process.

        If a snapshot proves damaged, it yields a `DamageFound`, and begins the task again with equal copies from other
        snapshots. Rows that are sent twice do no harm, because a record replaces the one that an owner has. If no other
        snapshot has an equal copy, it raises BackupUnusable.
        """
        avoided: frozenset[NodeId] = frozenset()
        while True:
            paths = self._paths_for(task.slots, task.buckets, avoided)
            with self._fetched.held(_all_of(paths), number):
                damage = self._fetch(paths)
                for item in () if damage else read(Attempt(task, avoided, paths)):
                    if isinstance(item, DamageFound):
                        damage = item.texts
                    else:
                        yield item
            if not damage:
                return
            if damage.keys() <= avoided:
                raise BackupUnusable(". ".join(damage.values()))
            avoided = avoided.union(damage)
            yield DamageFound(damage)

    def stop(self) -> None:
        """Ends the fetches that are under way. The tasks that wait for them raise InterruptedError."""
        self._fetched.stop()

    def _paths_for(self, slots: Sequence[int], buckets: Collection[bytes], avoided: Collection[NodeId] = ()) -> Paths:
        sources = sources_of(self.backup, slots, buckets, avoided)
        return {node: self.files[node].needed_for(sections) for node, sections in sources.items()}

    def _hints_of(self, node: NodeId) -> Iterator[Hint]:
        """Yields the hints of one snapshot. It reads neighbouring slots together if they need the same files."""
        sections = [
            each for each in self.backup.snapshots[node].sections(range(ALL_SLOTS)) if each.endswith(HINTS.prefix)
        ]
        groups = groupby(sections, lambda section: self.files[node].needed_for([section]))
        reads = [(paths, [int.from_bytes(each[:2]) for each in group]) for paths, group in groups]
        for number, (paths, _) in enumerate(reads):
            self._fetched.expect(number, paths)
        for number, (paths, slots) in enumerate(reads):
            with (
                self._present({node: paths}, number),
                closing(_reader_of(self.backup, self.files, {node: paths})) as reader,
            ):
                yield from reader.hints(node, range(slots[0], slots[-1] + 1))

    def _record_of(self, unsettled: Unsettled, row_key: bytes) -> bytes:
        paths = self._paths_for([slot_of_row(row_key)], [row_key[:BUCKET_BYTES]])
        with self._present(paths), closing(_reader_of(self.backup, self.files, paths)) as reader:
            return reader.record_of(unsettled, row_key)

    @contextmanager
    def _present(self, paths: Paths, number: int | None = None) -> Iterator[None]:
        """Fetches these files, and keeps them on this machine during the block. `number` identifies this use of the files, if
        `FetchedFiles.expect` has announced it.
        """
        with self._fetched.held(_all_of(paths), number):
            if damage := self._fetch(paths):
                raise BackupUnusable(". ".join(damage.values()))
            yield

    def _fetch(self, paths: Paths) -> dict[NodeId, str]:
        """Downloads these files, for which `FetchedFiles.held` must have reserved room. Returns an error text for each node
        whose snapshot has an unusable file.
        """
        with ThreadPoolExecutor(FETCHED_AT_ONCE) as pool:
            fetches = [(node, pool.submit(self._fetched.fetch, path)) for node in paths for path in paths[node]]
        damage = {}
        for node, fetch in fetches:
            try:
                fetch.result()
            except BackupUnusable as error:
                damage[node] = str(error)
        return damage


def _reader_of(backup: Backup, files: Mapping[NodeId, EngineFiles], paths: Paths) -> BackupReader:
    return BackupReader(backup, lambda node: files[node].opened(paths[node]))


def _all_of(paths: Paths) -> list[Path]:
    return [path for of_node in paths.values() for path in of_node]
