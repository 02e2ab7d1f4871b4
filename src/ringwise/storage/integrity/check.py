"""Looks for damage in a data directory or a backup, and changes nothing (`ringwise check`)."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import TopologyDamaged
from ringwise.core.cluster.paxos import PaxosStateDamaged, saved_document
from ringwise.core.data.keys import is_page
from ringwise.core.peers.chunks import decode_chunk
from ringwise.storage.backups.backup import MANIFEST, Backup, Snapshot, date_warnings, passed_over, snapshots_in
from ringwise.storage.disk import OsDisk
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import DataLost, LogUnreadable, StorageError, UnknownFormat
from ringwise.storage.identity import TOPOLOGY_FILE, Identity, read_identity
from ringwise.storage.integrity.verification import Verification, count_summaries, open_to_read
from ringwise.storage.log.commitlog import read_log, segments_of

BACKUP_REMEDY = (
    "use another copy of the backup, or an earlier backup; or move a damaged snapshot away, and restore with --partial"
)
HEALS = "start the node, which gets damaged records from the other owners when a read or its scrub meets them"
Progress = Callable[[int], None]  # gets the slot that is being read


@dataclass
class Finding:
    """The state of one part of a directory."""

    part: str
    text: str = ""
    remedy: str = ""  # empty if the part is intact


def check_directory(path: Path, progress: Progress) -> list[Finding]:
    """Returns a finding for each part of a data directory, a backup, or the snapshot of one node.

    Raises StorageError, TopologyTooNew or PermissionError if it cannot check, for example because a node runs there.
    """
    for file in path.rglob("*"):  # an engine would report it as damage
        if file.name != "lost+found" and not os.access(file, os.R_OK):
            raise PermissionError(f"{file} cannot be read: run this command as its owner")
    if (path / MANIFEST).exists():
        return _check_backup([path], progress, whole=False)
    if any((path / name).exists() for name in ("identity", TOPOLOGY_FILE, "lock")):
        with closing(OsDisk(path, read_only=True)) as disk:
            return _check_node(disk, progress)
    snapshots = snapshots_in(path)
    newer = [Finding(name, "was not finished, and is passed over") for name in passed_over(path, snapshots)]
    dates = [Finding("dates", warning) for warning in date_warnings(path)]
    return _check_backup(snapshots, progress, whole=True) + newer + dates


@contextmanager
def _checking(findings: list[Finding], part: str, remedy: str) -> Iterator[Finding]:
    """Adds a finding for `part` to `findings`, and provides it to a `with` block that checks this part.

    An error of the block that shows damage is caught, and becomes the finding's text, together with `remedy`.
    """
    finding = Finding(part)
    findings.append(finding)
    try:
        yield finding
    except UnknownFormat, LogUnreadable:
        raise  # the data may be intact, and the remedy would destroy them
    except (StorageError, OSError, TopologyDamaged, PaxosStateDamaged, msgspec.MsgspecError) as error:
        finding.text = str(error)
        finding.remedy = remedy


def _check_backup(paths: list[Path], progress: Progress, *, whole: bool) -> list[Finding]:
    findings: list[Finding] = []
    snapshots: list[Snapshot] = []
    for path in paths:
        with _checking(findings, path.name, BACKUP_REMEDY) as finding:
            snapshots.append(Snapshot(path))
            snapshots[-1].verify(progress)
            finding.text = f"{snapshots[-1].manifest.records:,} records"
    if whole and snapshots:
        with _checking(findings, "backup", "copy the snapshots that all nodes have made into one directory") as finding:
            backup = Backup(snapshots)
            if backup.missing:
                raise DataLost(f"{backup.name} lacks the snapshot of {', '.join(backup.missing)}")
            finding.text = f"{backup.name} has the snapshots of all members"
    return findings


def _check_node(disk: OsDisk, progress: Progress) -> list[Finding]:
    findings: list[Finding] = []
    identity: Identity | None = None
    with _checking(findings, "identity", _replace("NAME")) as finding:
        identity = read_identity(disk)
        DiskMarkFile(disk)  # A node does not start if both of its files are damaged.
        finding.text = f"node {identity.name}, id {identity.node.hex()}"
    remedy = _replace(identity.name if identity is not None else "NAME")

    with _checking(findings, "topology", remedy) as finding:
        document = saved_document(disk.read(TOPOLOGY_FILE)) if TOPOLOGY_FILE in disk.names() else None
        if identity is not None and identity.cluster and (document is None or document.cluster != identity.cluster):
            raise DataLost(f"the file {TOPOLOGY_FILE} is missing, or belongs to another cluster")
        finding.text = f"epoch {document.epoch}" if document is not None else "in no cluster yet"

    with ExitStack() as stack:
        engine: Engines | None = None
        with _checking(findings, "records", remedy) as finding:
            engine = stack.enter_context(closing(open_to_read(disk.path)))
            engine.pages.unfinished = dict(engine.unfinished())  # the B-tree may have a head without its pages yet
            verification = Verification(engine)
            for _ in verification.pages():
                progress(verification.slot)
            in_journal = sum(not is_page(key) for key in engine.pages.unfinished)
            finding.text = f"{verification.records + in_journal:,} are intact"
            of_records = remedy if engine.damage.incurable else f"{HEALS}; or {remedy}"
            findings += [Finding("records", damage, of_records) for damage in verification.damage]

        if engine is not None:
            with _checking(findings, "summaries", "start the node, which makes them again from its records") as finding:
                finding.text = f"{count_summaries(engine):,} rows are intact"

        with _checking(findings, "commit log", remedy if engine is None else _go_on(remedy, disk.path)) as finding:
            if engine is None:
                raise DataLost("it cannot be checked, because only the engines know where it has to begin")
            log = read_log(disk, segments_of(disk), engine.log_offset, decode_chunk, repair=False)[0]
            if identity is not None:
                identity.check_log()
                identity.check_log_end(log.end)
            finding.text = f"{log.entries:,} {'entry is' if log.entries == 1 else 'entries are'} not in the engines yet"
            if log.torn_bytes:
                finding.text += f"; the next start cuts off a torn end of {log.torn_bytes:,} bytes, as after a crash"
    return findings


def _go_on(replace: str, directory: Path) -> str:
    return f"{replace}, or go on without the last writes: ringwise recover --data-dir {directory}"


def _replace(name: str) -> str:
    return (
        f"run 'ringwise replace {name}' at another member, then start {name} on an empty directory with --join. "
        "If no other node has its keys, restore a backup"
    )
