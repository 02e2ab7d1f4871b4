"""A node builds a large copy part by part, and the owners of its target stage the parts, whatever fails meanwhile (V11)."""

import pytest
from tests.core.taps import Tapped, dropped
from xxhash import xxh3_64_digest

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, LOCAL_STRONG, QUORUM
from ringwise.core.data.collections import building, collection_sync
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.errors import Busy, CollectionTooLarge, QuorumNotReached, RecordDamaged, Refused, WritesStopped
from ringwise.core.operations.large_copy import Unstaged
from ringwise.core.peers.messages import StageChunk, StagedReply
from ringwise.core.peers.refusals import LACKING
from ringwise.core.transfer.copying import ATTEMPTS_MAX, BUILT_AT_ONCE, SILENT_TIMEOUTS, Staged
from ringwise.core.transfer.staged_copies import KEPT_TIMEOUTS

COUNT = 12
TIMEOUT_MS = 100
NAMES = [b"%d" % at for at in range(COUNT)]
MEMBERS = building.Content(
    MEMBER, lambda _actor: [[(xxh3_64_digest(name) + name, MEMBER, name)] for name in NAMES], False
)


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(building, "CHUNK_BYTES", 600)
    monkeypatch.setattr(building, "RUN_BYTES", 900)


class Copier(Tapped):
    """Three owners, of which `a` makes the copies."""

    def __init__(self, **options):
        super().__init__(3, NodeConfig(request_timeout_ms=TIMEOUT_MS, repair_interval_ms=0, **options))
        self.a, self.b, self.c = self.nodes
        self.outcomes = []

    def start_copy(self, level=QUORUM, content=MEMBERS):
        self.a.transfer.copying.stage(self.a.bucket, b"k", content, level, self.outcomes.append)

    def outcome(self):
        self.until(lambda: self.outcomes)
        return self.outcomes.pop()

    def numbers(self, node):
        return [each.message.number for each in self.of_type(StageChunk, node)]

    def silence(self, node):
        self.taps[StageChunk] = lambda to, message: None if to is node else message


def test_each_owner_gets_each_part_once_and_in_order():
    cluster = Copier()
    cluster.start_copy(ALL)
    assert cluster.outcome().size == COUNT
    cluster.wait(3 * TIMEOUT_MS)
    assert cluster.numbers(cluster.b) == cluster.numbers(cluster.c) == list(range(len(cluster.numbers(cluster.b))))
    assert len(cluster.numbers(cluster.b)) > 3 and all(len(node.bucket.staged) == 1 for node in cluster.nodes)


def test_only_a_few_copies_are_built_at_once():
    cluster = Copier()
    for _ in range(2):
        cluster.sent, cluster.outcomes, cluster.taps = [], [], {StageChunk: dropped}
        for _ in range(BUILT_AT_ONCE + 1):
            cluster.start_copy()
        cluster.wait(50, 10)
        assert len({each.message.actor for each in cluster.of_type(StageChunk)}) == BUILT_AT_ONCE
        cluster.taps = {}
        cluster.until(lambda: len(cluster.outcomes) > BUILT_AT_ONCE)
        assert {each.size for each in cluster.outcomes} == {COUNT}


def test_a_silent_owner_is_asked_again_after_each_timeout_and_then_left_out():
    cluster = Copier()
    cluster.silence(cluster.c)
    cluster.start_copy()
    assert isinstance(cluster.outcome(), Staged)
    times = [each.at_ms for each in cluster.of_type(StageChunk, cluster.c)]
    assert [at_ms - times[0] for at_ms in times[:SILENT_TIMEOUTS]] == [TIMEOUT_MS * n for n in range(SILENT_TIMEOUTS)]
    assert set(cluster.numbers(cluster.c)) == {0} and cluster.a.peers.is_up(cluster.c.id)
    assert cluster.of_type(StageChunk, cluster.b)[1].at_ms == times[0] + SILENT_TIMEOUTS * TIMEOUT_MS


def test_a_part_waits_for_room_on_the_link():
    cluster = Copier()
    link = cluster.links[cluster.a.id, cluster.c.id]
    link.full = True
    cluster.start_copy(ALL)
    cluster.wait(1.5 * TIMEOUT_MS)
    assert not cluster.numbers(cluster.c)
    link.full = False
    assert cluster.outcome().size == COUNT


