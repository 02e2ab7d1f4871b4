"""The files of a backup, and how the copies in them become one record for each key (S8).

    DIR/20261225-040618.123/n1-8f3a…/manifest       one backup, named by its time in UTC, with a snapshot of each node
                                     engine/ …      the files of the engines
                            n2-77c0….unfinished/    not all members have verified theirs, so it counts for nothing

A snapshot shares files with the node and with other backups, by hard links. These files never change, so each backup is complete
by itself, and any one can be removed. Where no link is possible, the files are copied (snapshot_files.py).
"""

from __future__ import annotations

import errno
import heapq
import re
import shutil
from collections import defaultdict
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial, reduce
from itertools import groupby
from operator import attrgetter, itemgetter
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import Document, NodeId, TopologyDamaged
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.restoring import layout_of
from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import EACH, LOCAL
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, MEMORY, BucketIncarnation, is_memory_row, key_of, storage_key
from ringwise.core.data.merging import register, versions
from ringwise.core.data.merging.conversion import lasting
from ringwise.core.data.merging.linearizable import has_mark, is_linearizable, is_set_aside, refuses
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import CHECKSUM_BYTES, UNDECODABLE, encoded, with_checksum
from ringwise.core.operations.decision import is_commit
from ringwise.core.operations.late import with_late
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.replica.intents import intent_in
from ringwise.core.replica.late_writes import LATE, written_row
from ringwise.core.replica.step_rows import STEPS, StoredStep, as_late_write, decode_row, with_change
from ringwise.storage.backups.joined_copies import joined
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import Engine
from ringwise.storage.errors import BackupUnusable, UnknownFormat
from ringwise.storage.integrity.verification import StoredRow, Verification, open_to_read

FORMAT = 1
MANIFEST = "manifest"
UNFINISHED = ".unfinished"
BACKUP_NAME = re.compile(r"[0-9]{8}-[0-9]{6}\.[0-9]{3}")
SNAPSHOT_NAME = re.compile(r".*-[0-9a-f]{12}")
_LATE, _PENDING = b"", b"?"  # in the place of the node that has a copy
_DOWNLOAD = "save to the machine of the command, with --download"


class Manifest(msgspec.Struct, frozen=True):
    """Describes the snapshot of one node."""

    backup: str
    node: NodeId
    document: bytes  # the topology
    records: int
    root: int  # of the Merkle tree over all rows
    format: int = FORMAT


def prefixes_of(document: Document, *, caches: bool = True) -> set[bytes]:
    """With these bytes, the row keys of the buckets begin. `caches`: also those of buckets that evict keys."""
    buckets = [rules for rules in document.all_buckets() if caches or rules.engine != MEMORY]
    return {BucketIncarnation(rules.number, rules.incarnation).prefix for rules in buckets}


def slots_at_risk(document: Document, present: Collection[NodeId]) -> int:
    """In how many slots the other members are a majority of a data centre's owners, which may be alone with a write."""
    topology = Topology()
    topology.install(document)
    absent = topology.members.keys() - present
    scopes = [topology.in_scope(number, EACH) for number in range(len(topology.sets))]
    at_risk = [any(part.is_majority(absent) for part in scope.groups) for scope in scopes]
    return sum(at_risk[number] for number in topology.owner_set[: topology.slots])


# -- writing


def snapshot_name(name: str, node: NodeId) -> str:
    return f"{re.sub(r'[^A-Za-z0-9_-]', '_', name)}-{node.hex()}"


def check_backups(directory: Path) -> list[Path]:
    """The backups in a directory. Raises BackupUnusable if it has anything else, and OSError."""
    backups = sorted(entry for entry in directory.iterdir() if entry.name != "lost+found")
    if any(entry.is_symlink() or not BACKUP_NAME.fullmatch(entry.name) for entry in backups):
        raise BackupUnusable(f"{directory} has other files than backups: name an empty directory")
    return backups


def begin_snapshot(
    directory: Path, backup: str, name: str, node: NodeId, data: Path | None = None
) -> tuple[Path, Path | None]:
    """Creates the directory of a node's snapshot. Returns it, and the node's last finished snapshot if there is one.

    A client has chosen `directory`. So it must exist, and have nothing but backups. Raises BackupUnusable and OSError.
    """
    if not BACKUP_NAME.fullmatch(backup):
        raise BackupUnusable("the name of a backup is a time, such as 20261225-040618.123")
    if not (directory.is_absolute() and directory.is_dir()):
        raise BackupUnusable(f"there is no directory {directory} on this node's machine: create it, or {_DOWNLOAD}")
    if data is not None and directory.resolve().is_relative_to(data.resolve()):
        raise BackupUnusable(f"{directory} is in the data directory: name another directory, or {_DOWNLOAD}")
    backups, own = check_backups(directory), snapshot_name(name, node)
    if (directory / backup / own).exists():
        raise BackupUnusable(f"there is a backup {backup} already: run the command again")
    (directory / backup).mkdir(exist_ok=True)
    snapshot = directory / backup / (own + UNFINISHED)
    if snapshot.exists():
        shutil.rmtree(snapshot)
    for earlier in backups:
        if earlier.name != backup:
            _remove_unfinished(earlier, snapshot)
    snapshot.mkdir(mode=0o700)
    return snapshot, max(directory.glob(f"*/{own}"), default=None)


