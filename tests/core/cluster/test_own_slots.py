"""Buckets with an N of their own (T2): they have slots of their own, and all that keeps data safe works there, too."""

from __future__ import annotations

from itertools import combinations, cycle

import pytest
from tests.core.buckets import changed, create, document, flush, get, names, put, view
from tests.core.growing import add, settle
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin
from tests.core.outcomes import value
from tests.core.replacing import FAST, lose

from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster import bucket_rules as buckets
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.bucket_slots import slot_of_row, slots_of_bucket
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.ring import ALL_SLOTS, OWN_RANGES, OWN_SLOTS, SLOTS
from ringwise.core.consistency import ALL, LINEARIZABLE
from ringwise.core.data.ballots import NO_BALLOT, ballot_of
from ringwise.core.data.merging.register import Register
from ringwise.core.errors import Refused
from ringwise.core.node import Node
from ringwise.core.topology_requests import LostMember

KEYS = [b"k%d" % number for number in range(120)]


def holders(cluster: Cluster, at: Node | BucketView, key: bytes) -> int:
    """How many nodes have the key."""
    return sum(bool(store.records.get(at.bucket.row_key(key))) for store in cluster.stores)


def write(cluster: Cluster, at: Node | BucketView) -> None:
    for key in KEYS:
        put(cluster, at, key, b"v-" + key)


def check(cluster: Cluster, label: str, n: int) -> None:
    """Every key can be read through every node, and exactly its N owners have it."""
    for node in cluster.nodes:
        at = node.select(label)
        assert at is not None and names(cluster, at) == set(KEYS)
        for key in KEYS[:20]:
            assert get(cluster, at, key, ALL) == b"v-" + key
    at = cluster.nodes[0].select(label)
    assert at is not None
    assert {holders(cluster, at, key) for key in KEYS} == {n}


def agreed(cluster: Cluster, at: BucketView, key: bytes, new: bytes = b"") -> bytes | None:
    """Writes the new value at the level `linearizable`, or reads the present one."""
    heard = Heard()
    if new:
        at.put(key, new, LINEARIZABLE, heard, 0)
    else:
        at.get(key, LINEARIZABLE, heard, 0)
    while not heard.outcomes:
        cluster.pass_time(5)
    assert heard.outcomes[0][0] in ("found", "stored")
    return new or value(heard, 0)


def check_agreed(cluster: Cluster, keys: list[bytes]) -> None:
    """All keys have the new value, whichever node is cut off."""
    for node in cluster.nodes:
        isolate(cluster, node)
        reader = view(next(each for each in cluster.nodes if each is not node), "own")
        assert {agreed(cluster, reader, key) for key in keys} == {b"new"}
        rejoin(cluster, node)


@pytest.mark.parametrize("n", [1, 2, 5])
def test_each_bucket_has_its_number_of_copies(n: int) -> None:
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=n))
    create(cluster, "shared")
    for node, label in zip(cluster.nodes, ("own", "shared", "0"), strict=False):
        at = node.select(label)
        assert at is not None
        write(cluster, at)
    check(cluster, "own", n)
    check(cluster, "shared", 3)
    check(cluster, "0", 3)
    own = view(cluster.nodes[0], "own")
    assert {slot_of_row(own.bucket.row_key(key)) for key in KEYS} <= set(slots_of_bucket(own.bucket.number))
    assert all(own.bucket.cursor_of(key) < 1 << 53 for key in KEYS)


def test_own_slots_move_with_the_members() -> None:
    cluster = Cluster(3, config=FAST)
    create(cluster, "own", Settings(n=2))
    write(cluster, view(cluster.nodes[0], "own"))
    new = add(cluster)
    settle(cluster)
    owners = list(new.topology.owners)[SLOTS : new.topology.slots]
    assert len(owners) == OWN_SLOTS and sum(new.id in each for each in owners) == OWN_SLOTS // 2
    check(cluster, "own", 2)


@pytest.mark.parametrize("label", ["0", "own"])
def test_n_grows_with_the_data_in_place(label: str) -> None:
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=3 if label == "0" else 2))
    create(cluster, "shared")
    for each in ("0", "shared", "own"):
        at = cluster.nodes[0].select(each)
        assert at is not None
        write(cluster, at)
    n = 4
    assert isinstance(changed(cluster, lambda before: buckets.change(before, label, Settings(n=n))), Document)
    settle(cluster)
    check(cluster, label, n)
    check(cluster, "shared", n if label == "0" else 3)


