"""What the live page says that clients can do is what they can do."""

import re

import pytest
from msgspec.structs import replace
from tests.core.cluster.hosts import on_hosts
from tests.core.nodes import Cluster
from tests.core.outages import isolate
from tests.server.fake import Connection, request

from ringwise.admin.availability import Availability
from ringwise.admin.cluster_status import ClusterStatus, MemberStatus
from ringwise.admin.overview import described, verdict
from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level


def is_served(cluster, *words):
    client = Connection(cluster.nodes[0])
    client.session.receive(request(*words))
    for _ in range(100):
        cluster.run()
        if client.output:
            assert not client.output.startswith(b"-") or client.output.startswith(b"-NOQUORUM")
            return not client.output.startswith(b"-")
        cluster.pass_time(100)
    raise AssertionError(words)


@pytest.mark.parametrize(
    ("count", "dead", "datacenters"),
    [(3, 2, ("",)), (5, 3, ("",))]
    + [
        pytest.param(*each, marks=pytest.mark.long)
        for each in [(5, 2, ("",)), (5, 4, ("",)), (8, 3, "ab"), (8, 5, "ab")]
    ],
)
def test_each_command_is_served_if_the_page_says_so(count, dead, datacenters):
    compare_page_with_commands(Cluster(count, datacenters=tuple(datacenters)), dead)


@pytest.mark.parametrize("dead", [4, 3])
def test_the_page_counts_each_machine_once(monkeypatch, dead):
    monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: on_hosts("aabbcc"))
    compare_page_with_commands(Cluster(), dead)


def compare_page_with_commands(cluster, dead):
    for node in cluster.nodes[-dead:]:
        isolate(cluster, node)
    me, up = cluster.nodes[0], {node.id for node in cluster.nodes[:-dead]}
    availability = Availability(me.topology.document, me.id, up, up)
    for level in ("one", "quorum", "strong", "all", "linearizable", "local_quorum", "each_quorum"):
        for kind, (name, *rest) in enumerate((["GET"], ["INCR"], ["SET", "v"])):
            for key in (f"{level}:{name}:{number}" for number in range(6)):
                slot = slot_of(key.encode())
                said = availability.shares(Level.parse(level.encode()), range(slot, slot + 1))[kind]
                assert is_served(cluster, "RW.AT", level, name, key, *rest) == said, key


def status_of(document, dead=0, **fields):
    members = [
        MemberStatus(each.id.hex(), "", "", 0, is_up, answers=is_up, name=each.name, **fields)
        for number, each in enumerate(document.members)
        for is_up in [number < len(document.members) - dead]
    ]
    return ClusterStatus("c", 1, True, 3, 0, 0, members, [])


def said(document, dead=0, config=None, **fields):
    return verdict(document, document.members[0], status_of(document, dead, **fields), config or NodeConfig())


def document_of(count, **options):
    return Cluster(count, **options).nodes[0].topology.document


def test_the_words():
    three, five = document_of(3), document_of(5)
    assert said(three) == ("good", "Clients can read and write all keys.", "That is at level quorum, the default.")
    assert said(three, 1)[:2] == said(three)[:2] and said(three, 1).details.endswith("at level all are refused.")
    assert said(three, 2)[:2] == ("bad", "Clients can read and write all keys, but only at level one.")
    assert said(three, 2, NodeConfig(default_level="one"))[:2] == said(three)[:2]
    assert said(five, 2)[:2] == said(three)[:2] and "Locks and level strong work for " in said(five, 2).details
    tone, text, details = said(five, 3)
    assert tone == "warn" and re.fullmatch(r"Clients can read and update \d\d% of the keys, and SET all keys\.", text)
    assert "Locks and level strong work for " in details
    assert said(three, suspected=True)[:2] == said(three, 2)[:2]  # they hang, and their links are still open
    assert said(three, conditions={"log_failed": "full"}).text == "Clients can read all keys, but not write."


def test_a_cluster_that_has_not_formed():
    document = document_of(2, formed=False)
    assert said(document).text == "Clients can read and write all keys."
    assert said(document, config=NodeConfig(members_expected=3)).text == "Clients cannot write yet."


def test_a_bucket_that_needs_more_is_named():
    document = document_of(3)
    document = replace(document, buckets=(*document.buckets, BucketRules(16, "orders", r="one", w="all")))
    tone, text, details = said(document, 1)
    assert (tone, text) == ("warn", "Clients can read and write all keys, except in some buckets.")
    assert details.endswith("In bucket orders, they can read all keys, but not write.")


def test_errors_that_libraries_expect_do_not_count():
    document = document_of(3)
    info = {"total_error_replies": "9", "errorstat_MOVED": "count=4", "errorstat_NOSCRIPT": "count=2"}
    status = status_of(document, refused_commands={"client|maint_notifications": 1, "xadd": 1})
    members = described(document, status, {each.id.hex(): info for each in document.members})["members"]
    assert [(each["errors"], each["keys"]) for each in members] == [(2, None)] * 3


def test_each_node_counts_the_keys_that_it_stores():
    cluster, keys = Cluster(5), [f"k{number}" for number in range(100)]
    assert all(is_served(cluster, "SET", key, "v") for key in keys)
    for node in cluster.nodes:
        cluster.run()
        assert node.keyspace.key_counts.stored == sum(
            node.id in node.topology.owners[slot_of(key.encode())] for key in keys
        )
