"""Snapshots of nodes whose records are in a dictionary."""

from contextlib import closing

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import storage_key
from ringwise.storage.backups.backup import Manifest, Snapshot, write_manifest
from ringwise.storage.engines.engines import Engines
from ringwise.storage.integrity.verification import Verification


def snapshot_of(node, path):
    with closing(Engines(path)) as engine:
        writer = engine.flush()
        writer.add(
            sorted((storage_key(slot_of_row(row_key), row_key), each) for row_key, each in node.store.records.items())
        )
        writer.finish(1, 1)
        verification = Verification(engine)
        list(verification.pages())
    document = node.topology.document.encode()
    write_manifest(path, Manifest("b", node.id, document, verification.records, verification.root))
    return Snapshot(path)
