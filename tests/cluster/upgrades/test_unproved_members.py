"""Members of 0.9.0 prove no password inside TLS, and may have restricted the default user without one (P1, T6)."""

from contextlib import ExitStack

import pytest
from checks.upgrades.releases import RELEASES, check_out, has_history
from tests.cluster.conftest import until
from tests.cluster.secured import Machine, pair
from tests.cluster.served import attention_in

from ringwise.core.cluster.formats import Format
from ringwise.runtime.passwords import HASHER

pytestmark = [pytest.mark.long, pytest.mark.skipif(not has_history(), reason="this clone lacks the earlier releases")]

RELEASE = RELEASES[-1]


@pytest.fixture(scope="module")
def old():
    return check_out(RELEASE)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def test_an_upgrade_ends_when_all_members_have_one_line_in_common(stack, tmp_path, old):
    first, second = HASHER.hash("ours"), HASHER.hash("ours")
    n1, n2 = nodes = pair(stack, tmp_path, (first, second), old, login="ours")
    n1.restart(first)
    for node in nodes:
        node.reaches_all("ours")
    until(lambda: not n1.status("ours")["attention"], "the upgrade to go on")

    n2.restart(second)
    for node in nodes:
        node.reaches_all("ours")
    told = attention_in(lambda: n1.status("ours"), "common to this node and n2")
    assert "the upgrade cannot end" in told and "SIGHUP" in told
    assert n1.format("ours") < Format.PROVED_PASSWORDS

    before = [node.lost_links() for node in nodes]
    n2.reload(first)
    until(lambda: all(node.format("ours") >= Format.PROVED_PASSWORDS for node in nodes), "the upgrade to end")
    until(lambda: not n1.status("ours")["attention"], "nothing to need attention")
    assert [node.lost_links() for node in nodes] == before

    n2.end()
    n2.launch(*n2.files(second))
    n1.wait_for("no line in common")
    assert Machine(stack, tmp_path, "stranger", "--join", n1.seed).is_refused("want credentials?", "theirs", old)


def test_during_an_upgrade_only_a_node_that_proves_the_password_joins(stack, tmp_path, old):
    n1, n2 = pair(stack, tmp_path, ("ours", "ours"), old, login="ours")
    n1.restart("ours")
    n3 = Machine(stack, tmp_path, "n3", "--join", f"{n2.seed},{n1.seed}")
    assert n3.is_refused("no line in common", "theirs")
    stranger = Machine(stack, tmp_path, "stranger", "--join", n1.seed)
    assert stranger.is_refused("it wants proof of a password")
    assert stranger.is_refused("link_down", "theirs", old)
    n3.restart("ours")
    until(lambda: n3.call("INFO", "ringwise", password="ours")["members_up"] == 3, "n3 to have links to both")
    assert sorted(each["name"] for each in n1.status("ours")["members"]) == ["n1", "n2", "n3"]


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "TLS"])
def test_a_restricted_default_user_without_a_password_file_keeps_clients_and_admits_no_node(stack, tmp_path, old, tls):
    n1, n2 = nodes = pair(stack, tmp_path, prefix=old, tls=tls)
    n1.call("ACL", "SETUSER", "default", ">secret")
    for node in nodes:
        node.restart()
        node.reaches_all("secret")
    told = attention_in(lambda: n1.status("secret"), "the peer port is open")
    assert ("one by one" if tls else "stop all nodes") in told
    stranger = Machine(stack, tmp_path, "stranger", "--join", n1.seed, tls=tls)
    assert stranger.is_refused("it wants proof of a password")

    if not tls:
        n2.end()
    for node in nodes:
        node.restart("ours")
        if tls:
            node.reaches_all("secret")
    until(lambda: n1.format("secret") >= Format.PROVED_PASSWORDS, "the upgrade to end")
    until(lambda: not n1.status("secret")["attention"], "nothing to need attention")


def test_the_processes_of_a_machine_prove_the_password_too(stack, tmp_path, old):
    first, second = HASHER.hash("ours"), HASHER.hash("ours")
    shared = Machine(stack, tmp_path, "shared", "--replicas", "2", "--expect", "3", processes=2)
    single = Machine(stack, tmp_path, "single", "--join", shared.seed)
    for prefix in (old, ()):
        shared.restart(first, prefix=prefix)
        shared.wait_for(" ready ", 2)
        single.restart(second, prefix=prefix)
        single.reaches_all("ours")
    assert "the upgrade cannot end" in attention_in(lambda: single.status("ours"), "common to this node and single")
    shared.reload(f"{first} {second}")
    until(lambda: single.format("ours") >= Format.PROVED_PASSWORDS, "the upgrade to end")
    staging = Machine(stack, tmp_path, "staging", "--join", shared.seed, processes=2)
    assert staging.is_refused("no line in common", "theirs")
