"""An owner's part in leases (R11): one coordinator at a time holds a key, and the others wait in their order.

    AcquireLease ─▶ is the key free? ─ yes ─▶ Granted, with the checksum of the record
                                     └ no ─▶ queued, until a release, a broken link to the leaseholder, or a request timeout

Leases are in memory only. If one ends early, two updates may run at once, and at most one succeeds (fence.py).
A grant may bring the promise of a ballot, which saves the leaseholder its prepare (R12). Releases and grants carry the sender's
stamp, so the clock of each leaseholder is past that of the one before.

Invariant: a queue has at most one entry for each node, because a node takes one turn at a time on a key. The participant of a
transaction (R17) is no such turn: it never queues, and the requests of its own node wait for it as all others do.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from math import inf
from typing import Protocol

from msgspec import structs

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_slots import group_row, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import AcquireLease, ConfirmLease, ConfirmReply, Granted, NodeId, encode

# A grant has one of these in the place of a checksum.
IS_LINEARIZABLE = b"R"  # This owner would refuse an ordinary write (V10).
EVICTED = b"E"  # This owner has evicted the record, and another owner has missed its last write (S7).
IN_GROUP = b"G"  # A step may be open on the group that has the name of the key (R12).
_NO_PROMISE = frozenset({EVICTED, IN_GROUP, UNKNOWN})
# For so long after a slow sync, an empty answer precedes each one, so that the owner does not seem silent.
SLOW_DISK_MS = 5_000
# The id of a transaction's participant. It is above that of any request, so that no release ends its leases.
BULK_ID = 2**63


class Votes(Protocol):
    """What the granter needs of this node's Paxos acceptor (consensus/acceptor.py)."""

    def new_ballot(self) -> bytes: ...
    def promise_with_grant(self, name: bytes, slot: int, ballot: bytes, row_key: bytes, is_synced: bool) -> bool: ...
    def withdraw(self, name: bytes, ballot: bytes) -> None: ...
    def after_log(self, then: Callable[[], None], is_synced: bool = False) -> None: ...


class Asker(Protocol):
    """A request for leases, of this node or of another one."""

    peer: NodeId
    id: int
    epoch: int

    def granted(self, slot: int, row_key: bytes) -> None:
        """Tells the asker that it has reached the front of the key's queue, and holds the lease now."""

    def lapse(self) -> None:
        """Tells the asker that it has lost one of its leases without releasing it, as by a timeout."""


@dataclass(eq=False, slots=True)
class _Remote:
    """Another node's request for leases."""

    granter: Granter
    link: Link
    peer: NodeId
    id: int
    epoch: int
    ballot: bytes
    compared: dict[bytes, bytes]  # This and the next two fields are those of `AcquireLease`.
    synced: Container[bytes]
    receipts: dict[bytes, bytes]

    def granted(self, slot: int, row_key: bytes) -> None:
        self.granter.tell(self, slot, row_key)

    def lapse(self) -> None:
        self.granter.note_lapse(self)


