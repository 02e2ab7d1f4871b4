"""Looks up and deletes the dead records of one node, when the first owner of their slots asks for it (V8).

    CheckTombstones ─▶ is each record absent here, or the same as the asker's and dead by this node's clock?
                        └─▶ all of these records are on the disk ─▶ CheckReply
    Quiesce ─▶ the clock advances past the asker's ─▶ all that was under way has ended (quiescence.py) ─▶ QuiesceReply
    DropTombstones ─▶ each record that is still the same is dropped ─▶ DropReply. Frames from before are refused from now on.

Nothing of this has to survive a restart. An old frame can only come on a connection from before, and a restart ends all
connections.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.coordinator.linearizable_keys import Registers
from ringwise.core.data import versions
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.register import has_base, has_promise_after, is_register, without_state
from ringwise.core.errors import Failure
from ringwise.core.operations.table import DROP_REMOVED, Step
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    DIGEST_BYTES,
    CheckReply,
    CheckTombstones,
    DropReply,
    DropTombstones,
    Quiesce,
    QuiesceReply,
    encode,
)
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import NULL_SINK
from ringwise.core.tombstones.quiescence import QuiescenceBarrier

MEMBERS_AT_ONCE = 1_000  # of one collection, in one round
QUESTIONS_MAX = 1_000  # that wait for the disk, with a few hundred records each


class DeadRecord(NamedTuple):
    """A record without a visible value; or, with a `member`, the rest of a removed member in a collection that is alive."""

    rkey: bytes
    digest: bytes
    member: bytes | None = None


@dataclass(eq=False, slots=True)
class Lookup:
    """Dead records that are looked up on this node, one by one."""

    records: Sequence[DeadRecord]
    then: Callable[[Lookup], None]
    confirmed: bool = False  # all owners have agreed that these are dead
    same: list[int] = field(default_factory=list)  # positions of the records that this node has, too
    absent: list[int] = field(default_factory=list)
    log_position: int = -1  # up to which the log has what was found; -1: not known before the end of the turn
    finished: int = 0

    def finish_one(self, _error: Failure | None = None) -> None:
        """One more was looked up, or could not be read: then it is neither the same nor absent."""
        self.finished += 1
        if self.finished == len(self.records):
            self.then(self)


class LocalTombstones(NodeProtocol):
    """Looks up and drops the dead records of this node, for itself and for others."""

    def __init__(self, shared: SharedState, barrier: QuiescenceBarrier, registers: Registers) -> None:
        super().__init__(shared)
        self._registers = registers
        self._barrier = barrier
        self._unsynced: deque[tuple[Lookup, Callable[[list[int]], None]]] = deque()  # in the order of the log

    @property
    def _dead_since_ms(self) -> int:
        return self._now.wall_ms - self._config.collect_after_ms

    def is_dead(self, record: bytes) -> bool:
        """Whether a record has had no visible value for long enough."""
        lag_ms = self._now.lag_ms(0) if is_register(record) else 0  # R7: a lock has to end on the slowest clock
        return versions.is_dead(record, self._dead_since_ms - lag_ms)

    def has_dead(self, record: bytes) -> bool:
        """Whether a record is dead, or has the rest of a removed member. HOT: called for every record of the node"""
        return self.is_dead(record) or bool(versions.removed_members(record, self._dead_since_ms))

    def dead_in(self, slot: int, rkey: bytes) -> list[DeadRecord]:
        """What can be collected of a record in memory: the record, or the rests of its removed members."""
        record = self._store.find(slot, rkey)
        if not record:
            return []
        if self.is_dead(record):
            return [DeadRecord(rkey, record[:DIGEST_BYTES])]
        names = versions.removed_members(record, self._dead_since_ms)[:MEMBERS_AT_ONCE]
        return [DeadRecord(rkey, versions.digest_of_member(record, name), name) for name in names]

    # -- checking

    def check(self, records: Sequence[DeadRecord], then: Callable[[list[int]], None], floor: int = 0) -> None:
        """When it is on the disk, `then` gets the positions of the records that this node has in the same form, or not at all."""
        if floor and self._observe(floor):
            self._clock.floor = max(self._clock.floor, floor)
        self._look_up(Lookup(records, lambda lookup: self._unsynced.append((lookup, then))))

    def _look_up(self, lookup: Lookup) -> None:
        for position in range(len(lookup.records)):
            self._look_at(lookup, position)

    def _look_at(self, lookup: Lookup, position: int) -> None:
        rkey, digest, member = lookup.records[position]
        slot = slot_of_row(rkey)
        if rkey[:BUCKET_BYTES] not in self._live:  # flushed: neither the same nor absent
            lookup.finish_one()
            return
        record = self._store.find(slot, rkey)
        if record is None:
            self._loader.load(slot, rkey, partial(self._look_at, lookup, position), lookup.finish_one)
            return
        if member is None:
            local_digest, is_dead = record[:DIGEST_BYTES], lookup.confirmed or self.is_dead(record)
        else:
            local_digest = versions.digest_of_member(record, member)
            is_dead = lookup.confirmed or versions.is_removed(record, member, self._dead_since_ms)
        if is_dead and member is None and has_base(record):
            # V10: once some owners had dropped a fast state, it would not count, and the value in its base would be back.
            if self._topology.owners[slot][0] == self._peers.me:
                self._registers.settle(rkey)
        elif not local_digest:
            lookup.absent.append(position)
        elif local_digest == digest and is_dead:
            lookup.same.append(position)
        lookup.finish_one()

    def end_turn(self) -> None:
        """The turn is in the log: answers the checks whose records are on the disk."""
        store, waiting = self._store, self._unsynced
        if not waiting:
            return
        for lookup, _ in reversed(waiting):
            if lookup.log_position >= 0:
                break
            lookup.log_position = store.position
        while waiting and (store.failed or store.sync_mode == "off" or store.synced >= waiting[0][0].log_position >= 0):
            lookup, then = waiting.popleft()
            then([] if store.failed else sorted([*lookup.same, *lookup.absent]))

    # -- dropping

    def drop(self, records: Sequence[DeadRecord], stamp: int, then: Callable[[], None]) -> None:
        """Drops the records that are still the same, and calls `then` in the turn in which the last one is dropped."""
        if not self._observe(
            stamp
        ):  # V7: the clocks were set back during the round. The next one finds the records again
            then()
            return
        self._clock.floor = max(self._clock.floor, stamp)
        self._look_up(Lookup(records, partial(self._drop, stamp, then), confirmed=True))

    def _drop(self, stamp: int, then: Callable[[], None], lookup: Lookup) -> None:
        if self._shared.keeps_records:  # S8: the first owner keeps them, too, and finds them again
            then()
            return
        cold: list[DeadRecord] = []
        members: dict[bytes, list[bytes]] = {}
        for dead in map(lookup.records.__getitem__, lookup.same):
            rkey, digest, member = dead
            slot = slot_of_row(rkey)
            record = self._store.find(slot, rkey)
            if record is None:  # it has left the memory, while others were loaded
                cold.append(dead)
            elif member is not None:
                if versions.digest_of_member(record, member) == digest:
                    members.setdefault(rkey, []).append(member)
            elif has_promise_after(record, stamp):
                continue  # V10: a proposer goes on from this record, and the promise must not be forgotten
            elif record[:DIGEST_BYTES] == digest and not self._store.failed:
                self._dots.retire(record)
                left = without_state(record) if is_register(record) else b""
                self._journal.store(slot, rkey, digest, left)
        for rkey, names in members.items() if not self._store.failed else ():
            slot = slot_of_row(rkey)
            record = self._store.find(slot, rkey)
            assert record is not None
            if is_register(record):
                self._drop_from_register(slot, rkey, record, names)
                continue
            left, base = versions.without_members(record, names), record[:DIGEST_BYTES]
            self._journal.store(slot, rkey, base, left)
        if cold and not self._store.failed:
            self._look_up(Lookup(cold, partial(self._drop, stamp, then), confirmed=True))
        else:
            then()

    def _drop_from_register(self, slot: int, rkey: bytes, record: bytes, names: list[bytes]) -> None:
        """V10: the owners have to agree on this change. If they do not, the next search finds the members again."""
        bucket = self._buckets.get(int.from_bytes(rkey[:BUCKET_NUMBER_BYTES], "big"))
        if bucket is not None and self._topology.owners[slot][0] == self._peers.me:
            arguments = [part for name in names for part in (name, versions.digest_of_member(record, name))]
            self._registers.run(key_of(rkey), Step(DROP_REMOVED, arguments), NULL_SINK, 0, bucket)

    # -- questions of other nodes

    def answer_check(self, link: Link, message: CheckTombstones) -> None:
        refusal = self._refusal(message.epoch) or (0 if _is_whole(message) else messages.DAMAGED)
        if not refusal and len(self._unsynced) >= QUESTIONS_MAX:
            refusal = messages.OVERLOADED
        if refusal:
            self._peers.post(link, encode(CheckReply(message.id, [], refusal)))
            return

        def checked(positions: list[int]) -> None:
            refusal = self._refusal(message.epoch)
            self._peers.post(link, encode(CheckReply(message.id, [] if refusal else positions, refusal)))

        self.check(_records_in(message), checked, message.floor)

    def answer_quiesce(self, link: Link, message: Quiesce) -> None:
        """Answers when this node is quiescent. Without an answer, the asker gives up."""
        if not self._refusal(message.epoch) and self._observe(message.stamp):
            self._barrier.ask(lambda: self._peers.post(link, encode(QuiesceReply(message.id))))

    def answer_drop(self, link: Link, message: DropTombstones) -> None:
        """All owners have these records or none, and all members are quiescent."""
        refusal = self._refusal(message.epoch) or (0 if _is_whole(message) else messages.DAMAGED)
        if refusal:
            self._peers.post(link, encode(DropReply(message.id, refusal)))
            return

        def dropped() -> None:
            kept = self._store.failed or self._shared.keeps_records
            self._peers.post(link, encode(DropReply(message.id, messages.NOT_WRITING if kept else 0)))

        self.drop(_records_in(message), message.stamp, dropped)

    def _refusal(self, epoch: int) -> int:
        return self._refuse_epoch(epoch) or (messages.NOT_WRITING if self._store.failed else 0)


def _records_in(message: CheckTombstones | DropTombstones) -> list[DeadRecord]:
    digests = [message.digests[at : at + DIGEST_BYTES] for at in range(0, len(message.digests), DIGEST_BYTES)]
    return [*map(DeadRecord, message.rkeys, digests, message.members or [None] * len(digests))]


def _is_whole(message: CheckTombstones | DropTombstones) -> bool:
    """The columns of a message have the same length."""
    count = len(message.rkeys)
    return bool(count) and len(message.digests) == DIGEST_BYTES * count and len(message.members) in (0, count)
