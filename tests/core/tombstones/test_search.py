"""When the search for dead records asks for a page, and who gets what it finds (V8)."""

from unittest.mock import Mock

import pytest
from tests.core.changes import AddToField, Change
from tests.core.nodes import Cluster
from tests.core.tombstones.deletions import LIVE, ROW

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.config import NodeConfig
from ringwise.core.data.merging import expiries, removals, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.field_expiry import fields_set
from ringwise.core.operations.hashes import hash_remove
from ringwise.core.tombstones.pace import PAGE_NAMES
from ringwise.core.tombstones.reclaimer import Candidate
from ringwise.core.tombstones.search import CALM_MS, DeadRecordSearch

AFTER_MS, INTERVAL_MS = 10_000, 50
LIMIT = 1 << 20
DIGEST = bytes(8)


class Searcher:
    """A search whose neighbours are mocks. `pages` names the pages that it has asked for."""

    def __init__(self, portion=10):
        cluster = Cluster(3, NodeConfig(collect_after_ms=AFTER_MS, collect_interval_ms=INTERVAL_MS))
        self.node, self.other, _ = cluster.nodes
        self.now, self.pages = self.node.now, []
        self.due_ms = cluster.wall_ms - AFTER_MS
        self.local, self.fields, self.purges, self.reclaimer = Mock(), Mock(is_full=False), Mock(), Mock(absent=[])
        self.pace = Mock(portion=portion, may_work=True)
        self.local.find_due.side_effect = lambda *_: self.pages.append("index")
        self.read_pages = Mock(side_effect=lambda *_, **__: self.pages.append("members"))
        self.node.shared.loader.read_pages = self.read_pages
        neighbours = self.local, self.fields, self.purges, self.reclaimer, self.pace
        self.search = DeadRecordSearch(self.node.shared, *neighbours, Mock())
        self.search.forget()

    def step(self):
        self.search.step(may_search=True)

    @property
    def asked(self):
        """Returns the arguments of the last question to the index."""
        names = "limit", "wanted", "is_held_up", "then", "on_living", "on_dead"
        return dict(zip(names, self.local.find_due.call_args.args, strict=False))

    def answer(self, row_keys=(), late_ms=1):
        """Ends the page that is under way. The next entry of the index has been due for `late_ms`."""
        if self.pages[-1] == "index":
            self.asked["then"]([(row_key, DIGEST) for row_key in row_keys], len(row_keys), self.due_ms - late_ms)
        else:
            work, done = self.read_pages.call_args.args
            work()
            done(None)

    def meet(self, state, row_key=ROW):
        self.asked["on_living"](row_key, state)


def with_removed(count, stamp=100):
    """Returns a living hash from which so many counters were removed."""
    dots, record = DotSource(b"a" * 6, b"test"), b""
    for number in range(count + 1):
        record = AddToField(b"%d" % number, 1, LIMIT).apply(dots, record, stamp, 0)
    record = Change(hash_remove, *(b"%d" % number for number in range(count))).apply(dots, record, stamp + 1, 0)
    return removals.with_removed_members(record)


def with_expiring_field(expiry_ms):
    record = Change(fields_set, LIMIT, expiry_ms, [b"f", b"v"]).apply(DotSource(b"a" * 6, b"test"), b"", 100, 0)
    return expiries.expiring_hash(record)


@pytest.mark.parametrize("portion", [1, 10])
def test_a_step_looks_at_two_pages_one_after_the_other(portion):
    searcher = Searcher(portion)
    searcher.step()
    searcher.step()
    assert len(searcher.pages) == 1 and searcher.search.due_ms == float("inf")
    for _ in range(2):
        searcher.answer(late_ms=0)
        assert len(searcher.pages) == 2
    assert searcher.search.due_ms == searcher.now.now_ms


@pytest.mark.parametrize("obstacle", ["full round", "debt", "too many hashes", "suspended", None])
def test_no_page_is_asked_for_while_its_records_could_not_be_taken(obstacle):
    searcher = Searcher()
    searcher.search.found.room = 0 if obstacle == "full round" else 1
    searcher.pace.may_work = obstacle != "debt"
    searcher.fields.is_full = obstacle == "too many hashes"
    assert (searcher.search.due_ms == float("inf")) == (obstacle == "full round")
    searcher.search.step(may_search=obstacle != "suspended")
    assert searcher.pages == ([] if obstacle else ["index"])


@pytest.mark.parametrize(("late_ms", "calm_ms"), [(70, 0), (-1, CALM_MS), (-500, 500), (-AFTER_MS, AFTER_MS / 10)])
def test_the_search_rests_until_the_next_entry_is_due_within_limits(late_ms, calm_ms):
    searcher = Searcher()
    searcher.step()
    searcher.answer(late_ms=late_ms)
    assert searcher.search.next_page_ms == searcher.now.now_ms + calm_ms
    assert searcher.search.behind_ms == max(0, late_ms) and len(searcher.pages) == (1 if calm_ms else 2)