class Granter:
    """Grants the leases of the keys that this node owns. A lease's *name* is the row key of its key or group.

    The granter also remembers the plain SETs that arrive while their key is leased. Its *term* is a counter that rises whenever a
    grant to another node ends without a release. Grants and acknowledgements of writes carry the term, so two equal terms show a
    leaseholder that its lease has lasted.
    """

    votes: Votes
    # It gets the slot, the row key, the SET, the write that has hidden it, and that write's span.
    on_hidden_set: Callable[[int, bytes, bytes, bytes, int], None]

    def __init__(self, shared: SharedState, started_ms: int, eviction: Eviction) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._loader = shared.loader
        self._eviction = eviction
        self.term = (started_ms << 20) + int.from_bytes(shared.dots.prefix[-4:])  # unique to this run of the node
        self._lapsed: dict[NodeId, _Remote] = {}  # the last request of each node that has lost a grant
        # By row key, the oldest first: who holds the lease, its slot, and when it was granted or renewed.
        self._leaseholders: dict[bytes, tuple[Asker, int, float]] = {}
        self.names = self._leaseholders.keys()
        self._queues: dict[bytes, dict[NodeId, Asker]] = {}
        # Keys whose last leaseholder has written another record than this node has, so its write may be on the way: since when,
        # and the checksum of that record, if it has told one.
        self._doubted: dict[bytes, tuple[float, bytes | None]] = {}
        self._between: dict[bytes, list[Callable[[], None]]] = {}
        # by slot: what to call when the kept lease of a grouped bucket is wanted
        self._kept: dict[int, Callable[[], None]] = {}
        # By row key, the oldest first: the last plain SET that came while it was leased, when, and who held it.
        self._sets: dict[bytes, tuple[bytes, float, Asker | None]] = {}
        self.with_sets = self._sets.keys()  # the row keys that have such a SET
        self.ended_early = 0
        self._slow_sync_ms = -inf  # when a promise has last waited long for the disk
        self._lapsing = b""  # the name whose lease is just ending early
        self.open_groups: Container[bytes] = ()  # the names of the groups with an open step (consensus/vote_table.py)
        self._timer = shared.timers.add(self._expire)
        self._untold: dict[_Remote, dict[bytes, int]] = {}  # the grants of this turn after a wait, with their slots
        self._turn.on(turn_end.GRANTS, self._tell_all)

    def leaseholder_of(self, row_key: bytes) -> NodeId:
        """Returns the node that holds the lease of the key's group at this owner, or b"" if nobody does."""
        leaseholder = self._leaseholders.get(group_row(row_key))
        return leaseholder[0].peer if leaseholder else b""

    def note_sets(self, row_keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Remembers the records of plain SETs whose keys are leased, because the leaseholder may not have seen them (R11)."""
        for row_key, record in zip(row_keys, records, strict=True):
            if leaseholder := self._leaseholders.get(group_row(row_key)):
                self._sets.pop(row_key, None)
                self._sets[row_key] = record, self._now.now_ms, leaseholder[0]

    def note_set_elsewhere(self, row_key: bytes, record: bytes) -> None:
        """Remembers a plain SET that another owner has reported in a Paxos reply, unless a later SET of the key is remembered."""
        if (known := self._sets.get(row_key)) is None or max_stamp(known[0]) <= max_stamp(record):
            self._sets.pop(row_key, None)
            self._sets[row_key] = record, self._now.now_ms, None
            self._timer.after(self._peers.timeout_ms)

    def overlapping_set(self, row_key: bytes, since_ms: float = -inf) -> bytes:
        """Returns the record of the last plain SET that arrived while the key was leased, or b"" if none has since `since_ms`."""
        record, at_ms, _ = self._sets.get(row_key, (b"", since_ms, None))
        return record if at_ms >= since_ms else b""

    def has_held_since_set(self, peer: NodeId, row_key: bytes) -> bool:
        """Returns whether `peer` holds the key's lease, and has held it since the remembered plain SET of the key arrived."""
        leaseholder = self._leaseholders.get(group_row(row_key))
        return leaseholder is not None and leaseholder[0].peer == peer and leaseholder[0] is self._sets[row_key][2]

    def is_held_by_other(self, peer: NodeId, name: bytes) -> bool:
        return name in self._leaseholders and self._leaseholders[name][0].peer != peer

    def after_leaseholder(self, row_key: bytes, then: Callable[[], None]) -> None:
        """Calls `then` when the present lease of the key ends, before the next leaseholder gets it."""
        self._between.setdefault(group_row(row_key), []).append(then)
        self._want(slot_of_row(row_key))

    def if_lease_lapses(self, row_key: bytes, then: Callable[[], None]) -> None:
        """Calls `then` if the present lease of the key ends without a release, before the next leaseholder gets it."""
        name = group_row(row_key)
        self.after_leaseholder(row_key, lambda: then() if name == self._lapsing else None)

    def when_wanted(self, peer: NodeId, slot: int, name: bytes, then: Callable[[], None]) -> None:
        """Calls `then` as soon as somebody else wants the lease that `peer` keeps on a grouped bucket (R12). It does so at once
        if somebody is waiting already, or if `peer` does not hold the lease.
        """
        if self.may_keep(peer, name):
            self._kept[slot] = then
        else:
            then()

    def may_keep(self, peer: NodeId, name: bytes) -> bool:
        """Returns whether `peer` holds the lease with this name, and nobody waits for that lease to end."""
        leaseholder = self._leaseholders.get(name)
        return (
            leaseholder is not None
            and leaseholder[0].peer == peer
            and not (self._queues.get(name) or name in self._between)
        )

    def _want(self, slot: int) -> None:
        """Announces that somebody wants a lease in this slot, by calling the callback that `when_wanted` has registered, if
        any.
        """
        if slot in self._kept:
            self._kept.pop(slot)()

    def has_older(self) -> bool:
        """Returns whether any lease here was granted before its slot last changed owners. The holder of such a lease may
        still write, so a new owner must not copy keys yet (T4).
        """
        changed = self._topology.changed
        return any(asker.epoch < changed[slot] for asker, slot, _ in self._leaseholders.values())

    def checksum(self, row_key: bytes, record: bytes | None) -> bytes | None:
        """Returns the checksum of this node's `record` for a grant, or None if the record is not in memory.

        A marker replaces the checksum if the key is linearizable (IS_LINEARIZABLE), its group has an open step (IN_GROUP), a
        write that another owner has missed was evicted (EVICTED), or the record may lack the last update (UNKNOWN).
        """
        if record and is_linearizable(record):
            return IS_LINEARIZABLE
        if row_key in self.open_groups:
            return IN_GROUP
        if not record:
            if record is None:
                return None
            if self._eviction.has_buckets and self._eviction.has_evicted_missed_write(row_key):
                return EVICTED
        return UNKNOWN if row_key in self._doubted else record[CHECKSUM]

    def acquire(self, asker: Asker, slot: int, row_key: bytes) -> bool:
        """Grants a free lease to the asker, or queues the asker, and returns whether the lease was granted.

        If another request of the asker's own node holds the lease, the newer request gets it, and the older one is dropped.
        """
        # hot path
        if row_key in self._leaseholders:
            leaseholder = self._leaseholders[row_key]
            if leaseholder[0].peer != asker.peer or leaseholder[0].id == BULK_ID:
                self._queues.setdefault(row_key, {})[asker.peer] = asker
                self._want(slot)
                return False
            if leaseholder[0].id > asker.id:  # a frame that came late
                return False
            del self._leaseholders[row_key]
        self._leaseholders[row_key] = asker, slot, self._now.now_ms
        if not self._timer.is_set:
            self._timer.after(self._peers.timeout_ms)
        return True

    def release(self, peer: NodeId, upto: int, row_key: bytes, written: bytes) -> None:
        """Ends the lease of `peer` on a key, or removes `peer` from the key's queue. A request with an id above `upto` stays.

        `written` is the checksum of the record that `peer` has written, or b"". If this node's record differs, that write may
        still be on its way, so later grants carry UNKNOWN instead of a checksum.
        """
        # hot path
        leaseholder = self._leaseholders.get(row_key)
        if leaseholder is not None and leaseholder[0].peer == peer and leaseholder[0].id <= upto:
            if written:
                if row_key in self._doubted:
                    del self._doubted[row_key]
                if peer != self._peers.me and (self._store.find(leaseholder[1], row_key) or b"")[CHECKSUM] != written:
                    self._doubted[row_key] = self._now.now_ms, written
            if row_key in self._queues or row_key in self._between:
                self._end(row_key)
            else:
                del self._leaseholders[row_key]
        elif (waiting := self._queues.get(row_key, {}).get(peer)) is not None and waiting.id <= upto:
            del self._queues[row_key][peer]

    def is_free(self, name: bytes) -> bool:
        """Returns whether nobody holds the lease with this name, and no leaseholder that has lost it may still write."""
        return name not in self._leaseholders and (name not in self._doubted or self._doubted[name][1] is not None)

    def slots_awaiting(self, leaseholders: Container[Asker]) -> list[int]:
        """Returns the sorted slots in which somebody waits for a lease that one of `leaseholders` holds."""
        awaited = [self._leaseholders[name] for name in (*self._queues, *self._between) if name in self._leaseholders]
        return sorted({slot for asker, slot, _ in awaited if asker in leaseholders})

    def lapse(self, asker: Asker, names: Iterable[bytes]) -> None:
        """Takes from the asker those of the named leases that it holds, as if they had expired."""
        self._end_early([(name, held) for name in names if (held := self._leaseholders.get(name)) and held[0] is asker])

    def is_locked_here(self, name: bytes) -> bool:
        """Returns whether this node's own participant in a transaction holds the lease with this name."""
        leaseholder = self._leaseholders.get(name)
        return leaseholder is not None and leaseholder[0].peer == self._peers.me and leaseholder[0].id == BULK_ID

    def lock(self, asker: Asker, groups: Iterable[messages.BulkGroup]) -> None:
        """Grants a transaction's participant the leases of those groups that are free. It skips the others, and never queues."""
        # hot path
        leaseholders = self._leaseholders
        now_ms = self._now.now_ms
        leaseholders.update({each.name: (asker, each.slot, now_ms) for each in groups if each.name not in leaseholders})
        if not self._timer.is_set:
            self._timer.after(self._peers.timeout_ms)

    def unlock(self, asker: Asker, names: Iterable[bytes]) -> None:
        # hot path
        leaseholders = self._leaseholders
        for name in names:
            if name in leaseholders and leaseholders[name][0] is asker:
                if name in self._queues or name in self._between:
                    self._end(name)
                else:
                    del leaseholders[name]

    def _end(self, row_key: bytes) -> None:
        """Ends the present lease of a key, runs the callbacks that wait for that, and grants it to the first in its queue."""
        _, slot, _ = self._leaseholders.pop(row_key)
        for then in self._between.pop(row_key, ()):
            then()
        if queue := self._queues.pop(row_key, None):
            asker = queue.pop(next(iter(queue)))
            self._queues[row_key] = queue
            self._leaseholders[row_key] = asker, slot, self._now.now_ms
            asker.granted(slot, row_key)

    def receive(self, link: Link, message: AcquireLease) -> None:
        """Takes a coordinator's releases and requests, and at once grants the leases that are free. The others are granted by
        later messages, so that the coordinator does not mistake contention for a slow peer.
        """
        # hot path
        if message.stamp > self._clock.last:
            self._clock.follow(message.stamp, self._now.wall_ms)
        peer = link.peer
        upto = message.id - 1
        for row_key, ballot in message.withdrawn.items():
            self.votes.withdraw(row_key, ballot)
        for row_key, written in message.released.items():
            self.release(peer, upto, row_key, written)
        if not message.slots:
            return
        asker = _Remote(
            self,
            link,
            peer,
            message.id,
            message.epoch,
            message.ballot,
            message.compared,
            {*message.synced},
            message.receipts,
        )
        topology = self._topology
        checksums: dict[bytes, bytes] = {}
        refused = refusals.BEHIND if message.epoch > topology.epoch else 0
        is_older = message.epoch < topology.epoch
        for row_key, slot in () if refused else message.slots.items():
            if is_older and (topology.changed[slot] > message.epoch or row_key[:BUCKET_BYTES] not in self._live):
                refused = refusals.STALE
            elif self.acquire(asker, slot, row_key):
                if (checksum := self.checksum(row_key, self._store.find(slot, row_key))) is None:
                    self.tell(asker, slot, row_key)
                else:
                    checksums[row_key] = checksum
        self._grant(asker, Granted(message.id, checksums, refused, self._clock.last, self.term, {}))

    def _grant(self, asker: _Remote, grants: Granted) -> None:
        """Sends `grants` to another node, with the promises that this owner can give at once. A promise waits for the commit log.
        For a linearizable step, and in sync mode `batch`, it also waits for the disk.
        """
        # hot path
        synced: Granted | None = None  # the other grants do not wait for the disk
        for name in [*filter(asker.compared.__contains__, grants.checksums)] if asker.compared and grants.term else ():
            slot = self._leaseholders[name][1]
            row_key = asker.compared[name]
            is_synced = name in asker.synced
            record = None if grants.checksums[name] in _NO_PROMISE else self._store.find(slot, row_key)
            if record is None or (needs_settling if is_synced else is_linearizable)(record) or name in self._doubted:
                continue
            if name in asker.receipts and self._store.find(slot, asker.receipts[name]) != b"":
                continue
            if not self.votes.promise_with_grant(name, slot, asker.ballot, row_key, is_synced):
                continue
            if is_synced or self._store.sync_mode == "batch":
                synced = synced or structs.replace(grants, checksums={}, promised={})
                synced.checksums[name] = grants.checksums.pop(name)
                synced.promised[name] = record[CHECKSUM]
            else:
                grants.promised[name] = record[CHECKSUM]
        if grants.promised:
            self.votes.after_log(partial(self._post, asker.link, grants))
        elif synced is None or grants.checksums or self._now.now_ms < self._slow_sync_ms + SLOW_DISK_MS:
            self._peers.post(asker.link, encode(grants))
        if synced is not None:
            self.votes.after_log(partial(self._post_synced, asker.link, synced, self._now.now_ms), is_synced=True)

    def _post_synced(self, link: Link, grants: Granted, since_ms: float) -> None:
        if self._now.now_ms - since_ms > self._config.hedge_ms / 2:
            self._slow_sync_ms = self._now.now_ms
        self._post(link, grants)

    def _post(self, link: Link, grants: Granted) -> None:
        self._peers.post(link, encode(structs.replace(grants, promised={}) if self._store.failed else grants))

    def tell(self, asker: _Remote, slot: int, row_key: bytes) -> None:
        """Sends another node a grant at the end of this turn, or when the key's record has been loaded from the disk (B4)."""
        self._untold.setdefault(asker, {})[row_key] = slot
        self._turn.asked |= turn_end.GRANTS

    def _tell_all(self) -> None:
        untold = self._untold
        self._untold = {}
        for asker, slots in untold.items():
            checksums = {}
            for row_key, slot in slots.items():
                if (checksum := self.checksum(row_key, self._store.find(slot, row_key))) is None:
                    unreadable = partial(self._tell_now, asker, {row_key: UNKNOWN})
                    self._loader.load(slot, row_key, partial(self.tell, asker, slot, row_key), unreadable)
                else:
                    checksums[row_key] = checksum
            if checksums:
                self._tell_now(asker, checksums)

    def _tell_now(self, asker: _Remote, checksums: dict[bytes, bytes], _error: object = None) -> None:
        """Sends the asker these grants. If it has lost one of the leases meanwhile, they carry the term 0. No acknowledgement has
        that term, so the asker cannot wrongly conclude that its leases have lasted.
        """
        holds_all = all(
            row_key in self._leaseholders and self._leaseholders[row_key][0] is asker for row_key in checksums
        )
        self._grant(asker, Granted(asker.id, checksums, 0, self._clock.last, self.term if holds_all else 0, {}))

    def renew(self, peer: NodeId, row_key: bytes) -> bool:
        """Restarts the timeout of the lease that `peer` holds on a key. Returns whether `peer` has held it without a break."""
        leaseholder = self._leaseholders.get(row_key)
        if leaseholder is None or leaseholder[0].peer != peer or leaseholder[0].id == BULK_ID:
            return False
        self._leaseholders[row_key] = *self._leaseholders.pop(row_key)[:2], self._now.now_ms
        asker = leaseholder[0]
        lapsed = self._lapsed.get(peer)  # a frame that came twice may have got the key again
        has_lapsed = isinstance(asker, _Remote) and lapsed and lapsed.link is asker.link and asker.id <= lapsed.id
        return not has_lapsed

    def confirm_lease(self, peer: NodeId, question: ConfirmLease) -> bool:
        """Returns whether this owner confirms the write of `peer`, in one of the two ways of fence.py. That promises that no
        other update of the key succeeds without seeing the write.
        """
        if self.renew(peer, question.row_key):
            return True
        record = self._store.find(question.slot, question.row_key)
        if not record or record[CHECKSUM] != question.written or question.row_key in self.open_groups:
            return False
        if (leaseholder := self._leaseholders.get(question.row_key)) is not None:
            self._end_early([(question.row_key, leaseholder)])
        return True

    def answer_confirmation(self, link: Link, message: ConfirmLease) -> None:
        """Tells a leaseholder whether this owner confirms its write (fence.py), after loading the record if need be. A
        message without a checksum only renews the lease, and gets no answer.
        """

        def answer(confirms: bool) -> None:
            self._peers.post(link, encode(ConfirmReply(message.id, confirms)))

        if not message.written:
            self.renew(link.peer, message.row_key)
        elif (confirms := self.confirm_lease(link.peer, message)) or self._is_in_memory(message):
            answer(confirms)
        else:
            again = partial(self.answer_confirmation, link, message)
            self._loader.load(message.slot, message.row_key, again, lambda _: answer(False))

    def _is_in_memory(self, question: ConfirmLease) -> bool:
        return self._store.find(question.slot, question.row_key) is not None

    def note_lapse(self, asker: _Remote) -> None:
        """Raises the term, because another node has lost a grant without releasing it."""
        self.term += 1
        last = self._lapsed.get(asker.peer)
        if last is None or last.link is not asker.link or last.id < asker.id:
            self._lapsed[asker.peer] = asker

    def link_down(self, peer: NodeId) -> None:
        for queue in self._queues.values():
            queue.pop(peer, None)
        self._end_early([item for item in self._leaseholders.items() if item[1][0].peer == peer])

    def _expire(self) -> float:
        """Ends the leases that were not renewed within the request timeout, and returns when to run next.

        After the same time, it forgets a remembered plain SET, and stops expecting the late write of an earlier leaseholder.
        """
        late_ms = self._now.now_ms - self._peers.timeout_ms
        if self._leaseholders:
            old = [*takewhile(lambda item: item[1][2] <= late_ms, self._leaseholders.items())]
            # The leases of a transaction expire together, by a timer of the transaction.
            for name in [name for name, leaseholder in old if leaseholder[0].id == BULK_ID]:
                self._leaseholders[name] = *self._leaseholders.pop(name)[:2], self._now.now_ms
            self._end_early([item for item in old if item[1][0].id != BULK_ID])
        for row_key, _ in list(takewhile(lambda item: item[1][0] <= late_ms, self._doubted.items())):
            del self._doubted[row_key]
        for row_key, _ in list(takewhile(lambda item: item[1][1] <= late_ms, self._sets.items())) if self._sets else ():
            del self._sets[row_key]
        times_ms = [
            next((each[0] for each in self._doubted.values()), inf),
            next((each[1] for each in self._sets.values()), inf),
            next((each[2] for each in self._leaseholders.values()), inf),
        ]
        return min(times_ms) + self._peers.timeout_ms

    def _end_early(self, held: list[tuple[bytes, tuple[Asker, int, float]]]) -> None:
        """Ends these leases without a release, and tells their holders. The write of such a holder may still arrive, so later
        grants carry UNKNOWN instead of a checksum.
        """
        for row_key, leaseholder in held:
            if self._leaseholders.get(row_key) is leaseholder:
                self.ended_early += 1
                leaseholder[0].lapse()
                if leaseholder[0].id != BULK_ID:  # A transaction writes only what is chosen.
                    self._doubted[row_key] = self._doubted.get(row_key, (self._now.now_ms,))[0], None
                self._lapsing = row_key
                self._end(row_key)
                self._lapsing = b""
