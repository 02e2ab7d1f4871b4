"""All keys of a cluster of real processes, through redis-py: some in memory, most flushed, and a node that dies meanwhile."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from harness.clients import total
from harness.servers import Node, serve
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.cluster.conftest import until

KEYS = 20_000
DELETED = 1_000


@contextlib.contextmanager
def three_small_nodes(directory: Path) -> Iterator[list[Node]]:
    """A memtable and a cache of a megabyte each, so that most of the keys are on disk only."""
    with contextlib.ExitStack() as stack:
        nodes = serve(stack, directory / "data", "--memtable-mb=1", "--cache-mb=1", "--membership=lan", form=False)
        for node in nodes:
            until(lambda node=node: total([node.port], "members_up") == 3, "all links")
        yield nodes


def client_of(node: Node) -> redis.Redis:
    return redis.Redis(port=node.port, socket_timeout=60, retry=Retry(NoBackoff(), 0), decode_responses=True)


def test_every_key_is_found_while_a_node_dies(tmp_path: Path) -> None:
    with three_small_nodes(tmp_path) as nodes, client_of(nodes[0]) as first, client_of(nodes[1]) as second:
        written = [f"key:{number}" for number in range(KEYS)]
        for start in range(0, KEYS, 1000):
            with first.pipeline(transaction=False) as pipe:
                for key in written[start : start + 1000]:
                    pipe.set(key, "v" * 100)
                assert all(pipe.execute())
        for start in range(0, DELETED, 100):
            assert second.delete(*written[start : start + 100]) == 100
        alive = set(written[DELETED:])
        until(lambda: any(tmp_path.glob("data/n2/engine/*.sst")), "a flush")

        for client in (first, second):
            assert client.dbsize() == len(alive)
        assert set(first.keys("key:1999?")) == {f"key:1999{digit}" for digit in range(10)}
        assert first.randomkey() in alive
        assert set(first.scan_iter(count=1000)) == alive

        scan = second.scan_iter(count=50)
        seen = [next(scan) for _ in range(3_000)]
        nodes[2].kill()
        seen += [next(scan) for _ in range(3_000)]
        first.set("new", "v")
        seen += list(scan)
        assert alive <= set(seen) <= alive | {"new"}
        assert len(seen) == len(set(seen)), "no key twice"
        assert first.dbsize() == second.dbsize() == len(alive) + 1

        nodes[1].kill()

        def refused() -> bool:
            try:
                first.scan()
            except redis.ResponseError as error:
                return str(error).startswith("NOQUORUM")
            return False

        until(refused, "a scan without a quorum to be refused")
        assert first.execute_command("RW.AT", "one", "DBSIZE") == len(alive) + 1


@pytest.mark.long
def test_expired_keys_leave_the_counts_while_a_member_is_down(tmp_path: Path) -> None:
    with three_small_nodes(tmp_path) as nodes, client_of(nodes[0]) as client:
        nodes[2].kill()
        for start in range(0, 9_000, 1000):
            with client.pipeline(transaction=False) as pipe:
                for number in range(start, start + 1000):
                    pipe.set(f"key:{number}", "v", px=None if number % 3 else 1)
                pipe.execute()
        until(lambda: client.dbsize() == client.info("keyspace")["db0"]["keys"] == 6_000, "the exact count")
        assert not client.info("ringwise")["reaped"]
