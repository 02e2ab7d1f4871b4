"""RW.DUMP, RW.DUMPCOPY and RW.EXPLAIN of large collections, through each of five nodes."""

from urllib.parse import quote

import pytest
from tests.server.racing import Grouped

from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import alarms, encoded
from ringwise.core.operations import lists
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.server.commands.keys import dump_pages

NAMES = [f"{number:01000}" for number in range(300)]


def pages(cluster, command, node):
    cursor = ">"
    while cursor:
        _, (_, members, _, _, _, cursor, _) = cluster.ask(f"{command} {{k}}a {quote(cursor, encoding='latin-1')}", node)
        yield members


@pytest.fixture(params=["", "LEVEL linearizable"])
def cluster(request, monkeypatch):
    monkeypatch.setattr(dump_pages, "BYTES_MAX", 100_000)
    cluster = Grouped("tagged", rules=request.param)
    assert cluster.ask("RPUSH {k}a " + " ".join(NAMES[:-1])) == 299
    assert cluster.ask("RPUSH {k}a " + NAMES[-1]) == 300
    cluster.run()
    monkeypatch.setattr(IndexedCollection, "encoded", lambda *_: pytest.fail("a collection is sent whole"))
    monkeypatch.setattr(IndexedCollection, "state", lambda *_: pytest.fail("a collection is read whole"))
    return cluster


@pytest.mark.parametrize("command", ["RW.DUMP", "RW.AT one RW.DUMPCOPY"])
def test_pages_are_bounded_in_bytes(cluster, command):
    for node in cluster.nodes:
        assert list(pages(cluster, command, node)) == [NAMES[:100], NAMES[100:200], NAMES[200:]]
    assert cluster.ask(f"{command} {{k}}a 0") == "-ERR invalid cursor"


def test_a_pop_moves_no_element_past_the_cursor(cluster):
    reader = pages(cluster, "RW.DUMP", None)
    assert next(reader)[0] == cluster.ask("LPOP {k}a")
    assert next(reader) == NAMES[100:200]


def test_explain_shows_a_summary_of_each_copy(cluster):
    for node in cluster.nodes:
        text = str(cluster.ask("RW.EXPLAIN {k}a", node))
        assert text.count("'current'") == 3 and "a list of 300" in text and len(text) < 3_000


@pytest.mark.parametrize(
    ("writers", "expected"),
    [("", "current current current"), ("a", "behind behind current"), ("ab", "behind conflicting conflicting")],
)
def test_explain_compares_large_copies_that_remember_no_revisions(writers, expected):
    cluster = Grouped("tagged", 3)
    cluster.ask("RPUSH {k}a " + " ".join(NAMES))
    cluster.ask("RPUSH {k}a last")
    cluster.run()
    for at, node in enumerate(cluster.nodes[:2]):
        row_key = node.bucket.row_key(b"{k}a")
        working_copy = WorkingCopy(
            node.store.records[row_key], 1, 1, DotSource(b"other%d" % at, b"run1"), node.clock, node.bucket
        )
        if at < len(writers):
            lists.list_push(working_copy, 1 << 30, False, True, b"more")
        node.store.records[row_key] = indexed_if_large(encoded(working_copy.record))
    collisions, reply = alarms["dot_collision"], cluster.ask("RW.EXPLAIN {k}a")
    compared = [owner[owner.index("compared") + 1] for owner in reply[reply.index("owners") + 1]]
    assert sorted(compared) == expected.split() and alarms["dot_collision"] == collisions
    assert f"a list of {301 + bool(writers)}" in str(reply[reply.index("siblings") + 1])
