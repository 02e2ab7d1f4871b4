"""Merge functions (V6): when one is called, and what happens to its value or failure."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest
from tests.core.buckets import changed, create, document, get, put, view
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import value

from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster import bucket_rules as buckets
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.consistency import QUORUM, STRONG
from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import decode
from ringwise.core.node import Node
from ringwise.core.replication.merge_functions import MERGES_MAX, RETRY_MS, Outcome

Calls = list[tuple[str, list[bytes], Callable[[Outcome], None]]]


class FakeMerger:
    """Collects the calls. The test answers them."""

    names = ("union",)

    def __init__(self) -> None:
        self.calls: Calls = []

    def run(self, name: str, values: Sequence[bytes], done: Callable[[Outcome], None]) -> None:
        self.calls.append((name, list(values), done))


def fake_merger(node: Node) -> Calls:
    node.merging._merger = merger = FakeMerger()
    return merger.calls


def carts_bucket(count: int = 3) -> tuple[Cluster, list[BucketView], list[Calls]]:
    cluster = Cluster(count)
    create(cluster, "carts", Settings(policy="merge:union"))
    return cluster, [view(node, "carts") for node in cluster.nodes], [fake_merger(node) for node in cluster.nodes]


def siblings(cluster: Cluster, at: BucketView, key: bytes, *values: bytes) -> None:
    heard = Heard()
    for index, each in enumerate(values):
        at.write(key, Write(value=each, context=Context([], [])), QUORUM, heard, index)
    cluster.run()
    assert all(outcome[0] == "stored" for outcome in heard.outcomes.values())


def values_of(cluster: Cluster, at: BucketView, key: bytes) -> list[list[bytes]]:
    found = [store.records.get(at.bucket.row_key(key), b"") for store in cluster.stores]
    return [sorted(each.value for each in decode(record).siblings) for record in found if record]


def test_a_read_that_finds_siblings_merges_them_and_writes_the_value_back() -> None:
    cluster, (first, second, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b", b"c")
    heard = Heard()
    second.get(b"k", QUORUM, heard, 7)
    cluster.run()
    assert not heard.outcomes, "it waits for the function"
    ((name, values, done),) = calls[1]
    assert (name, values) == ("union", [b"a", b"b", b"c"]), "the oldest first"
    done(b"abc")
    cluster.run()
    assert value(heard, 7) == b"abc"
    assert values_of(cluster, first, b"k") == [[b"abc"]] * 3
    assert get(cluster, first, b"k", STRONG) == b"abc" and not calls[0]
    assert cluster.nodes[1].merging.merged == 1


@pytest.mark.parametrize("number", [0, 1, 2])
def test_a_key_that_is_deleted_while_the_function_runs_stays_deleted(number: int) -> None:
    """The reader that merges has not seen the deletion, which is newer."""
    cluster, views, calls = carts_bucket()
    siblings(cluster, views[0], b"k", b"a", b"b")
    heard = Heard()
    views[number].get(b"k", QUORUM, heard, 0)
    cluster.run()
    ((_, _, done),) = calls[number]
    views[1].update(b"k", "delete", (), STRONG, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "updated"
    done(b"ab")
    cluster.run()
    assert heard.outcomes[0][0] == "found"
    assert [get(cluster, each, b"k") for each in views] == [None] * 3


def test_v8_a_node_is_not_quiescent_while_a_function_runs() -> None:
    """V8: its value would be written after the tombstone was collected."""
    cluster, (first, *_), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard, settled = Heard(), []
    first.get(b"k", QUORUM, heard, 0)
    cluster.run()
    cluster.nodes[0].maintenance.barrier.ask(lambda: settled.append(True))
    for _ in range(400):
        cluster.pass_time(10)
    assert not settled
    calls[0][0][2](b"ab")
    for _ in range(10):
        cluster.pass_time(10)
    assert settled and value(heard, 0) == b"ab"


def test_one_version_asks_for_no_function() -> None:
    cluster, (first, second, _), calls = carts_bucket()
    put(cluster, first, b"k", b"v")
    assert get(cluster, second, b"k") == b"v"
    assert get(cluster, second, b"nothing") is None
    siblings(cluster, first, b"same", b"v", b"v")
    assert get(cluster, second, b"same") == b"v", "equal values are shown once"
    assert not any(calls)


def test_a_write_during_the_merge_becomes_a_sibling_of_the_merged_value() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard = Heard()
    first.get(b"k", QUORUM, heard, 0)
    cluster.run()
    siblings(cluster, first, b"k", b"c")
    calls[0][0][2](b"ab")
    cluster.run()
    assert values_of(cluster, first, b"k") == [[b"ab", b"c"]] * 3, "nobody has seen c"


def test_a_failure_keeps_the_siblings_and_sets_a_condition() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard = Heard()
    first.get(b"k", QUORUM, heard, 0)
    cluster.run()
    calls[0][0][2]("it raised KeyError")
    cluster.run()
    _, record = heard.outcomes[0]
    assert isinstance(record, bytes)
    assert [each.value for each in first.bucket.visible_siblings(record, cluster.wall_ms)] == [b"b", b"a"]
    (condition,) = cluster.nodes[0].conditions.all()
    assert condition.name == "merge_failed" and "union has failed in bucket carts" in condition.message
    assert condition.message.endswith("it raised KeyError")
    assert first.bucket.merge_failure == "it raised KeyError"
    assert get(cluster, first, b"k") == b"b", "the newest, as anywhere"
    assert len(calls[0]) == 1, "it is not tried again at once"
    cluster.pass_time(RETRY_MS)
    first.get(b"k", QUORUM, heard, 1)
    cluster.run()
    assert len(calls[0]) == 2, "but later"
    calls[0][1][2](b"ab")
    assert not cluster.nodes[0].conditions.all(), "it works again"


def test_readers_of_the_same_siblings_share_a_run() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard = Heard()
    for index in range(5):
        first.get(b"k", QUORUM, heard, index)
    cluster.run()
    ((_, _, done),) = calls[0]
    done(b"ab")
    cluster.run()
    assert [value(heard, index) for index in range(5)] == [b"ab"] * 5


def test_two_nodes_that_merge_at_once_show_one_value() -> None:
    cluster, (first, second, third), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard = Heard()
    first.get(b"k", QUORUM, heard, 0)
    second.get(b"k", QUORUM, heard, 1)
    cluster.run()
    for mine in calls[:2]:
        mine[0][2](b"ab")
    cluster.run()
    assert [value(heard, index) for index in (0, 1)] == [b"ab", b"ab"]
    assert get(cluster, third, b"k", STRONG) == b"ab" and not calls[2]


def test_a_value_that_is_too_long_is_a_failure() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    first.get(b"k", QUORUM, Heard(), 0)
    cluster.run()
    calls[0][0][2](b"x" * (cluster.config.value_bytes_max + 1))
    assert "the limit is" in first.bucket.merge_failure
    assert values_of(cluster, first, b"k") == [[b"a", b"b"]] * 3


def test_the_number_of_waiting_merges_is_limited() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    heard = Heard()
    for n in range(MERGES_MAX + 1):
        siblings(cluster, first, b"k%d" % n, b"a", b"b")
        first.get(b"k%d" % n, QUORUM, heard, n)
    cluster.run()
    assert len(calls[0]) == MERGES_MAX and list(heard.outcomes) == [MERGES_MAX]


def test_a_write_that_fails_shows_the_siblings() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    siblings(cluster, first, b"k", b"a", b"b")
    heard = Heard()
    first.get(b"k", QUORUM, heard, 0)
    cluster.run()
    cluster.stores[0].overloaded = True
    calls[0][0][2](b"ab")
    cluster.run()
    assert value(heard, 0) == b"b"


def test_sets_are_not_merged() -> None:
    cluster, (first, _, _), calls = carts_bucket()
    heard = Heard()
    siblings(cluster, first, b"k", b"a")
    cluster.stores[0].records[first.bucket.row_key(b"k")]
    first.update(b"s", "set_add", (1000, b"m"), QUORUM, heard, 0)
    cluster.run()
    row_key = first.bucket.row_key(b"s")
    concurrent = DotSource(b"absent", b"0000").put(b"", b"a", 1)
    for store in cluster.stores:
        store.records[row_key] = versions.merge(store.records[row_key], concurrent)
    first.get(b"s", QUORUM, heard, 1)
    cluster.run()
    assert len(reading.siblings(heard.outcomes[1][1], 0)) == 2 and not calls[0]


def test_the_default_bucket_can_have_a_function() -> None:
    cluster = Cluster()
    node = cluster.nodes[0]
    calls = fake_merger(node)
    settings = Settings(policy="merge:union")
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "0", settings)), Document)
    siblings(cluster, node.view(node.bucket), b"k", b"a", b"b")
    heard = Heard()
    node.get(b"k", QUORUM, heard, 0)
    cluster.run()
    calls[0][2](b"ab")
    cluster.run()
    assert value(heard, 0) == b"ab"
    assert isinstance(
        changed(cluster, lambda before: buckets.change(before, "0", Settings(policy="siblings"))), Document
    )
    siblings(cluster, node.view(node.bucket), b"l", b"a", b"b")
    node.get(b"l", QUORUM, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"b" and len(calls) == 1


def test_a_node_without_functions_shows_the_siblings() -> None:
    cluster = Cluster()
    create(cluster, "carts", Settings(policy="merge:union"))
    at = view(cluster.nodes[0], "carts")
    siblings(cluster, at, b"k", b"a", b"b")
    assert get(cluster, at, b"k") == b"b"
    assert at.bucket.merge_failure == "this node runs no merge functions"


@pytest.mark.parametrize("policy", ["merge", "merge:", "merge:a b", "merge:" + "x" * 65, "lww:x"])
def test_unknown_policies_are_refused(policy: str) -> None:
    with pytest.raises(ChangeRefused, match="there is no policy"):
        buckets.create(document(Cluster().nodes[0]), "a", Settings(policy=policy))
    assert reading.siblings(b"", 0) == []
