"""V4, S10: a sorted set far larger than the memtable gets to other nodes in staged pages, while it is written."""

import pytest
from sim.nemesis import Nemesis
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import Day

from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.keys import is_page
from ringwise.storage.bulk.ingested import IngestedLayers
from ringwise.storage.store import Store

MEMTABLE_BYTES, PLAYERS = 10_000, 300


class Board(Day):
    """It knows the scores that each player may have; None: it is absent."""

    def __init__(self, seed):
        super().__init__(
            seed=seed, spares=1, memtable_bytes=MEMTABLE_BYTES, cache_bytes=5_000, repairs=True, hints=bool(seed % 2)
        )
        self.scores, self.staged = {f"p{number}": {0} for number in range(PLAYERS)}, []
        self.untouched = self.rng.sample(sorted(self.scores), PLAYERS)
        self.call(self.machines[0], "RW.AT", "all", "ZADD", "z", *[word for name in self.scores for word in (0, name)])
        self.wait(500)

    def change(self, machine, count, level="quorum"):
        for _ in range(count):
            name, score = self.untouched.pop(), self.rng.choice((None, 1, 2))
            words = ("ZREM", "z", name) if score is None else ("ZADD", "z", score, name)
            is_done = isinstance(self.call(machine, "RW.AT", level, *words), int)
            self.scores[name] = {score} if is_done else {0, score}
            self.wait(30)

    def check(self):
        def are_equal():
            records = [
                node.store.find(slot, node.bucket.row_key(b"z"))
                for node in self.cluster.nodes
                if node.id in node.topology.owners[slot := node.bucket.slot_of(b"z")]
            ]
            return len(records) == 3 and all(records) and len(set(records)) == 1

        self.settle()
        self.until(are_equal)
        for machine in self.cluster.members:
            reply = self.call(machine, "RW.AT", "one", "ZRANGE", "z", 0, -1, "WITHSCORES")
            found = {name.decode(): int(score) for name, score in zip(reply[::2], reply[1::2], strict=True)}
            assert [name for name, scores in self.scores.items() if found.get(name) not in scores] == []
        assert self.staged and max(self.staged) < 8 * MEMTABLE_BYTES


@pytest.fixture
def board(request, monkeypatch):
    def stage(store, slot, row_key, trees, then, stage=Store.stage):
        board.staged.append(sum(each.memory_bytes for each in trees))
        stage(store, slot, row_key, trees, then)

    def add_pages(layers, pages, rows, add_pages=IngestedLayers.add_pages):
        add_pages(layers, pages, rows)
        board.staged.append(layers.new.size_bytes)

    with small_ring(), small_trees(20):
        board = Board(getattr(request, "param", 1))
        monkeypatch.setattr(Store, "stage", stage)
        monkeypatch.setattr(IngestedLayers, "add_pages", add_pages)
        monkeypatch.setattr(IndexedCollection, "state", lambda *_: pytest.fail("a collection is decoded whole"))
        monkeypatch.setattr("ringwise.core.data.collections.collection_sync.SENT_WHOLE_MAX", 1_000)
        yield board


def test_a_new_owner_copies_it_also_after_a_crash(board):
    first, *_, new = board.machines
    new.join(first.name)
    board.until(lambda: len(first.node.topology.members) == 4)
    board.ask(first, lambda then: first.node.topology_requests.set_weight("n2", 0.0, then))
    board.until(lambda: len(board.staged) > 2)
    new.crash(power=True)
    new.start()
    board.change(first, 60)
    board.until(lambda: len(first.node.topology.members) == 3)
    board.machines[1].spare = True
    board.check()


@pytest.mark.parametrize("board", [1, 2], indirect=True)
def test_both_sides_of_a_partition_keep_their_changes(board):
    first, second, *_ = board.machines
    board.cut_off(second)
    board.change(first, 80)
    board.change(second, 80, "one")
    Nemesis(board.cluster, board.rng, False, ()).mend()
    board.change(first, 40)
    board.check()


def test_a_damaged_one_comes_back_although_that_takes_many_request_timeouts(board):
    first, second, *_ = board.machines
    for key in filter(is_page, second.medium.sorted_keys()):
        second.medium.damage(key)
    board.change(first, 40)
    board.check()
    assert second.node.shared.loader.damaged == 1


@pytest.mark.parametrize(
    "board", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 18))], indirect=True
)
def test_no_change_is_lost_amid_crashes_and_partitions(board):
    first, second, *_ = board.machines
    second.crash(power=False)
    board.change(first, 80)
    second.start()
    nemesis = Nemesis(board.cluster, board.rng, False, ("crash", "pause", "partition"))
    nemesis.plan(board.scheduler.now_ms, board.scheduler.now_ms + 8_000, faults_max=8, faults_min=8)
    for _ in range(100):
        board.wait(50)
        if running := [each for each in board.cluster.members if each.node and not each.paused]:
            board.change(board.rng.choice(running), 1)
    nemesis.mend()
    board.check()
