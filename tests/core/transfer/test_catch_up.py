"""An owner gets the changes that it lacks in one frame, as a supplement or by a mirror, whatever fails meanwhile (V3, V4)."""

from itertools import pairwise

import pytest
from msgspec import structs
from sim.small_trees import small_trees
from tests.core.changes import AddMembers, SetFields
from tests.core.taps import Tapped, dropped

from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data.collections import collection_sync, head, reconciliation, sifting
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import long_join, reading, register, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import CHECKSUM, encoded
from ringwise.core.peers.messages import Fetch, FetchReply, Read, ReadReply, encode
from ringwise.core.peers.refusals import BEHIND, DAMAGED, NOT_READY, OVERLOADED
from ringwise.core.transfer import fetch_responder

SLOT, ROW = slot_of(b"k"), BucketIncarnation(0, 1).row_key(b"k")
TIMEOUT_MS = 400
OLD, NEW = 20, 30  # members that both owners have, and that only the peer has
WAYS = ["frame", "supplement", "mirror"]


@pytest.fixture(autouse=True)
def small_collections(monkeypatch):
    with small_trees(200), monkeypatch.context() as patch:
        patch.setattr(collection_sync, "SENT_WHOLE_MAX", 300)
        patch.setattr(fetch_responder, "PAGE_BYTES", 1_000)
        patch.setattr("ringwise.core.data.collections.tree.CHILDREN_MAX", 8)
        patch.setattr(reconciliation, "ANSWER_BYTES", 20_000)
        yield


def added(record, prefix, count, actor=b"a"):
    names = [b"%b-%030d" % (prefix, at) for at in range(count)]
    return AddMembers(names, 1 << 20).apply(DotSource(actor * 6, prefix.ljust(4)[:4]), record, 100, 0)


class Gap(Tapped):
    """`node` lacks members that `peer` has. `results` has what the callers get."""

    def __init__(self, way, **options):
        config = NodeConfig(request_timeout_ms=TIMEOUT_MS, repair_interval_ms=0, collect_after_ms=0, **options)
        super().__init__(2, config)
        self.node, self.peer = self.nodes
        self.results = []
        self.old = added(b"", b"old", OLD)
        self.new = added(self.old, b"new", NEW)
        if way != "frame":
            self.new.revisions = Revisions()
        if way != "mirror":
            reconciliation.FROM_BYTES = 1 << 20  # `small_trees` restores it.
        self.give(ROW)

    def give(self, row_key):
        self.node.store.put(SLOT, row_key, None, self.old)
        self.peer.store.put(SLOT, row_key, None, self.new)

    def bring(self, row_key=ROW, **options):
        self.node.transfer.catch_up.bring(self.peer.id, SLOT, row_key, self.results.append, **options)

    def fetch(self):
        self.node.transfer.catch_up.fetch(self.peer.id, SLOT, ROW, self.old, self.results.append)

    def result(self):
        """Returns the number of members in the next result, or None if there is no state."""
        self.until(lambda: self.results, ticks=2_000)
        return self.count(self.results.pop(0))

    def count(self, record):
        return None if record is None else len(reading.members(record, self.wall_ms) or ())

    @property
    def stored(self):
        return self.count(self.node.store.records[ROW])

    @property
    def reads(self):
        return sum(len(each.message.row_keys) for each in self.of_type(Read))

    def change_next(self, kind, change, condition=lambda _message: True):
        """Has the first message of a kind changed that meets the condition."""

        def tap(_to, message):
            if not condition(message):
                return message
            del self.taps[kind]
            return change(message)

        self.taps[kind] = tap

    def before_each_work(self, action):
        compute = self.node.store.compute
        self.node.store.compute = lambda *given: (action(), compute(*given))

    def count_stages(self):
        """Returns a list that grows whenever the node stages pages."""
        stage, staged = self.node.store.stage, []
        self.node.store.stage = lambda *given: staged.append(stage(*given))
        return staged

    def join(self):
        self.node.transfer.catch_up.join(SLOT, ROW, encoded(self.new), self.results.append)

    def hold_worker(self):
        """The node's worker stands still. Returns a function that lets it go on."""
        store, held = self.node.store, []
        store.compute = lambda *given: held.append(given)

        def go_on():
            del store.compute
            for given in held:
                store.compute(*given)

        return go_on


