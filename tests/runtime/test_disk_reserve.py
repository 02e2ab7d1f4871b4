"""Writes count against the room of a disk before a measurement has seen them (S12)."""

import asyncio
import shutil
import subprocess
from contextlib import closing

import pytest
import redis.asyncio
from tests.cluster.file_systems import btrfs
from tests.runtime.own_node import own_node

from ringwise.core.status_conditions import Conditions
from ringwise.runtime.disk_faults import RESERVE_BYTES, DiskWatch
from ringwise.runtime.disk_reserve import BASE_BYTES, ReserveWatch
from ringwise.runtime.settings import MEBIBYTE
from ringwise.storage.disk import OsDisk

ROOM_BYTES, VALUE = 16 * MEBIBYTE, bytes(10_000)


@pytest.mark.parametrize(("engine", "share"), [("lsm", 1 / 2), ("btree", 1 / 4)])
def test_a_writer_cannot_outrun_a_measurement_that_is_late(tmp_path, monkeypatch, engine, share):
    """A write needs room in the log and for its flush, so only this share of the room can be written."""
    late, submit = [], ReserveWatch._submit
    monkeypatch.setattr(OsDisk, "free_bytes", lambda _: BASE_BYTES + ROOM_BYTES)
    monkeypatch.setattr(ReserveWatch, "_submit", lambda watch: late.append(watch))

    async def is_taken(client, key):
        try:
            return await client.set(key, VALUE)
        except redis.OutOfMemoryError:
            return False

    async def scenario():
        async with (
            own_node(tmp_path) as settings,
            redis.asyncio.Redis(port=settings.port, single_connection_client=True) as client,
        ):
            await client.execute_command("RW.BUCKET", "CREATE", "data", "ENGINE", engine)
            await client.execute_command("SELECT", "data")
            written = 0
            while written < ROOM_BYTES and await is_taken(client, written):
                written += len(VALUE)
            assert 0.9 * share < written / ROOM_BYTES < 1.1 * share
            while not await is_taken(client, "again"):  # A measurement replaces the estimate.
                if late:
                    submit(late.pop())

    asyncio.run(scenario())


def test_btrfs_gets_half_of_the_spare_file_back_when_a_purge_has_failed(tmp_path):
    def free_bytes(path):
        subprocess.run(["sync", "--file-system", path], check=True)
        return shutil.disk_usage(path).free

    with btrfs(tmp_path / "disk", 200) as path, closing(OsDisk(path)) as disk:
        watch = DiskWatch(disk, None, Conditions())
        watch._reserve_set(watch._set_reserve(RESERVE_BYTES))
        before = free_bytes(path)
        watch._set_reserve(RESERVE_BYTES // 2)
        assert free_bytes(path) - before == RESERVE_BYTES // 2


def test_writes_that_btrfs_does_not_count_yet_take_room(tmp_path):
    """The kernel writes them back after 30 seconds. A log and a flush that are under way are such writes."""

    async def scenario(path):
        async with own_node(path) as settings, redis.asyncio.Redis(port=settings.port) as client:
            assert await client.set("k", "v")
            (path / "unsynced").write_bytes(bytes(28 * MEBIBYTE))
            async with asyncio.timeout(15):
                while "condition_disk_full" not in await client.info("ringwise"):
                    await asyncio.sleep(0.02)

    with btrfs(tmp_path / "disk", 200) as path:
        subprocess.run(
            ["fallocate", "-l", str(shutil.disk_usage(path).free - 34 * MEBIBYTE), path / "filler"], check=True
        )
        subprocess.run(["sync", "--file-system", path], check=True)
        asyncio.run(scenario(path))
