"""Owners evict different keys. A read may then miss, but it shows no old value and no part of a collection (S7)."""

from __future__ import annotations

import random
from functools import partial
from itertools import permutations

import pytest
from tests.core.local.cache import Cache
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT
from tests.core.replacing import FAST

from ringwise.core.cluster.bucket_rules import Settings, change
from ringwise.core.consistency import ALL, LINEARIZABLE, LOCAL_QUORUM, ONE, QUORUM, STRONG
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.merging import reading, register, versions
from ringwise.core.data.record import alarms
from ringwise.core.operations.table import Step
from ringwise.core.timers import SOON

BYTES_MAX = 1 << 25


def hash_arguments(fields: dict[bytes, bytes]) -> list[bytes | int]:
    return [BYTES_MAX, *(word for pair in fields.items() for word in pair)]


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("last", [1, 2])
def test_a_deletion_reaches_the_last_copy(last: int, is_down: bool) -> None:
    cache = Cache()
    first, holder = cache.owners[0], cache.owners[last]
    cache.set(first, OLD)
    cache.evict(first, cache.owners[3 - last])
    if is_down:
        cache.split(holder)
    cache.update(first, "delete")
    cache.heal()
    cache.read(holder, QUORUM)  # before the hint arrives
    cache.until(cache.is_quiescent)
    assert reading.value_of(cache.read(holder), cache.wall_ms) is None


def test_an_owner_that_missed_a_write_evicts_its_old_value_if_the_new_one_is_evicted() -> None:
    cache = Cache(3)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.split(c)
    cache.set(a, NEW)
    cache.evict(a, b, *cache.others)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert not cache.holders()


def test_v2_no_dot_is_issued_twice_after_an_older_copy_has_come_back() -> None:
    cache = Cache()
    a = cache.owners[0]
    cache.set(a, OLD)
    older, collisions = cache.read(a), alarms["dot_collision"]
    cache.set(a, b"evicted")
    cache.evict(a)
    a.store.put(SLOT, cache.row_key, b"", older)
    cache.set(a, NEW)
    assert reading.value_of(cache.read(a), cache.wall_ms) == NEW and alarms["dot_collision"] == collisions


def test_a_set_replaces_what_its_coordinator_has_evicted() -> None:
    cache = Cache()
    a = cache.owners[0]
    cache.update(a, "hash_set", *hash_arguments({b"field": OLD}))
    for value in (OLD, NEW):
        cache.evict(a)
        cache.set(a, value)
    assert OLD not in cache.read(a)


def test_a_start_doubts_all_earlier_records_although_their_stamps_were_not_logged():
    cache = Cache()
    node = cache.owners[0]
    cache.set(node, b"old")
    old = cache.read(node)
    cache.set(node, b"new")
    cache.evict(node)
    cache.pass_time(10)
    cache.stores[cache.nodes.index(node)].stamp = 0
    cache.restart(node, node.member.peer_port)
    cache.pass_time(10)
    restarted = cache.by_id[node.id]
    assert restarted is not node and restarted.eviction.may_be_overwritten(SLOT, cache.row_key, old)


def test_many_evicted_collections_are_fetched_one_after_another() -> None:
    cache = Cache()
    a, arguments = cache.owners[0], tuple(hash_arguments({b"%d" % each: bytes(500) for each in range(100)}))
    for key in [b"{k}%d" % number for number in range(24)]:
        cache.row_key = cache.view(a).bucket.row_key(key)
        for _ in range(2):
            cache.view(a).update(key, "hash_set", arguments, QUORUM, heard := Heard(), 0)
            assert cache.is_acknowledged(heard)
            cache.evict(a)


def test_cached_keys_move_with_their_slot() -> None:
    cache = Cache()
    a, b, _ = cache.owners
    cache.set(a, NEW)
    cache.evict(b)
    cache.move(a, b, *cache.others)
    cache.until(cache.is_quiescent)
    assert {a, *cache.others} <= set(cache.holders()) <= {a, b, *cache.others}


