"""Creates and finds the directories of a backup (S8). reader.py turns the copies in them into one record for each key.

    DIR/20261225-040618.123/n1-8f3a…/manifest       one backup, named by its time in UTC, with a snapshot of each node
                                     engine/ …      the files of the engines
                            n2-77c0….unfinished/    not all members have verified theirs, so it counts for nothing

A snapshot shares files with the node and with other backups, by hard links. These files never change, so each backup is complete
by itself, and any one can be removed. Where no link is possible, the files are copied (snapshot_files.py).
"""

from __future__ import annotations

import errno
import re
import shutil
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, suppress
from itertools import groupby
from operator import attrgetter, itemgetter
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import Document, NodeId, TopologyDamaged
from ringwise.core.cluster.losses import losses
from ringwise.core.cluster.restoring import layout_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.data.keys import MEMORY, BucketIncarnation
from ringwise.core.data.record import CHECKSUM_BYTES, UNDECODABLE, with_checksum
from ringwise.storage.backups.dates import future_warnings, recency
from ringwise.storage.disk import sync_path
from ringwise.storage.engine import Engine
from ringwise.storage.errors import BackupUnusable, UnknownFormat
from ringwise.storage.integrity.contents import ENTRY, sections_in
from ringwise.storage.integrity.verification import StoredRow, Verification, open_to_read

FORMAT = 1
MANIFEST = "manifest"
UNFINISHED = ".unfinished"
BACKUP_NAME = re.compile(r"[0-9]{8}-[0-9]{6}\.[0-9]{3}")
SNAPSHOT_NAME = re.compile(r".*-[0-9a-f]{12}")
_DOWNLOAD = "save to the machine of the command, with --download"


class Manifest(msgspec.Struct, frozen=True):
    """Describes the snapshot of one node."""

    backup: str
    node: NodeId
    document: bytes  # the topology
    records: int
    root: int  # the root of the Merkle tree over all rows
    format: int = FORMAT
    contents: bytes | None = None  # the table of contents (integrity/contents.py). Releases up to 0.5.0 have none.
    ended_ms: int = 0  # The snapshot was verified at this time. Releases up to 0.7.0 neither write nor read it.

    @classmethod
    def of(cls, backup: str, node: NodeId, document: Document, verified: Verification, ended_ms: int = 0) -> Manifest:
        return cls(
            backup, node, document.encode(), verified.records, verified.root, FORMAT, verified.contents, ended_ms
        )


_decode_manifest = msgspec.msgpack.Decoder(Manifest).decode


def prefixes_of(document: Document, *, caches: bool = True) -> set[bytes]:
    """Returns the key prefixes of the buckets in the topology `document`. `memory` buckets count only with `caches`."""
    buckets = [rules for rules in document.all_buckets() if caches or rules.engine != MEMORY]
    return {BucketIncarnation(rules.number, rules.incarnation).prefix for rules in buckets}


def slots_at_risk(document: Document, present: Collection[NodeId]) -> int:
    """Returns in how many slots a backup of only the `present` members may lack an acknowledged write.

    Members that have lost their data count as absent, too.
    """
    absent = [member.id for member in document.members if member.id not in present]
    return sum(loss.without_copy + loss.without_majority for loss in losses(document, absent))


# -- writing


def snapshot_name(name: str, node: NodeId) -> str:
    return f"{re.sub(r'[^A-Za-z0-9_-]', '_', name)}-{node.hex()}"


def check_backups(directory: Path) -> list[Path]:
    """Returns the backups in a directory, the oldest first. Raises BackupUnusable if it has anything else, and OSError."""
    backups = sorted(entry for entry in directory.iterdir() if entry.name != "lost+found")
    if any(entry.is_symlink() or not BACKUP_NAME.fullmatch(entry.name) for entry in backups):
        raise BackupUnusable(f"{directory} has other files than backups: name an empty directory")
    return backups


