"""Copies of data directories harm nobody, and no honest start is taken for one (T9, docs/operate/recovery.md)."""

import json
import re
import shlex
import shutil
import signal
import sys
from pathlib import Path

import pytest
import redis
from tests.cluster.backup_commands import ringwise
from tests.cluster.conftest import until
from tests.cluster.images import (
    PASSWORD,
    cluster_of,
    copy,
    machines_in,
    until_healthy,
    until_linked,
    until_outdated,
)

pytestmark = pytest.mark.long

MANUAL = (Path(__file__).parents[3] / "docs/operate/recovery.md").read_text()
SESSIONS = [f"session:{number}" for number in range(500)]
ALARMS = "outdated", "second process", "two copies of the cluster"


@pytest.fixture
def machine(tmp_path):
    yield from machines_in(tmp_path)


def restart(*nodes, how=signal.SIGKILL):
    for node in nodes:
        node.end(how)
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_for(" ready ", node.processes)


def addresses(node):
    return node.ask("INFO", "ringwise")["epoch"], sorted(
        line.split()[1] for line in node.ask("CLUSTER", "NODES").splitlines()
    )


def commands_under(heading):
    block = MANUAL.partition(f"## {heading}\n")[2].split("```")[1]
    return [shlex.split(line)[1:] for line in block.strip().splitlines()]


# -- copies


@pytest.mark.parametrize(("has_password", "processes"), [(True, 2), (False, 1)])
def test_a_clone_and_the_copies_of_a_whole_cluster_do_not_start(machine, tmp_path, has_password, processes):
    (tmp_path / "password").write_text(PASSWORD)
    options = ("--password-file", tmp_path / "password") if has_password else ()
    production = cluster_of(machine, *options, processes=processes)
    production[0].ask("RW.AT", "all", "SET", "kept", "value")
    copies = [machine(f"copy{number}", *options) for number in range(3)]
    copies[2].processes = processes
    for node in production:  # So the copies are of one moment, and lack nothing.
        assert node.end() == 0
    for node, each in zip(production, copies, strict=True):
        each.put_back(node.data)
    restart(*production)
    until_linked(production)
    before = addresses(production[0])

    for each in copies:
        each.launch(*(word for other in copies for word in ("--join", other.seed)))
    for each in copies:
        told = each.expect_refusal("which is running")
        assert "'ringwise backup' and 'ringwise restore'" in told
    copies[2].launch("--join", production[0].seed)
    assert "on an empty directory, with --join" in copies[2].expect_refusal("a copy of the directory of n")

    assert "stop that process" in production[0].attention("a second process of")
    assert all("a second process" in line for line in production[0].status()["attention"])
    assert addresses(production[0]) == before and production[0].ask("RW.AT", "all", "GET", "kept") == "value"
    assert not [node.name for node in production if "member_left" in node.log.read_text()]
    if not has_password:
        shutil.rmtree(copies[2].data)
        copies[2].start("--join", production[0].seed)
        until(lambda: len(production[0].status()["members"]) == 4, "the fourth member")


def copies_of(machine, nodes, *options):
    """Stops the nodes, and returns machines with snapshots of their disks, which lack nothing."""
    copies = [machine(f"copy-{node.name}", *options) for node in nodes]
    for node in nodes:
        assert node.end() == 0
    for node, each in zip(nodes, copies, strict=True):
        each.processes = node.processes
        each.put_back(node.data)
    return copies


def joining(*nodes):
    return [word for node in nodes for word in ("--join", node.seed)]


def expect_flush_to_fail(node, password=None):
    with redis.Redis(port=node.port, password=password) as client, pytest.raises(redis.ResponseError, match="--join"):
        client.flushall()


@pytest.mark.parametrize(("has_password", "processes"), [(False, 1), (True, 2)])
def test_the_staging_copy_of_a_member_that_is_down_stays_out(machine, tmp_path, has_password, processes):
    (tmp_path / "password").write_text(PASSWORD)
    options = ("--password-file", tmp_path / "password") if has_password else ()
    production = n1, n2, n3 = cluster_of(machine, *options, processes=processes)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    before = addresses(n1)
    staging = copies_of(machine, production, *options)
    restart(n1, n2)
    until(lambda: n1.ask("INFO", "ringwise")["members_up"] == 2, "n1 has its link")

    for each in staging:
        each.launch(*joining(*staging))
    until(lambda: re.search(" ready | waiting ", staging[2].log.read_text()), "the copy of n3 has decided")
    assert " ready " not in staging[2].log.read_text()
    staging[2].wait_for("has a link to that cluster", processes)
    if processes == 1:  # Otherwise its shared port is closed.
        expect_flush_to_fail(staging[2])
    assert "link_up peer=n3" not in n1.log.read_text() + n2.log.read_text()

    n3.start()
    staging[2].expect_refusal("which is running")
    until_linked(production)
    assert addresses(n1) == before and n3.ask("RW.AT", "all", "GET", "key") == "value"