@pytest.mark.parametrize("seed", range(4))
def test_a_read_shows_the_last_value_or_nothing(seed: int) -> None:
    cache, rng = Cache(), random.Random(seed)
    last = None
    for number in range(300):
        node, action = rng.choice(cache.nodes), rng.choice(["set", "delete", "get", "get"])
        cache.evict(*rng.sample(cache.owners, rng.randrange(3)))
        if action == "set":
            cache.set(node, last := b"%d" % number)
        elif action == "delete":
            cache.update(node, "delete")
            last = None
        else:
            assert reading.value_of(cache.read(node, QUORUM), cache.wall_ms) in (last, None)


@pytest.mark.parametrize("size", [3, 200, 1500])
@pytest.mark.parametrize("seed", range(2))
def test_a_read_shows_the_whole_hash_or_nothing(seed: int, size: int) -> None:
    cache, rng = Cache(), random.Random(seed)
    fields: dict[bytes, bytes] = {}
    for number in range(120):
        node = rng.choice(cache.nodes)
        cache.until(lambda: all(each.shared.jobs.is_quiescent and each.hints.is_quiescent for each in cache.nodes))
        cache.evict(*rng.sample(cache.owners, rng.choice([0, 0, 1, 1, 2])))
        if not cache.holders():
            fields = {b"field %d" % each: b"first" for each in range(size)}
            cache.update(node, "hash_set", *hash_arguments(fields))
        elif rng.random() < 0.5:
            change = {b"field %d" % rng.randrange(2 * size): b"%d" % number}
            cache.update(node, "hash_set", *hash_arguments(change))
            fields |= change
        else:
            assert dict(reading.fields(cache.read(node, QUORUM), cache.wall_ms) or {}) in (fields, {})


@pytest.mark.parametrize("is_evicted", [False, True])
def test_a_data_centre_drops_what_it_has_missed_without_a_hint(is_evicted):
    cache = Cache(6, FORGETFUL, ("eu", "us"))
    eu, us = cache.nodes[::2], cache.nodes[1::2]
    cache.set(eu[0], OLD)
    cache.split(*us)
    cache.set(eu[0], NEW)
    cache.evict(*eu * is_evicted)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert all(OLD not in cache.read(node, LOCAL_QUORUM) for node in us)


def test_repair_finds_an_old_copy_whose_hint_was_lost():
    cache = Cache(3)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.split(c)
    cache.set(a, NEW)
    cache.die(cache.nodes.index(a))
    cache.heal()
    b.maintenance.repair.begin()
    cache.until(lambda: not b.maintenance.repair.running)
    assert NEW in c.store.find(SLOT, cache.row_key) and b.maintenance.repair.tally.differing == 1


def miss_a_write(cache, owner):
    """Leaves this owner with OLD and without a hint, and the others with NEW. Returns their record."""
    first = cache.owners[0]
    cache.set(first, OLD)
    old = cache.read(first)
    cache.set(first, NEW)
    new = cache.read(first)
    owner.store.put(SLOT, cache.row_key, owner.store.find(SLOT, cache.row_key)[:8], old)
    return new


def test_repair_evicts_an_old_copy_if_the_hint_is_lost_and_the_write_evicted():
    cache = Cache(3)
    a, b, c = cache.owners
    miss_a_write(cache, c)
    cache.evict(a, b)
    c.maintenance.repair.begin()
    cache.until(lambda: not c.maintenance.repair.running)
    assert not cache.holders()


def lower_copies(cache):
    lower = partial(change, label="0", settings=Settings(n=2))
    cache.nodes[0].topology_requests.change_buckets(lower, lambda _: None)
    cache.until(lambda: all(len(node.topology.owners[SLOT]) == 2 and not cache.is_moving(node) for node in cache.nodes))


@pytest.mark.parametrize("stale", range(3))
def test_an_old_copy_does_not_become_half_of_fewer_copies(stale):
    cache = Cache(3)
    owner = cache.owners[stale]
    miss_a_write(cache, owner)
    cache.evict(*(each for each in cache.owners if each is not owner))
    lower_copies(cache)
    cache.until(lambda: not cache.holders())
    assert OLD not in cache.read(owner)


