"""A cache loses only what it has evicted, and remembers its evictions through starts and moves (S7)."""

import pytest
from msgspec import structs
from tests.core import nodes
from tests.core.local.cache import Cache
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT
from tests.core.replacing import lose

from ringwise.core.cluster import bucket_rules, document_changes
from ringwise.core.cluster.formats import FORMAT, FORMAT_BEFORE
from ringwise.core.consistency import LINEARIZABLE, ONE, QUORUM
from ringwise.core.data.merging import reading
from ringwise.core.local.eviction_marks import EvictionMarks
from ringwise.core.timers import SOON


def restart(cache, node):
    cache.pass_time(10)
    node = cache.restart(node, node.member.peer_port)
    cache.pass_time(10)
    return node


def repair(cache):
    for node in cache.nodes:
        node.maintenance.repair.begin()
        cache.until(lambda node=node: not node.maintenance.repair.running)


def value(cache, node):
    return reading.value_of(cache.read(node, QUORUM), cache.wall_ms)


def copies(cache):
    return [reading.value_of(node.store.find(SLOT, cache.row_key), cache.wall_ms) for node in cache.holders()]


def test_a_key_survives_a_node_that_is_killed_while_its_slot_moves():
    cache = Cache()
    (a, b, c), [new] = cache.owners, cache.others
    cache.split(b, new)
    cache.set(a, NEW)
    cache.die(cache.nodes.index(c))
    a.hints._timer.call = lambda: SOON  # The hint for b is still on its way when the owners change.
    cache.heal()
    assert cache.write(a, b"a later write in another bucket", QUORUM)
    a.topology_requests.remove(c.name, lambda _: None)
    cache.until(lambda: c.id not in a.topology.owners[SLOT] and not cache.is_moving(a))
    a.hints._timer.call = a.hints._go_on
    cache.until(cache.is_quiescent)
    repair(cache)
    assert copies(cache) == [NEW] * 3


def test_an_owner_that_has_restarted_takes_its_hints():
    cache = Cache(3)
    a, _, c = cache.owners
    cache.split(c)
    cache.set(a, NEW)
    restart(cache, c)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert copies(cache) == [NEW] * 3


def test_a_node_in_the_place_of_a_lost_one_keeps_a_key_that_one_owner_has_missed():
    cache = Cache(3)
    a, b, c = cache.owners
    cache.split(b)
    cache.set(c, NEW)
    cache.die(at := cache.nodes.index(c))  # with its hint
    cache.heal()
    lose(cache, a, c.name)
    new = cache.start_empty(at, c.member)
    new.store.sync_mode = "off"
    cache.ask_to_join(new, a)
    cache.until(lambda: new.id in a.topology.serving[SLOT])
    repair(cache)
    assert copies(cache) == [NEW] * 3


def written_to_one_owner(cache):
    """The other owners are paused or cut off, and the hints for them wait."""
    a = cache.owners[0]
    a.hints._timer.call = lambda: SOON
    cache.split(a)
    cache.level = ONE
    cache.set(a, NEW)
    cache.level = QUORUM
    cache.pass_time(3000)
    cache.heal()


@pytest.mark.parametrize("other_bucket_evicts", [False, True])
def test_repair_spreads_a_key_that_most_owners_have_missed(other_bucket_evicts):
    cache = Cache(3)
    written_to_one_owner(cache)
    if other_bucket_evicts:
        settings = bucket_rules.Settings(engine="memory")
        cache.nodes[0].topology_requests.change_buckets(
            lambda each: bucket_rules.create(each, "full", settings), lambda _: None
        )
        cache.until(lambda: all(node.select("full") for node in cache.nodes))
        full = cache.nodes[0].select("full")
        full.put(KEY, OLD, QUORUM, heard := Heard(), 0)
        assert cache.is_acknowledged(heard)
        for store in cache.stores:
            store.victims.append(full.bucket.row_key(KEY))
    repair(cache)
    assert copies(cache) == [NEW] * 3


def test_a_full_cache_keeps_a_missed_key_that_is_newer_than_all_that_it_has_evicted():
    cache = Cache(3)
    cache.set(cache.owners[0], OLD)
    cache.evict(*cache.owners)
    cache.pass_time(1500)
    written_to_one_owner(cache)
    repair(cache)
    assert copies(cache) == [NEW] * 3