def test_copies_of_a_majority_stay_apart_from_the_one_member_that_runs(machine):
    production = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    staging = copies_of(machine, [n2, n3])
    for each in staging:
        each.launch(*joining(*staging))
    for each in staging:
        each.wait_for("has a link to that cluster")
        expect_flush_to_fail(each)
    restart(n2, n3)
    until_linked(production)
    assert n1.ask("RW.AT", "all", "GET", "key") == "value"


def test_a_staging_copy_stays_out_of_a_cluster_that_starts_after_it(machine):
    production = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    *_, staged = copies_of(machine, production)
    staged.start(*joining(staged))
    restart(n1, n2)
    staged.wait_for("no seed of --join has a link", 2)
    assert "link_up" not in staged.log.read_text()
    staged.end()
    n3.start()
    expect_no_alarm(production)


def state_of(directory):
    return {each: (each.stat().st_mode, each.stat().st_mtime_ns) for each in (directory, *directory.rglob("*"))}


@pytest.mark.parametrize("processes", [1, 2])
def test_a_copy_without_seeds_does_not_start_and_stays_as_it_is(machine, processes):
    nodes = n1, _, n3 = cluster_of(machine, processes=processes)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    (look,) = copies_of(machine, [n3])
    look.data.chmod(0o755)
    before = state_of(look.data)
    told = look.refusal()
    assert f"n3 at {n3.seed}" in told and f"--join {n1.seed}" in told and "'ringwise backup'" in told
    assert state_of(look.data) == before
    n3.options = ["--membership", "local"]  # At its own address, a member needs no seeds.
    n3.start()
    expect_no_alarm(nodes)


@pytest.mark.parametrize("processes", [1, 2])
def test_a_directory_with_its_whole_cluster_moves_without_seeds(machine, processes):
    node = machine("old")
    node.processes = processes
    node.start()
    node.ask("SET", "key", "value")
    (moved,) = copies_of(machine, [node])
    moved.start()
    until_linked([moved])
    assert moved.ask("GET", "key") == "value"


def test_a_copy_with_seeds_warns_and_the_original_says_where_it_ran(machine):
    n1, n2, n3 = cluster_of(machine)
    (look,) = copies_of(machine, [n3])
    look.start(*joining(n1))
    assert f"takes the place of n3, which ran at {n3.seed}" in look.log.read_text()
    look.wait_for("address_decided")
    until_outdated(n3.data, n1, n2)
    n3.launch()
    assert f"the place of n3, at {look.seed}" in n3.expect_refusal("which is running")
    look.end()
    n3.launch()
    assert f"the place of n3, at {look.seed}" in n3.expect_refusal("is an outdated copy")


def test_a_node_that_is_put_back_brings_no_deleted_key_back_and_is_refilled(machine):
    nodes = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "MSET", "kept", "value", *(word for key in SESSIONS for word in (key, "user")))
    image = n3.take_image()
    until_linked(nodes)
    n1.ask("DEL", *SESSIONS)
    until(lambda: sum(node.ask("INFO", "ringwise")["reaped"] for node in nodes) >= len(SESSIONS), "the collection")
    n3.put_back(image)
    n1.end(signal.SIGKILL)
    restart(n2)  # One member is enough, and it has only its disk to go by.

    n3.launch()
    told = n3.expect_refusal("is an outdated copy: n2 has seen a later state of n3")
    assert "clean=True" in n3.log.read_text() and "ringwise replace n3" in told
    assert "start n1, n3 on their newest directories" in n2.attention("an outdated copy of the directory of n3")
    n1.start()
    until(lambda: n1.ask("INFO", "ringwise")["members_up"] == 2, "n1 has its link")
    assert "ringwise replace n3" in n1.attention("an outdated copy of the directory of n3")
    ringwise("replace", "n3", "--port", n1.port)
    shutil.rmtree(n3.data)
    n3.start()
    until_healthy(nodes)
    assert n3.ask("RW.AT", "all", "MGET", "kept", *SESSIONS) == ["value"] + [None] * len(SESSIONS)