@pytest.mark.parametrize("way", WAYS)
def test_callers_share_a_question_and_only_an_owner_stores_the_result(way):
    gap = Gap(way)
    gap.fetch()
    gap.fetch()
    assert (gap.result(), gap.result(), gap.stored) == (OLD + NEW, OLD + NEW, OLD)
    gap.bring()
    gap.bring()
    assert not gap.node.shared.jobs.is_quiescent
    assert gap.result() == gap.result() == gap.stored == OLD + NEW
    assert gap.reads == 2 and bool(gap.of_type(Fetch)) == (way != "frame")
    assert gap.node.shared.jobs.is_quiescent and not gap.node.peers.awaits_answers and not gap.results
    gap.bring()
    assert gap.result() == OLD + NEW


@pytest.mark.parametrize("way", WAYS)
def test_a_peer_that_waits_is_told_at_once_if_pages_are_needed(way):
    gap = Gap(way)
    gap.bring(peer_waits=True)
    gap.run()
    assert list(map(gap.count, gap.results)) == [OLD + NEW if way == "frame" else None]
    if way != "frame":
        gap.bring(peer_waits=True)
        assert gap.results == [None, None]
        gap.until(lambda: gap.stored == OLD + NEW)
        assert gap.results == [None, None]


@pytest.mark.parametrize("way", WAYS)
def test_a_write_that_comes_meanwhile_is_kept(way):
    gap = Gap(way)
    gap.bring()
    gap.node.store.put(SLOT, ROW, None, added(gap.old, b"mine", 1, b"b"))
    gap.node.store.cold.add(ROW)
    gap.until(lambda: gap.node.store.waiting and gap.node.store.waiting[0][0] == ROW)
    gap.node.store.loaded()
    assert gap.result() == gap.stored == OLD + NEW + 1


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("fault", ["evicted", "failed", "flushed", "unloadable"])
def test_nothing_is_stored_if_the_node_no_longer_can(way, fault):
    gap = Gap(way)
    store = gap.node.store
    gap.bring()
    if fault == "evicted":
        store.put(SLOT, ROW, None, b"")
    elif fault == "failed":
        store.failed = True
    elif fault == "flushed":
        gap.node.buckets.live.clear()
    else:
        store.cold.add(ROW)
        store.load = lambda *_: False
    assert gap.result() is None and gap.stored <= OLD


def test_a_record_is_loaded_before_the_question():
    gap = Gap("frame")
    store = gap.node.store
    store.cold.add(ROW)
    gap.bring()
    store.loaded()
    assert gap.result() == OLD + NEW
    store.cold.add(ROW)
    store.load = lambda *_: False
    gap.bring()
    assert gap.results == [None]


def test_a_node_without_a_copy_asks_for_pages_at_once_and_follows_the_peers_clock():
    gap = Gap("mirror")
    stamp = gap.peer.clock.issue() + (1_000 << 16)
    gap.peer.store.put(SLOT, ROW, None, AddMembers([b"x"], 1 << 20).apply(gap.peer.shared.dots, gap.new, stamp, 0))
    gap.node.store.put(SLOT, ROW, None, b"")
    gap.bring()
    assert gap.result() == OLD + NEW + 1 and not gap.reads and gap.node.clock.last >= stamp


