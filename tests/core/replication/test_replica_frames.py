"""How an owner answers single frames. A refused write must leave no trace (V7, V8, T5, R2, S3)."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest
from msgspec import structs
from tests.core.changes import AddMembers, RemoveMembers
from tests.core.forms import ALWAYS, opening
from tests.core.nodes import Cluster, change_slots

from ringwise.core.cluster.document import Former
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data.collections.collection_excerpts import is_excerpt, with_confirmation
from ringwise.core.data.collections.collection_sync import as_sent, stub
from ringwise.core.data.collections.indexed_collection import IndexedCollection, index_state
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import Record, Sibling, encoded
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import decode_chunk, encode_chunk
from ringwise.core.peers.messages import Message, Read, ReadReply, Write, WriteReply
from ringwise.core.replication.owner.large_values import GAP_DOTS

KEYS = [b"a", b"b", b"c"]
SLOTS = [slot_of(key) for key in KEYS]
RKEYS = [BucketIncarnation(0, 1).row_key(key) for key in KEYS]
VALUES = [DotSource(b"writer", b"inc1").put(b"", key, 5) for key in KEYS]
LATER = [DotSource(b"others", b"inc1").put(value, b"later", 6) for value in VALUES]


class Owner:
    """The second node of a cluster, and the first node's link to it."""

    def __init__(self, formed: bool = True) -> None:
        self.cluster = Cluster(formed=formed)
        first, self.node, self.third = self.cluster.nodes
        self.store, self.replica, self.topology = (
            self.cluster.stores[1],
            self.node.replication.replica,
            self.node.topology,
        )
        self.link = self.cluster.back[first.id, self.node.id]
        self.stamp = self.cluster.wall_ms << 16

    def write(
        self, records: list[bytes] = VALUES, rows: list[bytes] = RKEYS, bases: list[bytes] | None = None
    ) -> Write:
        chunk = encode_chunk(SLOTS, rows, bases or [b""] * len(rows), records)
        return Write(7, self.topology.epoch, self.stamp, chunk)

    def read(self, digests: list[bytes] | None = None) -> Read:
        return Read(8, self.topology.epoch, False, SLOTS, RKEYS, digests or [b""] * len(KEYS))

    def answers(self, *frames: Message) -> list[WriteReply | ReadReply]:
        for frame in frames:
            self.node.receive(self.link, frame)
        self.cluster.step(self.node)
        sent, self.link.wire = self.link.wire, []
        decoded = [messages.decode(memoryview(frame)[8:]) for frame in sent]
        return [answer for answer in decoded if isinstance(answer, WriteReply | ReadReply)]

    def fence(self, *ordinals: int) -> None:
        """Marks slots as changed by the newest document: for them, frames of the epoch before are stale."""
        change_slots(self.topology, *[SLOTS[ordinal] for ordinal in ordinals])


class NotedHints:
    """Notes what it is to keep."""

    def __init__(self) -> None:
        self.kept: list[tuple[bytes, list[bytes], bool]] = []

    def hints_of(self, _row_key: bytes) -> list[bytes]:
        return []

    def room_for(self, _owner: bytes, _row_keys: Sequence[bytes]) -> bool:
        return True

    def keep(self, owner: bytes, row_keys: Sequence[bytes], counted: bool) -> None:
        self.kept.append((owner, list(row_keys), counted))


class FullHints(NotedHints):
    """Has no room for one more."""

    def room_for(self, _owner: bytes, _row_keys: Sequence[bytes]) -> bool:
        return False


def newer_epoch(_owner: Owner, frame: Write) -> Write:
    return structs.replace(frame, epoch=frame.epoch + 1)


def given_up(owner: Owner, frame: Write) -> Write:
    owner.node.clock.floor = frame.stamp + 1
    return frame


def log_failed(owner: Owner, frame: Write) -> Write:
    owner.store.failed = True
    return frame


def overloaded(owner: Owner, frame: Write) -> Write:
    owner.store.overloaded = True
    return frame


