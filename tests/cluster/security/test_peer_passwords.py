"""What keeps clients out keeps other nodes out, too, even if they have a certificate of the same authority (P1, P5)."""

from contextlib import ExitStack

import pytest
import redis
from tests.cluster.backup_commands import ringwise
from tests.cluster.secured import Machine, pair
from tests.cluster.served import attention_in

pytestmark = pytest.mark.long


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def test_a_certificate_without_the_password_joins_nothing(stack, tmp_path):
    production = Machine(stack, tmp_path, "production", "--replicas", "1")
    staging = Machine(stack, tmp_path, "staging", "--join", production.seed)
    production.restart("ours")
    assert staging.is_refused("no line in common", "theirs")
    production.restart("ours")
    assert staging.is_refused("does it want credentials?")
    assert "without the cluster's credentials" in str(production.status("ours")["attention"])
    assert "link_up" not in production.log.read_text()
    staging.restart("theirs ours")
    assert len(production.status("ours")["members"]) == 2


def test_an_empty_node_that_a_member_dials_does_not_get_its_place(stack, tmp_path):
    n1, n2 = pair(stack, tmp_path, ("ours", "ours"), login="ours")
    n2.end()
    staging = Machine(stack, tmp_path, "staging", "--join", "127.0.0.1:1")
    staging.port = n2.port
    staging.launch(*staging.files("theirs"))
    n1.wait_for("no line in common")
    assert "link_up" not in staging.log.read_text()


def test_a_lock_out_is_mended_and_passwords_change_node_by_node(stack, tmp_path):
    n1, n2 = nodes = pair(stack, tmp_path, ("old", "old"), login="old")
    n1.call("ACL", "SETUSER", "default", "off", password="old")
    n1.restart("old", admin="root")
    n1.reaches_all("root")
    assert n1.call("ACL", "SETUSER", "default", "on", password="root")
    n2.restart("old", admin="root")
    for node in nodes:
        node.reaches_all("old")

    before = [node.lost_links() for node in nodes]
    for password, admin in (("old new", "root chief"), ("new", "chief")):
        for node in nodes:
            node.reload(password, admin)
    for node in nodes:
        node.reaches_all("new")
    assert [node.lost_links() for node in nodes] == before

    n1.reload("newer", "boss")
    n1.wait_for("link_down", before[0] + 1)
    assert "no line in common" in attention_in(lambda: n1.status("boss"), "without the cluster's credentials")


def test_the_first_admin_password_is_added_node_by_node(stack, tmp_path):
    n1, n2 = pair(stack, tmp_path)
    n1.restart(admin="root")
    n1.reaches_all()
    assert "common to this node and n2" in str(n1.status()["notes"])
    with pytest.raises(redis.ResponseError, match="first start all nodes"):
        n1.call("ACL", "SETUSER", "default", ">secret", password="root")
    assert Machine(stack, tmp_path, "stranger", "--join", n1.seed).is_refused("it wants proof of a password")
    n2.restart(admin="root")
    n1.reaches_all()
    assert n1.call("ACL", "SETUSER", "default", ">secret", password="root")
    n2.reaches_all("secret")


@pytest.mark.parametrize("tls", [False, True], ids=["plain", "TLS"])
def test_the_default_user_is_restricted_only_where_nodes_need_a_password(stack, tmp_path, tls):
    node = Machine(stack, tmp_path, "n1", "--replicas", "1", tls=tls)
    node.restart()
    with pytest.raises(redis.ResponseError, match="first start all nodes with one --password-file"):
        node.call("ACL", "SETUSER", "default", ">secret")
    with pytest.raises(redis.ResponseError):
        node.call("CONFIG", "SET", "requirepass", "secret")
    node.restart("ours")
    assert node.call("ACL", "SETUSER", "default", ">secret", password="ours")
    assert node.call("SET", "k", "v", password="secret")


def test_a_restore_that_would_restrict_the_default_user_is_refused_before_it_begins(stack, tmp_path):
    source, target = (Machine(stack, tmp_path, name, "--replicas", "1", tls=False) for name in ("source", "target"))
    source.restart("ours")
    source.call("SET", "k", "v", password="ours")
    source.call("ACL", "SETUSER", "default", ">secret", password="ours")
    ringwise("backup", tmp_path / "vault", "--port", source.port, "--password", "ours")
    target.restart()
    assert "--password-file" in ringwise("restore", tmp_path / "vault", "--port", target.port, code=1)
    assert not target.status()["attention"]
    target.restart("ours")
    ringwise("restore", tmp_path / "vault", "--port", target.port, "--password", "ours")
    assert target.call("GET", "k", password="secret") == "v"
