"""With default settings, a write is on the disk before its reply (S3), so a power cut of all nodes loses none."""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise

import pytest
import redis
from tests.cluster.served import Machine

from ringwise.storage.log.entries import read_entries

WRITES = 50


@pytest.mark.parametrize(
    ("engine", "options", "waits"), [("lsm", [], True), ("memory", [], False), ("memory", ["--sync", "batch"], True)]
)
def test_a_write_is_synced_before_the_next_one_of_its_client_is_logged(tmp_path, request, engine, options, waits):
    """Each entry of the log tells how far the log was synced when it was appended."""
    node = Machine(tmp_path, "n1")
    request.addfinalizer(node.kill)
    node.start(*options)
    with closing(redis.Redis(port=node.port, single_connection_client=True)) as client:
        client.execute_command("RW.BUCKET", "CREATE", "shop", "ENGINE", engine)
        client.execute_command("SELECT", "shop")
        for number in range(WRITES):
            client.set(f"order:{number}", "paid")
    node.kill()
    files = sorted(node.data.glob("commit-*.log"))
    entries = [
        each for file in files for each in read_entries(file.read_bytes(), file.name) if b"order:" in each.payload
    ]
    assert len(entries) == WRITES
    assert all(later.synced >= earlier.end for earlier, later in pairwise(entries)) is waits
