"""The rows and votes that nodes hold after a flush have each transaction as a whole or not at all (S13)."""

from functools import partial

import pytest
from sim.backups import MediumSnapshot
from sim.engine import Medium
from tests.server.racing import Racing

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.consensus.intents import Intent
from ringwise.core.data.keys import storage_key
from ringwise.core.data.record import encoded
from ringwise.core.errors import Failure, Flushed
from ringwise.core.transactions.recovery import resolve
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in

ACCOUNTS = [f"account{number}" for number in range(8)]


def undone(cluster, document, line):
    """Returns the reply of a new cluster that has what the nodes hold."""
    snapshots = []
    for node in cluster.nodes:
        rows = {storage_key(slot_of_row(key), key): encoded(each) for key, each in node.store.records.items() if each}
        (medium := Medium()).write(rows.items())
        snapshots.append(MediumSnapshot(medium, node.id, document))
    new = Racing(1)
    new.stores[0].records.update({row_key: record for _, row_key, record in records_in(Backup(snapshots))})
    return new.client()(line)


def flush_during_transfers(seed, nodes):
    cluster = Racing(nodes, seed)
    rng, document, flushing = cluster.rng, cluster.nodes[0].topology.document, []
    cluster.client()("MSET " + " ".join(f"{each} 0" for each in ACCOUNTS))
    for node in cluster.nodes:
        node.store.held.add(node.bucket.prefix)

    def transfers(accounts):
        while not flushing or not flushing[0].history or flushing[0] in cluster.busy:
            yield "MULTI; DECR {}; INCR {}; EXEC".format(*accounts)

    clients = cluster.start(transfers(ACCOUNTS[at : at + 2]) for at in range(0, len(ACCOUNTS), 2))
    for _ in range(rng.randrange(50, 200)):
        cluster.advance()
    flushing += cluster.start([(each for each in ["FLUSHDB"])], [rng.choice(cluster.nodes)])
    cluster.finish([*clients, *flushing])
    deadline_ms = cluster.now_ms + 3000  # By then, leases have ended, and votes would be forgotten.
    cluster.until(lambda: cluster.now_ms > deadline_ms)
    old = list(map(int, undone(cluster, document, f"MGET {' '.join(ACCOUNTS)}")))
    new = [int(each or 0) for each in cluster.client()(f"MGET {' '.join(ACCOUNTS)}")]
    acknowledged = [sum(isinstance(each.reply, list) for each in client.history) for client in clients]
    return old, new, acknowledged


@pytest.mark.parametrize("seed", range(6))
def test_no_transfer_is_torn_or_lost(seed):
    old, new, acknowledged = flush_during_transfers(seed, nodes=(5, 3)[seed % 3 == 2])
    assert old[::2] == [-each for each in old[1::2]]
    assert all(before + after >= count for before, after, count in zip(old[1::2], new[1::2], acknowledged, strict=True))


@pytest.mark.parametrize("asker", range(5))
def test_the_next_incarnation_gives_no_verdict_on_an_earlier_transaction(asker):
    """It would be an abort, for which a leaseholder drops its intents. Some of these nodes forward the question."""
    cluster, outcomes = Racing(5), []
    node = cluster.nodes[asker]
    intent = Intent(node.bucket.slot_of(b"decision"), node.bucket.row_key(b"decision"), is_synced=False)
    cluster.client(node)("FLUSHDB")

    def ask():
        with pytest.raises(Failure) as raised:
            resolve(node.routes.run, node.bucket, intent)
        outcomes.append(raised.value.code)

    cluster.due[node.id].append(partial(node.fibers.start, ask))
    cluster.until(lambda: outcomes)
    assert outcomes == [Flushed.code]


def test_a_late_write_stays_while_its_bucket_is_held():
    cluster = Racing(3)
    node, client = cluster.nodes[0], cluster.client()
    client("RW.AT all SET k late")
    row_key = node.bucket.row_key(b"k")
    node.store.held.add(node.bucket.prefix)
    client("FLUSHDB")
    cluster.until(lambda: not row_key.startswith(node.bucket.prefix))
    cluster.due.setdefault(node.id, []).append(
        partial(node.shared.late_writes.keep, row_key, node.store.records[row_key])
    )
    deadline_ms = cluster.now_ms + 1500
    cluster.until(lambda: cluster.now_ms > deadline_ms)
    assert len(node.shared.late_writes.keys) == 1
    node.store.held.clear()
    cluster.until(lambda: not node.shared.late_writes.keys)