@pytest.mark.parametrize(("way", "kind"), [("frame", ReadReply), ("supplement", FetchReply), ("mirror", FetchReply)])
@pytest.mark.parametrize("fault", ["cut before", "cut", "silent", "refused", "garbled"])
def test_a_peer_that_fails_ends_the_question(way, kind, fault):
    gap = Gap(way)

    def changed(_to, reply):
        if kind is ReadReply:
            garbled = [(0, reply.differing[0][1][:-1] + b"?")]
            return structs.replace(
                reply, **{"refused": [(0, DAMAGED)]} if fault == "refused" else {"differing": garbled}
            )
        return structs.replace(reply, **{"refused": DAMAGED} if fault == "refused" else {"page": reply.page[::-1]})

    gap.taps[kind] = dropped if fault in ("cut", "silent") else changed
    if fault == "cut before":
        gap.cut(gap.node, gap.peer)
    began_ms = gap.now_ms
    gap.bring()
    if fault == "cut":
        gap.until(lambda: gap.of_type(kind))
        gap.cut(gap.node, gap.peer)
    assert (gap.result(), gap.stored) == (None, OLD)
    assert gap.now_ms - began_ms < (2.5 if fault == "silent" else 0.5) * TIMEOUT_MS
    assert not gap.node.transfer.catch_up.is_copying(ROW)


@pytest.mark.parametrize("way", ["supplement", "mirror"])
@pytest.mark.parametrize("code", [OVERLOADED, BEHIND])
def test_only_a_mirror_waits_for_a_busy_peer(way, code):
    gap = Gap(way)
    gap.change_next(FetchReply, lambda reply: FetchReply(reply.id, 0, b"", code))
    gap.bring()
    assert gap.result() == (OLD + NEW if way == "mirror" else None)


def test_a_peer_that_is_never_ready_is_asked_ever_more_slowly_and_then_given_up():
    gap = Gap("supplement")
    gap.taps[Fetch] = lambda _to, fetch: gap.peer.peers.post(
        gap.back[gap.node.id, gap.peer.id], encode(FetchReply(fetch.id, 0, b"", NOT_READY))
    )
    gap.bring()
    gap.wait(300, 5)
    gap.until(lambda: gap.results, 50)
    pauses = [later.at_ms - earlier.at_ms for earlier, later in pairwise(gap.of_type(Fetch))]
    assert gap.results == [None] and pauses[:3] == [5, 10, 15] and pauses[20:] == [50] * 179


def test_the_pages_begin_anew_if_the_peer_makes_another_answer():
    gap = Gap("supplement")
    gap.change_next(FetchReply, lambda reply: structs.replace(reply, size=reply.size + 1), lambda reply: reply.page)
    gap.bring()
    assert gap.result() == OLD + NEW
    starts = [each.message.start for each in gap.of_type(Fetch)]
    assert starts.count(1_000) == 2


def test_a_mirror_that_has_staged_pages_survives_a_broken_link():
    gap = Gap("mirror", memtable_bytes=1)
    staged = gap.count_stages()
    gap.bring()
    gap.until(lambda: staged)
    gap.cut(gap.node, gap.peer)
    gap.wait(TIMEOUT_MS)
    assert not gap.results
    gap.connect(gap.node, gap.peer)
    assert gap.result() == OLD + NEW


@pytest.mark.parametrize("way", ["supplement", "mirror"])
def test_a_page_that_a_worker_cannot_read_ends_the_question(way):
    gap = Gap(way)
    compute = gap.node.store.compute
    gap.node.store.compute = lambda _job, then: compute(lambda: PageUnreadable("bad", b"", True), then)
    gap.bring()
    assert (gap.result(), gap.stored) == (None, OLD)


def test_a_mirror_that_cannot_be_staged_ends_the_question():
    gap = Gap("mirror", memtable_bytes=1)
    store = gap.node.store
    store.stage = lambda _slot, _row_key, _trees, then: store.compute(lambda: OSError("no room"), then)
    gap.bring()
    assert (gap.result(), gap.stored) == (None, OLD)


