"""An operator who backs a simulated cluster up amid its faults, and restores the backup into a new one (S8)."""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.cluster.restoring import SavedBuckets, begin_restore, end_restore
from ringwise.core.node import Node
from ringwise.core.transfer.task_notes import TaskNote, decode_notes
from ringwise.storage.backups.backup import Backup, Manifest, Snapshot
from ringwise.storage.backups.reader import BackupReader
from ringwise.storage.backups.tasks import Task, TaskRead, batches_of, tasks_of
from ringwise.storage.errors import DataLost
from ringwise.storage.integrity.verification import Verification
from sim.cluster import ASK_TIMEOUT_MS, Cluster
from sim.engine import Medium, ModelEngine
from sim.machine import Machine
from sim.member_changes import Steps

NAME = "simulated"
PAUSE_MS = 300.0

Request = Callable[[Callable[[object], None]], None]  # It gets the callback for its answer.


class MediumSnapshot(Snapshot):
    """One node's share of a backup: a copy of the durable records of a simulated machine."""

    def __init__(self, medium: Medium, node: NodeId, document: Document) -> None:
        """Copies the records, and verifies all rows and pages, as a real node does. Raises DataLost if any is damaged."""
        self._medium = Medium()
        self._medium.write(medium.records.items())
        verification = Verification(self.open())
        for _ in verification.pages():
            if verification.damage:
                raise DataLost(verification.damage[0])
        self.manifest = Manifest.of(NAME, node, document, verification)
        self.path = Path(node.hex())
        self.document = document

    def open(self) -> ModelEngine:
        return ModelEngine(self._medium)


class Backups:
    """Plays an operator who takes one backup of the cluster, and keeps it in `backup`."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self.backup: Backup | None = None
        self.began_ms = self.ended_ms = 0.0

    def back_up(self) -> Steps:
        """Attempts a backup again and again until one succeeds. The operator reaches every running node, even in a partition."""
        while self.backup is None:
            yield "", PAUSE_MS
            documents = [node.topology.document for node in self._cluster.nodes if node.topology.document]
            if documents:
                yield from self._attempt(documents[0])

    def _attempt(self, document: Document) -> Steps:
        """Takes a snapshot of each member in turn, and sets `backup` if all snapshots succeed.

        Gives up if a member is down or paused at the start, restarts meanwhile, or has another epoch than `document`.
        """
        cluster = self._cluster
        machines = [cluster.machine(member.name) for member in document.members]
        nodes = {each: each.node for each in machines if each.node and not each.paused}
        results: list[Snapshot | BaseException] = []

        def holds() -> bool:
            return all(each.node is node and node.topology.epoch == document.epoch for each, node in nodes.items())

        if len(nodes) < len(machines) or not holds():
            return
        self.began_ms = cluster.scheduler.now_ms
        for node in nodes.values():
            node.keep_records(True)
        yield "a backup begins", 0.0
        for count, (machine, node) in enumerate(nodes.items()):
            if holds():
                snapshot = partial(MediumSnapshot, machine.medium, node.id, document)
                machine.input(node.store.checkpoint, snapshot, results.append)
            while holds() and len(results) == count:
                yield "", self._rng.uniform(0, PAUSE_MS)
            node.keep_records(False)
        snapshots = [each for each in results if isinstance(each, Snapshot)]
        if holds() and len(snapshots) == len(nodes):
            self.backup = Backup(snapshots)
            self.ended_ms = cluster.scheduler.now_ms
            yield "the backup is finished", 0.0


def restore(backup: Backup, cluster: Cluster) -> None:
    """Restores a backup into a cluster that was never written to."""
    load(backup, cluster)
    cluster.change_buckets(partial(end_restore, backup=NAME))


def load(backup: Backup, cluster: Cluster, tasks: Sequence[Task] | None = None) -> None:
    """Runs a restore without its last step, for all tasks or for these. It leaves out what a node has a note of."""
    saved = SavedBuckets.of(backup.document)
    cluster.change_buckets(partial(begin_restore, backup=NAME, saved=saved, members_expected=1))
    for machine, request in requests_of(backup, cluster, tasks_of(backup, 0, 0) if tasks is None else tasks):
        cluster.scheduler.run_until(lambda: all(map(_has_room, cluster.nodes)), ASK_TIMEOUT_MS)
        cluster.ask(machine, request)


def requests_of(backup: Backup, cluster: Cluster, tasks: Sequence[Task]) -> Iterator[tuple[Machine, Request]]:
    """Yields the requests of `ringwise restore` for these tasks, each with the machine that is to get it."""
    machines = {node.id: cluster.machine(node.name) for node in cluster.nodes}
    notes = {node.id: decode_notes(node.transfer.restore.notes.encode()) for node in cluster.nodes}
    document = cluster.nodes[0].topology.document
    assert document is not None
    owners = document.owners()
    with closing(BackupReader(backup)) as reader:
        unsettled = reader.unsettled()
        for task in tasks:
            name = task.name
            stream = b"%b %f" % (name, cluster.scheduler.now_ms)
            offsets = {member: 0 for member in sorted(task.members(owners)) if name not in notes[member]}
            for item in batches_of(reader.runs(unsettled, task.slots, task.buckets), owners):
                for member, offset in offsets.items():
                    node = machines[member].node
                    assert node is not None
                    if isinstance(item, TaskRead):
                        note = TaskNote(name, item.records, item.roots.get(member, 0))
                        yield machines[member], partial(node.transfer.restore.end_task, NAME, stream, offset, note)
                    elif member in item.owners:
                        data = item.data
                        yield (
                            machines[member],
                            partial(node.transfer.restore.take_piece, NAME, stream, offset, len(data), data),
                        )
                        offsets[member] += len(data)


def _has_room(node: Node) -> bool:
    return not node.store.overloaded and node.store.ingested_share < 1