def test_a_cache_that_has_evicted_nothing_keeps_its_keys_with_fewer_copies():
    cache = Cache(3)
    cache.set(cache.owners[0], NEW)
    lower_copies(cache)
    assert NEW in cache.read(cache.nodes[0])


@pytest.mark.found_a_bug  # seed 10800044 of --mixed
@pytest.mark.parametrize("level", [QUORUM, STRONG, ALL, LINEARIZABLE], ids=lambda level: level.name)
def test_a_read_does_not_spread_an_old_copy_to_the_owners_that_have_evicted_a_later_write(level):
    cache = Cache()
    a, b, c = cache.owners
    miss_a_write(cache, c)
    cache.evict(a, b)
    cache.pass_time(3 * a.config.request_timeout_ms)
    for node in cache.nodes:
        cache.read(node, level)
        cache.run()
        assert cache.holders() == [c]


def test_a_read_repairs_a_key_that_most_owners_have():
    cache = Cache()
    a, b, c = cache.owners
    new = miss_a_write(cache, c)
    cache.evict(b)
    cache.pass_time(3 * a.config.request_timeout_ms)
    assert cache.read(a, ALL) == new == c.store.find(SLOT, cache.row_key)


def test_a_fallback_node_does_not_evict_a_late_write():
    cache = Cache(5)
    cache.view(cache.owners[0]).put(KEY, OLD, LINEARIZABLE, heard := Heard(), 0)
    assert cache.is_acknowledged(heard)
    cache.split(*cache.others)
    cache.pass_time(10)
    cache.set(cache.others[0], NEW)
    cache.evict(*cache.others)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert reading.value_of(cache.read(cache.owners[0]), cache.wall_ms) == NEW


@pytest.mark.found_a_bug  # seed 10900003 of --mixed
def test_an_owner_does_not_evict_a_key_while_a_linearizable_step_on_it_is_open():
    """The step may be finished much later, and would then bring back for good what an evicted write has replaced."""
    cache = Cache(3)
    a = cache.owners[0]
    cache.set(a, OLD)
    cache.view(a).put(KEY, NEW, LINEARIZABLE, Heard(), 0)
    while not (guarding := [node for node in cache.owners[1:] if cache.row_key in node.shared.guarded]):
        for node in cache.nodes:
            cache.step(node)
        cache.deliver()
    cache.evict(guarding[0])
    assert guarding[0] in cache.holders()


@pytest.mark.found_a_bug  # seed 11100287 of --mixed
def test_a_former_owner_adds_no_old_members_to_a_key_that_was_deleted_evicted_and_begun_anew():
    cache = Cache()
    (a, b, c), [new] = cache.owners, cache.others
    cache.update(a, "hash_set", *hash_arguments({b"old": OLD}))
    old = cache.read(a)
    cache.update(a, "delete")
    cache.read(a)
    cache.evict(a, b, c)
    cache.move(a, b, new)
    cache.until(lambda: not any(map(cache.is_moving, cache.nodes)))
    c.store.put(SLOT, cache.row_key, b"", old)  # as if it had been away since before the deletion
    cache.update(a, "hash_set", *hash_arguments({b"new": NEW}))
    cache.until(lambda: c not in cache.holders() and cache.is_quiescent())
    assert b"old" not in cache.read(a) and b"new" in cache.read(a)


def test_a_late_hint_does_not_bring_back_what_an_evicted_write_has_replaced():
    cache = Cache(5)
    cache.split(*cache.others)
    cache.set(cache.others[0], OLD)
    cache.set(cache.owners[0], NEW)
    cache.evict(*cache.owners)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert not cache.holders()


