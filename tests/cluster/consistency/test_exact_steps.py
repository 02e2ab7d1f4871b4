"""Banks, a lock and a queue on real nodes."""

import pytest
import redis
from checks.workloads.lock_and_queue import Worker
from harness.clients import client_of
from harness.servers import until
from tests.cluster.conftest import run_program


@pytest.mark.long
def test_steps_stay_exact_under_faults(tmp_path):
    told, _ = run_program(
        "checks.consistency.bank", tmp_path / "figures.json", "--nodes=5", "--rounds=1", "--backups=0"
    )
    assert told["queue"]["errors"] and not told["queue"]["wrong"]


@pytest.mark.long
def test_no_job_is_given_twice_or_lost_with_an_owner(tmp_path):
    told, _ = run_program(
        "checks.consistency.jobs", tmp_path / "figures.json", "--cuts=1", "--kills=1", "--kills-with-events=1"
    )
    assert told["RPOP"]["given"] and told["events"]["commands"]


def test_a_late_blmove_strands_no_job_of_a_worker_that_follows_the_recipe(cluster):
    client, late, done = client_of(cluster.port, db=4), client_of(cluster.port + 1, db=4), []
    client_of(cluster.port).execute_command("RW.BUCKET", "SET", "4", "GROUPED", "yes")
    until(lambda: late.execute_command("RW.BUCKET", "SHOW", "4")["grouped"], "the other node knows the bucket")
    worker = Worker("w1", done.append)

    def move_late(job):
        """A BLMOVE that the worker has given up takes effect only now."""
        client.rpush("jobs", job)
        late.blmove("jobs", worker.own, 5, "LEFT", "RIGHT")

    worker.work(client, timeout_s=0.01)
    move_late("while it works")
    worker.work(client)
    move_late("before it ends")
    worker.end(client)
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        move_late("after its end")
    Worker("w2", done.append).work(client)
    assert done == ["while it works", "before it ends", "after its end"]
    assert not list(client.scan_iter(_type="list"))