def test_four_keys_are_copied_at_once_and_a_reader_does_not_wait_for_them():
    gap = Gap("mirror")
    row_keys = [ROW, *(BucketIncarnation(0, 1).row_key(b"{k}%d" % at) for at in range(4))]
    go_on = gap.hold_worker()
    for row_key in row_keys:
        gap.give(row_key)
        gap.bring(row_key)
    gap.run()
    gap.wait(TIMEOUT_MS / 4 - 10, 10)
    assert {each.message.row_key for each in gap.of_type(Fetch)} == {*row_keys[:4]}
    assert not any(map(gap.node.transfer.catch_up.is_copying, row_keys))
    gap.wait(10, 10)
    assert all(map(gap.node.transfer.catch_up.is_copying, row_keys)) and not gap.node.transfer.catch_up.is_copying(
        ROW + b"other"
    )
    gap.sent.clear()
    gap.fetch()
    gap.until(lambda: gap.of_type(Fetch))
    go_on()
    assert [gap.result() for _ in range(6)] == [OLD + NEW] * 6


def test_a_node_that_copies_a_collection_takes_only_so_many_changes_beyond_the_gap(monkeypatch):
    gap = Gap("mirror")
    catch_up = gap.node.transfer.catch_up
    missed = AddMembers([b"missed"], 1 << 20).apply(gap.peer.shared.dots, gap.new, 100, 0)
    delta = (
        AddMembers([b"last"], 1 << 20)
        .apply(gap.peer.shared.dots, missed, 100, 0)
        .revisions.missed_by(missed.progress)[0]
        .delta
    )
    ahead = versions.merge(gap.old, delta)
    monkeypatch.setattr("ringwise.core.transfer.catch_up.BACKLOG_DOTS_MAX", 0)
    monkeypatch.setattr("ringwise.core.transfer.catch_up.BACKLOG_BYTES_MAX", len(delta) - 1)
    gap.hold_worker()
    gap.bring()
    gap.wait(20, 10)
    assert not catch_up.is_backlogged(ROW, delta)
    gap.wait(TIMEOUT_MS / 4)
    assert catch_up.is_backlogged(ROW, delta) and not catch_up.is_backlogged(ROW + b"other", delta)
    assert catch_up.is_backlogged(ROW, ahead) and not catch_up.is_backlogged(ROW, gap.old)
    assert not catch_up.is_backlogged(ROW, encoded(gap.old))
    monkeypatch.setattr("ringwise.core.transfer.catch_up.BACKLOG_BYTES_MAX", len(delta))
    assert not catch_up.is_backlogged(ROW, delta)


def test_a_mirror_ends_early_if_the_record_has_got_ahead_of_it():
    gap = Gap("mirror")
    gap.bring()
    gap.until(lambda: gap.of_type(Fetch))
    gap.node.store.put(SLOT, ROW, None, added(gap.new, b"mine", 1, b"b"))
    assert gap.result() == OLD + NEW + 1
    assert len({each.message.asked for each in gap.of_type(Fetch)}) == 1


def test_a_mirror_takes_the_record_of_a_peer_that_has_deleted_the_collection_meanwhile():
    gap = Gap("mirror")
    deleted = gap.peer.shared.dots.write(gap.new, versions.Write(b"", tombstone=True), gap.peer.clock.issue())
    gap.change_next(Fetch, lambda fetch: gap.peer.store.put(SLOT, ROW, None, deleted) or fetch)
    gap.bring()
    assert gap.result() == gap.stored == 0 and gap.node.store.records[ROW][CHECKSUM] == deleted[CHECKSUM]


def test_a_caller_without_a_waiting_peer_joins_a_question_that_needs_pages():
    gap = Gap("supplement")
    gap.bring()
    gap.run()
    gap.bring()
    assert gap.result() == gap.result() == OLD + NEW and not any(each.message.synced for each in gap.of_type(Read))


def test_a_delta_is_merged_without_a_worker_and_logged_as_it_came():
    gap = Gap("frame")
    gap.peer.store.put(SLOT, ROW, None, added(gap.old, b"new", 1))
    gap.hold_worker()
    gap.bring()
    assert gap.result() == OLD + 1
    sent = gap.of_type(ReadReply, gap.node)[0].message.differing[0][1]
    gap.run()
    assert sent in b"".join(gap.node.store.log)


