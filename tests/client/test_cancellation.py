"""No reply ever reaches the wrong caller, however calls end. Each value carries its key."""

from __future__ import annotations

import asyncio
import gc
import random

import pytest
from tests.client.real_nodes import addresses

from ringwise import AsyncClient
from ringwise.client import RingwiseError
from ringwise.client.asynchronous.pool import AsyncPool
from ringwise.client.backends.asynchronous import Connection
from ringwise.client.routing import Address

from .conftest import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("cluster")]
CALLS = 10_000
KEYS = 50
CALLERS = 40


async def storm(cluster: Cluster, calls: int) -> tuple[int, int]:
    """Calls that are cancelled, or run out of time, at random moments: (how many were abandoned, how many got a wrong reply)."""
    rng = random.Random(7)
    abandoned = wrong = started = 0
    async with AsyncClient(addresses(cluster)[:1], max_connections=16) as kv:
        await kv.put_many({f"x:{number}": f"x:{number}" for number in range(KEYS)})

        async def one() -> None:
            nonlocal wrong
            keys = [f"x:{number}" for number in rng.sample(range(KEYS), rng.choice((1, 1, 1, 5)))]
            timeout = rng.choice((None, rng.random() * 0.005))
            if rng.random() < 0.2:
                await kv.put(keys[0], keys[0], timeout=timeout)
                return
            for key, reply in (await kv.get_many(keys, timeout=timeout)).items():
                wrong += reply is None or reply.text != key

        async def caller() -> None:
            nonlocal abandoned, started, wrong
            while abandoned < calls and started < 20 * calls:
                started += 1
                task = asyncio.ensure_future(one())
                if rng.random() < 0.6:
                    asyncio.get_running_loop().call_later(rng.random() * 0.005, task.cancel)
                try:
                    await task
                except asyncio.CancelledError, RingwiseError:
                    abandoned += 1
                except (
                    AttributeError,
                    LookupError,
                    TypeError,
                    ValueError,
                ):  # a reply of another shape: somebody else's, too
                    wrong += 1

        await asyncio.gather(*(caller() for _ in range(CALLERS)))
    return abandoned, wrong


def test_ten_thousand_cancellations_and_timeouts(shared: Cluster) -> None:
    abandoned, wrong = asyncio.run(storm(shared, CALLS))
    assert abandoned >= CALLS
    assert wrong == 0


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning", "ignore::ResourceWarning")
def test_a_pool_that_keeps_abandoned_connections_is_found_out(shared: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The fault that the test above is for, planted."""

    def release(pool: AsyncPool, address: Address, connection: Connection) -> None:
        if connection._transport is not None and not connection._transport.is_closing():
            connection.usable = True
        pool._idle.setdefault(address, []).append(connection)
        pool._free.release()

    received = Connection.data_received

    def lenient(connection: Connection, data: bytes) -> None:
        if connection._waiter is not None and not connection._waiter.done():
            received(connection, data)

    monkeypatch.setattr(AsyncPool, "release", release)
    monkeypatch.setattr(Connection, "data_received", lenient)
    try:
        _, wrong = asyncio.run(storm(shared, 500))
    finally:
        for _ in range(3):  # the fault leaves sockets open: that is told here, and of no other test
            gc.collect()
    assert wrong > 0
