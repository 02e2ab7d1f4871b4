"""How much work the tombstone collection may do in a step, and how many records a round takes (V8)."""

import pytest
from tests.core.nodes import Cluster
from tests.core.tombstones.deletions import LIVE

from ringwise.core.data.keys import USUAL_KEY_BYTES
from ringwise.core.tombstones.pace import IDLE_MS, PAGE_NAMES, PAGE_NAMES_MAX, PAGE_NAMES_MIN, STEP_MS, CollectionPace
from ringwise.core.tombstones.search import ROUND_KEYS_MAX, ROUND_KEYS_MIN, Candidates


class Paced:
    """The pace of a node in a cluster with so many owners. Time passes only by `sleep`."""

    def __init__(self, owners=3):
        node = Cluster(owners).nodes[0]
        self.store, self.now = node.store, node.now
        self.pace = CollectionPace(node.shared)

    def step(self, writes=0):
        self.store.written += writes
        return self.pace.begin_step()

    def sleep(self, ms):
        self.pace.end_step(self.now.now_ms + ms)
        self.now.now_ms += ms

    def pages_until_in_debt(self, found, looked):
        for pages in range(1_000):
            if not self.pace.may_work:
                return pages
            self.pace.pay(found, looked)
        raise AssertionError("the pages cost nothing")


@pytest.mark.parametrize("owners", [1, 2, 3])
def test_each_write_pays_for_one_record_of_its_first_owner(owners):
    paced = Paced(owners)
    assert paced.step(writes=10 * owners) == 30
    assert paced.pages_until_in_debt(found=1, looked=1) == 30 // owners + 1


def test_a_stale_entry_of_the_index_costs_a_thirtieth_of_a_record():
    paced = Paced()
    paced.step(writes=31)
    assert paced.pages_until_in_debt(found=0, looked=30) == 11


def test_writes_save_up_for_a_thousand_keys_and_ten_steps_at_most():
    paced = Paced()
    for _ in range(200):
        paced.step(writes=10)
    assert paced.pages_until_in_debt(found=1, looked=1) == 1_100 // 3 + 1


@pytest.mark.parametrize(
    ("writes", "slept_ms", "portion"),
    [(50, STEP_MS, PAGE_NAMES_MIN + 100), (50, 10 * STEP_MS, PAGE_NAMES_MIN + 10), (5_000, STEP_MS, PAGE_NAMES_MAX)],
)
def test_pages_grow_with_the_rate_of_writes(writes, slept_ms, portion):
    paced = Paced()
    paced.sleep(slept_ms)
    paced.step(writes)
    assert paced.pace.portion == portion


@pytest.mark.parametrize("is_idle", [False, True])
def test_a_busy_node_has_larger_pages_and_shorter_pauses_once_its_clients_have_left(is_idle):
    paced = Paced()
    paced.step(writes=1)
    paced.sleep(IDLE_MS + is_idle)
    paced.step()
    paced.pace.pay(found=100, looked=100)
    paced.sleep(100)
    assert paced.pace.may_work == is_idle
    assert paced.pace.portion == (PAGE_NAMES if is_idle else PAGE_NAMES_MIN)


def test_a_removed_member_counts_as_six_writes_that_are_spread_over_many_steps():
    paced = Paced()
    paced.store.removed_members = 100
    shares = [paced.step() for _ in range(300)]
    assert (shares[0], shares[-1], sum(shares)) == (12, 0, 600)


def test_a_long_key_takes_the_room_of_several_in_a_round():
    candidates = Candidates(1)
    candidates.add((LIVE.row_key(b"k"), bytes(8), None), [])
    candidates.add((LIVE.row_key(bytes(3 * USUAL_KEY_BYTES)), bytes(8), None), [])
    assert candidates.room == ROUND_KEYS_MIN - 4


def test_writes_make_room_in_a_round_that_has_records_but_only_up_to_a_limit():
    candidates = Candidates(1)
    candidates.make_room(10)
    candidates.add((LIVE.row_key(b"k"), bytes(8), None), [])
    candidates.make_room(10)
    assert candidates.room == ROUND_KEYS_MIN + 9
    candidates.make_room(ROUND_KEYS_MAX)
    assert candidates.room == ROUND_KEYS_MAX - 1