def begin_snapshot(
    directory: Path, backup: str, name: str, node: NodeId, data: Path | None = None
) -> tuple[Path, Path | None]:
    """Creates the directory of a node's snapshot. Returns it, and the node's last finished snapshot or None.

    It also removes the unfinished snapshots of other backups. A client has chosen `directory`, so it is refused unless it
    exists, holds only backups, and lies outside the `data` directory. Raises BackupUnusable and OSError.
    """
    if not BACKUP_NAME.fullmatch(backup):
        raise BackupUnusable("the name of a backup is a time, such as 20261225-040618.123")
    if not (directory.is_absolute() and directory.is_dir()):
        raise BackupUnusable(f"there is no directory {directory} on this node's machine: create it, or {_DOWNLOAD}")
    if data is not None and directory.resolve().is_relative_to(data.resolve()):
        raise BackupUnusable(f"{directory} is in the data directory: name another directory, or {_DOWNLOAD}")
    backups = check_backups(directory)
    own = snapshot_name(name, node)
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
    finished = sorted(directory.glob(f"*/{own}"))
    earlier_ones = [each for each in finished if each.parent.name < backup]  # A later name comes from a wrong clock.
    return snapshot, max(earlier_ones or finished, default=None)


def write_manifest(snapshot: Path, manifest: Manifest) -> None:
    """Writes the manifest of a snapshot that has been verified. Raises OSError."""
    (snapshot / MANIFEST).write_bytes(with_checksum(msgspec.msgpack.encode(manifest)))


def make_durable(snapshot: Path, previous: Path | None) -> tuple[int, int]:
    """Syncs a snapshot's files to the disk. Raises OSError.

    Returns the size of all its files, and the size of the files that it does not share with the snapshot `previous`.
    """
    for path in (*snapshot.rglob("*"), snapshot):
        sync_path(path)
    sizes = _sizes(snapshot)
    shared = _sizes(previous) if previous is not None else {}
    return sum(sizes.values()), sum(size for inode, size in sizes.items() if inode not in shared)


def finish_snapshot(snapshot: Path) -> None:
    """Durably removes `.unfinished` from a snapshot's name, so that a restore may use the snapshot. Raises OSError.

    The manifest must have been written.
    """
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
    """Removes the unfinished snapshots of an earlier backup, also those of other nodes, which may be gone for good.

    Each is first renamed to `trash`, so that two nodes of one machine never remove the same snapshot.
    """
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
    """Returns the size of each file below a directory, by its inode."""
    return {status.st_ino: status.st_size for status in map(Path.stat, filter(Path.is_file, directory.rglob("*")))}


# -- reading


