"""Real nodes with `--hide-cluster` serve a program from a single Redis, cluster clients, and the `ringwise` command."""

import json
from contextlib import ExitStack

import pytest
import redis
from harness.redis_sources import Server
from tests.cluster.conftest import Cluster


def test_only_programs_on_the_ordinary_port_see_no_cluster(tmp_path):
    with Cluster(tmp_path / "nodes", "--hide-cluster") as cluster, cluster.client(2) as plain, ExitStack() as stack:
        source = Server(stack, tmp_path)
        source.set("setting", "v")
        assert "--hide-cluster" not in cluster.command("import", source.url, "--port", cluster.port)
        with pytest.raises(redis.ResponseError, match="This instance has cluster support disabled"):
            plain.execute_command("CLUSTER", "INFO")
        assert plain.get("setting") == "v"

        members = json.loads(cluster.command("status", "--json", "--port", cluster.port, code=None))["members"]
        assert len(members) == 3
        with redis.RedisCluster.from_url(f"redis://{members[0]['own_address']}") as many:
            assert many.get("setting") == b"v"
