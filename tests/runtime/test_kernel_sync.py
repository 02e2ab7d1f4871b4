"""S3: the syncs that clients wait for need no thread.

tests/cluster/disks/test_disk_faults.py has real disks that fail or stall.
"""

import asyncio
import sys
from contextlib import closing
from math import inf

import pytest
from sim.engine import Medium, ModelEngine
from tests.storage.fakes import ManualWorker

from ringwise.core.peers.chunks import encode_chunk
from ringwise.runtime import kernel_sync
from ringwise.runtime.kernel_sync import KernelSync
from ringwise.storage.disk import OsDisk
from ringwise.storage.store import Store, StoreConfig

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


class Logging:
    """A store whose worker and event loop run only when a test says so."""

    def __init__(self, loop, disk, mode):
        self.loop, self.disk, self.worker = loop, disk, ManualWorker()
        self.syncs = KernelSync(loop, lambda: None, pytest.fail)
        config = StoreConfig(sync_mode=mode)
        self.store = Store(disk, ModelEngine(Medium()), self.worker, config, float, start_sync=self.syncs.start)
        self.worker.drain()

    def write(self, is_awaited=True):
        log_offset = self.store.append([encode_chunk([], [], [], [])])
        if is_awaited:
            self.store.sync_soon()
        self.store.end_turn()
        return log_offset

    def close_syncs(self):
        self.loop.run_until_complete(self.syncs.close())


@pytest.fixture
def node(request, tmp_path):
    with closing(asyncio.new_event_loop()) as loop, closing(OsDisk(tmp_path)) as disk:
        yield Logging(loop, disk, getattr(request, "param", "periodic"))


@pytest.mark.parametrize(("node", "is_awaited"), [("periodic", True), ("batch", False)], indirect=["node"])
def test_a_sync_covers_what_was_written_before_it_began(node, is_awaited):
    first, second = node.write(is_awaited), node.write(is_awaited)
    node.worker.drain()
    assert node.store.synced < first
    while node.store.synced < first:
        node.loop.run_until_complete(asyncio.sleep(0))
    assert node.store.synced == first
    node.store.end_turn()
    node.close_syncs()
    assert node.store.synced == second


def test_a_worker_runs_a_sync_that_nobody_waits_for(node):
    log_offset = node.write(is_awaited=False)
    node.worker.drain()
    assert node.store.synced == log_offset


def test_a_worker_runs_the_syncs_after_the_close(node):
    node.write()
    node.close_syncs()
    log_offset = node.write()
    node.worker.drain()
    assert node.store.synced == log_offset


@pytest.mark.parametrize("missing", ["io_setup", "io_submit", "all"])
def test_a_worker_runs_the_syncs_that_the_system_refuses(node, missing, monkeypatch):
    calls = {name: each._replace(**{missing: -1}) for name, each in kernel_sync._CALLS.items() if missing != "all"}
    monkeypatch.setattr(kernel_sync, "_CALLS", calls)
    for _ in range(2):
        log_offset = node.write()
        node.worker.drain()
        assert node.store.synced == log_offset and not node.store.failed


def test_a_slow_sync_is_noticed(node, monkeypatch):
    monkeypatch.setattr("ringwise.storage.disk.SLOW_SYNC_S", -1.0)
    node.write()
    assert node.disk.syncs.was_slow_since(inf)
    node.close_syncs()
    assert node.disk.syncs.was_slow_since(0) and not node.disk.syncs.was_slow_since(inf)
