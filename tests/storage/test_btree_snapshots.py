"""A snapshot of the B-tree has the state at its beginning, and holds no write back (S8)."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

from ringwise.storage.engines.btree import BtreeEngine


def test_flushes_and_a_new_file_do_not_change_a_snapshot_that_has_begun(tmp_path):
    rng = Random(1)
    rows = [(bytes(8) + b"%04d" % number, rng.randbytes(5_000)) for number in range(300)]
    with closing(BtreeEngine(tmp_path)) as engine, ThreadPoolExecutor(1) as other_thread:
        engine.write(rows, 1)
        finish = engine.begin_snapshot(tmp_path / "snapshot", None)
        engine.write([(key, b"later") for key, _ in rows], 2)
        engine.shrink()
        assert engine.file_bytes < 500_000
        other_thread.submit(finish).result()
    with closing(BtreeEngine(tmp_path / "snapshot", read_only=True)) as snapshot:
        assert snapshot.log_offset == 1 and snapshot.get_many([key for key, _ in rows]) == [each for _, each in rows]
