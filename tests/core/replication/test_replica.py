"""An owner's side of writes and reads, against the obvious: whatever it answers for is in its state and in its log, and a replay
of the log gives that state, whichever frames came twice, out of order, or while their keys were loaded."""

from __future__ import annotations

from itertools import count

from hypothesis import example, given
from hypothesis import strategies as st
from tests.core.changes import AddMembers
from tests.core.forms import ALWAYS, opening
from tests.core.nodes import Cluster, change_slots

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk, encode_chunk, encode_rows
from ringwise.core.peers.messages import Read, ReadReply, WriteReply

NAMES = count()
CLUSTER = Cluster()
# All slots have changed with the very document that frames are sent under: who is up to date is not refused.
for node in CLUSTER.nodes:
    change_slots(node.topology, *range(SLOTS))
WRITERS = [DotSource(bytes([i]) * 6, b"inc1") for i in (11, 12)]

Step = tuple[str, int, int]


def replayed(log: list[bytes], from_chunk: int) -> dict[bytes, bytes]:
    """The records after a replay of the log (S2)."""
    states: dict[bytes, bytes] = {}
    for chunk in log[from_chunk:]:
        columns = decode_chunk(chunk)
        for row_key, base, record in zip(columns.row_keys, columns.bases, columns.records, strict=True):
            held = states.get(row_key, b"")
            states[row_key] = record if held[:8] == base else versions.merge(held, record)
    return states


class Owner:
    """The second node of the cluster, to which the first one sends frames that this test makes."""

    def __init__(self) -> None:
        first, self.node, _ = CLUSTER.nodes
        self.store = CLUSTER.stores[1]
        self.link = CLUSTER.back[first.id, self.node.id]
        self.began = len(self.store.log)
        self.sent: dict[int, messages.Write | Read] = {}

    def take(self, frame: messages.Write | Read) -> None:
        self.sent[frame.id] = frame
        self.node.receive(self.link, frame)

    def end_turn(self) -> list[WriteReply | ReadReply]:
        CLUSTER.step(self.node)
        frames, self.link.wire = self.link.wire, []
        answers = [messages.decode(memoryview(frame)[8:]) for frame in frames]
        return [answer for answer in answers if isinstance(answer, WriteReply | ReadReply)]


COLD: list[Step] = [("write", 0, 0), ("end", 0, 0), ("cold", 0, 0)]


@example([*COLD, ("read", 1, 0), ("load", 0, 0), ("end", 0, 0)])  # what differs is told when it is there
@example([*COLD, ("write", 1, 0), ("again", 0, 0), ("end", 0, 0), ("load", 0, 0), ("end", 0, 0)])
@example([*COLD, ("write", 1, 0), ("read", 0, 0), ("write", 0, 0), ("load", 0, 0), ("read", 1, 0), ("end", 0, 0)])
@example(
    [("blind", 0, 0), ("blind", 1, 0), ("write", 0, 1), ("write", 1, 2), ("end", 0, 0), ("read", 0, 0), ("end", 0, 0)]
)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(["write", "blind", "again", "read", "cold", "load", "end"]),
            st.integers(0, 1),
            st.integers(0, 2),
        ),
        min_size=4,
        max_size=16,
    )
)
def test_acknowledged_writes_are_stored_and_logged(steps: list[Step]) -> None:
    owner = Owner()
    epoch = owner.node.topology.epoch
    keys = [b"%d" % next(NAMES) for _ in range(3)]
    rows = [BucketIncarnation(0, 1).row_key(key) for key in keys]
    states = [[b""] * len(keys) for _ in WRITERS]  # of each writer
    pending: dict[int, set[int]] = {}  # ordinals that are not answered, by request
    asking: dict[int, list[tuple[bytes, bytes]]] = {}  # by read: what its asker held, and the owner at that time
    for what, who, number in [*steps, ("load", 0, 0), ("end", 0, 0)]:
        stamp = owner.node.clock.last + 2
        if what in ("write", "blind"):  # two keys in one frame: one may be cold, and the other not
            chosen = [number, (number + 1) % 3]
            bases = [states[who][i][:8] for i in chosen]
            for i in chosen:
                write = Write(b"%d" % stamp, context=Context() if what == "blind" else None)
                states[who][i] = WRITERS[who].write(states[who][i], write, stamp)
            slots, row_keys = [slot_of(keys[i]) for i in chosen], [rows[i] for i in chosen]
            chunk = encode_chunk(slots, row_keys, bases, [states[who][i] for i in chosen])
            frame: messages.Write | Read = messages.Write(next(NAMES) + 1000, epoch, stamp, chunk)
            owner.take(frame)
            pending[frame.id] = {0, 1}
        elif what == "again" and owner.sent:
            owner.take(list(owner.sent.values())[-1 - number % len(owner.sent)])
        elif what == "read":
            digests = [states[who][i][:8] for i in range(3)]
            held = [owner.store.records.get(row_key, b"") for row_key in rows]
            frame = Read(next(NAMES) + 1000, epoch, False, [slot_of(key) for key in keys], rows, digests)
            asking[frame.id] = list(zip(states[who], held, strict=True))
            owner.take(frame)
            pending[frame.id] = {0, 1, 2}
        elif what == "cold" and owner.store.records.get(rows[number]):
            owner.store.cold.add(rows[number])
        elif what == "load":
            owner.store.loaded()
        if what != "end":
            continue
        answers = owner.end_turn()
        logged = replayed(owner.store.log, owner.began)
        for answer in answers:
            asked = owner.sent[answer.id]
            assert not answer.refused
            ordinals = answer.ordinals or sorted(pending[answer.id])
            pending[answer.id] -= set(ordinals)
            if isinstance(answer, ReadReply):
                told = dict(answer.differing)
                for i in ordinals:
                    mine, before = asking[answer.id][i]
                    shown = told.get(i, mine)  # nothing is sent where the asker holds the same
                    assert versions.covers(shown, before) and versions.covers(
                        owner.store.records.get(rows[i], b""), shown
                    )
                continue
            assert isinstance(asked, messages.Write)
            columns = decode_chunk(asked.chunk)
            for i in ordinals:
                row_key, record = columns.row_keys[i], columns.records[i]
                assert versions.covers(owner.store.records[row_key], record)
                assert versions.covers(logged[row_key], record)
        for row_key in rows:
            assert logged.get(row_key, b"") == owner.store.records.get(row_key, b"")
    assert not any(pending.values()), "everything that was asked is answered"


def test_a_merged_collection_is_logged() -> None:
    """Two nodes add members to their own states. The owner has an indexed collection with all of them, also after a restart."""
    with opening(ALWAYS):
        owner, key = Owner(), b"%d" % next(NAMES)
        slot, row_key = slot_of(key), BucketIncarnation(0, 1).row_key(key)
        states = [b""] * len(WRITERS)
        for number, who in enumerate((0, 1, 0, 0, 1, 1, 0)):
            before, stamp = states[who], owner.node.clock.last + 2
            states[who] = AddMembers((b"%d" % number,), 1 << 20).apply(WRITERS[who], before, stamp, 0)
            chunk = encode_rows([(slot, row_key, before[:8], states[who])])
            owner.take(messages.Write(next(NAMES) + 1000, owner.node.topology.epoch, stamp, chunk))
            owner.end_turn()
            held = owner.store.records[row_key]
            assert replayed(owner.store.log, owner.began)[row_key][:8] == held[:8]
            assert set(reading.members(held, 0) or ()) == {b"%d" % each for each in range(number + 1)}
