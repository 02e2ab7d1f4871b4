"""Hinted handoff (R4), one node alone: whatever goes wrong in whatever order, no owner is left without what it missed."""

from __future__ import annotations

from itertools import count
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs
from tests.core.handoff.hint_keeper import LIVE, TICK_MS, Keeper, collection, keys, state

from ringwise.core.cluster.document import LEFT, REMOVED
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data import record
from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.keys import POSITION_BITS, BucketIncarnation, key_of
from ringwise.core.handoff import hint_loader, hints
from ringwise.core.handoff.hint_loader import LOAD_TRIES_MAX, SLOTS_LOADED
from ringwise.core.handoff.hints import FRAME_BYTES, FRAME_KEYS
from ringwise.core.local.interface import NamesCallback
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.messages import NodeId, Write, WriteReply

ROWS = [*keys(True, 2), *keys(False, 2)]
EVENTS = ("write", "write", "tick", "tick", "connect", "cut", "take", "take half", "refuse", "ignore")
RARE = ("restart", "load", "walk", "fail walks", "open", "close")
STEPS = st.lists(st.tuples(st.sampled_from((*EVENTS, *RARE)), st.integers(0, 3), st.integers(1, 3)), max_size=60)


def ready(config: NodeConfig | None = None) -> Keeper:
    """A node that has looked through its disk for hints of earlier runs."""
    keeper = Keeper(config)
    look_through(keeper)
    return keeper


def look_through(keeper: Keeper) -> None:
    """Ticks until the node knows all hints of earlier runs."""
    for _ in range(1000):
        if keeper.hints.ready:
            return
        keeper.tick()
    raise AssertionError("the index of hints is never whole")


class History:
    """What happened to a node that keeps hints, and what each owner has of it."""

    def __init__(self) -> None:
        self.keeper = Keeper()
        self.version = 0
        self.missed: dict[tuple[NodeId, bytes], int] = {}
        self.taken: dict[tuple[NodeId, bytes], int] = {}

    def step(self, event: str, number: int, choice: int) -> None:
        keeper = self.keeper
        owner, store = keeper.others[number], keeper.store
        match event:
            case "write":
                self.write(ROWS[number], choice)
            case "tick":
                keeper.tick(choice)
            case "connect":
                keeper.connect(owner)
            case "cut":
                keeper.cut(owner)
            case "take" | "take half" | "refuse" | "ignore" if owner in keeper.links:
                for frame in keeper.sent(owner):
                    self.receive(owner, frame, event)
            case "restart":
                keeper.end_turn()
                keeper.start()
            case "load":
                store.loaded()
            case "walk":
                store.slow_walks = choice == 1
                store.walked()
            case "fail walks":
                store.fail_walks = choice == 1
            case "open" | "close":
                keeper.writing = event == "open"
        keeper.end_turn()
        self.check()

    def write(self, row_key: bytes, choice: int) -> None:
        owners = self.keeper.owners(row_key)
        self.keeper.store.cold.discard(row_key)  # a write that meets a cold key loads it first
        self.version += 1
        missed = [owner for position, owner in enumerate(owners) if choice >> position & 1]
        self.keeper.write(row_key, self.version, missed)
        self.missed.update({(owner, row_key): self.version for owner in missed})

    def receive(self, owner: NodeId, frame: Write, event: str) -> None:
        chunk = decode_chunk(frame.chunk)
        half = len(chunk.row_keys) // 2 if event == "take half" else len(chunk.row_keys)
        if event == "ignore":
            return
        if event != "refuse":
            for row_key, sent in list(zip(chunk.row_keys, chunk.records, strict=True))[:half]:
                version = int.from_bytes(sent[10:18], "big")
                self.taken[owner, row_key] = max(version, self.taken.get((owner, row_key), 0))
        if event == "take":
            self.keeper.answer(owner, frame)
        else:
            taken = range(half) if event == "take half" else range(0)
            self.keeper.answer(owner, frame, taken, range(len(taken), len(chunk.row_keys)))

    def check(self) -> None:
        """A restart now would know of everything that an owner still lacks."""
        keeper = self.keeper
        lacking = {each for each, version in self.missed.items() if self.taken.get(each, 0) < version}
        assert lacking <= keeper.rows()
        assert keeper.hints.waiting == sum(keeper.hints.waiting_for().values())
        if keeper.hints.ready:
            assert all(owner in keeper.hints.hints_of(row_key) for owner, row_key in lacking)

    def end_well(self) -> None:
        """Everybody is up again."""
        keeper = self.keeper
        keeper.writing = keeper.store.slow_walks = keeper.store.fail_walks = False
        for owner in keeper.others:
            keeper.connect(owner)
        for _ in range(1000):
            keeper.tick()
            keeper.store.walked()
            keeper.store.loaded()
            for owner in keeper.others:
                for frame in keeper.sent(owner):
                    self.receive(owner, frame, "take")
            if keeper.hints.is_quiescent:
                break
        keeper.end_turn()
        assert keeper.hints.is_quiescent


