"""A restore keeps the plain writes that had not reached the register of their key yet (S8, V10)."""

import pytest
from tests.core.nodes import Cluster
from tests.storage.snapshots import snapshot_of

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.ballots import ballot_of
from ringwise.core.data.merging import reading, register
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import is_register
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in


@pytest.mark.parametrize(
    ("has_register", "is_row", "stamp", "shown"),
    [(True, False, 9, b"late"), (True, True, 9, b"late"), (True, True, 1, b"agreed"), (False, True, 1, b"late")],
)
def test_a_restore_has_the_late_writes(tmp_path, has_register, is_row, stamp, shown):
    nodes = Cluster().nodes
    row_key, ballot = nodes[0].bucket.row_key(b"k"), ballot_of(5, bytes(10))
    agreed = register.Register(ballot, ballot, DotSource(b"first.", b"run1").put(b"", b"agreed", 5)).encode()
    late = DotSource(b"second", b"run1").put(b"", b"late", stamp)
    for node in nodes[:2] if has_register else ():
        node.store.put(slot_of(b"k"), row_key, b"", agreed)
    if is_row:
        nodes[2].shared.late_writes.keep(row_key, late)
    else:
        nodes[2].store.put(slot_of(b"k"), row_key, b"", late)
    ((slot, row, record),) = records_in(Backup([snapshot_of(node, tmp_path / node.name) for node in nodes]))
    assert (slot, row, is_register(record)) == (slot_of(b"k"), row_key, has_register)
    assert [each.value for each in reading.siblings(record, 0)] == [shown]