@pytest.mark.parametrize("is_string", [False, True])
def test_a_string_comes_in_one_frame_if_the_caller_knows_of_it(is_string):
    gap = Gap("frame")
    gap.node.store.put(SLOT, ROW, None, b"")
    gap.peer.store.put(SLOT, ROW, None, string := gap.peer.shared.dots.put(b"", b"value", 100))
    gap.hold_worker()
    gap.bring(is_string=is_string)
    gap.run()
    assert gap.results == [string] and bool(gap.of_type(Fetch)) != is_string


def test_a_node_gets_no_record_of_a_key_that_nobody_has_or_that_it_does_not_store():
    gap = Gap("supplement")
    gap.bring(ROW + b"absent")
    assert gap.result() == 0
    gap.node.store.put(SLOT, ROW, None, b"")
    gap.bring()
    gap.node.topology.stores = lambda *_: False
    assert (gap.result(), gap.stored) == (None, 0)


@pytest.mark.parametrize("peer_waits", [False, True])
def test_an_ordinary_write_does_not_bring_the_promise_of_a_register(peer_waits):
    gap = Gap("frame")
    state = gap.peer.shared.dots.put(b"", b"value", 100)
    promised = register.decode(state)._replace(promised=b"\1" * len(register.decode(state).promised)).encode()
    gap.node.store.put(SLOT, ROW, None, b"")
    gap.peer.store.put(SLOT, ROW, None, promised)
    gap.bring(peer_waits=peer_waits, is_string=True)
    gap.run()
    assert gap.results == [state if peer_waits else promised]


def test_those_who_bring_the_same_whole_record_share_its_join_whose_pages_are_staged_for_the_log():
    gap, works = Gap("mirror"), []
    staged = gap.count_stages()
    gap.fetch()
    assert gap.result() == OLD + NEW and not staged
    gap.join()
    gap.join()
    gap.until(lambda: gap.results)
    assert gap.result() == gap.stored == OLD + NEW and len(gap.results) == len(staged) == 1
    gap.before_each_work(lambda: works.append(1))
    gap.join()
    assert gap.result() == gap.result() == OLD + NEW and works and len(staged) == 1


def test_a_join_does_not_bring_back_an_evicted_record():
    gap = Gap("mirror")
    gap.join()
    gap.node.store.put(SLOT, ROW, None, b"")
    assert (gap.result(), gap.stored) == (None, 0)


@pytest.mark.parametrize("writes", ["few", "many", "forgotten"])
def test_a_join_takes_the_writes_that_come_meanwhile_unless_it_never_catches_up(writes, monkeypatch):
    monkeypatch.setattr("ringwise.core.transfer.tree_transfer.LAST_DELTAS_MAX", 0 if writes == "many" else 16)
    gap, names = Gap("mirror"), []
    store = gap.node.store

    def write():
        names.append(b"mine-%d" % len(names))
        record = AddMembers(names[-1:], 1 << 20).apply(gap.node.shared.dots, store.records[ROW], 100, 0)
        if writes == "forgotten":
            record.revisions = Revisions()
        store.put(SLOT, ROW, None, record)

    gap.before_each_work(write)
    gap.join()
    assert gap.result() == (OLD + NEW + len(names) if writes == "few" else None)
    assert gap.stored == OLD + len(names) + (NEW if writes == "few" else 0)


def test_the_transfers_of_a_key_run_one_after_another_and_go_on_from_the_one_before():
    gap = Gap("mirror")
    go_on = gap.hold_worker()
    gap.join()
    gap.bring()
    gap.wait(50, 10)
    assert gap.reads and not gap.of_type(Fetch)
    go_on()
    assert gap.result() == gap.result() == OLD + NEW
    assert len({each.message.asked for each in gap.of_type(Fetch)}) == 1