@given(STEPS)
def test_every_owner_gets_what_it_missed_and_nothing_is_kept_for_ever(steps: list[tuple[str, int, int]]) -> None:
    history = History()
    for step in steps:
        history.step(*step)
    history.end_well()
    assert all(history.taken.get(each, 0) >= version for each, version in history.missed.items())
    keeper = history.keeper
    assert not keeper.rows() and not any(keeper.is_guest(row_key) for row_key in keeper.disk)


def test_a_hint_that_was_acknowledged_before_its_old_row_is_read_does_not_come_back() -> None:
    """It came back without a row: after a restart the copy was kept for ever, and the owner never got the next write."""
    keeper, row_key = Keeper(), keys(False, 1)[0]
    owner = keeper.owners(row_key)[0]
    keeper.write(row_key, 1, [owner])
    keeper.end_turn()
    keeper.start()
    keeper.tick(SLOTS // SLOTS_LOADED)
    keeper.store.cold.clear()
    keeper.write(row_key, 2, [owner])
    keeper.connect(owner)
    keeper.tick()
    assert keeper.take(owner) == [row_key]
    assert not keeper.hints.waiting and keeper.rows()
    keeper.store.loaded()
    assert not keeper.hints.waiting
    keeper.cut(owner)
    look_through(keeper)
    keeper.end_turn()
    assert not keeper.disk
    keeper.write(row_key, 3, [owner])
    keeper.end_turn()
    assert keeper.rows() == {(owner, row_key)}


def test_the_counters_tell_what_was_kept_sent_and_taken() -> None:
    keeper = ready()
    path, row_key = keeper.hints, keys(True, 1)[0]
    first, second = keeper.owners(row_key)
    assert path.is_quiescent
    for version in (1, 2):  # the second write renews the hints
        keeper.write(row_key, version, [first, second])
        keeper.end_turn()
    assert (path.kept, path.waiting, path.waiting_for()) == (2, 2, {first: 1, second: 1})
    assert not path.is_quiescent
    assert sorted(path.hints_of(row_key)) == sorted([first, second]) and not path.hints_of(keys(True, 2)[1])
    keeper.connect(first)
    keeper.tick()
    size = len(row_key) + len(state(2))
    assert (path.handed_over, path.bytes, path.sent_again) == (0, size, 0)
    (frame,) = keeper.sent(first)
    keeper.answer(first, frame)
    assert (path.handed_over, path.waiting, path.waiting_for()) == (1, 1, {second: 1})
    assert path.hints_of(row_key) == [second]
    assert (path.dropped, path.loader.unreadable) == (0, 0)


def test_the_limit_is_for_hints_that_have_not_counted() -> None:
    """A copy of a fallback node has counted towards W: its hint is kept whatever the limit says."""
    keeper = Keeper(NodeConfig(hints_max=2))
    path, (own, other), guests = keeper.hints, keys(True, 2), keys(False, 2)
    owner = keeper.owners(own)[0]
    assert path.room(2) and not path.room(3)
    path.keep(owner, [own])
    assert path.room() and path.room_for(owner, [own, other]) and not path.room_for(owner, guests)
    assert not path.room_for(keeper.owners(other)[1], [*guests, own])
    path.keep(owner, [other])
    assert not path.room() and path.room(0)
    keeper.write(guests[0], 1, [keeper.owners(guests[0])[0]])
    assert (path.waiting, path.dropped) == (3, 0)
    path.keep(keeper.owners(other)[1], [other])
    assert (path.waiting, path.dropped) == (3, 1)


@pytest.mark.parametrize("trouble", ["failed", "overloaded"])
def test_a_store_in_trouble_has_no_room_for_hints(trouble: str) -> None:
    keeper = Keeper()
    setattr(keeper.store, trouble, True)
    assert not keeper.hints.room()


def test_hints_for_a_replaced_member_go_to_the_node_in_its_place() -> None:
    keeper = Keeper()
    own, guest = keys(True, 1)[0], keys(False, 1)[0]
    owner = next(each for each in keeper.owners(own) if each in keeper.owners(guest))
    keeper.write(own, 1, [owner])
    keeper.write(guest, 1, [owner])
    keeper.end_turn()
    keeper.hints.keep(b"nobody", [own])
    new = keeper.replace(owner)
    assert keeper.hints.waiting_for() == {new: 2} and keeper.hints.hints_of(own) == [new]
    keeper.write(keys(True, 9)[8], 1, [])
    keeper.connect(new)
    keeper.tick(300)
    assert sorted(keeper.take(new)) == sorted([own, guest])
    keeper.tick(2)
    assert keeper.hints.is_quiescent and not keeper.rows() and guest not in keeper.disk and own in keeper.disk


def test_hints_kept_before_and_after_a_replacement_are_counted_together() -> None:
    keeper = Keeper()
    first, second = [row_key for row_key in keys(True, 20) if keeper.others[0] in keeper.owners(row_key)][:2]
    keeper.hints.keep(keeper.others[0], [first])
    new = keeper.replace(keeper.others[0])
    keeper.hints.keep(keeper.others[0], [second])  # by a turn that does not know yet
    assert keeper.hints.waiting_for() == {new: 2}


@pytest.mark.parametrize("how", [None, REMOVED, LEFT])
def test_a_hint_for_a_member_long_gone_goes_to_the_present_owners_though_there_is_no_room(how: int | None) -> None:
    """It may have counted, so each of them gets it, and not only a newcomer with the name of the former member."""
    keeper, guest = ready(NodeConfig(hints_max=1)), keys(False, 1)[0]
    gone, first, second = keeper.owners(guest)
    keeper.write(guest, 1, [gone])
    keeper.end_turn()
    new = keeper.replace(gone)
    former = keeper.topology.former.pop(gone)  # forgotten after many others
    if how is not None:
        keeper.topology.former[gone] = structs.replace(former, how=how)
    assert keeper.hints.waiting_for() == {gone: 1} and keeper.hints.hints_of(guest) == [gone]
    keeper.tick()
    assert keeper.hints.waiting_for() == {new: 1, first: 1, second: 1}
    assert keeper.rows() == {(owner, guest) for owner in (new, first, second)}


@pytest.mark.parametrize("all_flushed", [False, True])
def test_a_flushed_bucket_takes_its_hints_along_and_no_others(all_flushed: bool) -> None:
    """Little by little: there may be a million."""
    keeper = ready()
    names = [key_of(row_key) for row_key in keys(True, 700)]
    flushed = [BucketIncarnation(1, 1).row_key(name) for name in names]
    stays = keys(True, 1)[0]
    owner = keeper.owners(stays)[0]
    keeper.hints.keep(owner, flushed[100:])
    keeper.hints.keep(keeper.owners(stays)[1], flushed[:100])
    if not all_flushed:
        keeper.write(stays, 1, [owner])
    keeper.end_turn()
    assert len(keeper.rows()) == 700 + (not all_flushed)
    keeper.flush_bucket(1)
    assert keeper.hints.waiting_for() == ({} if all_flushed else {owner: 1})
    keeper.hints.keep(owner, flushed[:1])
    assert keeper.hints.waiting == (not all_flushed), "void"
    keeper.tick()
    assert len(keeper.rows()) >= 700 - FRAME_KEYS
    keeper.tick(2)
    assert keeper.rows() == (set() if all_flushed else {(owner, stays)})
    keeper.connect(owner)
    keeper.tick(2)
    assert keeper.take(owner) == ([] if all_flushed else [stays])


def test_a_flush_ends_hints_whose_copies_wait_to_be_dropped() -> None:
    keeper = Keeper()
    guest = keys(False, 1)[0]
    owner = keeper.owners(guest)[0]
    keeper.write(guest, 1, [owner])
    keeper.connect(owner)
    keeper.tick()
    keeper.take(owner)
    keeper.flush_bucket(0)
    keeper.tick()
    assert not keeper.rows()


def test_a_copy_goes_with_its_last_hint_once_no_write_is_open() -> None:
    keeper = ready()
    guest = keys(False, 1)[0]
    first, second, _ = keeper.owners(guest)
    keeper.write(guest, 1, [first, second])
    keeper.connect(first)
    keeper.tick()
    keeper.take(first)
    keeper.end_turn()
    assert keeper.rows() == {(second, guest)} and guest in keeper.disk
    keeper.connect(second)
    keeper.tick()
    keeper.take(second)
    keeper.writing = True
    keeper.end_turn()
    assert keeper.rows() and guest in keeper.disk and not keeper.hints.is_quiescent
    keeper.writing = False
    keeper.end_turn()
    assert not keeper.disk and keeper.hints.is_quiescent
    assert keeper.retired == [state(1)]
    keeper.journal.commit()
    assert not keeper.chunks, "nothing is logged twice"


@pytest.mark.parametrize("number", [0, 1])
def test_a_copy_that_is_written_again_before_it_goes_has_a_hint(number: int) -> None:
    """For the owner that has just taken it, or for another one."""
    keeper, guest = acknowledged()
    owner = keeper.owners(guest)[number]
    keeper.write(guest, 2, [owner])
    keeper.end_turn()
    assert keeper.rows() == {(owner, guest)} and keeper.disk[guest] == state(2)
    assert (keeper.hints.waiting, keeper.hints.kept) == (1, 2)
    keeper.connect(owner)
    keeper.tick()
    keeper.take(owner)
    keeper.end_turn()
    assert not keeper.disk


def test_a_flush_of_another_bucket_leaves_copies_their_hints_until_they_go() -> None:
    keeper, guest = acknowledged()
    keeper.writing = True
    keeper.flush_bucket(1)
    keeper.tick()
    assert keeper.rows() and guest in keeper.disk
    keeper.writing = False
    keeper.end_turn()
    assert not keeper.disk


# -- after a start


def test_hints_of_a_bucket_that_was_flushed_while_the_node_was_down_go_by_themselves() -> None:
    """Nobody has to look at the copies: they are void, and the store removes them."""
    keeper, guest = Keeper(), keys(False, 1)[0]
    keeper.write(guest, 1, [keeper.owners(guest)[0]])
    keeper.end_turn()
    keeper.flush_bucket(0)
    keeper.start()
    keeper.tick(SLOTS // SLOTS_LOADED)
    keeper.store.loaded()
    keeper.end_turn()
    assert not keeper.rows() and not keeper.store.waiting and keeper.hints.is_quiescent


def tag_of(slot: int) -> bytes:
    """A hash tag of that slot."""
    return next(b"{%d}" % number for number in count() if slot_of(b"%d" % number) == slot)


def test_all_hints_of_an_earlier_run_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Those of the first slot and of the last, and more of one slot than are named at once."""
    monkeypatch.setattr(hint_loader, "NAMES_LOADED", 3)
    keeper = Keeper()
    owner, slots = keeper.others[0], (0, SLOTS_LOADED, SLOTS - 1)
    kept = [LIVE.row_key(tag_of(slot) + b"%d" % number) for slot in slots for number in range(8)]
    keeper.hints.keep(owner, kept)
    keeper.end_turn()
    keeper.start()
    keeper.store.cold.clear()
    assert not keeper.hints.ready
    look_through(keeper)
    assert keeper.hints.waiting_for() == {owner: len(kept)}


def test_a_hint_that_was_forgotten_is_not_found_again() -> None:
    """Its name may still be listed."""
    keeper, row_key = Keeper(), keys(True, 1)[0]
    keeper.hints.keep(keeper.owners(row_key)[0], [row_key])
    keeper.end_turn()
    keeper.start()
    keeper.store.cold.clear()
    keeper.store.records = dict.fromkeys(keeper.store.records, b"")
    look_through(keeper)
    assert not keeper.hints.waiting


def test_the_index_is_whole_only_when_every_row_was_read() -> None:
    keeper, (first, second) = Keeper(), keys(True, 2)
    for row_key in (first, second):
        keeper.hints.keep(keeper.owners(row_key)[0], [row_key])
    keeper.end_turn()
    keeper.start()
    keeper.tick(300)
    assert not keeper.hints.ready and not keeper.hints.is_quiescent
    keeper.store.loaded()
    assert keeper.hints.ready and keeper.hints.waiting == 2


def test_a_hint_whose_row_cannot_be_read_now_is_handed_over_all_the_same() -> None:
    keeper, row_key = Keeper(), keys(True, 1)[0]
    keeper.hints.keep(keeper.owners(row_key)[0], [row_key])
    keeper.end_turn()
    keeper.start()
    keeper.store.load = lambda *_: False  # type: ignore[method-assign]
    look_through(keeper)
    assert keeper.hints.waiting == 1


def damage(keeper: Keeper, times: dict[int, float]) -> list[int]:
    """A disk that does not list these slots, the first so many times; the slots from which it was asked to list."""
    names = keeper.store.names
    walks: list[int] = []

    def damaged(bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        walks.append(start >> POSITION_BITS)
        for slot in times:
            if times[slot] and start <= slot << POSITION_BITS < end:
                times[slot] -= 1
                then(None, start)
                return True
        return names(bucket, start, end, limit, then)

    keeper.store.names = damaged  # type: ignore[method-assign]
    return walks


def test_a_disk_that_fails_for_a_moment_hides_no_hint() -> None:
    keeper = Keeper()
    walks = damage(keeper, {5: LOAD_TRIES_MAX - 1, 500: LOAD_TRIES_MAX - 1})
    look_through(keeper)
    assert len(walks) == 2 * (LOAD_TRIES_MAX - 1) + SLOTS // SLOTS_LOADED
    assert not keeper.hints.loader.unreadable


def test_only_damaged_slots_are_passed_over() -> None:
    """The slots around them are listed one by one, those behind in large steps again."""
    keeper = Keeper()
    walks = damage(keeper, {0: inf, 1: inf, 5: inf})
    keeper.tick(1000)
    assert keeper.hints.loader.unreadable == 3 and not keeper.hints.ready
    tried = [0] * 2 * LOAD_TRIES_MAX + [1] * LOAD_TRIES_MAX + [2, 3, 4] + [5] * LOAD_TRIES_MAX
    assert walks == [*tried, *range(6, SLOTS_LOADED), *range(SLOTS_LOADED, SLOTS, SLOTS_LOADED)]


def test_a_busy_disk_is_asked_again() -> None:
    keeper = Keeper()
    names = keeper.store.names
    answers = iter([False] * 3)
    keeper.store.names = lambda *walk: next(answers, True) and names(*walk)  # type: ignore[method-assign]
    look_through(keeper)


def test_the_disk_is_asked_for_one_range_at_a_time() -> None:
    keeper = Keeper()
    keeper.store.slow_walks = True
    keeper.tick(5)
    assert len(keeper.store.walking) == 1
    keeper.store.slow_walks = False
    keeper.store.walked()
    look_through(keeper)
    walks = keeper.store.walks
    keeper.tick(5)
    assert walks == keeper.store.walks == SLOTS // SLOTS_LOADED


# -- handing over


@pytest.mark.parametrize(("senders", "size", "ticks"), [(4, 1009, 100), (4, 1010, 101), (1, 1009, 100)])
def test_the_rate_is_divided_by_the_number_of_senders(senders: int, size: int, ticks: int) -> None:
    """All others may hand over to one that is back; here it takes 1000 bytes a second of each of them, 10 in a tick."""
    keeper = ready(NodeConfig(hint_bytes_per_s=1000 * senders))
    owner, row_key = (
        keeper.others[0],
        next(row_key for row_key in keys(True, 20) if keeper.others[0] in keeper.owners(row_key)),
    )
    for node in keeper.others[senders:]:
        del keeper.topology.members[node]
    keeper.connect(owner)
    keeper.write(row_key, 1, [owner], size - len(row_key) - len(state(1)))
    keeper.tick()
    assert keeper.take(owner) == [row_key] and keeper.hints.bytes == size
    keeper.write(row_key, 2, [owner])
    waited = 0
    while not keeper.links[owner].wire and waited < 1000:
        keeper.tick()
        waited += 1
    assert waited == ticks


def test_the_bytes_of_a_frame_and_of_an_owner_are_limited() -> None:
    """A large value counts in full."""
    keeper = ready(NodeConfig(hint_bytes_in_flight_max=FRAME_BYTES))
    owner = keeper.others[0]
    first, second = [row_key for row_key in keys(True, 20) if owner in keeper.owners(row_key)][:2]
    keeper.write(first, 1, [owner], FRAME_BYTES - len(first) - len(state(1)))
    keeper.write(second, 1, [owner])
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    assert decode_chunk(frame.chunk).row_keys == [first] and keeper.hints.bytes == FRAME_BYTES
    keeper.tick(5)
    assert not keeper.sent(owner)
    keeper.answer(owner, frame)
    keeper.tick()
    assert keeper.take(owner) == [second]


@pytest.mark.parametrize(("members", "whole"), [(200, True), (2000, False)])
def test_a_large_collection_counts_as_what_is_sent_of_it(members: int, whole: bool) -> None:
    keeper, row_key = ready(), keys(True, 1)[0]
    owner = keeper.owners(row_key)[0]
    held = collection(members)
    keeper.store_state(row_key, held, [owner])
    keeper.connect(owner)
    keeper.tick()
    assert keeper.hints.bytes == len(row_key) + (record.size_of(held) if whole else SENT_WHOLE_MAX)


def test_a_key_that_is_gone_is_not_handed_over() -> None:
    """It was deleted, and all owners have dropped it (V8)."""
    keeper, row_key = ready(), keys(True, 1)[0]
    owner = keeper.owners(row_key)[0]
    keeper.hints.keep(owner, [row_key])
    keeper.connect(owner)
    keeper.tick()
    assert not keeper.sent(owner) and keeper.hints.is_quiescent and not keeper.disk


def missed_by_one(keeper: Keeper, count: int) -> tuple[NodeId, list[bytes]]:
    """An owner, and so many keys of which it has missed a write."""
    owner = keeper.others[0]
    row_keys = [row_key for row_key in keys(True, 5 * count) if owner in keeper.owners(row_key)][:count]
    for row_key in row_keys:
        keeper.write(row_key, 1, [owner])
    keeper.end_turn()
    return owner, row_keys


def test_only_so_many_keys_are_loaded_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hints, "COLD_MAX", 3)
    keeper = ready()
    owner, row_keys = missed_by_one(keeper, 8)
    keeper.store.cold.update(row_keys)
    keeper.connect(owner)
    taken: list[bytes] = []
    for loading in (3, 3, 2):
        keeper.tick(2)
        assert len(keeper.store.waiting) == loading
        keeper.store.loaded()
        keeper.tick()
        taken += keeper.take(owner)
    assert sorted(taken) == sorted(row_keys)


def test_keys_that_cannot_be_loaded_are_tried_again_after_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hints, "COLD_MAX", 1)
    keeper = ready()
    owner, row_keys = missed_by_one(keeper, 3)
    keeper.store.cold.update(row_keys)
    load, asked = keeper.store.load, count()
    keeper.store.load = lambda *_: next(asked) < 0  # type: ignore[method-assign]
    keeper.connect(owner)
    keeper.tick(int(keeper.config.hint_pause_ms / 2 / TICK_MS))
    assert next(asked) == len(row_keys)
    keeper.store.load = load  # type: ignore[method-assign]
    keeper.tick(int(keeper.config.hint_pause_ms / TICK_MS) + 1)
    taken: list[bytes] = []
    for _ in row_keys:
        assert len(keeper.store.waiting) == 1
        keeper.store.loaded()
        keeper.tick()
        taken += keeper.take(owner)
    assert sorted(taken) == sorted(row_keys)


def test_a_hint_for_a_member_that_owns_the_key_no_more_goes_to_the_owners() -> None:
    keeper, guest = ready(), keys(False, 1)[0]
    old, *others = keeper.owners(guest)
    new = next(node for node in keeper.others if node not in (old, *others))
    keeper.write(guest, 1, [old])
    keeper.connect(old)
    keeper.move(slot_of(key_of(guest)), (new, *others))
    keeper.tick()
    assert not keeper.sent(old) and keeper.hints.waiting_for() == dict.fromkeys((new, *others), 1)


def test_a_frame_that_cannot_be_sent_leaves_its_hints() -> None:
    keeper = ready()
    owner, row_keys = missed_by_one(keeper, 2)
    ask, asked = keeper.peers.ask, count()
    keeper.peers.ask = lambda *_: next(asked) < 0  # type: ignore[method-assign]
    keeper.connect(owner)
    keeper.tick(int(keeper.config.hint_pause_ms / 2 / TICK_MS))
    assert next(asked) == 1 and keeper.hints.sent_again == 2
    keeper.peers.ask = ask  # type: ignore[method-assign]
    keeper.tick(int(keeper.config.hint_pause_ms / TICK_MS) + 1)
    assert keeper.take(owner) == row_keys


def test_only_the_refused_keys_of_a_frame_are_sent_again() -> None:
    keeper = ready()
    owner, row_keys = missed_by_one(keeper, 3)
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    keeper.answer(owner, frame, [1], refused=[0, 2])
    assert (keeper.hints.handed_over, keeper.hints.sent_again) == (1, 2)
    assert not keeper.peers.has_pending(frame.id)
    keeper.tick(int(keeper.config.hint_pause_ms * 1.5 / TICK_MS) + 1)
    (frame,) = keeper.sent(owner)
    assert decode_chunk(frame.chunk).row_keys == [row_keys[0], row_keys[2]]
    keeper.answer(owner, frame)
    assert keeper.hints.is_quiescent and not keeper.peers.has_pending(frame.id)


def test_an_owner_answers_in_parts() -> None:
    """What it has not taken waits, and all of the frame is under way until it has answered for all."""
    keeper = ready(NodeConfig(hint_bytes_in_flight_max=1))
    owner = keeper.others[0]
    row_keys = [row_key for row_key in keys(True, 20) if owner in keeper.owners(row_key)][:4]
    for row_key in row_keys[:3]:
        keeper.write(row_key, 1, [owner])
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    keeper.write(row_keys[3], 1, [owner])
    keeper.answer(owner, frame, [1])
    keeper.answer(owner, frame, [1])
    assert keeper.hints.handed_over == 1 and not keeper.hints.hints_of(row_keys[1])
    keeper.tick()
    assert not keeper.sent(owner)
    keeper.answer(owner, frame, [0, 2])
    keeper.answer(owner, frame)
    assert keeper.hints.handed_over == 3
    keeper.tick()
    (frame,) = keeper.sent(owner)
    keeper.write(row_keys[0], 2, [owner])
    keeper.tick()
    assert not keeper.sent(owner)
    keeper.answer(owner, frame)
    keeper.tick()
    assert keeper.take(owner) == [row_keys[0]]


def test_a_key_that_is_written_while_it_is_under_way_is_sent_again() -> None:
    keeper = ready()
    owner, (row_key,) = missed_by_one(keeper, 1)
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    keeper.write(row_key, 2, [owner])
    keeper.answer(owner, frame)
    assert keeper.hints.handed_over == 0
    keeper.tick()
    assert keeper.take(owner) == [row_key] and keeper.hints.is_quiescent


def test_what_was_flushed_while_it_was_under_way_is_not_sent_again() -> None:
    keeper = ready()
    owner, _ = missed_by_one(keeper, 2)
    keeper.connect(owner)
    keeper.tick()
    keeper.flush_bucket(0)
    keeper.cut(owner)
    assert keeper.hints.is_quiescent and not keeper.hints.sent_again


def test_a_frame_has_the_greatest_stamp_of_all_that_is_in_it() -> None:
    """Its receiver refuses it where that is too far ahead, before it looks at any state (V7)."""
    keeper = ready()
    owner, (first, second) = missed_by_one(keeper, 2)
    keeper.write(first, 9, [owner])
    keeper.write(second, 7, [owner])
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    assert frame.stamp == 9
    keeper.clock.last = 10
    keeper.cut(owner)
    keeper.connect(owner)
    keeper.tick(int(keeper.config.hint_pause_ms * 1.5 / TICK_MS) + 1)
    assert keeper.sent(owner)[0].stamp == 10


def test_an_owner_with_another_topology_document_is_brought_up_to_date() -> None:
    keeper = ready()
    owner, _ = missed_by_one(keeper, 1)
    keeper.connect(owner)
    keeper.tick()
    (frame,) = keeper.sent(owner)
    keeper.peers.receive(keeper.links[owner], WriteReply(frame.id, [], [], [(0, refusals.BEHIND)]))
    assert keeper.topology.document is not None
    assert keeper.links[owner].outbox == [messages.encode(Learn(keeper.topology.document.encode()))]


def test_a_handover_ignores_the_answer_to_another_request() -> None:
    keeper, row_key = ready(), keys(True, 1)[0]
    first, second = keeper.owners(row_key)
    keeper.write(row_key, 1, [first])
    keeper.connect(first)
    keeper.connect(second)
    keeper.tick()
    (frame,) = keeper.sent(first)
    keeper.answer(second, frame)
    assert keeper.hints.waiting == 1
    keeper.answer(first, frame)
    assert not keeper.hints.waiting


# -- copies of a fallback node


def test_a_copy_that_is_not_in_memory_is_loaded_before_it_goes() -> None:
    """V2: its dots may be this node's own, and must not be issued again."""
    keeper, guest = acknowledged()
    keeper.store.cold.add(guest)
    keeper.end_turn()
    keeper.end_turn()
    assert [row_key for row_key, _ in keeper.store.waiting] == [guest]
    assert keeper.rows() and guest in keeper.disk
    keeper.store.loaded()
    keeper.store.cold.add(guest)  # it has left the memory again
    keeper.end_turn()
    assert keeper.rows() and guest in keeper.disk
    keeper.store.loaded()
    keeper.end_turn()
    assert not keeper.disk and keeper.retired == [state(1)]


def test_a_copy_that_cannot_be_read_goes_as_well() -> None:
    keeper, guest = acknowledged()
    keeper.store.damaged.add(guest)
    del keeper.disk[guest]
    keeper.end_turn()
    keeper.store.loaded()
    keeper.end_turn()
    assert not keeper.disk and not keeper.store.records[guest] and keeper.retired == [b""]
    owner = next(iter(keeper.links))
    keeper.write(guest, 2, [owner])  # one that can be read is in its place
    keeper.tick()
    keeper.take(owner)
    keeper.store.cold.add(guest)
    keeper.end_turn()
    assert guest in keeper.disk
    keeper.store.loaded()
    keeper.end_turn()
    assert not keeper.disk and keeper.retired == [b"", state(2)]


def test_a_copy_is_asked_for_again_where_the_disk_was_busy() -> None:
    keeper, guest = acknowledged()
    keeper.store.cold.add(guest)
    load = keeper.store.load
    keeper.store.load = lambda *_: False  # type: ignore[method-assign]
    keeper.end_turn()
    keeper.store.load = load  # type: ignore[method-assign]
    keeper.end_turn()
    keeper.end_turn()
    keeper.store.loaded()
    keeper.end_turn()
    assert not keeper.disk and keeper.retired == [state(1)]


def test_a_copy_stays_where_the_log_has_failed() -> None:
    """Nothing can be logged any more, so a restart finds copy and hint together."""
    keeper, guest = acknowledged()
    keeper.store.failed = True
    keeper.end_turn()
    assert keeper.rows() and keeper.disk[guest] and keeper.store.records[guest] and not keeper.retired


def test_a_copy_stays_where_the_node_has_become_an_owner() -> None:
    keeper, guest = acknowledged()
    slot = slot_of(key_of(guest))
    keeper.move(slot, (*keeper.topology.owners[slot][1:], keeper.me))
    keeper.end_turn()
    assert keeper.disk == {guest: state(1)}


def test_a_copy_that_was_dropped_leaves_no_hint() -> None:
    keeper, guest = acknowledged()
    keeper.store.records[guest] = b""
    del keeper.disk[guest]
    keeper.end_turn()
    assert not keeper.rows() and not keeper.retired


def acknowledged() -> tuple[Keeper, bytes]:
    """A fallback node whose copy is not needed any more, before the end of the turn in which it learns that."""
    keeper, guest = ready(), keys(False, 1)[0]
    owner = keeper.owners(guest)[0]
    keeper.write(guest, 1, [owner])
    keeper.connect(owner)
    keeper.tick()
    assert keeper.take(owner) == [guest]
    return keeper, guest
