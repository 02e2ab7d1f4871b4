"""With healing on, real nodes come back without an operator, and copies for staging stay out (T10, docs/operate/healing.md)."""

import shutil
import signal

import pytest
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import PATIENCE_S, until
from tests.cluster.images import cluster_of, machines_in, until_healthy, until_linked, until_outdated

pytestmark = pytest.mark.long


@pytest.fixture
def machine(tmp_path):
    yield from machines_in(tmp_path)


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

    n3.put_back(image)  # This is now the directory of a member that was replaced.
    n3.start()
    until_healthy(nodes)
    n3.end(signal.SIGKILL)
    shutil.rmtree(n3.data)
    assert "add a machine with --join" in n1.attention("healing does nothing about n3")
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