def test_a_whole_record_that_may_end_many_members_is_joined_in_parts(monkeypatch):
    monkeypatch.setattr(long_join, "may_be_long", lambda *_: True)
    gap = Gap("mirror")
    gap.peer.store.put(SLOT, ROW, None, gap.peer.shared.dots.write(gap.new, versions.Write(b"", tombstone=True), 200))
    gap.fetch()
    assert (gap.result(), gap.stored) == (0, OLD)
    gap.bring(peer_waits=True)
    gap.bring()
    assert (gap.result(), gap.result(), gap.stored) == (None, 0, 0)
    reconciliation.FROM_BYTES = 1 << 20
    assert not gap.node.transfer.catch_up.is_long_join(ROW, gap.old, gap.new)


def test_a_purge_drops_a_replaced_type_and_a_peer_waits_a_little_for_its_pages(monkeypatch):
    monkeypatch.setattr(sifting, "PURGED_FROM_BYTES", 0)
    gap = Gap("mirror")
    reconciliation.FROM_BYTES = head.INLINE_BYTES_MAX = 0  # `small_trees` restores them.
    hidden = SetFields([(b"%d" % at, bytes(5)) for at in range(300)], 0).apply(gap.peer.shared.dots, b"", 200, 0)
    record = versions.merge(hidden, AddMembers([b"newer"], 1 << 20).apply(gap.node.shared.dots, gap.old, 300, 0))
    record = AddMembers([b"newest"], 1 << 20).apply(gap.node.shared.dots, record, 400, 0)
    gap.node.store.put(SLOT, ROW, None, record)
    assert replaced_types(record)
    gap.taps[Fetch] = dropped
    began_ms = gap.now_ms
    gap.bring(peer_waits=True)
    gap.run()
    assert gap.result() is None and gap.now_ms - began_ms == TIMEOUT_MS / 4
    gap.cut(gap.node, gap.peer)
    gap.node.transfer.catch_up.purge(SLOT, ROW, gap.wall_ms, gap.results.append)
    assert gap.result() == OLD + 2 and not replaced_types(gap.node.store.records[ROW])


@pytest.mark.parametrize(
    ("memtable_bytes", "is_remembered", "mirrors"), [(1, False, 2), (1, True, 1), (1 << 30, False, 1)]
)
def test_a_long_mirror_is_renewed_if_the_record_has_forgotten_the_writes_since(memtable_bytes, is_remembered, mirrors):
    gap = Gap("mirror", memtable_bytes=memtable_bytes)
    gap.bring()
    gap.until(lambda: len(gap.of_type(Fetch)) > 2)
    for store in gap.stores:
        record = added(store.records[ROW], b"mine", 1, b"b")
        if not is_remembered:
            record.revisions = Revisions()
        store.put(SLOT, ROW, None, record)
    assert gap.result() == OLD + NEW + 1
    abouts = [reconciliation.ranges_in(each.message.asked) for each in gap.of_type(Fetch)]
    assert sum(not about.state and before.state != b"" for before, about in pairwise(abouts)) == mirrors - 1


def test_a_reader_stages_the_parts_of_a_join_that_outgrow_its_share_of_memory(monkeypatch):
    gap = Gap("mirror", memtable_bytes=1)
    monkeypatch.setattr(long_join, "CHUNK_MEMBERS", 10)
    gap.old = added(gap.old, b"mine", NEW, b"b")
    gap.old.revisions = Revisions()
    staged = gap.count_stages()
    gap.taps[FetchReply] = lambda _to, reply: staged.clear() or reply
    gap.fetch()
    assert gap.result() == OLD + 2 * NEW and len(staged) > 1


def test_a_mistake_in_a_merge_is_not_taken_for_a_failed_peer():
    gap = Gap("supplement")
    compute = gap.node.store.compute
    gap.node.store.compute = lambda _job, then: compute(KeyError, then)
    gap.bring()
    with pytest.raises(KeyError):
        gap.result()


def test_a_record_that_ends_no_members_needs_no_long_join():
    gap = Gap("mirror")
    assert not gap.node.transfer.catch_up.is_long_join(ROW, gap.new, encoded(gap.old))