def test_a_hash_survives_the_move_of_a_dead_owners_slot():
    cache = Cache(5)
    a, b, c = cache.owners
    cache.update(a, "hash_set", *hash_arguments({b"%d" % each: bytes(500) for each in range(17)}))
    cache.die(cache.nodes.index(c))
    cache.update(a, "hash_set", *hash_arguments({b"last": NEW}))
    a.topology_requests.remove(c.name, lambda _: None)
    cache.until(lambda: c.id not in a.topology.owners[SLOT] and cache.is_quiescent())
    assert len(reading.fields(cache.read(b), cache.wall_ms)) == 18


def test_an_update_that_finds_nothing_spares_a_key_that_has_not_crossed_yet():
    cache = Cache(6, FAST, ("eu", "us"))
    eu, us = cache.nodes[::2], cache.nodes[1::2]
    cache.split(*us)
    cache.set(us[0], NEW)
    cache.update(eu[0], "expire", cache.wall_ms + 60_000, 0)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert reading.value_of(cache.read(eu[0]), cache.wall_ms) == NEW


@pytest.mark.parametrize("is_stale", [False, True])
def test_a_linearizable_key_does_not_begin_with_a_copy_that_other_owners_lack(is_stale):
    cache = Cache(3)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.read(a)
    for _ in range(220):
        cache.pass_time(10)
    cache.split(c)
    if is_stale:
        cache.evict(b)
    cache.view(a).update(KEY, "append", (b"!", 100), LINEARIZABLE, heard := Heard(), 0)
    assert cache.is_acknowledged(heard)
    assert reading.value_of(heard.outcomes[0][1][1], cache.wall_ms) == (b"!" if is_stale else OLD + b"!")


@pytest.mark.parametrize("is_counter", [False, True])
def test_old_parts_do_not_join_a_key_that_was_deleted_evicted_and_begun_anew(is_counter):
    cache = Cache(3)
    a, b, c = cache.owners

    def add(number):
        if is_counter:
            cache.update(a, "increment", number)
        else:
            cache.update(a, "hash_set", *hash_arguments({b"%d" % number: NEW}))

    add(1)
    cache.read(a)
    cache.split(c)
    cache.set(a, b"0")
    cache.evict(a, b)
    add(2)
    cache.heal()
    cache.until(cache.is_quiescent)
    record = cache.read(c)
    if is_counter:
        assert reading.value_of(record, cache.wall_ms) == b"2"
    else:
        assert list(reading.fields(record, cache.wall_ms)) == [b"2"]


def test_a_promise_does_not_protect_a_copy_that_an_evicted_write_has_replaced():
    cache = Cache(3)
    node = cache.owners[0]
    cache.set(node, OLD)
    promised = register.Register(b"\1" * len(NO_BALLOT), NO_BALLOT, cache.read(node))
    cache.set(node, NEW)
    cache.evict(node)
    assert node.eviction.may_be_overwritten(SLOT, cache.row_key, promised.encode())
    assert not node.eviction.may_be_overwritten(
        SLOT, cache.row_key, promised._replace(accepted=promised.promised).encode()
    )


@pytest.mark.parametrize("through", [0, 2])
def test_an_update_does_not_use_an_old_copy_that_most_owners_lack(through):
    cache = Cache(3, FORGETFUL)
    a, b, c = cache.owners
    cache.update(a, "set_add", BYTES_MAX, b"first")
    cache.read(a)
    cache.split(c)
    cache.update(a, "set_add", BYTES_MAX, b"missed")
    cache.evict(a, b)
    a.hints._timer.call = lambda: SOON
    cache.pass_time(3000)
    cache.heal()
    cache.update(cache.owners[through], "set_add", BYTES_MAX, b"last")
    assert set(reading.members(cache.read(a), cache.wall_ms)) == {b"last"}