def test_a_machine_with_processes_is_neither_cloned_nor_put_back_in_an_idle_cluster(machine):
    nodes = n1, n2, n3 = cluster_of(machine, processes=2)
    image = n3.take_image()
    until_outdated(image, n1, n2)
    until_linked(nodes)
    clone = machine("clone", "--join", n1.seed)
    clone.processes, before = 2, addresses(n1)
    clone.put_back(image)
    clone.launch()
    clone.expect_refusal("which is running")
    assert addresses(n1) == before

    n3.put_back(image)
    n3.launch()
    assert f"--snapshot --data-dir {n3.data}'" in n3.expect_refusal("is an outdated copy")
    assert len(json.loads(ringwise("recover", "--snapshot", "--data-dir", n3.data, "--yes", "--json"))["members"]) == 2
    n3.launch()
    n3.expect_refusal("is an outdated copy")  # The step is of no use for only some members.


def test_all_nodes_go_back_to_snapshots_of_different_moments(machine):
    nodes = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "before", "all snapshots")
    images = [n1.take_image()]
    until_outdated(images[0], n2, n3)
    n2.ask("RW.AT", "quorum", "SET", "between", "them")
    images += [n2.take_image(), n3.take_image()]
    n1.ask("SET", "after", "them")
    assert "stop all members first" in ringwise("recover", "--snapshot", "--data-dir", n1.data, "--yes", code=1)
    for node, image in zip(nodes, images, strict=True):
        node.put_back(image)
    n2.start()
    n1.launch()
    assert "ringwise recover --snapshot" in n1.expect_refusal("is an outdated copy")
    n2.end()

    (command,) = commands_under("Put all nodes back")
    for node in nodes:
        assert "may be lost" in ringwise(*(node.data if word == "/srv/ringwise" else word for word in command), "--yes")
    restart(*nodes)
    until_healthy(nodes)
    assert all("clean=False" in node.log.read_text() for node in nodes)
    assert n1.ask("RW.AT", "all", "MGET", "before", "between", "after") == ["all snapshots", "them", None]


def test_nodes_that_went_back_together_stay_apart_until_one_side_is_given_up(machine):
    nodes = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "old")
    for node in (n2, n3):
        assert node.end() == 0
    images = [copy(node.data, node.data.with_suffix(".image")) for node in (n2, n3)]
    restart(n2, n3)
    for image in images:
        until_outdated(image, n1)
    until_linked(nodes)
    n1.ask("RW.AT", "all", "SET", "key", "new")
    n1.end()
    for node, image in zip((n2, n3), images, strict=True):
        node.put_back(image)
    restart(n2, n3)
    until_outdated(images[0], n3)
    until_outdated(images[1], n2)

    n1.start()
    assert "stop the side" in n2.attention("two copies of the cluster") and n1.attention("an outdated copy")
    assert (n1.ask("RW.AT", "one", "GET", "key"), n2.ask("GET", "key")) == ("new", "old")
    assert [node.ended() for node in nodes] == [None] * 3
    n1.end()  # Its side is the one to be dropped.
    until(lambda: n2.ask("INFO", "ringwise")["members_up"] == 2, "n2 has its link")
    ringwise("replace", "n1", "--port", n2.port)
    shutil.rmtree(n1.data)
    n1.start("--join", n2.seed)
    until_healthy(nodes)
    assert n1.ask("RW.AT", "all", "GET", "key") == "old"


def test_the_recipe_gives_a_staging_cluster_that_has_nothing_to_do_with_production(machine, tmp_path):
    production, staging = cluster_of(machine), cluster_of(machine, prefix="staging")
    production[0].ask("MSET", "key", "value", "id", 7)
    ports = {"production-1": production[0].port, "staging-1": staging[0].port}
    for command in commands_under("Make a staging copy"):
        line = re.sub(r"--host (\S+)", lambda found: f"--port {ports[found[1]]}", shlex.join(command))
        ringwise(*shlex.split(line.replace("/tmp/", f"{tmp_path}/")))
    assert staging[1].ask("GET", "key") == "value" and staging[1].ask("INCR", "id") > 7
    staging[1].ask("FLUSHALL")
    assert production[1].ask("RW.AT", "all", "MGET", "key", "id") == ["value", "7"]
    until_healthy(production)


# -- no false alarm


def expect_no_alarm_in_log(node):
    log = node.log.read_text()
    assert not [word for word in ALARMS if word in log], log