@pytest.mark.parametrize("fault", ["cut", "dead", "refuses"])
@pytest.mark.parametrize("level", [QUORUM, ALL])
def test_an_owner_that_fails_drops_out_at_once(fault, level):
    cluster = Copier()
    cluster.silence(cluster.c)
    cluster.start_copy(level)
    cluster.until(lambda: cluster.numbers(cluster.c))
    if fault == "cut":
        cluster.cut(cluster.a, cluster.c)
    elif fault == "dead":
        cluster.a.peers.set_dead([cluster.c.id])
    else:
        refusal = StagedReply(cluster.of_type(StageChunk)[0].message.id, LACKING)
        cluster.a.receive(cluster.links[cluster.a.id, cluster.c.id], refusal)
    began_ms, outcome = cluster.now_ms, cluster.outcome()
    assert isinstance(outcome, Staged if level is QUORUM else QuorumNotReached)
    assert cluster.now_ms - began_ms < 5 * TIMEOUT_MS and cluster.numbers(cluster.c) == [0]


def test_a_copy_begins_only_if_enough_owners_are_up():
    cluster = Copier()
    cluster.cut(cluster.a, cluster.c)
    cluster.start_copy(ALL)
    assert cluster.outcomes == [None]
    cluster.outcomes.clear()
    cluster.start_copy(QUORUM)
    assert cluster.outcome().size == COUNT


def test_owners_in_another_data_centre_get_no_parts():
    cluster = Tapped(4, datacenters=("east", "west"))
    node, outcomes = cluster.nodes[0], []
    node.transfer.copying.stage(node.bucket, b"k", MEMBERS, LOCAL_STRONG, outcomes.append)
    cluster.until(lambda: outcomes)
    assert outcomes[0].size == COUNT
    assert node.topology.distant.isdisjoint(each.to.id for each in cluster.of_type(StageChunk))


def test_only_a_given_limit_holds_for_a_copy(monkeypatch):
    monkeypatch.setattr("ringwise.core.config.WHOLE_BYTES_MAX", 10)
    for limit, kind in (0, Staged), (10, CollectionTooLarge):
        cluster = Copier(collection_bytes_max=limit)
        cluster.start_copy()
        assert isinstance(cluster.outcome(), kind)


@pytest.mark.parametrize(("failure", "told"), [("", "cannot be stored: no room"), ("the disk is gone", "disk is gone")])
def test_a_copy_fails_if_a_run_of_its_sort_cannot_be_stored(failure, told):
    cluster = Copier()
    store = cluster.a.store
    store.failure = failure
    store.stage = lambda _slot, _row_key, _trees, then: store.compute(lambda: OSError("no room"), then)
    cluster.start_copy()
    assert isinstance(outcome := cluster.outcome(), WritesStopped) and told in str(outcome)


@pytest.mark.parametrize(("error", "kind"), [(PageUnreadable("bad", b"", True), RecordDamaged), (KeyError(), Refused)])
def test_a_copy_fails_if_its_worker_does(error, kind):
    cluster = Copier()
    compute = cluster.a.store.compute
    cluster.a.store.compute = lambda _job, then: compute(lambda: error, then)
    cluster.start_copy()
    assert isinstance(cluster.outcome(), kind)


def test_a_step_copies_again_while_its_sources_change_but_not_for_ever():
    cluster, command = Copier(), object()
    node = cluster.a

    def run(sources):
        return node.transfer.copying.stage_in_step(command, sources, node.bucket, b"k", MEMBERS)

    for attempt in range(ATTEMPTS_MAX):
        unstaged = run(attempt)
        assert isinstance(unstaged, Unstaged) and unstaged.is_first == (not attempt)
        unstaged.stage(QUORUM, lambda: cluster.outcomes.append("ended"))
        cluster.outcome()
        assert run(attempt).size == COUNT
    assert isinstance(run("changed"), Busy)
    cluster.wait((KEPT_TIMEOUTS - 1) * TIMEOUT_MS, TIMEOUT_MS)
    assert isinstance(run("changed"), Busy) and node.shared.long_steps.any_since_ms(0) == 0
    cluster.wait(2 * TIMEOUT_MS)
    assert run("changed").is_first


def test_a_copy_is_not_lost_while_an_owner_is_silent():
    cluster = Copier()
    cluster.start_copy()
    cluster.outcome()
    node, stub = cluster.a, collection_sync.stub(next(iter(cluster.a.bucket.staged.values())))
    other = node.bucket.slot_of(b"other"), node.bucket.row_key(b"other")
    node.transfer.copying.ask_if_lost(*other, stub, cluster.outcomes.append)
    assert cluster.outcome() is True
    cluster.taps[StagedReply] = dropped
    node.transfer.copying.ask_if_lost(*other, stub, cluster.outcomes.append)
    began_ms = cluster.now_ms
    assert cluster.outcome() is False and cluster.now_ms == began_ms + TIMEOUT_MS / 2
    node.topology.former = dict.fromkeys([cluster.b.id, cluster.c.id])
    node.transfer.copying.ask_if_lost(*other, stub, cluster.outcomes.append)
    assert cluster.outcomes == [True]