def far_stamp(owner: Owner, frame: Write) -> Write:
    return structs.replace(frame, stamp=(owner.cluster.wall_ms + 60_002) << 16)


def former_member(owner: Owner, frame: Write) -> Write:
    owner.topology.former[owner.link.peer] = Former(owner.link.peer, "n1", frame.epoch)
    return frame


def flushed(owner: Owner, _frame: Write) -> Write:
    return owner.write(rows=[BucketIncarnation(0, 2).row_key(key) for key in KEYS])


def for_a_stranger(_owner: Owner, frame: Write) -> Write:
    return structs.replace(frame, owner=b"nobody")


def hints_full(owner: Owner, frame: Write) -> Write:
    owner.replica._hints = FullHints()
    return structs.replace(frame, owner=owner.third.id)


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        (newer_epoch, refusals.BEHIND),
        (given_up, refusals.OBSOLETE_FRAME),
        (log_failed, refusals.NOT_WRITING),
        (overloaded, refusals.OVERLOADED),
        (far_stamp, refusals.FAR_STAMP),
        (former_member, refusals.STALE),
        (flushed, refusals.STALE),
        (for_a_stranger, refusals.STALE),
        (hints_full, refusals.NO_ROOM),
    ],
)
def test_a_refused_write_leaves_no_trace(cause: Callable[[Owner, Write], Write], reason: int) -> None:
    owner = Owner()
    (answer,) = owner.answers(cause(owner, owner.write()))
    assert answer == WriteReply(7, [], [], [(ordinal, reason) for ordinal in range(len(KEYS))])
    assert not owner.store.records and not owner.store.log


def test_a_node_that_lacks_the_flush_says_that_it_is_behind() -> None:
    """The sender then sends the document, and the frame again."""
    owner = Owner()
    newer = newer_epoch(owner, flushed(owner, owner.write()))
    (written,) = owner.answers(newer)
    assert {reason for _, reason in written.refused} == {refusals.BEHIND}
    (found,) = owner.answers(
        Read(8, newer.epoch, False, SLOTS, [BucketIncarnation(0, 2).row_key(key) for key in KEYS], [b""] * 3)
    )
    assert {reason for _, reason in found.refused} == {refusals.BEHIND}


def test_a_frame_without_keys_is_answered() -> None:
    owner = Owner()
    assert owner.answers(structs.replace(owner.write(), chunk=encode_chunk([], [], [], []))) == [
        WriteReply(7, [], [], [])
    ]
    assert owner.answers(Read(8, owner.topology.epoch, False, [], [], [])) == [ReadReply(8, [], [], [])]


def test_v4_a_large_collection_is_held_as_rows() -> None:
    owner = Owner()
    members = tuple(b"member-%d" % n for n in range(500))
    large = AddMembers(members, 1 << 20).apply(DotSource(b"writer", b"inc1"), b"", 5, 0)
    owner.answers(owner.write([VALUES[0], encoded(large), VALUES[2]]))
    held = owner.store.records[RKEYS[1]]
    assert isinstance(held, IndexedCollection) and held.encoded() == encoded(large)


def test_r2_a_refused_write_leaves_no_hint_either() -> None:
    owner = Owner()
    frame = structs.replace(far_stamp(owner, owner.write()), owner=owner.third.id)
    (answer,) = owner.answers(frame)
    assert answer.refused == [(ordinal, refusals.FAR_STAMP) for ordinal in range(len(KEYS))]
    assert not owner.store.records and not owner.store.log
    assert [owner.node.hints.hints_of(row_key) for row_key in RKEYS] == [[]] * len(KEYS)


def test_t3_no_write_is_applied_before_the_cluster_is_formed() -> None:
    owner = Owner(formed=False)
    (answer,) = owner.answers(owner.write())
    assert {reason for _, reason in answer.refused} == {refusals.BEHIND} and not owner.store.records