def test_a_page_pays_only_for_its_new_records():
    searcher = Searcher()
    searcher.step()
    searcher.answer([ROW])
    searcher.answer([ROW, LIVE.row_key(b"other")])
    assert [call.args for call in searcher.pace.pay.call_args_list] == [(1, 1), (1, 2)]


def test_postponed_records_are_forgotten_when_none_has_been_found_for_long():
    searcher = Searcher()
    searcher.search.note_postponed(5, [searcher.other.id])
    searcher.step()
    searcher.answer([ROW])
    for passed_ms, waiting in (40 * INTERVAL_MS + 1_000, (5, [searcher.other.id])), (1, (0, [])):
        searcher.now.now_ms += passed_ms
        searcher.step()
        searcher.answer()
        assert (searcher.search.postponed, searcher.search.postponed_for) == waiting


@pytest.mark.parametrize("moving", ["some", "all"])
def test_nothing_is_collected_in_a_slot_that_moves(moving):
    """T4: the new owner is not asked in a round, and may have the old value."""
    searcher = Searcher()
    topology = searcher.node.topology
    first = topology.owners.where(lambda owners: owners[0] == searcher.node.id)
    still = bytes([1, 0] if moving == "some" else [0, 0]) * (len(first) // 2)
    topology.slots_where = lambda _chosen: still
    searcher.step()
    wanted = searcher.asked["wanted"]
    assert not any(wanted[1::2]) and wanted[::2] == (first if moving == "some" else still)[::2]


# -- living collections


@pytest.mark.parametrize("early_ms", [0, 1])
def test_a_hash_loses_its_expired_fields_only_when_they_are_due(early_ms):
    searcher = Searcher()
    searcher.step()
    searcher.meet(with_expiring_field(searcher.due_ms + early_ms))
    searcher.answer()
    assert [call.args for call in searcher.fields.add.call_args_list] == ([] if early_ms else [(ROW,)])
    assert "members" not in searcher.pages and not searcher.purges.drop_replaced_types.called


def test_a_collection_with_a_replaced_type_is_purged(monkeypatch):
    monkeypatch.setattr("ringwise.core.tombstones.search.replaced_types", lambda _state: {"set": Mock()})
    searcher = Searcher()
    searcher.step()
    searcher.meet(with_removed(1))
    searcher.purges.drop_replaced_types.assert_called_once_with(slot_of_row(ROW), ROW)
    assert not searcher.fields.add.called


def test_the_removed_members_of_a_collection_that_was_asked_for_under_another_epoch_are_left():
    searcher = Searcher()
    searcher.step()
    searcher.node.topology.epoch += 1
    searcher.search.forget()
    searcher.meet(with_removed(1))
    searcher.answer()
    assert searcher.pages == ["index", "index"]


@pytest.mark.parametrize(
    ("late_ms", "waiting_max", "second"), [(0, 2, "index"), (-500, 2, "members"), (0, 1, "members")]
)
def test_removed_members_take_turns_with_the_index_unless_it_is_calm_or_too_many_wait(
    monkeypatch, late_ms, waiting_max, second
):
    monkeypatch.setattr("ringwise.core.tombstones.removed_members.WAITING_MAX", waiting_max)
    searcher = Searcher(portion=1)
    searcher.step()
    searcher.meet(with_removed(4))
    searcher.answer(late_ms=late_ms)
    searcher.step()
    searcher.answer()
    assert searcher.pages == ["index", "members", second]
    assert [member for _, _, member in searcher.search.found.records] == [b"0"]
    searcher.answer()
    searcher.step()
    assert searcher.pages[3] == "members"


# -- while a member is away


@pytest.mark.parametrize("are_due", [False, True])
def test_the_search_for_removed_members_ends_with_the_first_that_waits_for_an_absent_member(are_due):
    searcher = Searcher(portion=1)
    searcher.reclaimer.absent = [searcher.other.id]
    searcher.step()
    searcher.meet(with_removed(3, 100 if are_due else stamp_at(searcher.now.wall_ms)))
    searcher.answer(late_ms=-500)
    searcher.step()
    searcher.answer()
    assert searcher.pages.count("members") == (1 if are_due else 2) and len(searcher.search.found.records) == are_due


def test_the_reclaimer_gets_the_values_as_they_were_when_they_became_due_in_small_pages(monkeypatch):
    monkeypatch.setattr(Candidate, "of", judge := Mock(wraps=Candidate.of))
    searcher = Searcher(portion=PAGE_NAMES)
    searcher.reclaimer.absent = [searcher.other.id]
    searcher.step()
    assert searcher.asked["limit"] == PAGE_NAMES // 2 and searcher.asked["is_held_up"]
    record = searcher.node.shared.dots.write(b"", versions.Write(bytes(500), expiry_ms=searcher.due_ms - 1), 100)
    searcher.asked["on_dead"](ROW, record)
    judge.assert_called_once_with(ROW, record, searcher.due_ms)
    searcher.answer([ROW])
    (candidates,) = searcher.reclaimer.add.call_args.args
    assert [each.row_key for each in candidates] == [ROW] and not searcher.search.found.records
