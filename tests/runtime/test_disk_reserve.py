"""Writes count against the room of a disk before a measurement has seen them (S12)."""

import asyncio

import pytest
import redis.asyncio
from tests.runtime.own_node import own_node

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