def expect_no_alarm(nodes):
    until_linked(nodes)
    for node in nodes:
        expect_no_alarm_in_log(node)
    assert nodes[0].ask("RW.AT", "all", "GET", "key") == "value"


# The node reads the Hellos of so many links late, as on a busy machine. It makes disk marks so often that they overtake late
# Hellos.
LATE_HELLOS = """
import itertools, sys
from ringwise.cli import main
from ringwise.core.peers import disk_marks
from ringwise.runtime.peer_link import PeerLink

def receive(link, data, receive=PeerLink.data_received, numbers=itertools.count()):
    if link.hello is None and not link.is_incoming and next(numbers) < {late}:
        link._transport.pause_reading()
        link._peers.loop.call_later(0.3, resume, link, data, receive)
    else:
        receive(link, data)

def resume(link, data, receive):
    if link._transport is not None:
        link._transport.resume_reading()
        receive(link, data)

disk_marks.INTERVAL_MS = 100.0
PeerLink.data_received = receive
del sys.argv[1]
main()
"""


def test_no_alarm_when_marks_overtake_hellos(machine):
    nodes = cluster_of(machine)
    nodes[0].ask("RW.AT", "all", "SET", "key", "value")
    for node in nodes:
        node.end()
    for node, late in zip(nodes, (4, 0, 0), strict=True):
        node.launch(prefix=[sys.executable, "-c", LATE_HELLOS.format(late=late)])
    for node in nodes:
        node.wait_for(" ready ")
    expect_no_alarm(nodes)


def test_no_alarm_after_kills_in_each_sync_mode_and_a_crash_loop_in_the_absence_of_a_member(machine):
    nodes = n1, n2, n3 = cluster_of(machine)
    for node, mode in zip(nodes, ("off", "periodic", "batch"), strict=True):
        node.options += ["--sync", mode]
    n1.ask("RW.AT", "all", "SET", "key", "value")
    for _ in range(2):
        restart(*nodes)
        expect_no_alarm(nodes)
    n3.end(signal.SIGKILL)
    for _ in range(3):
        for node in (n1, n2):
            expect_no_alarm_in_log(node)  # A start begins a new log.
            restart(node)
    n3.start()
    expect_no_alarm(nodes)


def test_a_machine_with_processes_moves(machine):
    n1, n2, n3 = cluster_of(machine, processes=2)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    (moved,) = copies_of(machine, [n3])
    moved.start(*re.search(r"as in (--join) (\S+);", moved.refusal()).groups())
    expect_no_alarm([n1, n2, moved])


def test_the_only_seed_gets_a_new_address_and_the_others_find_it_there(machine):
    n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    (moved,) = copies_of(machine, [n1])
    moved.launch(*joining(moved))
    moved.wait_for("has a link to that cluster")
    n2.end()
    n2.start(*joining(moved))
    expect_no_alarm([moved, n2, n3])


def test_a_whole_cluster_moves_one_node_after_the_other(machine):
    old = cluster_of(machine)
    old[0].ask("RW.AT", "all", "SET", "key", "value")
    new = [machine(f"new-{node.name}") for node in old]
    for node, moved in zip(old, new, strict=True):
        assert node.end() == 0
        copy(node.data, moved.data)
        moved.launch(*joining(*new))
        moved.wait_for(" ready " if node is old[-1] else "has a link to that cluster")
    expect_no_alarm(new)


def test_all_members_swap_their_addresses(machine):
    nodes = n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    for node in nodes:
        assert node.end() == 0
    n1.port, n2.port, n3.port = n2.port, n3.port, n1.port
    for node in nodes:
        node.options = ["--membership", "local", *joining(n1)]
    restart(*nodes)
    expect_no_alarm(nodes)


def test_no_alarm_after_swapped_addresses_and_a_move_from_a_machine_that_hangs(machine):
    n1, n2, n3 = cluster_of(machine)
    n1.ask("RW.AT", "all", "SET", "key", "value")
    n2.end()
    n3.end()
    n2.port, n3.port = n3.port, n2.port
    restart(n2, n3)
    expect_no_alarm([n1, n2, n3])

    moved = machine("moved", "--join", n1.seed)
    n3.send_signal(signal.SIGSTOP)  # Its links stand, as after a power cut.
    try:
        copy(n3.data, moved.data)
        moved.start()
        until(lambda: moved.ask("INFO", "ringwise")["members_up"] == 3, "it has its links")
    finally:
        n3.end(signal.SIGKILL)
    expect_no_alarm([n1, n2, moved])