@pytest.mark.parametrize("label", ["0", "own"])
def test_n_shrinks_and_the_others_keep_the_data(label: str) -> None:
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=3 if label == "0" else 5))
    create(cluster, "shared")
    for n in (5, 3, 1) if label == "0" else (3, 1):
        assert isinstance(changed(cluster, lambda before, n=n: buckets.change(before, label, Settings(n=n))), Document)
        settle(cluster)
        at = cluster.nodes[0].select(label)
        assert at is not None
        write(cluster, at)
        check(cluster, label, n)


def test_n_shrinks_without_a_write_that_few_owners_have() -> None:
    """Each key is on three of five owners, so two of the three that are left may lack it."""
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=5))
    at = view(cluster.nodes[0], "own")
    write(cluster, at)
    row_keys = [at.bucket.row_key(key) for key in KEYS]
    for row_key, missing in zip(row_keys, cycle(combinations(cluster.stores, 2)), strict=False):
        for store in missing:
            store.put(slot_of_row(row_key), row_key, store.records[row_key][:8], b"")
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "own", Settings(n=3))), Document)
    settle(cluster)
    for row_key in row_keys:
        owners = cluster.nodes[0].topology.owners[slot_of_row(row_key)]
        copies = sum(
            bool(store.records.get(row_key))
            for node, store in zip(cluster.nodes, cluster.stores, strict=True)
            if node.id in owners
        )
        assert len(owners) == 3 and copies >= 2


def test_n_shrinks_without_a_linearizable_state_that_few_owners_have() -> None:
    """Each state is on three of five owners. The other two have promised a greater ballot, so they refuse a repair."""
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=5))
    at = view(cluster.nodes[0], "own")
    for text in (b"old", b"new"):
        for key in KEYS[:30]:
            assert agreed(cluster, at, key, text)
    row_keys = [at.bucket.row_key(key) for key in KEYS[:30]]
    promised = ballot_of(cluster.nodes[0].clock.last + 1000, b"node-died!")
    for row_key, missing in zip(row_keys, cycle(combinations(cluster.stores, 2)), strict=False):
        for store in missing:
            record = store.records[row_key]
            store.put(slot_of_row(row_key), row_key, record[:8], Register(promised, NO_BALLOT, b"").encode())
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "own", Settings(n=3))), Document)
    settle(cluster)
    check_agreed(cluster, KEYS[:30])


@pytest.mark.parametrize("missing", range(4))
def test_n_shrinks_after_first_linearizable_writes_that_one_owner_has_refused(missing: int) -> None:
    """It has another ordinary value, so it cannot accept the new one at once."""
    cluster = Cluster(4, config=FAST)
    create(cluster, "own", Settings(n=4))
    at = view(cluster.nodes[(missing + 1) % 4], "own")
    for key in KEYS[:10]:
        put(cluster, at, key, b"older")
        row_key, store = at.bucket.row_key(key), cluster.stores[missing]
        before = store.records[row_key]
        put(cluster, at, key, b"old")
        store.put(slot_of_row(row_key), row_key, store.records[row_key][:8], before)
        assert agreed(cluster, at, key, b"new")
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "own", Settings(n=3))), Document)
    settle(cluster)
    check_agreed(cluster, KEYS[:10])


@pytest.mark.parametrize("n", [2, 4])
def test_n_changes_as_soon_as_a_lost_member_is_replaced(n: int) -> None:
    cluster = Cluster(4, config=FAST)
    write(cluster, cluster.nodes[0])
    dead = cluster.die(2)
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "0", Settings(n=n))), Document)
    for _ in range(300):
        cluster.pass_time(20)
    assert document(cluster.nodes[0]).settled
    assert isinstance(lose(cluster, cluster.nodes[0], "n3"), LostMember)
    new = cluster.start_empty(2, dead.member)
    for _ in range(20):  # moves that a new owner answers reads for end before
        cluster.ask_to_join(new, cluster.nodes[0])
        cluster.pass_time(100)
    settle(cluster)
    check(cluster, "0", n)


def test_a_change_of_n_is_taken_back() -> None:
    """Also while a member is down, which would have to take part."""
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=4))
    for at in (cluster.nodes[0], view(cluster.nodes[0], "own")):
        write(cluster, at)
    isolate(cluster, cluster.nodes[4])
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "0", Settings(n=5))), Document)
    for _ in range(300):
        cluster.pass_time(20)
    before = document(cluster.nodes[0])
    assert before.settled and before.table.routes, "the member that is down gets no copies"
    with pytest.raises(ChangeRefused, match="ringwise abort"):
        buckets.change(before, "own", Settings(n=3))
    cluster.nodes[0].topology_requests.abort(lambda _: None)
    rejoin(cluster, cluster.nodes[4])
    settle(cluster)
    check(cluster, "0", 3)
    check(cluster, "own", 4)