def write_manifest(snapshot: Path, manifest: Manifest) -> None:
    """For a verified snapshot. Raises OSError."""
    (snapshot / MANIFEST).write_bytes(with_checksum(msgspec.msgpack.encode(manifest)))


def make_durable(snapshot: Path, previous: Path | None) -> tuple[int, int]:
    """Returns the bytes of the snapshot, and those that `previous` lacks. Raises OSError."""
    for path in (*snapshot.rglob("*"), snapshot):
        sync_path(path)
    sizes, shared = _sizes(snapshot), _sizes(previous) if previous is not None else {}
    return sum(sizes.values()), sum(size for inode, size in sizes.items() if inode not in shared)


def finish_snapshot(snapshot: Path) -> None:
    """Makes a snapshot with a manifest count, durably. Raises OSError."""
    snapshot.rename(snapshot.with_suffix(""))
    sync_path(snapshot.parent)
    sync_path(snapshot.parent.parent)


def discard_snapshot(snapshot: Path) -> None:
    """Removes a snapshot that `begin_snapshot` has returned, also if it was finished since. Raises OSError."""
    if not snapshot.exists():
        snapshot.with_suffix("").rename(snapshot)  # so that no crash leaves half of a snapshot that counts
    shutil.rmtree(snapshot)
    _remove_if_empty(snapshot.parent)


def _remove_unfinished(backup: Path, trash: Path) -> None:
    """Also the snapshots of other nodes, which may be gone for good. A node first moves each one to its own `trash`."""
    with suppress(FileNotFoundError):  # another node of this machine has removed the whole backup
        for leftover in _unfinished_in(backup):
            with suppress(FileNotFoundError, PermissionError):  # another node has taken it, or runs as another user
                shutil.rmtree(leftover.rename(trash))
    _remove_if_empty(backup)


def _remove_if_empty(backup: Path) -> None:
    try:
        backup.rmdir()
    except OSError as error:
        if error.errno not in (errno.ENOTEMPTY, errno.ENOENT, errno.EACCES, errno.EPERM):
            raise


def _sizes(directory: Path) -> dict[int, int]:
    """Of its files, by inode."""
    return {status.st_ino: status.st_size for status in map(Path.stat, filter(Path.is_file, directory.rglob("*")))}


# -- reading


class Snapshot:
    """The part of a backup that one node has made."""

    steps: dict[bytes, StoredStep]  # its votes on groups (R12), by lane, once it is verified

    def __init__(self, path: Path) -> None:
        """Raises StorageError and TopologyTooNew."""
        self.path = path
        self._late: list[StoredRow] | None = None
        try:
            data = (path / MANIFEST).read_bytes()
            if with_checksum(data[CHECKSUM_BYTES:]) != data:
                raise BackupUnusable(f"{path / MANIFEST} fails its checksum")
            self.manifest = msgspec.msgpack.decode(data[CHECKSUM_BYTES:], type=Manifest)
            if self.manifest.format != FORMAT:
                raise UnknownFormat(f"the backup in {path}", self.manifest.format, FORMAT)
            self.document = Document.decode(self.manifest.document)
        except (OSError, TopologyDamaged, *UNDECODABLE) as error:
            raise BackupUnusable(f"{path / MANIFEST} cannot be read: {error}") from error

    def open(self) -> Engine:
        """Raises StorageError."""
        return open_to_read(self.path)

    def rows(self) -> Iterator[StoredRow]:
        """All rows in ascending order. Raises StorageError at damage; if rows are missing, only at the end."""
        with closing(self.open()) as engine:
            yield from self.rows_in(Verification(engine, live=prefixes_of(self.document)))

    def rows_in(self, verification: Verification) -> Iterator[StoredRow]:
        """The same, of an engine that `open` has returned. A large collection reads its pages from that."""
        for page in verification.pages():
            if verification.damage:
                raise BackupUnusable(f"{self.path} is damaged: {verification.damage[0]}")
            yield from page
        if (verification.records, verification.root) != (self.manifest.records, self.manifest.root):
            raise BackupUnusable(
                f"{self.path} is damaged: its {verification.records:,} records are not the "
                f"{self.manifest.records:,} that were saved"
            )

    def verify(self, progress: Callable[[int], None]) -> None:
        """Reads all rows, and calls `progress` with each slot. Raises StorageError."""
        late, self.steps = [], {}
        for slot, rows in groupby(self.rows(), itemgetter(1)):
            progress(slot)
            for _, _, row, state in rows:
                if row.startswith(HINTS.prefix) and key_of(row).startswith(LATE):
                    rkey = written_row(key_of(row))
                    late.append((storage_key(slot_of_row(rkey), rkey), slot_of_row(rkey), rkey, encoded(state)))
                elif row.startswith(HINTS.prefix) and key_of(row).startswith(STEPS):
                    self.steps[key_of(row)] = decode_row(state)
        self._late = sorted(late)

    def late_writes(self) -> list[StoredRow]:
        """The late writes of linearizable keys (V10), as rows of their keys, in ascending order. Raises StorageError."""
        if self._late is None:
            self.verify(lambda _: None)
        return self._late or []


