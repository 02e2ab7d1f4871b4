"""The process that writes the snapshot of a flush can outlive its node (S13)."""

from ringwise.storage.backups.flushed import SNAPSHOT, load_notes
from ringwise.storage.backups.snapshot_writer import SnapshotWriter


def test_a_start_removes_all_that_the_writer_of_a_killed_node_leaves(tmp_path):
    writer = SnapshotWriter(tmp_path / "unfinished" / SNAPSHOT)
    writer.end_flush(1)
    with writer._process as orphan:
        orphan.stdin.close()  # as when its node is killed
        assert load_notes(tmp_path, b"node 1") == []
        orphan.stderr.read()
    assert not list(tmp_path.iterdir())