def test_a_missed_write_is_repaired() -> None:
    """By hash trees, which have the own slots, too."""
    cluster = Cluster(4, config=FAST)
    create(cluster, "own", Settings(n=4))
    write(cluster, view(cluster.nodes[0], "own"))
    row_key = view(cluster.nodes[0], "own").bucket.row_key(KEYS[0])
    store = cluster.stores[2]
    store.put(slot_of_row(row_key), row_key, store.records[row_key][:8], b"")
    cluster.nodes[0].maintenance.repair.begin()
    for _ in range(200):
        cluster.pass_time(50)
    check(cluster, "own", 4)


def test_a_flush_and_a_drop_end_the_rows_and_the_slots_are_used_again() -> None:
    cluster = Cluster(4, config=FAST)
    for n in (1, 2, 4):
        create(cluster, "own", Settings(n=n))
        at = view(cluster.nodes[0], "own")
        assert at.bucket.slots.start == SLOTS
        write(cluster, at)
        check(cluster, "own", n)
        flush(cluster, at)
        assert names(cluster, at) == set()
        write(cluster, at)
        assert isinstance(changed(cluster, lambda before: buckets.drop(before, "own")), Document)
        assert cluster.nodes[0].select("own") is None
    live = cluster.nodes[0].buckets
    rows = {row_key for store in cluster.stores for row_key in store.records if row_key[:1] == b"\xc0"}
    assert rows and all(any(low <= row_key[:6] < high for low, high in live.void_ranges()) for row_key in rows)


def test_a_dropped_bucket_holds_no_member_back() -> None:
    cluster = Cluster(5, config=FAST)
    create(cluster, "own", Settings(n=5))
    put(cluster, cluster.nodes[0], b"k", b"v")
    told: list[object] = []
    cluster.nodes[0].topology_requests.set_weight("n2", 0.0, told.append)
    cluster.run()
    assert isinstance(told.pop(), Refused)
    assert isinstance(changed(cluster, lambda before: buckets.drop(before, "own")), Document)
    cluster.nodes[0].topology_requests.set_weight("n2", 0.0, told.append)
    settle(cluster)
    assert cluster.nodes[1].replaced is not None


def test_other_buckets_work_while_the_only_owner_is_away() -> None:
    cluster = Cluster(4, config=FAST)
    create(cluster, "own", Settings(n=1))
    put(cluster, cluster.nodes[0], b"k", b"v")
    isolate(cluster, cluster.nodes[3])
    for _ in range(30):
        cluster.pass_time(100)
    flush(cluster, cluster.nodes[0])
    assert names(cluster, cluster.nodes[0]) == set()


def test_n_does_not_grow_past_owners_that_know_nothing_of_it() -> None:
    """Two of three owners are cut off while N grows from 3 to 5. They are a majority, and may acknowledge writes.

    So the others must not become a majority of their own.
    """
    cluster = Cluster(5, config=FAST)
    create(cluster, "more", Settings(n=2))
    write(cluster, view(cluster.nodes[0], "more"))
    first, second, *others = cluster.nodes
    assert isinstance(changed(cluster, lambda before: buckets.change(before, "more", Settings(n=3))), Document)
    settle(cluster)
    slots = view(first, "more").bucket.slots
    owners = list(first.topology.owners)[slots.start : slots.stop]
    both = [slot for slot, nodes in zip(slots, owners, strict=True) if {first.id, second.id} <= set(nodes)]
    answers: list[object] = []
    first.topology_requests.change_buckets(lambda before: buckets.change(before, "more", Settings(n=5)), answers.append)
    while not others[0].topology.document or not others[0].topology.document.table.routes:
        cluster.pass_time(10)
    for node in (first, second):
        for other in others:
            cluster.cut(node, other)
    for _ in range(500):
        cluster.pass_time(20)
    assert both and all(len(others[0].topology.owners[slot]) < 5 for slot in both)


def test_what_is_refused() -> None:
    formed = Cluster(5)
    before = document(Cluster().nodes[0])
    for number in range(OWN_RANGES):
        following = buckets.create(before, f"own{number}", Settings(n=1))
        assert following is not None
        before = Document.decode(following.encode())
    assert len(before.numbers) == ALL_SLOTS
    with pytest.raises(ChangeRefused, match="16 buckets are grouped or have an N of their own"):
        buckets.create(before, "another", Settings(n=1))
    shared = buckets.create(before, "shared", Settings())
    assert shared is not None
    with pytest.raises(ChangeRefused, match="has the N of bucket 0"):
        buckets.change(shared, "shared", Settings(n=5))
    with pytest.raises(ChangeRefused, match="W = 5 is too many"):
        buckets.change(document(formed.nodes[0]), "0", Settings(n=5, w="5"))
    with pytest.raises(ChangeRefused, match="is 1 to 15"):
        buckets.create(document(Cluster().nodes[0]), "more", Settings(n=16))
