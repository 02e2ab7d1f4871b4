"""Gets the space of expired values back while a member is away, and collection has to wait (V12).

An expired value is kept because an owner may have extended its life (V7). Nobody can have done that if the absent members have
never heard of the key, and no other member has more of it than the first live owner. So this owner runs rounds:

    quiesce   the members that are up end what is under way, and tell their last contacts    no EXPIRE is still on its way
    compare   none of them has a write of the key that this node lacks                       none was acknowledged
    quiesce   again                                                                          none has left for an absent member
    replace   all that have a copy get its remainder (data/merging/remainder.py)

A linearizable key gets its tombstone by consensus instead. A receipt or a decision needs no remainder, because its name was never
used before, so it is dropped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.formats import FORMAT_BEFORE
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.collection_sync import is_stub, progress_of
from ringwise.core.data.keys import BUCKET_BYTES, extra_room_of, is_memory_row, key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.linearizable import LINEARIZABLE_DOT
from ringwise.core.data.merging.remainder import DeadState, may_have_remainder
from ringwise.core.data.record import CHECKSUM, size_of
from ringwise.core.fibers import wait
from ringwise.core.jobs.job import never
from ringwise.core.jobs.remote import NoAnswer, Remote, RemoteFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.internal_keys import origin_of
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Row, encode_rows
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    DropReply,
    DropTombstones,
    LastContact,
    NodeId,
    QuiesceWithout,
    Write,
    WriteReply,
    encode,
)
from ringwise.core.sink import Then
from ringwise.core.tombstones.last_contact import Contact, LastContacts, Outage
from ringwise.core.tombstones.local_tombstones import LocalTombstones
from ringwise.core.tombstones.quiescence import QuiescenceBarrier

ROUND_KEYS_MAX = 20_000  # Each takes a kilobyte of memory. Further records are due again later.
FRAME_KEYS, FRAME_BYTES = 48, 1 << 20  # To load and replace so much takes a turn about two milliseconds.
VERSIONS_OF_KEY = 8
DISTANT_FRAMES = 8  # So many are sent as one if the cluster has other data centres, since each takes two round trips.
# A round begins this share of `collect_after_ms` after the last one, because it syncs all disks twice.
PAUSE_SHARE = 0.1
QUIESCE_TIMEOUTS = 10  # A request to a hung member takes two request timeouts to end, in each of three generations.


class Candidate(NamedTuple):
    """An expired record whose space may be freed while members are absent."""

    slot: int
    row_key: bytes
    digest: bytes
    size: int
    dead_ms: int
    dead: DeadState

    @classmethod
    def of(cls, row_key: bytes, record: bytes, wall_ms: int) -> Candidate | None:
        """Returns a candidate, or None if the record has no values to free, or has to stay as it is. A worker may call this."""
        if is_memory_row(row_key) or not may_have_remainder(record):
            return None
        dead = DeadState.of(record, wall_ms)
        if not (dead.has_remainder(wall_ms) or origin_of(key_of(row_key))):
            return None
        life = lifetime(record)
        return cls(
            slot_of_row(row_key), row_key, record[CHECKSUM], size_of(record), max(life.ends_ms, life.due_ms), dead
        )

    @property
    def weight(self) -> int:
        """Returns the cost in memory and time, which is 1 for a key with one value."""
        return 1 + len(self.dead.state.siblings) // VERSIONS_OF_KEY

    def is_hidden_by(self, outage: Outage) -> bool:
        """Returns whether the absent members cannot have heard of this record."""
        origin = origin_of(key_of(self.row_key))
        return outage.hides(*origin) if origin else outage.hides_key(self.dead)

    def covers(self, copy: bytes) -> bool:
        """Returns whether this record includes all writes that a peer's `copy`, or its stub, has seen."""
        theirs = progress_of(copy) if is_stub(copy) else Progress.of(versions.seen_dots(copy))
        return Progress.of(self.dead.state).includes(theirs)


Copies = list[tuple[Candidate, list[NodeId]]]  # Each candidate comes with the peers that have a copy.


