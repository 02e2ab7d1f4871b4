"""B7: real nodes recover from clients that time out and come again. `make overload` judges how much they serve meanwhile."""

import re
import socket
from urllib.request import urlopen

import pytest
import uvloop
from checks.load import surges
from harness.generator import command
from harness.impatient import TIMEOUT
from harness.servers import until

from ringwise.runtime.files import raise_file_limit

pytestmark = pytest.mark.long

OPTIONS = surges.Options(capacity_s=1.0)
RECOVERY_S_MAX = 40


def metric(cluster, name):
    """Returns the sum over all nodes."""
    total = 0.0
    for port in cluster.ports.values():
        with urlopen(f"http://127.0.0.1:{port + 1000}/metrics", timeout=30) as response:
            total += float(re.findall(rf"^ringwise_{name} (\S+)$", response.read().decode(), re.MULTILINE)[0])
    return total


def test_transactions_recover_from_a_surge_and_a_pause_with_bounded_queues(cluster):
    raise_file_limit()
    case = surges.prepare(cluster, "multi", 5_000, OPTIONS)

    async def overload():
        async with case.clients(OPTIONS.clients, OPTIONS.timeout_s) as clients:
            await clients.run(5 * case.capacity + OPTIONS.clients, 2.0)
            for node in cluster.ports:
                cluster.pause(node)
            await clients.run(case.capacity, OPTIONS.pause_s)
            cluster.resume()
            await clients.run(5 * case.capacity + OPTIONS.clients, 3.0)
            assert clients.totals[TIMEOUT] >= OPTIONS.clients
            assert await clients.recovery_s(case.capacity / 5, RECOVERY_S_MAX) is not None, clients.totals

    uvloop.run(overload())
    assert surges.peak_mb(cluster) <= surges.MEMORY_MB_MAX
    until(lambda: metric(cluster, "admission_waiting") == 0, "no request waits")
    assert metric(cluster, "admission_dropped_total") > 0
    assert "drops those whose clients have stopped waiting" in cluster.command(
        "status", "--port", cluster.port, code=None
    )


def test_clients_that_close_at_once_after_their_writes_lose_none(shared):
    keys = [b"closing:%d" % number for number in range(200)]
    connections = [socket.create_connection(("127.0.0.1", shared.port)) for _ in keys]
    for key, connection in zip(keys, connections, strict=True):
        with connection:
            connection.sendall(command(b"SET", key, b"1"))
    with shared.client(1) as client:
        until(lambda: client.exists(*keys) == len(keys), "all writes are applied")