def test_v8_a_write_stamped_at_the_floor_is_accepted() -> None:
    owner = Owner()
    owner.node.clock.floor = owner.stamp
    assert owner.answers(owner.write()) == [WriteReply(7, [], [], [])]
    assert owner.store.records == dict(zip(RKEYS, VALUES, strict=True))


def test_v7_a_stamp_that_confirms_a_step_of_the_clock_is_accepted() -> None:
    """The node ignores a large step of its clock until the stamp of another member agrees with it."""
    owner = Owner()
    owner.cluster.wall_ms += 200_000
    owner.cluster.begin(owner.node)
    stamp = (owner.cluster.wall_ms + 5) << 16
    assert owner.answers(structs.replace(owner.write(), stamp=stamp)) == [WriteReply(7, [], [], [])]
    assert owner.node.clock.last >= stamp, "later writes are stamped above it"


def test_r2_a_fallback_node_keeps_a_hint_with_each_key() -> None:
    owner = Owner()
    assert owner.answers(structs.replace(owner.write(), owner=owner.third.id)) == [WriteReply(7, [], [], [])]
    assert [owner.node.hints.hints_of(row_key) for row_key in RKEYS] == [[owner.third.id]] * len(KEYS)
    (answer,) = owner.answers(Read(8, owner.topology.epoch, False, SLOTS[:1], RKEYS[:1], [b""]))
    assert isinstance(answer, ReadReply) and answer.hinted == [owner.third.id]
    (answer,) = owner.answers(owner.read())
    assert isinstance(answer, ReadReply) and answer.hinted == [], "only asked for by explain, of one key"


def test_r2_the_hints_of_a_fallback_node_are_never_dropped() -> None:
    """Its copy counts towards W, so the limit of hints does not apply to it."""
    owner = Owner()
    owner.replica._hints = hints = NotedHints()
    owner.answers(structs.replace(owner.write(), owner=owner.third.id))
    assert hints.kept == [(owner.third.id, RKEYS, True)]


def test_t5_only_the_slots_that_changed_are_refused() -> None:
    owner = Owner()
    owner.fence(1)
    stale = structs.replace(owner.write(), epoch=owner.topology.epoch - 1)
    assert owner.answers(stale) == [WriteReply(7, [0, 2], [], [(1, refusals.STALE)])]
    assert owner.store.records == {RKEYS[0]: VALUES[0], RKEYS[2]: VALUES[2]}
    assert [decode_chunk(chunk).row_keys for chunk in owner.store.log] == [[RKEYS[0], RKEYS[2]]]
    expected = ReadReply(8, [0, 2], [(0, VALUES[0]), (2, VALUES[2])], [(1, refusals.STALE)])
    for _ in range(2):
        assert owner.answers(structs.replace(owner.read(), epoch=owner.topology.epoch - 1)) == [expected]
        owner.store.cold.add(RKEYS[1])
    assert not owner.store.waiting, "what is refused is not loaded"


def test_reads_of_a_newer_epoch_or_a_flushed_bucket_are_refused() -> None:
    owner = Owner()
    owner.answers(owner.write())
    newer = structs.replace(owner.read(), epoch=owner.topology.epoch + 1)
    void = structs.replace(owner.read(), row_keys=[BucketIncarnation(0, 2).row_key(key) for key in KEYS])
    for frame, reason in ((newer, refusals.BEHIND), (void, refusals.STALE)):
        assert owner.answers(frame) == [ReadReply(8, [], [], [(ordinal, reason) for ordinal in range(len(KEYS))])]


def test_a_read_is_answered_with_the_records_that_differ() -> None:
    owner = Owner()
    owner.answers(owner.write())
    digests = [VALUES[0][:8], LATER[1][:8], b""]
    assert owner.answers(owner.read(digests)) == [ReadReply(8, [], [(1, VALUES[1]), (2, VALUES[2])], [])]
    owner.store.cold.add(RKEYS[1])
    assert owner.answers(owner.read(digests)) == [ReadReply(8, [0, 2], [(2, VALUES[2])], [])]
    owner.store.loaded()
    assert owner.answers() == [ReadReply(8, [1], [(1, VALUES[1])], [])]