@pytest.mark.found_a_bug  # seed 11700282 of --mixed
@pytest.mark.parametrize("decides", [False, True])
@pytest.mark.parametrize("through", [1, 2])
@pytest.mark.parametrize(("datacenters", "is_one_down"), [(("",), True), ("xxxyyy", False), ("xxxyyy", True)])
def test_an_update_drops_an_old_copy_while_an_owner_is_down_or_distant(
    datacenters, is_one_down, through, decides, monkeypatch
):
    monkeypatch.setattr(Step, "decides", decides)
    cache = Cache(max(3, len(datacenters)), FORGETFUL, tuple(datacenters))
    a, _, c = near = [node for node in cache.owners if node.id not in cache.nodes[0].topology.distant]
    cache.update(a, "set_add", BYTES_MAX, b"first")
    cache.read(a)
    cache.split(c)
    cache.update(a, "set_add", BYTES_MAX, b"missed")
    cache.pass_time(100)
    cache.evict(*(node for node in cache.owners if node is not c))
    for node in cache.nodes:
        node.hints._timer.call = lambda: SOON
    cache.pass_time(3000)
    cache.heal()
    if is_one_down:
        cache.split(a)
    cache.update(near[through], "set_add", BYTES_MAX, b"last")
    assert set(reading.members(cache.read(c, cache.level), cache.wall_ms)) == {b"last"}


@pytest.mark.parametrize("decides", [False, True])
@pytest.mark.parametrize("through", [0, 2])
def test_an_update_does_not_use_a_copy_for_which_a_hint_waits(through, decides, monkeypatch):
    monkeypatch.setattr(Step, "decides", decides)
    cache = Cache(3)
    a, b, c = cache.owners
    cache.update(a, "set_add", BYTES_MAX, b"first")
    cache.read(a)
    a.hints._timer.call = lambda: SOON
    cache.split(c)
    cache.update(a, "set_add", BYTES_MAX, b"missed")
    cache.evict(a, b)
    cache.split(b)
    cache.connect(a, c)
    cache.connect(c, a)
    cache.update(cache.owners[through], "set_add", BYTES_MAX, b"last")
    assert set(reading.members(cache.read(a, QUORUM), cache.wall_ms)) == {b"last"}


@pytest.mark.found_a_bug  # seed 12000144 of --mixed
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
@pytest.mark.parametrize(
    ("operation", "first", "arguments"),
    [("increment", 1, ()), ("append", 0, (BYTES_MAX,)), ("set_add", 1, ()), ("set_add", 500, ())],
    ids=["counter", "string", "set", "large set"],
)
def test_an_update_of_an_old_copy_in_a_partition_is_evicted_like_the_write_that_it_missed(
    operation, first, arguments, order
):
    """Afterwards, in each order: the old copy goes to one owner, it goes to the keeper of the hint, and that hint arrives."""

    def update(node, *numbers):
        head = (BYTES_MAX,) if operation == "set_add" else ()
        cache.update(node, operation, *head, *(b"%d" % each for each in numbers), *arguments)

    cache = Cache(4, FAST, tuple("xxyy"))
    keeper, other = (node for node in cache.owners if node.id not in cache.nodes[0].topology.distant)
    old, beside = (node for node in cache.owners if node not in (keeper, other))
    update(keeper, *range(1, first + 2) if first > 1 else [1])
    cache.read(keeper)
    cache.split(keeper, other)
    update(keeper, 1000)
    cache.evict(keeper, other)
    update(old, 2000)
    held = {node: node.hints._timer.call for node in (keeper, old)}
    for node in held:
        node.hints._timer.call = lambda: SOON
    for sender, receiver in map([(old, other), (old, keeper), (keeper, old)].__getitem__, order):
        cache.connect(sender, receiver)
        cache.connect(receiver, sender)
        sender.hints._timer.call = held[sender]
        cache.pass_time(3000)
        sender.hints._timer.call = lambda: SOON
    for node, call in held.items():
        node.hints._timer.call = call
    cache.heal()
    cache.until(cache.is_quiescent)
    assert not cache.read(beside)


def test_the_eviction_of_an_old_copy_spares_a_later_set_at_the_other_owners():
    cache = Cache(3)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.read(a)
    cache.split(c)
    cache.set(a, b"missed")
    cache.evict(a, b)
    cache.cut(a, b)
    cache.view(b).put(KEY, NEW, ONE, Heard(), 0)
    b.hints._timer.call = lambda: SOON
    cache.step(b)
    cache.heal()
    cache.until(lambda: c.eviction.evicted and a.hints.is_quiescent and c.hints.is_quiescent)
    assert cache.holders() == [b] and b.eviction.evicted == 1


