"""Large collections between nodes (V3, V4): what is logged and sent of a change is the change, whoever takes it or reads."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin, settle
from tests.core.roles import parts

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ONE, QUORUM, STRONG, Level
from ringwise.core.data.collections import collection_excerpts, collection_sync
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import encode, encoded
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.core.node import Node
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.replication.reads.explain import Explanation
from ringwise.core.transfer import fetch_responder

ROW = BucketIncarnation(0, 1).row_key(b"k")
LIMIT = 1 << 25
COUNT = 3000
SMALL = 4000  # bytes, where the collection has some two hundred thousand
HEARTBEATS = 20_000  # of what five nodes say to each other in the meantime


class Scene(Cluster):
    """Counts the bytes on its wires, and those in its logs."""

    def __init__(self, count: int = 5) -> None:
        super().__init__(count)
        self.heard = Heard()
        self.sent = 0
        self.numbers = 0

    def deliver(self) -> bool:
        self.sent += sum(len(frame) for link in (*self.links.values(), *self.back.values()) for frame in link.wire)
        return super().deliver()

    @property
    def logged(self) -> int:
        return sum(len(chunk) for store in self.stores for chunk in store.log)

    def update(self, node: Node, operation: str, *arguments: bytes | int) -> int:
        self.numbers += 1
        node.update(b"k", operation, arguments, QUORUM, self.heard, self.numbers)
        return self.numbers

    def members(self, node: Node, level: Level = QUORUM) -> set[bytes]:
        self.numbers += 1
        node.get(b"k", level, self.heard, self.numbers)
        self.run()
        for _ in range(20):  # a worker is asked where much is lacking
            if self.numbers not in self.heard.outcomes:
                self.pass_time(30)
        how, record = self.heard.outcomes[self.numbers]
        assert how == "found" and isinstance(record, bytes), record
        return set(reading.members(record, self.wall_ms) or ())

    def cost(self) -> tuple[int, int]:
        """(Bytes sent, bytes logged) since it was asked last."""
        sent, logged, self.sent = self.sent, self.logged, 0
        for store in self.stores:
            store.log.clear()
        return sent, logged


@pytest.fixture
def scene() -> Scene:
    scene = Scene()
    owner = parts(scene)[0][0]
    scene.update(owner, "set_add", LIMIT, *[b"member-%d" % each for each in range(COUNT)])
    scene.run()
    settle(scene)
    scene.update(owner, "set_add", LIMIT, b"first")
    scene.run()
    assert all(len(scene.members(node)) == COUNT + 1 for node in scene.nodes)
    scene.pass_time(100)  # the fetches of hedged reads end
    scene.cost()
    return scene


def test_a_change_is_sent_and_logged_as_such(scene: Scene) -> None:
    for owner in parts(scene)[0]:
        scene.update(owner, "set_add", LIMIT, b"from " + owner.id)
        scene.run()
        sent, logged = scene.cost()
        assert sent < SMALL and logged < SMALL
    assert len({encoded(scene.stores[scene.nodes.index(owner)].records[ROW]) for owner in parts(scene)[0]}) == 1


def test_changes_at_once_on_all_owners_are_all_there(scene: Scene) -> None:
    owners = parts(scene)[0]
    for number in range(20):
        for owner in owners:
            scene.update(owner, "set_add", LIMIT, b"%d of " % number + owner.id)
        if number % 5 == 4:
            scene.run()
    sent, logged = scene.cost()
    assert sent < 30 * SMALL and logged < 20 * SMALL, "reads meanwhile differ, by what is on its way"
    assert len(scene.members(owners[0], Level.parse(b"all"))) == COUNT + 1 + 60


def test_who_owns_no_copy_is_sent_what_is_new(scene: Scene) -> None:
    other = parts(scene)[1][0]
    for number in range(3):
        at = scene.update(other, "set_add", LIMIT, b"through another %d" % number)
        scene.run()
        assert scene.heard.outcomes[at][0] == "updated"
        assert len(scene.members(other)) == COUNT + 2 + number
        sent, _ = scene.cost()
        assert sent < 2 * SMALL


def test_what_was_kept_of_it_counts_for_nothing_by_itself(scene: Scene) -> None:
    """It is deleted, so the owners have nothing of what this node has read before."""
    owner, other = parts(scene)[0][0], parts(scene)[1][0]
    scene.update(owner, "delete")
    scene.run()
    assert scene.members(other) == set()
    scene.update(owner, "set_add", LIMIT, b"anew")
    scene.run()
    assert scene.members(other) == {b"anew"}


def test_a_record_that_was_reaped_is_not_brought_back_by_who_had_read_it(scene: Scene) -> None:
    other = parts(scene)[1][0]
    for owner in parts(scene)[0]:
        scene.stores[scene.nodes.index(owner)].records.pop(ROW)
    assert scene.members(other) == set()


def test_strong_reads_repair_what_differs_before_they_answer(scene: Scene) -> None:
    a, b, c = parts(scene)[0]
    scene.cut(a, b)
    scene.cut(a, c)
    before = scene.stores[scene.nodes.index(b)].records[ROW]
    scene.nodes[scene.nodes.index(b)].update(b"k", "set_add", (LIMIT, b"x"), QUORUM, scene.heard, 10_000)
    scene.run()
    scene.stores[scene.nodes.index(c)].records[ROW] = before  # as if it had missed it
    assert b"x" in scene.members(b, STRONG)
    assert b"x" in (reading.members(scene.stores[scene.nodes.index(c)].records[ROW], scene.wall_ms) or ())


def test_a_part_at_a_stand_in_is_no_copy(scene: Scene) -> None:
    """V3, R2: it holds what was written while it stood in, and must not count as one who knows the rest."""
    (a, b, c), (d, _) = parts(scene)
    isolate(scene, c)
    at = scene.update(a, "set_add", LIMIT, b"meanwhile")
    scene.run()
    assert scene.heard.outcomes[at][0] == "updated"
    assert versions.is_partial(scene.stores[scene.nodes.index(d)].records[ROW])
    isolate(scene, b)
    d.get(b"k", QUORUM, scene.heard, 20_000)
    for _ in range(30):
        scene.pass_time(100)
    assert scene.heard.outcomes[20_000][1][:8] == a.store.records[ROW][:8], "the whole state of the last owner"
    isolate(scene, a)
    d.get(b"k", ONE, scene.heard, 20_001)
    scene.run()
    assert isinstance(scene.heard.outcomes[20_001][1], QuorumNotReached)


def test_what_a_write_sends_once_more_is_not_stored(scene: Scene) -> None:
    """It found x there: the frame has it once more, and the store the state alone."""
    a, _, c = parts(scene)[0]
    number = scene.nodes.index(a)
    scene.update(a, "set_add", LIMIT, b"x")
    scene.run()
    before = scene.stores[number].records[ROW]
    scene.update(a, "set_add", LIMIT, b"n")
    scene.run()
    scene.stores[number].records[ROW] = before  # as if it had missed n
    scene.cut(a, c)
    scene.update(a, "set_add", LIMIT, b"x")
    scene.run()
    held = scene.stores[number].records[ROW]
    assert isinstance(held, rows.IndexedCollection) and b"x" in held.rows
    assert not held.confirmation


def test_strong_repairs_whole_after_a_write_that_found_all_there(scene: Scene) -> None:
    """What that write sent once more belongs to its frame, and must not stand for the state in a later one."""
    a, b, c = parts(scene)[0]
    scene.update(a, "set_add", LIMIT, b"x")
    scene.run()
    before = scene.stores[scene.nodes.index(c)].records[ROW]
    scene.update(a, "set_add", LIMIT, b"n")
    scene.run()
    scene.update(a, "set_add", LIMIT, b"x")
    scene.run()
    scene.stores[scene.nodes.index(c)].records[ROW] = before  # as if it had missed n
    scene.cut(a, b)
    assert b"n" in scene.members(a, STRONG)
    assert b"n" in (reading.members(scene.stores[scene.nodes.index(c)].records[ROW], scene.wall_ms) or ())


def test_a_delta_that_comes_to_who_holds_nothing_is_kept_as_a_part(scene: Scene) -> None:
    a, b, _ = parts(scene)[0]
    number = scene.nodes.index(b)
    held = scene.stores[number].records.pop(ROW)
    scene.update(a, "set_add", LIMIT, b"later")
    scene.run()
    part = scene.stores[number].records[ROW]
    assert versions.is_partial(part)
    assert not versions.is_partial(versions.merge(part, held))
    assert b"later" in scene.members(b)


def test_an_owner_that_missed_something_catches_up_while_writes_go_on(scene: Scene) -> None:
    """V3: else all that comes later lies beyond the gap, and each write costs more than the last."""
    a, _, c = parts(scene)[0]
    before = scene.stores[scene.nodes.index(c)].records[ROW]
    scene.update(a, "set_add", LIMIT, b"missed")
    scene.run()
    scene.stores[scene.nodes.index(c)].records[ROW] = before
    widest = 0
    for number in range(300):
        scene.update(a, "set_add", LIMIT, b"x%d" % number)
        scene.pass_time(10)
        held = scene.stores[scene.nodes.index(c)].records[ROW]
        assert isinstance(held, rows.IndexedCollection)
        widest = max(widest, len(held.cloud))
    assert isinstance(held, rows.IndexedCollection) and not held.cloud
    assert widest < 80
    assert b"missed" in (reading.members(held, scene.wall_ms) or ())


def test_hints_bring_what_was_missed_of_a_large_collection(scene: Scene) -> None:
    """V4: and not all the rest."""
    a, b, _ = parts(scene)[0]
    isolate(scene, b)
    for number in range(3):
        scene.update(a, "set_add", LIMIT, b"while it is away %d" % number)
        scene.run()
    scene.cost()
    rejoin(scene, b)
    settle(scene)
    assert scene.cost()[0] < SMALL + HEARTBEATS
    held = scene.stores[scene.nodes.index(b)].records[ROW]
    assert encoded(held) == encoded(scene.stores[scene.nodes.index(a)].records[ROW])


def test_owners_that_are_written_to_all_the_time_send_changes_only(scene: Scene) -> None:
    """Frames cross, so no two owners are ever in one state; still each knows what the other lacks."""
    owners = parts(scene)[0]
    scene.cost()
    for number in range(30):
        for owner in owners:
            at = scene.numbers = scene.numbers + 1
            owner.update(b"k", "set_add", (LIMIT, b"by %d %d" % (owner.id[0], number)), QUORUM, scene.heard, at)
            scene.numbers += 1
            owner.get(b"k", QUORUM, scene.heard, scene.numbers)
            scene.step(owner)  # the others have theirs under way
            scene.deliver()
    scene.run()
    assert scene.cost()[0] < 90 * 3 * SMALL
    assert all(how in ("updated", "found") for how, _ in scene.heard.outcomes.values())
    assert all(len(scene.members(owner)) == COUNT + 1 + 90 for owner in owners)


def test_a_removal_that_finds_nothing_any_more_sends_nothing(scene: Scene) -> None:
    """Two remove one member at once: the second one had read that it was there."""
    a, b, _ = parts(scene)[0]
    scene.cost()
    for _ in range(2):
        scene.update(a, "set_remove", b"member-7")
    scene.update(b, "set_remove", b"member-7")
    scene.run()
    assert max(scene.cost()) < 3 * SMALL


def test_what_was_missed_long_ago_comes_in_pages(scene: Scene) -> None:
    """More has changed than the steps of a state tell; still it is not sent whole."""
    a, b, _ = parts(scene)[0]
    isolate(scene, b)
    for number in range(400):
        scene.update(a, "set_add", LIMIT, b"%d" % number * 50)
        scene.run()
    held = scene.stores[scene.nodes.index(a)].records[ROW]
    behind = scene.stores[scene.nodes.index(b)].records[ROW]
    assert isinstance(held, rows.IndexedCollection) and isinstance(behind, rows.IndexedCollection)
    assert held.revisions.missed_by(behind.progress) is None
    missed = held.encoded_size - behind.encoded_size
    scene.cost()
    rejoin(scene, b)
    settle(scene)
    assert scene.cost()[0] < missed + behind.encoded_size / 2
    assert scene.stores[scene.nodes.index(b)].records[ROW] == held


def test_an_owner_without_hints_gets_only_the_ranges_in_which_it_differs(scene: Scene) -> None:
    a, b, c = parts(scene)[0]
    for part in range(20):
        scene.update(a, "set_add", LIMIT, *[b"%d of %d" % (each, part) for each in range(1_000)])
        scene.run()
    stores = [scene.stores[scene.nodes.index(each)] for each in (a, b, c)]
    behind = stores[1].records[ROW]
    scene.update(a, "set_add", LIMIT, b"new", b"newer")
    scene.update(a, "set_remove", b"7 of 7", b"member-7")
    scene.run()
    expected = rows.indexed_if_large(encoded(stores[0].records[ROW]))  # in other pages, and without revisions
    for store, record in zip(stores, (expected, behind, expected), strict=True):
        store.records[ROW] = record
    scene.cost()
    assert scene.members(b) == set(reading.members(expected, 0))
    sent, _ = scene.cost()
    assert stores[1].records[ROW] == expected and sent < expected.encoded_size / 40


def test_a_large_collection_is_explained_in_a_few_words(scene: Scene) -> None:
    a, b, _ = parts(scene)[0]
    isolate(scene, b)
    scene.update(a, "set_add", LIMIT, b"while it is away")
    scene.run()
    rejoin(scene, b)
    told: list[Explanation | Failure] = []
    a.explain(b"k", told.append)
    scene.run()
    assert isinstance(told[0], Explanation)
    shown = [reading.value_of(copy.record, scene.wall_ms) for copy in told[0].copies]
    assert sorted(shown, key=str) == [b"a set of 3,001", b"a set of 3,002", b"a set of 3,002"]


def test_no_frame_carries_a_head_alone(scene: Scene) -> None:
    """A record that is held as rows has nine bytes as bytes: nobody must take these for all of it."""
    held = scene.stores[scene.nodes.index(parts(scene)[0][0])].records[ROW]
    assert isinstance(held, rows.IndexedCollection) and len(held) == 9
    message = messages.ReadReply(1, [], [(0, held)], [])
    assert encoded(held) in messages.encode(message)
    assert encoded(held) in encode_chunk([1], [ROW], [b""], [held])


def test_a_reader_gets_no_supplement_from_before_its_question(scene: Scene) -> None:
    """Two nodes that own no copy ask the same question, and the set has changed in between."""
    owner = parts(scene)[0][0]
    first, second = parts(scene)[1][:2]
    for node in (first, second):
        node.reads.quorum.repair.large.remote_collections.clear()  # as if they had read nothing yet
    assert len(scene.members(first, Level.parse(b"all"))) == COUNT + 1
    scene.update(owner, "set_add", LIMIT, b"later")
    scene.run()
    assert b"later" in scene.members(second)


def test_pages_are_of_one_state_while_changes_go_on(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """The collection changes between the question and the work of the worker, and between the pages."""
    monkeypatch.setattr(fetch_responder, "PAGE_BYTES", 20_000)
    (owner, *_), (reader, *_) = parts(scene)[:2]
    store, fetched, asked = scene.stores[scene.nodes.index(owner)], [], []

    def change(number: int) -> None:
        scene.update(owner, "set_add", LIMIT, b"later-%d" % number)
        scene.update(owner, "set_remove", b"member-%d" % number)
        scene.run()

    change(100)  # so that no earlier supplement will do
    compute = store.compute
    monkeypatch.setattr(store, "compute", lambda *job: asked.append((store.records[ROW].state(), job)))
    reader.transfer.catch_up.fetch(owner.id, slot_of(b"k"), ROW, b"", fetched.append)
    scene.run()
    change(0)
    ((state, job),) = asked
    compute(*job)
    for number in range(1, 20):
        change(number)
        scene.pass_time(10)
    assert list(map(encoded, fetched)) == [encode(state)] != [encoded(store.records[ROW])]


def test_a_collection_that_was_built_anew_has_no_old_members_for_a_reader_without_a_copy(scene: Scene) -> None:
    """It has read the old one, and the tombstone was collected."""
    owner, other = parts(scene)[0][0], parts(scene)[1][0]
    scene.members(other)
    for store in scene.stores:
        store.records.pop(ROW, None)
    for _ in range(60):  # tombstones are kept for ten seconds
        scene.pass_time(100)
    names = [b"new-%d" % each for each in range(COUNT)]
    scene.update(owner, "set_add", LIMIT, *names)
    scene.run()
    scene.pass_time(10)  # a long step runs in a tick
    assert scene.members(other) == set(names)


def test_an_update_is_sent_although_its_last_members_are_not_there(scene: Scene) -> None:
    """The collection does not remember the step before, so it is sent as a whole."""
    state = scene.stores[scene.nodes.index(parts(scene)[0][0])].records[ROW]
    assert isinstance(state, rows.IndexedCollection)
    changed = collection_excerpts.with_confirmation(state, [b"not there"])
    base, sent = collection_sync.as_sent(b"-" * 8, changed)
    assert base == b"-" * 8 and sent == state.encoded()
