"""No slow sync stops the event loop of a node that serves: none runs on that loop, or with the interpreter lock."""

from __future__ import annotations

import subprocess
from contextlib import closing

import redis
from harness.network_disk import NetworkDisk
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until
from tests.cluster.served import Machine
from tests.storage.slow_disk import needs_compiler

SYNC_MS = 120
ENGINES = "lsm", "btree", "memory"


@needs_compiler
def test_a_node_serves_on_while_it_saves_backs_up_compacts_and_keeps_a_flush(tmp_path, request):
    disk, node = NetworkDisk(tmp_path), Machine(tmp_path, "n1")
    request.addfinalizer(node.kill)
    with disk.attached():
        node.start()

    def ask(bucket, *words):
        with closing(redis.Redis(port=node.port, socket_timeout=PATIENCE_S, single_connection_client=True)) as client:
            client.execute_command("SELECT", bucket)
            return client.execute_command(*words)

    def ringwise(*words):
        done = subprocess.run([RINGWISE, *words, f"--port={node.port}"], capture_output=True, check=False)
        assert done.returncode == 0, done

    for engine in ENGINES:
        ask("0", "RW.BUCKET", "CREATE", engine, "ENGINE", engine)
        ask(engine, "MSET", "kept", engine * 1_000, "deleted", "v")
    ask("0", "SET", "flushed", "v")
    disk.set_sync_delay(node.pid, SYNC_MS)

    assert ask("0", "SAVE")
    for engine in ENGINES:
        ask(engine, "DEL", "deleted")
    ask("0", "FLUSHDB")
    until(lambda: any(node.data.glob("flushed/*/*.note")), "the snapshot of the flush")
    (tmp_path / "backups").mkdir()
    ringwise("backup", tmp_path / "backups")
    ringwise("undo", "--yes")
    ringwise("compact")
    assert disk.blocking_syncs == 0

    node.kill()
    node.start()
    assert ask("0", "GET", "flushed") == b"v"
    for engine in ENGINES:
        assert ask(engine, "MGET", "kept", "deleted") == [engine.encode() * 1_000, None]