class Snapshot:
    """The directory that one node has saved for a backup."""

    def __init__(self, path: Path) -> None:
        """Reads the manifest. Raises StorageError if it is damaged or of an unknown format, and TopologyTooNew."""
        self.path = path
        try:
            data = (path / MANIFEST).read_bytes()
            if with_checksum(data[CHECKSUM_BYTES:]) != data:
                raise BackupUnusable(f"{path / MANIFEST} fails its checksum")
            self.manifest = _decode_manifest(data[CHECKSUM_BYTES:])
            if self.manifest.format != FORMAT:
                raise UnknownFormat(f"the backup in {path}", self.manifest.format, FORMAT)
            if len(self.manifest.contents or b"") % ENTRY.size:
                raise BackupUnusable(f"{path / MANIFEST} has a table of contents that is cut short")
            self.document = Document.decode(self.manifest.document)
        except (OSError, TopologyDamaged, *UNDECODABLE) as error:
            raise BackupUnusable(f"{path / MANIFEST} cannot be read: {error}") from error

    def open(self) -> Engine:
        """Opens the engines of the snapshot for reading. Raises StorageError."""
        return open_to_read(self.path)

    def rows(self) -> Iterator[StoredRow]:
        """Yields all rows in ascending order. Raises StorageError at a damaged row, or at the end if rows are missing."""
        with closing(self.open()) as engine:
            verification = Verification(engine, live=prefixes_of(self.document))
            for page in verification.pages():
                if verification.damage:
                    raise BackupUnusable(f"{self.path} is damaged: {verification.damage[0]}")
                yield from page
        saved = self.manifest
        is_same = (verification.records, verification.root) == (saved.records, saved.root)
        if not is_same or saved.contents not in (None, verification.contents):
            raise BackupUnusable(
                f"{self.path} is damaged: its {verification.records:,} records are not the "
                f"{saved.records:,} that were saved"
            )
        self.manifest = msgspec.structs.replace(saved, contents=verification.contents)

    def verify(self, progress: Callable[[int], None]) -> None:
        """Checks all rows, and calls `progress` with each slot that it reaches. Raises StorageError if the snapshot is damaged.

        Afterwards `sections` works even if an old release has written the manifest without a table of contents.
        """
        for slot, _ in groupby(self.rows(), itemgetter(1)):
            progress(slot)

    def sections(self, slots: range) -> dict[bytes, int]:
        """Returns the hash of each bucket's rows in each of these slots. The keys are slot and bucket prefix, and ascend."""
        assert self.manifest.contents is not None
        return sections_in(self.manifest.contents, slots)


def snapshots_in(path: Path) -> list[Path]:
    """Returns the finished snapshots of the backup `path`, or, in a directory of backups, of the newest backup that has any.

    That backup is chosen even if it lacks some members, because an older backup would silently give older data. A backup that
    is dated in the future counts as the oldest. Raises BackupUnusable if there is no finished snapshot.
    """
    backups = [each for each in backups_in(path) or [path] if _finished_in(each)]
    if not backups:
        raise BackupUnusable(f"{path} has no finished backup")
    return _finished_in(max(backups, key=lambda each: recency(each.name)))


def passed_over(path: Path, snapshots: list[Path]) -> list[str]:
    """Returns the names of the backups in `path` that are newer than the backup of these snapshots."""
    return [each.name for each in backups_in(path) if recency(each.name) > recency(snapshots[0].parent.name)]


def date_warnings(path: Path) -> list[str]:
    """Returns a warning if some backups in `path` are dated in the future."""
    return future_warnings(each.name for each in backups_in(path))


def backups_in(path: Path) -> list[Path]:
    return sorted(entry for entry in path.iterdir() if BACKUP_NAME.fullmatch(entry.name))


def _finished_in(backup: Path) -> list[Path]:
    return sorted(entry for entry in backup.iterdir() if SNAPSHOT_NAME.fullmatch(entry.name))


def _unfinished_in(backup: Path) -> list[Path]:
    entries = (entry for entry in backup.iterdir() if entry.suffix == UNFINISHED and not entry.is_symlink())
    return [entry for entry in entries if SNAPSHOT_NAME.fullmatch(entry.stem)]


class Backup:
    """One backup: the snapshot of each node, and in `missing` the names of the members that have no snapshot."""

    def __init__(self, snapshots: list[Snapshot]) -> None:
        """Adopts the newest topology among the snapshots. Raises BackupUnusable unless all are of one backup and cluster."""
        self.snapshots = {each.manifest.node: each for each in snapshots}
        self.name = snapshots[0].manifest.backup
        self.document = max((each.document for each in snapshots), key=attrgetter("epoch"))
        shared = self.name, snapshots[0].document.cluster, layout_of(snapshots[0].document)
        for each in snapshots:
            if (each.manifest.backup, each.document.cluster, layout_of(each.document)) != shared:
                raise BackupUnusable(f"{snapshots[0].path} and {each.path} are parts of different backups")
        topology = Topology()
        topology.install(self.document)
        self.missing = [member.name for member in topology.members.values() if member.id not in self.snapshots]
