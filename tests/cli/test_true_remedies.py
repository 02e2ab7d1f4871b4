"""`status`, `recover` and `export` name the real cause, and a remedy that fits it."""

import json
from urllib.parse import quote

import pytest
from msgspec import structs
from tests.cli.in_process import Site
from tests.core.outages import isolate

from ringwise.core.cluster.document_changes import first_document
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch, 3)


def states(told):
    """The rows of the table, by member."""
    return {line.split()[0]: line for line in told.stdout.splitlines()[2:5]}


def come_back_empty(site, number, name):
    dead = site.kill(number)
    new = site.start_empty(number, structs.replace(dead.member, name=name))
    site.listening |= dict.fromkeys(site.ports_of(dead), new)
    return new


# -- members


@pytest.mark.parametrize("name", ["n3", ""])
def test_a_member_that_is_back_with_an_empty_disk_is_to_be_replaced(site, name):
    assert site.ringwise("status").exit_code == 0
    come_back_empty(site, 2, name)
    told = site.ringwise("status")
    assert "ringwise replace n3" in told.stdout and "peer port" not in told.stdout
    assert states(told)["n3"].split()[1] == "empty" and "under-replicated" in told.stdout
    assert site.ringwise("replace", "n3").exit_code == 0
    assert "about to take its place" in site.ringwise("status").stdout


def test_two_empty_members_need_a_recovery(site):
    come_back_empty(site, 1, "n2")
    come_back_empty(site, 2, "n3")
    told = site.ringwise("status").stdout
    assert "ringwise recover" in told and "ringwise replace" not in told


def test_a_member_that_has_founded_its_own_cluster_is_to_be_replaced(site):
    new = come_back_empty(site, 2, "n3")
    new.topology.install(first_document(b"x" * 16, new.member))
    told = site.ringwise("status")
    assert "another cluster" in told.stdout and "stop what runs at the address of n3" in told.stdout
    assert states(told)["n3"].split()[1] == "down"
    site.close_ports(new)
    assert "ringwise replace n3" in site.ringwise("status").stdout


@pytest.mark.parametrize("leads_to_another", [False, True])
def test_members_that_only_the_operator_cannot_reach_are_not_down(site, leads_to_another):
    for node in site.nodes[1:]:
        site.close_ports(node)
        if leads_to_another:
            site.listening |= dict.fromkeys(site.ports_of(node), site.nodes[0])
    told = site.ringwise("status")
    assert list(states(told)) == ["n1", "n2", "n3"]
    assert "down" not in told.stdout and "replace" not in told.stdout and "recover" not in told.stdout
    assert (
        f"n2 serves in the cluster, but cannot be asked from here (127.0.0.1:{site.nodes[1].member.port}" in told.stdout
    )
    site.listening |= {port: node for node in site.nodes for port in site.ports_of(node)}
    assert site.ringwise("status").exit_code == 0


def test_the_node_that_was_asked_through_a_tunnel_is_up(site):
    site.close_ports(site.nodes[0])
    site.listening[1234] = site.nodes[0]
    told = site.ringwise("status", port=1234)
    assert told.exit_code == 0, told.output


def test_a_member_that_dies_while_it_is_asked_is_down(site):
    class Dying(dict):
        def __contains__(self, port):
            if port in site.ports_of(site.nodes[2]):
                isolate(site, site.nodes[2])
                return False
            return super().__contains__(port)

    site.listening = Dying(site.listening)
    assert "next step: start n3 on its own directory" in site.ringwise("status").stdout


def test_recover_asks_with_addresses(site):
    lost = [site.kill(2).member, site.kill(1).member]
    told = site.ringwise("recover", input="n\n")
    question = next(line for line in told.output.splitlines() if line.startswith("Give up"))
    for member in lost:
        assert f"{member.name} ({member.host}:{member.port}, peers {member.host}:{member.peer_port})" in question
    assert f"from now on: n1 (127.0.0.1:{site.nodes[0].member.port}," in told.output


# -- refusals


def refusals(site):
    return [line for line in site.ringwise("status").stdout.splitlines() if line.startswith("refused")]


def script(text, *keys):
    return " ".join(("EVAL", quote(text), str(len(keys)), *keys))