def test_a_read_does_not_repair_with_a_record_that_its_node_has_replaced_and_evicted_since():
    cache = Cache(3)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.read(a)
    cache.evict(b, c)
    cache.view(a).get(KEY, QUORUM, heard := Heard(), 0)
    cache.step(a)
    cache.view(a).put(KEY, NEW, ONE, Heard(), 0)
    cache.step(a)
    cache.evict(a)
    cache.until(lambda: 0 in heard.outcomes and cache.is_quiescent())
    assert reading.value_of(a.store.find(SLOT, cache.row_key), cache.wall_ms) != OLD


@pytest.mark.parametrize("is_hash", [False, True])
def test_old_members_stay_hidden_when_their_copy_is_merged_with_a_key_that_has_begun_anew(is_hash):
    """As a restore merges them, before any hint has arrived."""
    cache = Cache(3)
    a, b, c = cache.owners

    def add(name):
        cache.update(a, *(("hash_set", *hash_arguments({name: NEW})) if is_hash else ("set_add", BYTES_MAX, name)))

    add(b"first")
    old = cache.read(a)
    cache.split(c)
    add(b"missed")
    cache.evict(a, b)
    add(b"next")
    add(b"last")
    merged = versions.merge(old, cache.read(a, QUORUM))
    assert set((reading.fields if is_hash else reading.members)(merged, cache.wall_ms)) == {b"next", b"last"}


def test_a_late_write_does_not_fill_a_register_that_began_after_an_eviction():
    cache = Cache(3)
    a = cache.owners[0]
    cache.set(a, OLD)
    old = cache.read(a)
    cache.set(a, NEW)
    cache.read(a)
    cache.evict(*cache.owners)
    assert not cache.read(a, LINEARIZABLE)
    a.shared.late_writes.keep(cache.row_key, old)
    cache.until(lambda: not a.shared.late_writes.keys)
    assert not cache.read(a, LINEARIZABLE)


@pytest.mark.found_a_bug  # seed 1660086 of --mixed
@pytest.mark.parametrize("level", [QUORUM, STRONG])
@pytest.mark.parametrize("through", [0, 2])
def test_an_agreed_step_does_not_use_an_old_copy_that_most_owners_lack(through, level, monkeypatch):
    monkeypatch.setattr(Step, "decides", True)  # as the command APPEND does
    cache = Cache(3, FORGETFUL)
    a, b, c = cache.owners
    cache.set(a, OLD)
    cache.read(a)
    cache.split(c)
    cache.set(a, NEW)
    cache.evict(a, b)
    a.hints._timer.call = lambda: SOON
    cache.pass_time(3000)
    cache.heal()
    cache.level = level
    cache.update(cache.owners[through], "append", b"x", BYTES_MAX)
    assert reading.value_of(cache.read(a), cache.wall_ms) == b"x"


@pytest.mark.parametrize("key", [KEY, b"{k}other"])
@pytest.mark.parametrize("level", [QUORUM, STRONG, ALL, LINEARIZABLE], ids=lambda level: level.name)
@pytest.mark.parametrize("through", [0, 1, 2])
def test_no_key_of_a_group_goes_on_from_a_copy_for_which_a_hint_waits(through, level, key):
    cache = Cache(3)
    a, b, c = cache.owners
    cache.row_key = cache.view(a).bucket.row_key(key)

    def append(node, value, level):
        cache.view(node).update(key, "append", (value, BYTES_MAX), level, heard := Heard(), 0)
        assert cache.is_acknowledged(heard)
        return reading.value_of(heard.outcomes[0][1][1], cache.wall_ms)

    append(a, b"first", ALL)
    a.hints._timer.call = lambda: SOON
    cache.split(c)
    append(a, b"missed", QUORUM)
    cache.evict(a, b)
    cache.heal()
    assert append(cache.owners[through], b"last", level) == b"last"