class Reclaimer:
    """Replaces expired records by their *remainders*, which lack the values, in the slots whose first live owner this node is."""

    def __init__(
        self,
        shared: SharedState,
        contacts: LastContacts,
        barrier: QuiescenceBarrier,
        local: LocalTombstones,
        linearizable: LinearizableKeys,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._journal = shared.journal
        self._loader = shared.loader
        self._contacts = contacts
        self._barrier = barrier
        self._local = local
        self._linearizable = linearizable
        self.reclaimed_bytes = 0
        self.failed = 0  # These rounds have ended early. Their records are due again later.
        self._waiting: dict[bytes, Candidate] = {}
        self._room = ROUND_KEYS_MAX
        self._remotes: dict[NodeId, Remote] = {}
        self._is_running = False
        # It waits for quiescence itself, and replaces a record only while the store still has the same one.
        self._job = shared.jobs.plan(self._plan, holds_records=never)

    @property
    def absent(self) -> list[NodeId]:
        return sorted(node for node in self._topology.members if not self._peers.is_up(node))

    def add(self, candidates: Sequence[Candidate]) -> None:
        """Queues candidates for the next round, if members are absent, the round has room, and the cluster's format allows it
        (T6).
        """
        if candidates and (absent := self.absent) and self._topology.format >= FORMAT_BEFORE:
            stamp = self._contacts.with_any(absent).stamp
            for each in candidates:
                is_old = 0 < each.dead.first_stamp <= stamp  # That is not worth a question.
                if self._room > 0 and not is_old:
                    self._waiting[each.row_key] = each
                    self._room -= each.weight + extra_room_of(each.row_key)
                    self._job.timer.wake()

    def _plan(self) -> float:
        if (self._waiting or self._is_running) and (absent := self.absent):
            if not self._is_running:
                self._job.cancel()
            self._job.run((self._topology.epoch, absent), partial(self._run, absent))
        else:
            self._job.cancel()
            self._take_waiting()
        return inf

    def _take_waiting(self) -> list[Candidate]:
        waiting = self._waiting
        self._waiting = {}
        self._room = ROUND_KEYS_MAX
        return list(waiting.values())

    # -- a round

    def _run(self, absent: list[NodeId]) -> None:
        self._is_running = True
        try:
            self._job.sleep(PAUSE_SHARE * self._config.collect_after_ms)
            candidates = self._take_waiting()
            peers = sorted(self._topology.members.keys() - {self._peers.me, *absent})
            patience_ms = QUIESCE_TIMEOUTS * self._config.request_timeout_ms
            self._remotes = {peer: Remote(self._job, peer, patience_ms) for peer in peers}
            self._reclaim(candidates, absent)
        except RemoteFailed:
            self.failed += 1
        finally:
            self._is_running = False
            self._remotes = {}

    def _reclaim(self, candidates: list[Candidate], absent: list[NodeId]) -> None:
        outage, wall_ms = self._quiesce(absent)
        compared = [
            self._compare([each for each in frame if each.dead_ms <= wall_ms and each.is_hidden_by(outage)], absent)
            for frame in _frames(candidates, DISTANT_FRAMES if self._topology.distant else 1)
        ]
        if any(compared):
            outage, _ = self._quiesce(absent)
            for copies in filter(None, compared):
                self._replace([(each, peers) for each, peers in copies if each.is_hidden_by(outage)], absent)

    def _quiesce(self, absent: list[NodeId]) -> tuple[Outage, int]:
        """Waits until all live members are quiescent. Returns their last contacts, and the earliest of their wall clocks:
        what has expired by then is expired for every later command. Raises RemoteFailed.
        """
        answers = [remote.ask(QuiesceWithout, LastContact, absent) for remote in self._remotes.values()]
        own: list[LastContact] = []

        def quiescent(reply: LastContact) -> None:
            own.append(reply)
            self._job.timer.wake()

        self._when_quiescent(self._peers.me, 0, absent, quiescent)
        deadline_ms = self._now.now_ms + QUIESCE_TIMEOUTS * self._config.request_timeout_ms
        replies = [answer() for answer in answers]
        if not self._job.wait_until(lambda: own, deadline_ms):
            raise NoAnswer
        replies += own
        return Outage([Contact(each.stamp, each.next_actor) for each in replies]), min(each.wall_ms for each in replies)

    def _compare(self, frame: list[Candidate], absent: list[NodeId]) -> Copies:
        """Returns the candidates of which no peer has a write that this node lacks, each with the peers that have a copy. If
        an owner is absent, all peers are asked, because any may be its fallback node.
        """
        asked = defaultdict[NodeId, list[bytes]](list)
        copies = {each.row_key: (each, list[NodeId]()) for each in frame}
        for each in frame:
            for peer in self._remotes if self._absent_owner(each.slot, absent) else self._writers(each.slot):
                if peer != self._peers.me:
                    asked[peer].append(each.row_key)
                    copies[each.row_key][1].append(peer)
        answers = {
            peer: self._remotes[peer].read(row_keys, [copies[row_key][0].digest for row_key in row_keys])
            for peer, row_keys in asked.items()
        }
        objected: set[bytes] = set()
        for peer, parts in answers.items():
            for at, copy in (pair for part in parts for pair in part.items()):
                candidate, peers = copies[asked[peer][at]]
                if copy == b"":
                    peers.remove(peer)
                elif copy is None or not candidate.covers(copy):
                    objected.add(candidate.row_key)
            self._remotes[peer].close()
        if not answers:
            self._job.pause()
        return [each for row_key, each in copies.items() if row_key not in objected]

    def _replace(self, copies: Copies, absent: list[NodeId]) -> None:
        """Replaces each record by its remainder, or drops it, here and at its peers. A peer that misses the message keeps the
        whole record until repair or a hint brings the remainder.
        """
        remainders = defaultdict[tuple[NodeId, NodeId], list[Row]](list)
        dropped = defaultdict[NodeId, list[Candidate]](list)

        def replace(pair: tuple[Candidate, list[NodeId]]) -> None:
            each, peers = pair
            if origin_of(key_of(each.row_key)):
                for peer in peers:
                    dropped[peer].append(each)
            elif row := self._replace_own(each):
                for peer in peers:
                    is_owner = peer in self._writers(each.slot)
                    remainders[peer, b"" if is_owner else self._absent_owner(each.slot, absent)].append(row)

        for at in range(0, len(copies), FRAME_KEYS):
            if at:
                self._job.pause()
            self._job.for_each(replace, copies[at : at + FRAME_KEYS], FRAME_KEYS)
        answers: dict[NodeId, Callable[[], object]] = {}

        def free(peer: NodeId) -> Remote:
            if peer in answers:
                answers.pop(peer)()
            return self._remotes[peer]

        for (peer, owner), rows in remainders.items():
            answers[peer] = free(peer).ask(Write, WriteReply, self._clock.last, encode_rows(rows), owner)
        for peer, some in dropped.items():
            digests = b"".join(each.digest for each in some)
            answers[peer] = free(peer).ask(DropTombstones, DropReply, 0, [each.row_key for each in some], digests)
        for answer in answers.values():
            answer()
        own = [(each.row_key, each.digest, None) for each, _ in copies if origin_of(key_of(each.row_key))]
        self._local.drop(own, 0, lambda: None)
        if not (remainders or dropped):
            self._job.pause()

    def _replace_own(self, each: Candidate) -> Row | None:
        """Replaces this node's record of a candidate by its remainder, and returns the row to send to the peers.

        Returns None if the record has changed or cannot be written now. For a linearizable key, it asks the owners to delete
        the key by consensus, and returns None, too.
        """
        slot = each.slot
        row_key = each.row_key
        store = self._store
        if self._store.find(slot, row_key) is None:  # A record that cannot be loaded stays cold.
            wait(lambda then: self._loader.load(slot, row_key, then, lambda _failure: then()))
        may_write = not (store.failed or store.overloaded or row_key in self._shared.proposals)
        if not may_write or row_key[:BUCKET_BYTES] not in self._live:
            return None
        if (store.find(slot, row_key) or b"")[CHECKSUM] != each.digest:
            return None
        self.reclaimed_bytes += each.size
        if LINEARIZABLE_DOT in each.dead.state.vector:
            wait(lambda then: self._linearizable.settle(row_key, Then(then, lambda _failure: then())))
            return None
        self._journal.store(slot, row_key, each.digest, remainder := each.dead.remainder(self._dots))
        return slot, row_key, each.digest, remainder

    def _writers(self, slot: int) -> Sequence[NodeId]:
        writers = self._topology.sets[self._topology.owner_set[slot]].writers
        return [node for node in writers if node in self._topology.members]

    def _absent_owner(self, slot: int, absent: list[NodeId]) -> NodeId:
        return next((node for node in self._writers(slot) if node in absent), b"")

    # -- for the rounds of any member

    def answer(self, link: Link, message: QuiesceWithout) -> None:
        """Replies with the last contact once this node is quiescent. There is no reply if the epochs differ."""
        if message.absent and not refusals.refuse_epoch(message.epoch, self._topology.epoch):
            self._when_quiescent(
                link.peer, message.id, message.absent, lambda reply: self._peers.post(link, encode(reply))
            )

    def _when_quiescent(
        self, asker: NodeId, request_id: int, absent: list[NodeId], then: Callable[[LastContact], None]
    ) -> None:
        wall_ms = self._now.wall_ms - self._now.lag_ms(0)  # A member with a slow clock may come back at any moment.
        self._barrier.ask(
            lambda: then(LastContact(request_id, *self._contacts.with_any(absent), wall_ms)), asker, absent
        )


def _frames(candidates: list[Candidate], factor: int) -> Iterator[list[Candidate]]:
    """Yields the candidates in groups that fill about `factor` frames. A group has keys of one bucket and incarnation (T5)."""
    frames = defaultdict[bytes, list[Candidate]](list)
    shares = defaultdict[bytes, float](float)
    for each in candidates:
        frames[prefix := each.row_key[:BUCKET_BYTES]].append(each)
        shares[prefix] += max(each.weight / FRAME_KEYS, (each.size + len(each.row_key)) / FRAME_BYTES)
        if shares[prefix] >= factor:
            del shares[prefix]
            yield frames.pop(prefix)
    yield from frames.values()