@pytest.mark.parametrize("level", [QUORUM, LINEARIZABLE], ids=lambda level: level.name)
@pytest.mark.parametrize("through", [0, 2])
def test_an_update_goes_on_from_a_key_that_most_owners_have_missed(through, level):
    cache = Cache(3)
    written_to_one_owner(cache)
    cache.level = level
    cache.update(cache.owners[through], "append", b"!", 100)
    assert value(cache, cache.owners[0]) == NEW + b"!"


def test_a_hint_without_a_record_evicts_nothing_if_nothing_was_evicted():
    """The node has given its copy away before it found that an owner was silent."""
    cache = Cache()
    cache.set(cache.owners[0], NEW)
    cache.others[0].hints.offer(cache.row_key)
    cache.until(cache.is_quiescent)
    assert copies(cache) == [NEW] * 3


def test_the_keys_of_a_stale_slot_count_as_evicted():
    cache = Cache(3, FORGETFUL)
    a, _, c = cache.owners
    cache.set(a, OLD)
    cache.split(c)
    cache.set(a, NEW)
    cache.heal()
    cache.until(cache.is_quiescent)
    assert c.eviction.evicted == 1


# -- No old value comes back.


def leave_stale_copy(cache):
    """The last owner has missed a write, which the others have evicted. Its hint waits for ever."""
    a, b, c = cache.owners
    cache.set(a, OLD)
    a.hints._timer.call = lambda: SOON
    cache.split(c)
    cache.pass_time(1500)
    cache.set(b, NEW)
    b.hints._timer.call = lambda: SOON
    cache.evict(a, b)


@pytest.mark.parametrize("disk", ["whole", "without marks", "of an unlogged bucket"])
def test_evictions_are_remembered_after_a_start(disk):
    cache = Cache(3, log=disk != "of an unlogged bucket")
    a, b, c = cache.owners
    if disk == "of an unlogged bucket":
        cache.set(a, OLD)
        for node in (a, b):  # The start loses the key.
            node.store.records.pop(cache.row_key)
    else:
        leave_stale_copy(cache)
    for node in (a, b):
        if disk == "without marks":
            node.store.records = {key: row for key, row in node.store.records.items() if b"{evicted}" not in key}
        restart(cache, node).hints._timer.call = lambda: SOON
    cache.heal()
    c.maintenance.repair.begin()
    cache.until(lambda: not c.maintenance.repair.running)
    assert not cache.holders()


def test_a_new_owner_knows_of_earlier_evictions():
    cache = Cache()
    (a, b, c), [new] = cache.owners, cache.others
    cache.set(a, OLD)
    old = cache.read(a)
    cache.pass_time(1500)
    cache.set(a, NEW)
    cache.split(new)
    cache.evict(a, b, c)
    cache.heal()
    cache.move(a, b, new)
    cache.until(cache.is_quiescent)
    assert new.eviction.may_be_overwritten(SLOT, cache.row_key, old)


def test_beside_an_older_release_no_mark_is_sent_or_trusted(monkeypatch):
    sent = []
    monkeypatch.setattr(EvictionMarks, "receive", lambda _marks, _link, message: sent.append(message))
    with monkeypatch.context() as older:
        document = structs.replace(nodes.document_of(3), format=FORMAT_BEFORE)
        older.setattr(nodes, "document_of", lambda *_: document)
        older.setattr(document_changes, "FORMAT", FORMAT_BEFORE)
        cache = Cache(3)
        a, _, c = cache.owners
        leave_stale_copy(cache)
        cache.heal()
        c.maintenance.repair.begin()
        cache.until(lambda: not c.maintenance.repair.running)
        assert c.topology.format == FORMAT_BEFORE and not sent and not cache.holders()
        assert not any(b"{evicted}" in key for store in cache.stores for key in store.records)
    for node in cache.nodes:
        node.topology.formats.update(dict.fromkeys(node.topology.members, FORMAT))
    a.paxos.propose(document_changes.raise_format, lambda _: None, cache.now_ms)
    cache.until(lambda: len(sent) >= 6)
    assert min(each.marks[cache.view(a).bucket.prefix] for each in sent) >= a.eviction._stamps[SLOT]