@pytest.mark.usefixtures("no_steps_across_groups")
def test_commands_across_keys_get_the_grouped_bucket_as_their_remedy(site):
    both = "return redis.call('incr', KEYS[1]) + redis.call('incr', KEYS[2])"
    lines = [f"EVALSHA {site.ask(f'SCRIPT LOAD {quote(both)}')} 2 a b", "WATCH a b", "WATCH a; MULTI; SET b 1; EXEC"]
    assert all(site.ask(line).startswith("-") for line in lines)
    (told,) = refusals(site)
    assert "not served" not in told and "EVALSHA 1, WATCH 1, EXEC 1" in told
    assert "'ringwise bucket set 1 --grouped'" in told and "URL with /1" in told
    assert site.ringwise("bucket", "set", "1", "--grouped").exit_code == 0
    assert [site.ask(f"SELECT 1; {line}") for line in lines] == [2, "OK", ["OK"]]


SMALL = NodeConfig(key_bytes_max=100, value_bytes_max=6_000, collection_bytes_max=12_000, script_ms_max=20)


@pytest.mark.parametrize(
    ("line", "reason", "text"),
    [
        (f"SET {'k' * 101} v", "key_size", "(--key-bytes-max): SET 1"),
        (f"SET k {'v' * 5_000}; APPEND k {'v' * 5_000}", "value_size", "(--value-bytes-max): APPEND 1"),
        (f"RPUSH k {' '.join(['v' * 5_000] * 3)}", "collection_size", "(--collection-bytes-max): RPUSH 1"),
        (f"KEYS {'x' * 5_000}", "size", "too large: KEYS 1"),
        (script("while true do end", "k"), "script_time", "(--script-ms-max): EVAL 1"),
        (script("return redis.call('swapdb', KEYS[1])", "k"), "command_in_script", "a script calls a command"),
    ],
    ids=lambda value: value[:16],
)
def test_refusals_at_a_limit_are_counted(monkeypatch, line, reason, text):
    site = Site(monkeypatch, 5, SMALL)
    outside = next(at for at, node in enumerate(site.nodes) if node.id not in node.topology.owners[slot_of(b"k")])
    assert site.ask(line, outside).startswith("-")
    (told,) = refusals(site)
    assert text in told
    assert list(json.loads(site.ringwise("status", "--json").stdout)["members"][outside]["refused_for"]) == [reason]
    site.ask("CONFIG RESETSTAT", outside)
    assert not refusals(site)


def test_mistakes_that_redis_refuses_too_are_not_listed(site):
    for line in ("BITFIELD k GET u64 0", "ZRANGE k - + BYLEX WITHSCORES", "GET", script("error('no')", "k")):
        assert site.ask(line).startswith("-")
    assert not refusals(site)


# -- export


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr("ringwise.admin.transfer.cluster.PATIENCE_S", 2.0)
    monkeypatch.setattr("ringwise.admin.transfer.cluster.PAUSE_S", 0.1)


def exported(told):
    lines = [json.loads(line) for line in told.stdout.splitlines()]
    return {(line["bucket"], line["key"]): line for line in lines if "key" in line}


@pytest.mark.usefixtures("impatient")
def test_a_lone_survivor_exports_its_linearizable_keys(site):
    assert site.ringwise("bucket", "set", "1", "--level", "linearizable").exit_code == 0
    assert site.ringwise("bucket", "set", "2", "--grouped").exit_code == 0
    members = " ".join(map(str, range(2_000)))
    for line in (
        "SET plain v",
        "SET lock mine NX",
        "SET gone v NX; DEL gone",
        f"RW.AT linearizable SADD many {members}",
    ):
        for bucket in "012":
            assert not str(site.ask(f"SELECT {bucket}; {line}")).startswith("-")
    whole = exported(site.ringwise("export"))
    assert len(whole) == 9
    site.kill(2)
    site.kill(1)
    told = site.ringwise("export", "--level", "one")
    assert told.exit_code == 0, told.output
    assert exported(told) == whole
    assert "trying again" not in told.stderr
    for bucket, count in (("0", 2), ("1", 3)):
        told = site.ringwise("export", "--level", "one", "--bucket", bucket)
        assert f"no majority could agree on {count} linearizable keys" in told.stderr


@pytest.mark.usefixtures("impatient")
def test_an_export_says_at_once_what_it_waits_for(site):
    site.ask("SET k v")
    site.kill(2)
    site.kill(1)
    told = site.ringwise("export")
    assert told.stderr.startswith("warning: bucket 0: NOQUORUM 1 of 2 needed owners answered; trying again for up to")
    assert "ringwise export --level one" in f"{told.stderr}{told.exception}"


@pytest.mark.usefixtures("impatient")
def test_an_import_at_level_one_is_not_advised_a_lower_level(site):
    site.ask("SET lock mine NX")
    site.kill(2)
    site.kill(1)
    told = site.ringwise("import", "-", "--level", "one", input='{"key": "lock", "value": "yours"}\n')
    text = f"{told.stderr}{told.exception}"
    assert told.exit_code == 1 and "needs a majority" in text and "lower" not in text