def snapshots_in(path: Path, *, partial: bool = False) -> list[Path]:
    """The finished snapshots of the backup in `path`. Raises BackupUnusable.

    Of several backups, it is the newest one that was not interrupted; with `partial`, the newest one with a finished snapshot. A
    backup that only lacks a snapshot is not passed over: that one may not be copied yet, and an older backup has older data.
    """
    backups = [each for each in _backups_in(path) or [path] if _finished_in(each)]
    if not backups:
        raise BackupUnusable(f"{path} has no finished backup")
    preferred = [each for each in backups if partial or not _is_interrupted(each)]
    return _finished_in(max(preferred or backups))


def passed_over(path: Path, snapshots: list[Path]) -> list[str]:
    """The names of the backups in `path` that are newer than the one that `snapshots_in` has chosen."""
    return [each.name for each in _backups_in(path) if each > snapshots[0].parent]


def _backups_in(path: Path) -> list[Path]:
    return sorted(entry for entry in path.iterdir() if BACKUP_NAME.fullmatch(entry.name))


def _finished_in(backup: Path) -> list[Path]:
    return sorted(entry for entry in backup.iterdir() if SNAPSHOT_NAME.fullmatch(entry.name))


def _unfinished_in(backup: Path) -> list[Path]:
    entries = (entry for entry in backup.iterdir() if entry.suffix == UNFINISHED and not entry.is_symlink())
    return [entry for entry in entries if SNAPSHOT_NAME.fullmatch(entry.stem)]


def _is_interrupted(backup: Path) -> bool:
    """A directory that was copied during the backup and again after it has a snapshot under both names."""
    return any(not each.with_suffix("").exists() for each in _unfinished_in(backup))


