"""With healing on, real nodes come back without an operator, and copies for staging stay out (T10, docs/operate/recovery.md)."""

import os
import re
import shutil
import signal
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import PATIENCE_S, until
from tests.cluster.images import cluster_of, machines_in, until_healthy, until_linked, until_outdated

pytestmark = pytest.mark.long

LINKS = 10_000


@pytest.fixture
def machine(tmp_path):
    yield from machines_in(tmp_path)


def probe(node, path):
    """Returns the status of the answer, or None while the port is closed."""
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", node.port + 1000, timeout=PATIENCE_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status
    return None


def steps(nodes):
    lines = (line for node in nodes for line in node.log.read_text().splitlines())
    return {line.partition("command=")[2].partition(" reason=")[0] for line in lines if " audit by=healing" in line}


def test_an_empty_disk_an_old_one_and_a_member_that_was_given_up_are_refilled(machine):
    nodes = n1, _, n3 = cluster_of(machine, "--heal-after", "1d")
    n1.ask("RW.AT", "all", "MSET", "kept", "value", "deleted", "value")
    image = n3.take_image()
    until_outdated(image, *nodes[:2])
    n1.ask("DEL", "deleted")

    n3.put_back(image)
    n3.start()
    until_healthy(nodes)
    assert steps(nodes) == {"'set aside'", "'replace n3'"}
    (old,) = n3.data.glob("set-aside-*")
    assert {each.name for each in image.iterdir()} - {"lock"} <= {each.name for each in old.iterdir()}
    assert any(f"{n3.data}/set-aside-*" in note for note in n1.status()["notes"])
    shutil.rmtree(old)
    until(lambda: not n1.status()["notes"], "the note on the old data ends")

    n3.put_back(image)  # This is now the directory of a member that was replaced.
    n3.start()
    until_healthy(nodes)
    n3.end(signal.SIGKILL)
    shutil.rmtree(n3.data)
    assert "--join, and healing refills it" in n1.attention("healing does nothing about n3")
    n3.start()
    until_healthy(nodes)

    n4 = machine("n4", "--name", "n4", "--join", n1.seed)
    n4.start()
    until_healthy([*nodes, n4])
    n4.send_signal(signal.SIGSTOP)
    try:
        assert "within 24 hours" in n1.attention("healing gives up n4")
        assert "after 1s" in ringwise("heal", "1s", "--port", n1.port)
        until(lambda: len(n1.status()["members"]) == 3, "n4 is given up")
        ringwise("heal", "1d", "--port", n1.port)
    finally:
        n4.send_signal(signal.SIGCONT)
    until_healthy([*nodes, n4])
    assert {"'remove n4'"} <= steps(nodes) and steps([n4]) == {"'set aside'"}
    for node in (n3, n4):
        assert node.ask("RW.AT", "all", "MGET", "kept", "deleted") == ["value", None]


def test_a_rollout_waits_for_a_refill_and_a_second_loss_gets_one_command(machine):
    nodes = n1, n2, n3 = cluster_of(machine, "--heal-after", "1d")
    keys = [f"key:{number}" for number in range(3_000)]
    n1.ask("RW.AT", "all", "MSET", *(word for key in keys for word in (key, "value")))
    ringwise("pace", "1", "--port", n1.port)
    for node in (n3, n2):
        node.end(signal.SIGKILL)
        shutil.rmtree(node.data)
        node.launch()
        if node is n3:
            until(lambda: probe(n3, "/quorum") == 200, "n3 has taken its place")
            assert (probe(n3, "/ready/rollout"), probe(n1, "/ready/rollout")) == (503, 200)

    n1.attention("healing does nothing about n2")
    screen = ringwise("status", "--port", n1.port, code=3)
    assert re.findall(r"ringwise (replace|remove|recover)", screen) == ["recover"], screen
    ringwise("pace", "0", "--port", n1.port)
    assert "goes on with n1, n3" in ringwise("recover", "--yes", "--port", n1.port)
    until_healthy(nodes)
    until(lambda: all(probe(node, "/ready/rollout") == 200 for node in nodes), "a rollout may go on")
    assert n2.ask("RW.AT", "all", "MGET", *keys) == ["value"] * len(keys)


def test_old_data_that_leave_no_room_for_a_refill_are_deleted(machine):
    nodes = n1, _, n3 = cluster_of(machine, "--heal-after", "1d")
    n1.ask("RW.AT", "all", "SET", "kept", "value")
    n3.end(signal.SIGKILL)
    shutil.rmtree(n3.data)
    old = n3.data / "set-aside-earlier"
    old.mkdir(parents=True)
    # Each link counts in full, so the folder seems larger than the free space.
    chunk = shutil.disk_usage(old).free // LINKS * 2
    with (old / "0").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, chunk)
    for number in range(1, LINKS):
        os.link(old / "0", old / str(number))
    n3.launch()
    n1.attention("no room for a refill")
    until(lambda: n1.status()["next_step"]["action"] == "delete", "status names the old data")
    shutil.rmtree(old)
    until_healthy(nodes)


def test_a_staging_copy_stays_out_even_if_its_original_is_down(machine):
    production = n1, n2, n3 = cluster_of(machine, "--heal-after", "1d")
    n1.ask("RW.AT", "all", "SET", "kept", "value")
    copies = [machine(f"copy{number}", "--heal-after", "off") for number in range(3)]
    for node, each in zip(production, copies, strict=True):
        each.put_back(node.take_image())
    until_outdated(copies[2].data, n1, n2)
    until_linked(production)
    n3.end(signal.SIGKILL)
    before = n1.ask("INFO", "ringwise")["epoch"]

    for each in copies:
        each.launch(*(word for other in copies for word in ("--join", other.seed)))
    for each in copies[:2]:
        each.expect_refusal("which is running")
    copies[2].wait_for("no seed has admitted this node")
    copies[2].end()
    copies[2].launch("--join", n1.seed)
    n1.attention("healing lets an empty node take the place of n3 within 24 hours")
    copies[2].end()
    copies[2].launch("--join", copies[2].seed)
    copies[2].wait_for("founds no cluster")
    copies[2].end()
    copies[2].launch()
    assert copies[2].process.popen.wait(PATIENCE_S) == 1 and "start this node with --join" in copies[2].log.read_text()

    n3.start()
    until_linked(production)
    assert n1.ask("INFO", "ringwise")["epoch"] == before and n3.ask("RW.AT", "all", "GET", "kept") == "value"


def test_processes_that_have_set_their_data_aside_found_no_cluster(machine):
    node = machine("m1", "--processes", "2")
    (node.data / "p2" / "set-aside-earlier").mkdir(parents=True)
    node.launch()
    assert node.process.popen.wait(PATIENCE_S) == 1 and "start it with --join" in node.log.read_text()