def test_b3_large_records_are_answered_in_several_frames() -> None:
    """A frame ends with the record that exceeds the limit, for warm and for cold keys."""
    limit = NodeConfig().frame_bytes_max
    large = [DotSource(b"writer", b"inc1").put(b"", bytes(limit * 2 // 3), 5) for _ in KEYS]
    for cold in ([], [0], [0, 1, 2]):
        owner = Owner()
        owner.answers(owner.write(large))
        owner.store.cold.update(RKEYS[ordinal] for ordinal in cold)
        answers = owner.answers(owner.read())
        owner.store.loaded()
        answers += owner.answers()
        assert all(isinstance(answer, ReadReply) and len(answer.differing) <= 2 for answer in answers)
        assert sorted(ordinal for answer in answers for ordinal in answer.ordinals) == [0, 1, 2]
        assert len(answers) == 2 and all(answer.ordinals for answer in answers)


# --- writes whose old record has to be loaded (B4)


def waiting() -> Owner:
    """An owner that has answered for two keys of a write; the third is being loaded."""
    owner = Owner()
    owner.answers(owner.write())
    owner.store.cold.add(RKEYS[1])
    owner.store.log.clear()
    assert owner.answers(owner.write(LATER, bases=[value[:8] for value in VALUES])) == [WriteReply(7, [0, 2], [], [])]
    return owner


def test_b4_a_write_to_a_cold_key_is_stored_and_logged_once_it_is_loaded() -> None:
    owner = waiting()
    owner.store.loaded()
    assert owner.answers() == [WriteReply(7, [1], [], [])]
    assert owner.store.records == dict(zip(RKEYS, LATER, strict=True))
    logged = [row for chunk in owner.store.log for row in decode_chunk(chunk).row_keys]
    assert sorted(logged) == RKEYS


def test_b4_a_write_to_a_cold_key_is_checked_again_after_the_load() -> None:
    def fail(owner: Owner) -> None:
        owner.store.failed = True

    def fence(owner: Owner) -> None:
        change_slots(owner.topology, SLOTS[1], later=1)

    def flush(owner: Owner) -> None:
        owner.replica._live.clear()

    for cause, reason in ((fail, refusals.NOT_WRITING), (fence, refusals.STALE), (flush, refusals.STALE)):
        owner = waiting()
        owner.store.log.clear()
        cause(owner)
        owner.store.loaded()
        assert owner.answers() == [WriteReply(7, [], [], [(1, reason)])]
        assert owner.store.records[RKEYS[1]] == VALUES[1] and not owner.store.log


def test_b4_a_full_load_queue_is_refused_as_overload(monkeypatch: pytest.MonkeyPatch) -> None:
    owner = Owner()
    owner.answers(owner.write())
    owner.store.cold.add(RKEYS[1])
    monkeypatch.setattr(owner.store, "load", lambda _slot, _row_key, _then: False)
    refused = [answer.refused for answer in owner.answers(owner.write(LATER), owner.read()) if answer.refused]
    assert refused == [[(1, refusals.OVERLOADED)]] * 2


def test_a_read_of_a_cold_key_is_refused_if_its_bucket_was_flushed_meanwhile() -> None:
    owner = Owner()
    owner.answers(owner.write())
    owner.store.cold.add(RKEYS[1])
    owner.answers(owner.read())
    owner.replica._live.clear()
    owner.store.loaded()
    assert owner.answers() == [ReadReply(8, [], [], [(1, refusals.STALE)])]


# --- large collections (V3, V4)


def added(held: bytes, *members: bytes, by: bytes = b"writer") -> bytes:
    """A set with further members, stamped above the versions that it holds."""
    stamp = versions.max_stamp(held) + 1
    return AddMembers(members, 1 << 20).apply(DotSource(by, b"inc1", 1 + stamp), held, stamp, 0)


class RecordedCatchUp:
    """Replaces the catch-up path, and records its calls."""

    def __init__(self, owner: Owner, monkeypatch: pytest.MonkeyPatch) -> None:
        self.callbacks: list[Callable[[bytes | None], None]] = []
        self.peer_waits: list[bool] = []
        monkeypatch.setattr(owner.node.transfer.catch_up, "bring", self.bring)

    def bring(
        self, _peer: bytes, _slot: int, _row_key: bytes, then: Callable[[bytes | None], None], peer_waits: bool = False
    ) -> None:
        self.callbacks.append(then)
        self.peer_waits.append(peer_waits)


@pytest.mark.parametrize("cold", [False, True])
def test_v4_a_large_state_is_acknowledged_once_all_of_it_is_there(cold: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    with opening(ALWAYS):
        held = added(b"", b"m")
        more = added(held, b"n")
        assert isinstance(held, IndexedCollection) and isinstance(more, IndexedCollection)
        for has, outcome, accepted in (
            (more, None, True),
            (held, None, False),
            (held, held, False),
            (held, more, True),
        ):
            owner = Owner()
            catch_up = RecordedCatchUp(owner, monkeypatch)
            owner.answers(owner.write([encoded(has), *VALUES[1:]]))
            if cold:
                owner.store.cold.add(RKEYS[0])
            answers = owner.answers(owner.write([stub(more), *VALUES[1:]], bases=[b"", *(v[:8] for v in VALUES[1:])]))
            owner.store.loaded()
            assert len(catch_up.callbacks) == (has is held), "asked for only where something is lacking"
            assert all(catch_up.peer_waits), "V8: the sender waits for an answer, so this node has not settled"
            for then in catch_up.callbacks:
                then(outcome)
            answers += owner.answers()
            assert sorted(ordinal for answer in answers for ordinal in answer.ordinals) == [0, 1, 2][not accepted :]
            assert [each for answer in answers for each in answer.refused] == [(0, refusals.LACKING)] * (not accepted)


def test_v3_an_owner_that_lacks_many_changes_asks_for_them_once_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    with opening(ALWAYS):
        owner = Owner()
        catch_up = RecordedCatchUp(owner, monkeypatch)
        state = added(b"", b"m")
        owner.answers(owner.write([encoded(state), *VALUES[1:]]))
        asked_after = []
        for number in range(140):
            before, state = state, added(state, b"m%d" % number)
            if number % 2:  # every other change is lost
                _, wire = as_sent(before[:8], state)
                owner.answers(owner.write([wire, *VALUES[1:]], bases=[before[:8] + b"\1", b"", b""]))
            asked_after.append(len(catch_up.callbacks))
        assert asked_after[-1] == 1 and asked_after[2 * GAP_DOTS] == 0
        for passed, count in ((999, 1), (1, 2), (0, 2)):
            owner.cluster.now_ms += passed
            owner.cluster.begin(owner.node)
            before, state = state, added(state, b"after %d %d" % (passed, count))
            _, wire = as_sent(before[:8], state)
            owner.answers(owner.write([wire, *VALUES[1:]], bases=[before[:8] + b"\1", b"", b""]))
            assert len(catch_up.callbacks) == count


def test_v3_missing_changes_count_as_lacking(monkeypatch: pytest.MonkeyPatch) -> None:
    with opening(ALWAYS):
        owner = Owner()
        catch_up = RecordedCatchUp(owner, monkeypatch)
        actor, count = b"A" * 16, GAP_DOTS + 2
        member = Sibling(actor, count, 5, 0, 0, MEMBER, False, b"m")
        lacking = index_state(Record([(actor, count)], [], [member]), missing=[(actor, n) for n in range(1, count)])
        assert lacking is not None
        owner.store.records[RKEYS[0]] = lacking
        owner.answers(owner.write([encoded(added(b"", b"n")), *VALUES[1:]]))
        assert len(catch_up.callbacks) == 1


def test_v3_deltas_are_logged_as_they_came() -> None:
    with opening(ALWAYS):
        owner = Owner()
        held = added(b"", b"m")
        more = added(held, b"n")
        owner.answers(owner.write([encoded(held), *VALUES[1:]]))
        frame = owner.write(
            [as_sent(held[:8], more)[1], *LATER[1:]], bases=[held[:8] + b"\1", *(v[:8] for v in VALUES[1:])]
        )
        owner.answers(frame)
        logged, sent = (sorted(decode_chunk(each).records) for each in (owner.store.log[-1], frame.chunk))
        assert logged == sent and owner.store.records[RKEYS[0]] == more


def test_v5_an_excerpt_without_news_is_not_shadowed() -> None:
    with opening(ALWAYS):
        owner = Owner()
        values = [DotSource(by, b"inc1").put(b"", by, 1) for by in (b"first ", b"second")]
        held = versions.merge(added(added(b"", b"m"), b"n"), versions.merge(*values))
        excerpt = as_sent(held[:8], with_confirmation(held, [b"x"]))[1]
        assert is_excerpt(excerpt)
        owner.store.records[RKEYS[0]] = held
        assert owner.answers(owner.write([excerpt, *VALUES[1:]], bases=[held[:8] + b"\1", b"", b""])) == [
            WriteReply(7, [], [], [])
        ]


def test_s2_a_new_collection_is_logged_even_if_its_base_is_its_own_checksum() -> None:
    """V5 sends such a frame when a collection has replaced the SET that is to be issued again."""
    with opening(ALWAYS):
        owner = Owner()
        owner.answers(owner.write([VALUES[0], VALUES[1], VALUES[2]]))
        del owner.store.records[RKEYS[0]]
        owner.store.log.clear()
        held = added(b"", b"m")
        other = DotSource(b"others", b"inc1").put(b"", b"concurrent", 7)  # so the frame needs more than replacements
        assert owner.answers(owner.write([encoded(held), other, LATER[2]], bases=[held[:8], b"", VALUES[2][:8]]))
        logged = [row_key for chunk in owner.store.log for row_key in decode_chunk(chunk).row_keys]
        assert sorted(logged) == RKEYS and owner.store.records[RKEYS[0]] == held


def test_s2_news_from_an_excerpt_is_logged_as_a_state() -> None:
    """A replay skips excerpts, so their content has to be logged in another form."""
    with opening(ALWAYS):
        owner = Owner()
        held = added(b"", b"m", b"n")
        removed = RemoveMembers((b"m",)).apply(DotSource(b"writer", b"inc1", 9), held, 9, 0)
        again = with_confirmation(removed, [b"m"])
        excerpt = as_sent(removed[:8], again)[1]
        assert is_excerpt(excerpt)
        more = added(held, b"o", by=b"others")
        delta = as_sent(held[:8], more)[1]
        owner.answers(owner.write([encoded(held), encoded(held), VALUES[2]]))
        owner.answers(
            owner.write([excerpt, delta, VALUES[2]], bases=[held[:8] + b"\1", held[:8] + b"\1", VALUES[2][:8]])
        )
        assert set(reading.members(owner.store.records[RKEYS[0]], 0) or ()) == {b"n"}
        replayed = dict.fromkeys(RKEYS, b"")
        for columns in map(decode_chunk, owner.store.log):
            for row_key, record in zip(columns.row_keys, columns.records, strict=True):
                if not is_excerpt(record):
                    replayed[row_key] = versions.merge(replayed[row_key], record)
        assert replayed == owner.store.records
        before = len(owner.store.log)
        owner.answers(owner.write([encoded(held), encoded(held), LATER[2]], bases=[b"", b"", VALUES[2][:8]]))
        logged = [row_key for chunk in owner.store.log[before:] for row_key in decode_chunk(chunk).row_keys]
        assert logged == [RKEYS[2]], "a collection that has not changed is in the log already"
