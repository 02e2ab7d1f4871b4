"""An operator who backs a simulated cluster up amid its faults, and restores the backup into a new one (S8)."""

import random
from functools import partial
from pathlib import Path

import msgspec

from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.cluster.restoring import SavedBuckets, begin_restore, end_restore
from ringwise.core.data.record import encoded
from ringwise.core.transfer.restore import in_parts
from ringwise.sim.cluster import ASK_TIMEOUT_MS, Cluster
from ringwise.sim.engine import Medium, ModelEngine
from ringwise.sim.member_changes import Steps
from ringwise.storage.backups.backup import Backup, Manifest, Snapshot
from ringwise.storage.backups.reader import records_in
from ringwise.storage.errors import DataLost
from ringwise.storage.integrity.verification import Verification

NAME = "simulated"
PAUSE_MS = 300.0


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


def load(backup: Backup, cluster: Cluster) -> None:
    """Begins a restore and loads the records of the backup into their owners, but does not end the restore."""
    saved = SavedBuckets.of(backup.document)
    cluster.change_buckets(partial(begin_restore, backup=NAME, saved=saved, members_expected=1))
    records = list(records_in(backup))
    for node in cluster.nodes:
        rows = []
        batches = list[bytes]()
        for row_key, record in (
            (row_key, record) for slot, row_key, record in records if node.topology.stores(node.id, slot)
        ):
            if parts := in_parts(row_key, record):
                batches += parts
            else:
                rows.append((row_key, encoded(record)))
        for batch in (*batches, msgspec.msgpack.encode(rows)):
            cluster.scheduler.run_until(
                lambda: not any(each.store.overloaded for each in cluster.nodes), ASK_TIMEOUT_MS
            )
            cluster.ask(cluster.machine(node.name), partial(node.restore.load, NAME, 0, len(batch), batch))
        cluster.ask(cluster.machine(node.name), partial(node.store.checkpoint, lambda: None))  # as VERIFY does
