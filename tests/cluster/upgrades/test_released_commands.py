"""The command line of each release works against a cluster of this version."""

import tarfile
from concurrent.futures import ThreadPoolExecutor, wait

import pytest
from checks.upgrades import release_fixtures
from checks.upgrades.releases import RELEASES, check_out
from harness import servers
from tests.cluster.backup_commands import ringwise, running
from tests.cluster.command_tour import Tour
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until

from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.cli.jobs import document_at, document_in
from ringwise.core.cluster.formats import FORMAT


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES)
def test_every_command_of_a_release_works(release, tmp_path):
    with tarfile.open(release_fixtures.DIRECTORY / f"{release}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # from Python 3.11.4 on
        archive.extractall(tmp_path / "stored")
    tour = Tour(tmp_path, [*check_out(release, tmp_path / "source"), RINGWISE])
    tour.all(backup=tmp_path / "stored" / "backups")

    made = [path for path in tmp_path.iterdir() if path.name in ("saved", "fetched", "streamed.tar")]
    for backup in made:
        ringwise("check", backup)
    if "backup" in tour.commands:
        (tmp_path / "new").mkdir()
        with running(tmp_path / "new", 1) as cluster:
            ringwise("restore", min(made), "--port", cluster.port)
            assert servers.ask(cluster.port, "GET", "kept") == "apples"


def test_the_members_pause_their_steps_for_a_command_that_does_not(cluster):
    nodes = [NodeClient("127.0.0.1", cluster.port + number, Credentials()) for number in range(3)]
    name = "20260101-000000.000"

    def step():
        script = "redis.call('incr', KEYS[1]) return redis.call('incr', KEYS[2])"
        return nodes[0].call("EVAL", script, "2", "{g}a", "{g}b", timeout_s=PATIENCE_S)

    def is_running(node, job):
        return node.json("RW.JOB", job, timeout_s=PATIENCE_S)["running"]

    assert step() == 1
    until(lambda: len({document_at(node).epoch for node in nodes}) == 1, "all to have the same topology")
    document = document_in(nodes[0].call("RW.BACKUP", "TOPOLOGY"))
    assert (document.format, document_at(nodes[0]).format) == (10, FORMAT)
    for node in nodes:
        node.call("RW.BACKUP", "HOLD", name, str(document.epoch), timeout_s=PATIENCE_S)
    jobs = {node: node.json("RW.BACKUP", "STAGE", name) for node in nodes[:2]}
    with ThreadPoolExecutor() as pool:
        steps = []

        def a_step_waits():
            steps.append(pool.submit(step))
            return bool(wait(steps, timeout=1).not_done)

        until(a_step_waits, "the steps to pause")
        assert all(map(is_running, jobs, jobs.values())), "n3 has not paused yet"
        jobs[nodes[2]] = nodes[2].json("RW.BACKUP", "STAGE", name)
        assert steps[-1].result() == 1 + len(steps)
    until(lambda: not any(map(is_running, jobs, jobs.values())), "the snapshots")