class Backup:
    """The snapshots of one backup."""

    def __init__(self, snapshots: list[Snapshot]) -> None:
        """Raises BackupUnusable if they do not belong together."""
        self.snapshots = {each.manifest.node: each for each in snapshots}
        self.name = snapshots[0].manifest.backup
        self.document = max((each.document for each in snapshots), key=attrgetter("epoch"))
        shared = self.name, snapshots[0].document.cluster, layout_of(snapshots[0].document)
        for each in snapshots:
            if (each.manifest.backup, each.document.cluster, layout_of(each.document)) != shared:
                raise BackupUnusable(f"{snapshots[0].path} and {each.path} are parts of different backups")
        self._topology = Topology()
        self._topology.install(self.document)
        self.missing = [member.name for member in self._topology.members.values() if member.id not in self.snapshots]

    def records(self) -> Iterator[tuple[int, bytes, bytes]]:
        """(slot, row key, record) of each key, by slot. Hints and flushed rows are left out.

        A large collection can be read until the iteration ends. Raises StorageError, PageUnreadable and OSError.
        """
        for each in self.snapshots.values():
            each.late_writes()  # it may open the engine, and LMDB lets a process have one open only once
        yield from self._records(self._commits())

    def _commits(self) -> set[bytes]:
        """R17: the row keys of the decisions whose intents take effect. Few backups have an intent."""
        intents = [*filter(None, map(intent_in, self._newest_changes()))]
        decisions, commits = {each.rkey for each in intents}, set()
        placements = [(each.rkey, each.placement) for each in intents if each.placement]
        for _, rkey, record in self._records(()) if intents else ():
            if rkey in decisions and is_commit(record):
                commits.add(rkey)
            for decision, (actor, key) in placements:
                if key_of(rkey) == key and seen_dots(record).has_actor(actor):
                    commits.add(decision)
        return commits

    def _records(self, commits: Container[bytes]) -> Iterator[tuple[int, bytes, bytes]]:
        with ExitStack() as stack:
            passes = {
                node: each.rows_in(Verification(stack.enter_context(closing(each.open())), reads_pages=False))
                for node, each in self.snapshots.items()
            }
            yield from self._merged(passes, self._pending_changes(commits))

    def _merged(
        self, passes: Mapping[NodeId, Iterable[StoredRow]], pending: list[StoredRow]
    ) -> Iterator[tuple[int, bytes, bytes]]:
        live, topology = prefixes_of(self.document), self._topology

        def live_rows(node: NodeId, rows: Iterable[StoredRow]) -> Iterator[tuple[bytes, int, bytes, NodeId, bytes]]:
            for key, slot, rkey, record in rows:
                if rkey[:BUCKET_BYTES] in live:
                    yield key, slot, rkey, node, record

        sources = [live_rows(_LATE, each.late_writes()) for each in self.snapshots.values()]
        sources.append(live_rows(_PENDING, pending))
        sources += [live_rows(node, rows) for node, rows in passes.items()]
        for (slot, rkey), rows in groupby(heapq.merge(*sources), itemgetter(1, 2)):
            found = [(node, record) for _, _, _, node, record in rows]
            copies = {node: record for node, record in found if node not in (_LATE, _PENDING)}
            late, changes = ([record for node, record in found if node == source] for source in (_LATE, _PENDING))
            accepted = (
                has_mark(each) or register.decode(each).accepted != register.NO_BALLOT for each in copies.values()
            )
            is_cached = is_memory_row(rkey) and not any(accepted)
            if is_cached and topology.may_be_alone(slot, self.snapshots.keys() - copies.keys()):
                continue  # S7: the others may have evicted a later write
            merge = partial(merge_copies, copies, topology.sets[topology.owner_set[slot]], self.snapshots)
            record = merge(late) if copies or late else b""
            if changes and all(refuses(record, change) for change in changes):
                record = merge([*late, *map(as_late_write, changes)])
            elif changes:
                record = reduce(with_change, changes, indexed_if_large(record))
            if record:
                yield slot, rkey, record

    def _newest_changes(self) -> list[bytes]:
        """Those that the next holder of each group would find pending (R12)."""
        lanes: defaultdict[tuple[bytes, str], list[StoredStep]] = defaultdict(list)
        for node, snapshot in self.snapshots.items():
            for lane, step in snapshot.steps.items():
                if self._topology.stores(node, step.slot):
                    lanes[lane, self._topology.datacenter_of[node] if step.scope == LOCAL else ""].append(step)
        newest = (max(steps, key=lambda step: (step.ballot, not step.changes)) for steps in lanes.values())
        return [step.changes for step in newest if step.changes]

    def _pending_changes(self, commits: Container[bytes]) -> list[StoredRow]:
        """Those that it would finish, as rows of their keys, in ascending order."""
        due = (each for each in self._newest_changes() if (intent := intent_in(each)) is None or intent.rkey in commits)
        return sorted(
            (storage_key(slot, rkey), slot, rkey, change)
            for chunk in map(decode_chunk, due)
            if not any(map(is_stub, chunk.records))  # V11: no snapshot has a copy that is only staged
            for slot, rkey, change in zip(chunk.slots, chunk.rkeys, chunk.records, strict=True)
            if change
        )


def merge_copies(
    copies: Mapping[NodeId, bytes], replicas: Replicas, present: Collection[NodeId], late: Collection[bytes] = ()
) -> bytes:
    """The record that has every acknowledged write in the copies of a key, and in its `late` writes (V10).

    `present`: the nodes that have a snapshot.
    """
    if not any(map(is_linearizable, copies.values())):
        return joined((*copies.values(), *late))
    registers = {node: register.decode(record) for node, record in copies.items()}
    ordinary = [*(each.ordinary for each in registers.values()), *late]
    if any(map(has_mark, copies.values())):
        state = joined([each for each in copies.values() if not (register.is_register(each) or is_set_aside(each))])
        unmarked = [each for each in ordinary if each and not has_mark(each)]
        return reduce(with_late, sorted(unmarked, key=versions.max_stamp), state)
    owners = replicas.writers if replicas.gives_up else replicas.owners
    voters = [node for node in owners if node in present and node != replicas.filling]
    votes = [registers[node].accepted if node in registers else register.NO_BALLOT for node in voters]
    if (agreed := lasting(registers.values(), votes, len(owners))) is None:
        return joined(ordinary)
    state = reduce(with_late, sorted(filter(None, ordinary), key=versions.max_stamp), agreed.state)
    return agreed._replace(state=state).encode()
