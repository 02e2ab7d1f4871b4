"""A coordinator's part in leases (R11): it acquires the lease of a key from a majority of its owners, itself included.

It asks them one after another, in the order of their ids. So no two coordinators wait for each other, and they are served in the
order in which they come. With three owners, one of the two is this node, so that takes one round trip. The grants have the
checksums of the owners: if they agree, the steps that were waiting when they were asked for need no other read. If the steps
have to be agreed, the request also asks for a promise (consensus/fast_path.py).

Nothing is applied before all owners have granted the lease. So a coordinator can give up an owner that is slow or dead, and
begin again. tests/core/leases/test_lease_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from functools import partial
from math import inf
from typing import TypeAlias

from msgspec import Struct

from ringwise.core import turn_end
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import EACH, MAJORITY, Level
from ringwise.core.data.record import UNKNOWN
from ringwise.core.errors import QuorumNotReached
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import (
    AcquireLease,
    Answer,
    ConfirmLease,
    Granted,
    NodeId,
    Settled,
    SettledStep,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology

KEYS_MAX = 500  # A frame asks for so many leases, and releases as many (B3).
CHOICE_MS = 1_000  # for so long, an owner in another data centre stays the nearest


class Prepare(Struct, gc=False):
    """A Paxos prepare that travels with the request for a lease (R12). The lease keeps it until it is used or withdrawn."""

    key: bytes  # The steps will use this key.
    row_key: bytes
    settled: bytes  # This is the last ballot of its group that this node knew to be settled.
    is_synced: bool  # The steps are linearizable.
    receipt: bytes = b""  # The first step has a receipt with this row key. An owner that has it promises nothing (R19).
    peer: NodeId = b""  # The owner that was asked. It is set with `ballot` and `asked_ms` when the request is sent.
    ballot: bytes = b""
    asked_ms: float = 0.0
    checksum: bytes = b""  # The promise has told this checksum of the key.


# The owners to ask, whether their checksums are a read, `Lease.is_exact`, and whether a prepare may travel with the request.
_Choice: TypeAlias = tuple[Sequence[NodeId], bool, bool, bool]


class Lease:
    """This node's lease on one key or group. It is *held* when all chosen owners have granted it, and *confirmed* when it is
    known to have lasted until its steps' write was stored. It can be acquired again after each release.

    Only code in this file changes its attributes.
    """

    # A Struct would take five times as long to set a field.
    __slots__ = (
        "_leases", "_when_confirmed", "are_records_equal", "asked", "barrier_stamp", "began_ms", "epoch", "grant", "has_lapsed",
        "id", "is_confirmed", "is_doubted", "is_exact", "is_held", "keeps", "level", "owners", "peer", "prepare", "renewed_ms",
        "renewed_stamp", "request", "row_key", "slot", "then", "told", "tries", "was_queued",
    )  # fmt: skip

    # `Leases.acquire` and the grants set these:
    level: Level
    epoch: int
    began_ms: float
    renewed_ms: float
    renewed_stamp: int  # This is the same time by the hybrid clock, which also tells of a pause within a turn.
    is_exact: bool  # Its level reads and writes a majority, and it must not be used beside another leaseholder.
    has_lapsed: bool  # This node's own grant has ended early.
    owners: Sequence[NodeId]
    asked: int  # So many of the owners were asked.
    grant: tuple[NodeId, int, int]  # The last grant of another owner: that owner, the id of the request, and its term.
    # The checksums in the grants of other owners. If one is None, the key has to be read.
    told: tuple[bytes | None, ...]
    prepare: Prepare | None  # Once the lease is granted, the other owner has promised this ballot.
    was_queued: bool  # It has waited for another leaseholder.
    # These tell what has happened since:
    barrier_stamp: int  # The write barrier has given the steps this stamp.
    are_records_equal: bool  # The grants have told the checksum of this node's record.
    is_doubted: bool  # A grant has told that the write of an earlier leaseholder may still come.
    is_confirmed: bool | None  # The other owner's grant stood when it stored the write. None means not yet known.
    keeps: bool  # It is not released after these steps.

    def __init__(
        self, leases: Leases, then: Callable[[Lease, bool], None], me: NodeId, slot: int, row_key: bytes
    ) -> None:
        """`then` is called after each try to acquire the lease, with whether it has succeeded. If not, the caller tries again."""
        # hot path
        self._leases = leases
        self.then = then
        self.peer = me
        self.id = 0  # The granter on this node needs one.
        self.slot = slot
        self.row_key = row_key
        self.request: _Request | None = None  # The request to the last owner that was asked.
        self.tries = 0  # The number of requests that were given up because of a slow owner.
        self.is_held = False  # All its owners have granted it.
        self._when_confirmed: Callable[[], None] | None = None

    # -- for the granter on this node

    def granted(self, slot: int, row_key: bytes) -> None:
        """Notes that this node has granted the lease to itself after a wait in the queue, and asks the next owner."""
        self.was_queued = True
        self._leases.go_on(self)

    def lapse(self) -> None:
        self.has_lapsed = True

    # -- for its steps

    def note_arrival(self) -> None:
        """Notes that another step waits for this lease. If another owner has been asked already, its checksum may be older than a
        write that the new step has to see. So the grants then no longer replace a read.
        """
        if None not in self.told and (self.told or (self.request is not None and self.request.id)):
            self.told += (None,)

    def forgo_grants(self) -> bool:
        """Notes that the steps will run without asking for the lease. Returns whether the chosen owners are enough for a
        read, so that equal checksums at these owners can replace one.
        """
        is_read = self.is_exact and not self.told
        self.told = (None,)
        self.request = None
        return is_read

    @property
    def has_no_grants(self) -> bool:
        """Whether the steps run without grants: owners were chosen, but not asked, because the steps should only read."""
        return bool(self.owners) and not self.asked

    def reuse(self, now_ms: float) -> None:
        """Resets a lease that was kept after an attempt, so that further steps can use it. The checksums of its grants are
        discarded, because they are too old to replace a read.
        """
        self.began_ms = now_ms
        self.told = (None,)
        self.barrier_stamp = 0
        self.is_doubted = self.keeps = False
        self.is_confirmed = None if self.asked == 2 else False

    def forget_tries(self) -> None:
        self.tries = 0

    def compare(self, checksum: bytes | None) -> bool:
        """Returns whether the grants of all other owners had this checksum, and stores that in `are_records_equal`. If any
        checksum is UNKNOWN, the result is False, and `is_doubted` is set.
        """
        # hot path
        told = self.told
        self.are_records_equal = is_equal = told.count(checksum) == len(told) and checksum != UNKNOWN
        if not is_equal and (checksum == UNKNOWN or UNKNOWN in told):
            self.is_doubted = True
        return is_equal

    def note_barrier(self, stamp: int) -> None:
        self.barrier_stamp = stamp

    def take_ballot(self) -> bytes:
        """Returns the ballot that was promised with the grant, or b"", and forgets it, so that a release does not withdraw
        it.
        """
        prepare = self.prepare
        self.prepare = None
        return b"" if prepare is None else prepare.ballot

    def change_level(self, level: Level) -> None:
        self.level = level

    def keep(self, keeps: bool) -> None:
        self.keeps = keeps

    # -- for the fence

    def note_acknowledgement(self, owner: NodeId, batch_id: int, term: int) -> None:
        """Notes that `owner` has acknowledged the write `batch_id`. That confirms the lease if `owner` has granted it, the
        write was sent after the request for the lease, and `term`, the owner's count of lost grants, has not risen since the
        grant.
        """
        # hot path
        if self.is_confirmed is None:
            granter, request_id, granted_term = self.grant
            if owner == granter and batch_id > request_id:
                self.is_confirmed = term == granted_term != 0
                if self._when_confirmed is not None:
                    self._end_wait()

    def wait_for_granter(self, then: Callable[[], None]) -> None:
        """Calls `then` when the owner that granted the lease has acknowledged the write, or `give_up_granter` is called."""
        self._when_confirmed = then

    def give_up_granter(self) -> None:
        """Stops waiting for the acknowledgement of the granting owner, and counts the lease as not confirmed."""
        self.is_confirmed = False
        self._end_wait()

    def _end_wait(self) -> None:
        then = self._when_confirmed
        self._when_confirmed = None
        if then is not None:
            then()

    def is_safe(self) -> bool:
        """Returns whether the lease is known to have lasted until its write was stored, so that it needs no fence."""
        return (self.is_confirmed or len(self.owners) == 1) and not self.has_lapsed


class _Request(Request):
    """The requests, releases and settled ballots that this node sends to one owner at the end of the turn."""

    __slots__ = ("id", "peer", "prepares", "released", "settled", "slots", "started_ms", "withdrawn")

    def __init__(self, peer: NodeId) -> None:
        self.peer = peer
        self.id = 0
        self.started_ms = 0.0
        self.slots: dict[bytes, int] = {}
        self.released: dict[bytes, bytes] = {}
        self.prepares: dict[bytes, Prepare] = {}
        self.withdrawn: dict[bytes, bytes] = {}
        self.settled: list[SettledStep] = []

    @property
    def row_keys(self) -> list[bytes]:
        return list(self.slots)

    def answer(self, link: Link, message: Answer) -> None:
        """Does nothing. `Leases.receive` takes the grants, because they may come long after the first answer."""


def _fewest(me: NodeId, others: list[NodeId], are_enough: Callable[[Collection[NodeId]], bool]) -> list[NodeId]:
    """Returns a smallest list of nodes that satisfies `are_enough`: `me`, and some of `others`, with the earlier ones
    preferred. Returns [] if even all nodes are not enough.
    """
    chosen = [me]
    for owner in others:
        if not are_enough(chosen):
            chosen.append(owner)
    if not are_enough(chosen):
        return []
    for owner in chosen[-2:0:-1]:  # half of a shared vote (T4), or one too many of a data centre (R10)
        if are_enough(set(chosen) - {owner}):
            chosen.remove(owner)
    return chosen


class Leases:
    """Acquires, renews and releases the leases of this node. A lease is *pending* until all chosen owners have granted it."""

    def __init__(self, shared: SharedState, granter: Granter) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._me = self._peers.me
        self._local = granter
        self.open: dict[NodeId, _Request] = {}  # the requests that this turn has not sent yet, by owner
        self._wanted: dict[bytes, Lease] = {}  # the leases that are not granted yet, by row key
        self._answered: dict[NodeId, int] = {}  # the id of the last request that each owner has answered
        # When each owner last answered. An owner that works through earlier requests is not silent.
        self._heard_ms: dict[NodeId, float] = {}
        self._slow_ms: dict[NodeId, float] = {}  # when an owner was given up, unless it has answered since
        self._choices: dict[int, _Choice] = {}  # the chosen owners, by set of owners and level
        self._chosen_by: object = None  # what was known of the members when `_choices` was filled
        self._checked_ms = -1.0
        self._checked_epoch = 0
        self._unanswered: dict[int, _Request] = {}  # the sent requests that have no answer yet, by id
        self._deadlines = shared.timers.watch(self._unanswered, self._config.hedge_ms, self._check_owner)
        self._timer = shared.timers.add(self._renew_old)
        self.before_release: dict[bytes, Callable[[], None]] = {}  # what to call before a lease is released, by row key
        self.without_majority = 0  # So many leases had no majority of the owners.
        self._turn.on(turn_end.LEASES, self.seal)

    def acquire(self, lease: Lease, level: Level, only_chooses: bool = False, prepare: Prepare | None = None) -> None:
        """Asks a majority of the owners for the lease, and sends `prepare` along if possible. Calls `lease.then`, now or
        later.

        If the level reads less than a majority, or no majority is up, no owner is asked, and the lease counts as held. With
        `only_chooses`, this only picks the owners. It then asks nobody, and does not call `lease.then`.
        """
        # hot path
        topology = self._topology
        now_ms = self._now.now_ms
        if self._checked_ms != now_ms or self._checked_epoch != topology.epoch:
            self._forget_old_choices()
        number = topology.owner_set[lease.slot]
        choice = self._choices.get(number << 20 | level.code) or self._choose(number, level)
        lease.owners, is_read, lease.is_exact, may_prepare = choice
        lease.prepare = prepare if may_prepare else None
        lease.has_lapsed = lease.was_queued = lease.is_doubted = lease.is_confirmed = lease.keeps = False
        lease.began_ms = lease.renewed_ms = now_ms
        lease.renewed_stamp = self._clock.last
        lease.level = level
        lease.told = () if is_read else (None,)
        lease.epoch = topology.epoch
        lease.asked = lease.barrier_stamp = 0
        if not only_chooses:
            self._wanted[lease.row_key] = lease
            if not self._timer.is_set:
                self._timer.after(self._config.request_timeout_ms / 2)
            self.go_on(lease)

    def voters(
        self, number: int, level: Level, avoided: Mapping[NodeId, int], unable: Container[NodeId]
    ) -> tuple[NodeId, ...]:
        """Returns the other owners that a transaction asks for votes (R17). With this node, they are a majority of the owner
        set `number`, and satisfy R and W. Raises QuorumNotReached if too few are up.

        Owners with a lower penalty in `avoided` are preferred, and those in `unable` are never chosen.
        """
        # hot path
        if self._checked_ms != self._now.now_ms or self._checked_epoch != self._topology.epoch:
            self._forget_old_choices()
        is_usual = not avoided and level.r == level.w == MAJORITY and level.read_scope == level.write_scope
        if is_usual and (
            chosen := (self._choices.get(number << 20 | level.code) or self._choose(number, level, False))[0]
        ):
            return tuple([each for each in chosen if each != self._me])
        replicas = self._topology.in_scope(number, max(level.read_scope, level.write_scope))
        need = max(map(replicas.needed, (level.r, level.w, MAJORITY)))
        others = sorted(self._best_first(replicas), key=lambda each: avoided.get(each, 0))
        others = [each for each in others if each not in unable]

        def are_enough(nodes: Collection[NodeId]) -> bool:
            return replicas.is_majority(nodes) and (need == replicas.needed(MAJORITY) or replicas.votes(nodes) >= need)

        if not (chosen := _fewest(self._me, others, are_enough)):
            raise QuorumNotReached(need, replicas.votes([self._me, *others]))
        return tuple(sorted(chosen[1:]))

    def note_slow(self, owner: NodeId) -> None:
        self._slow_ms[owner] = self._now.now_ms
        self._choices = {}

    def _best_first(self, replicas: Replicas) -> list[NodeId]:
        """Returns the other owners that are up, in the order in which to ask them: near before distant, and slow ones last."""
        others = self._peers.nearest(sorted(filter(replicas.may_be_needed, self._peers.up(replicas.writers))))
        return sorted(others, key=lambda each: (self._topology.slow.get(each, 0), self._slow_ms.get(each, 0.0)))

    def _forget_old_choices(self) -> None:
        """Clears the cached choices of owners if the topology, or the health of a member, has changed since they were made."""
        topology = self._topology
        now_ms = self._now.now_ms
        self._checked_ms = now_ms
        self._checked_epoch = topology.epoch
        doubtful = self._peers.doubtful(topology.members)
        known = topology.epoch, doubtful, topology.slow, topology.distant and now_ms // CHOICE_MS
        if known != self._chosen_by:
            self._chosen_by = known
            self._choices = {}

    def _choose(self, number: int, level: Level, is_lease: bool = True) -> _Choice:
        """Chooses which owners of the owner set `number` to ask for leases at this level, and caches the choice. It chooses
        none if the level reads less than a majority. Nor does it if no majority is up, and that result is not cached.
        """
        replicas = self._topology.in_scope(number, level.read_scope)
        need = replicas.needed(level.r)
        if need < replicas.needed(MAJORITY):
            return self._choices.setdefault(number << 20 | level.code, ((), False, False, False))
        is_exact = level.write_scope in (level.read_scope, EACH)
        is_exact &= replicas.needed(level.w) >= replicas.needed(MAJORITY)
        if not (chosen := _fewest(self._me, self._best_first(replicas), replicas.is_majority)):
            self.without_majority += is_lease
            return (), False, is_exact and not level.sloppy, False
        is_read = len(chosen) >= need and replicas.extra is None
        are_two_enough = len(chosen) == replicas.needed(level.w) == 2 and not (replicas.special or replicas.removed)
        may_prepare = is_read and is_exact and are_two_enough and not self._topology.spans_datacenters
        return self._choices.setdefault(number << 20 | level.code, (sorted(chosen), is_read, is_exact, may_prepare))

    def go_on(self, lease: Lease) -> None:
        """Asks the next of the chosen owners for the lease. When all have granted it, marks it as held and calls `lease.then`."""
        # hot path
        row_key = lease.row_key
        owners = lease.owners
        for owner in owners[lease.asked :]:
            lease.asked += 1
            if owner != self._me:
                request = self.open.get(owner)
                if request is None or len(request.slots) >= KEYS_MAX:
                    request = self._new_request(owner)
                lease.request, request.slots[row_key] = request, lease.slot
                if lease.prepare is not None:
                    request.prepares[row_key] = lease.prepare
                return
            if not self._local.acquire(lease, lease.slot, row_key):
                lease.request = None
                return
        if not owners and self._local.is_locked_here(row_key):  # the steps of one node are ordered at any level
            lease.request = None
            self._local.after_leaseholder(row_key, partial(self.withdraw, lease))
            return
        del self._wanted[row_key]
        lease.is_held = True
        if lease.asked == 2:  # The acknowledgement of the one other owner can confirm the lease.
            lease.is_confirmed = None
        lease.then(lease, True)

    def _new_request(self, owner: NodeId) -> _Request:
        """Starts a new message to an owner. If this turn already has one, that is full, and is sent first."""
        if owner in self.open:
            self._send(self.open[owner])
        request = self.open[owner] = _Request(owner)
        self._turn.asked |= turn_end.LEASES
        return request

    def release(self, lease: Lease, written: bytes = b"") -> None:
        """Releases a lease at all owners that were asked for it, and withdraws an unused ballot. `written` is the checksum of the
        record that this node has written to W owners under the lease, or b"".
        """
        # hot path
        asked = lease.asked
        lease.asked = 0
        row_key = lease.row_key
        lease.is_held = False
        if row_key in self.before_release:
            self.before_release.pop(row_key)()
        for owner in lease.owners[:asked]:
            if owner == self._me:
                self._local.release(owner, 0, row_key, written)
                continue
            request = self.open.get(owner)
            if request is None or len(request.released) >= KEYS_MAX:
                request = self._new_request(owner)
            if lease.prepare is not None:
                prepare = lease.prepare
                lease.prepare = None
                request.prepares.pop(row_key, None)
                if prepare.ballot:
                    request.withdrawn[row_key] = prepare.ballot
            if row_key in request.slots:
                del request.slots[row_key]
            else:
                request.released[row_key] = written

    def tell_settled(self, step: SettledStep, owners: Sequence[NodeId]) -> None:
        """Tells the other `owners` that the step is settled, just before the releases of this turn."""
        # hot path
        for owner in owners:
            if owner != self._me:
                request = self.open.get(owner)
                if request is None or len(request.settled) >= KEYS_MAX:
                    request = self._new_request(owner)
                request.settled.append(step)

    def renew(self, lease: Lease) -> None:
        """Restarts the timeout of a lease, at this node and at each owner that was asked for it."""
        lease.renewed_ms, lease.renewed_stamp = self._now.now_ms, self._clock.last
        self._local.renew(self._me, lease.row_key)
        for owner in lease.owners[: lease.asked]:
            if (link := self._peers.links.get(owner)) is not None:
                self._peers.post(link, encode(ConfirmLease(0, lease.slot, lease.row_key, b"")))

    def seal(self) -> None:
        """Sends the requests and releases that this turn has collected for each owner."""
        requests = self.open
        self.open = {}
        for request in requests.values():
            self._send(request)

    def _send(self, request: _Request) -> None:
        """Sends what `request` has collected. If that is impossible, its requests for leases time out, and are made again."""
        peers = self._peers
        link = self._peers.links.get(request.peer)
        if request.settled and link is not None and (request.released or (peers.is_up(link.peer) and link.ready())):
            peers.post(link, encode(Settled(0, request.settled)))
        if not (request.slots or request.released or request.withdrawn):
            return
        request.id = peers.next_id()
        request.started_ms = self._now.now_ms
        message = AcquireLease(request.id, self._topology.epoch, request.slots, request.released, self._clock.last)
        frame = encode(self._with_ballots(message, request) if request.prepares or request.withdrawn else message)
        if request.slots:
            self._unanswered[request.id] = request
            self._deadlines.note_new()
            peers.ask(request.peer, request, frame)
        elif link is not None:
            peers.post(link, frame)

    def _with_ballots(self, message: AcquireLease, request: _Request) -> AcquireLease:
        """Returns the message with the request's Paxos prepares and withdrawn ballots added. All prepares get one new ballot."""
        ballot = self._local.votes.new_ballot() if request.prepares else b""
        compared = {}
        synced = []
        receipts = {}
        for name, prepare in request.prepares.items():
            prepare.peer = request.peer
            prepare.ballot = ballot
            prepare.asked_ms = request.started_ms
            compared[name] = prepare.row_key
            if prepare.is_synced:
                synced.append(name)
            if prepare.receipt:
                receipts[name] = prepare.receipt
        head = message.id, message.epoch, message.slots, message.released, self._clock.last
        return AcquireLease(*head, ballot, compared, request.withdrawn, synced, receipts)

    def receive(self, link: Link, message: Granted) -> None:
        """Notes the checksums and promises in an owner's grants, and asks the next owner of each lease. If the owner's topology
        is outdated, it gets the present one, and the leases are asked for again.
        """
        # hot path
        self._peers.answered(link.peer, message.id)
        if message.stamp > self._clock.last:
            self._clock.follow(message.stamp, self._now.wall_ms)
        if self._slow_ms and self._slow_ms.pop(link.peer, None) is not None:
            self._choices = {}
        was_queued = message.id <= self._answered.get(link.peer, 0)
        if message.refused:
            sync_topology(self._peers, self._topology, link, {message.refused})
        elif not was_queued:
            self._answered[link.peer] = message.id
            self._heard_ms[link.peer] = self._now.now_ms
            self._unanswered.pop(message.id, None)
        grant = link.peer, message.id, message.term
        for row_key, checksum in message.checksums.items():
            lease = self._wanted.get(row_key)
            if lease is not None and lease.request is not None and lease.request.id == message.id:
                lease.told += (checksum,)
                lease.grant = grant
                lease.was_queued |= was_queued
                if lease.prepare is not None:
                    if row_key in message.promised:
                        lease.prepare.checksum = message.promised[row_key]
                    else:
                        lease.prepare = None
                self.go_on(lease)
        if message.refused == refusals.BEHIND:  # it has got the topology now
            self._begin_again(
                [each for each in self._wanted.values() if each.request and each.request.id == message.id]
            )

    def paused(self) -> None:
        """After a pause of this process, marks as lapsed each pending lease whose grants have expired meanwhile. A client could
        not be told whether a write under such a lease has succeeded.
        """
        for lease in self._wanted.values():
            lease.has_lapsed |= self._now.now_ms - lease.renewed_ms > self._peers.timeout_ms

    def link_down(self, peer: NodeId) -> None:
        self._begin_again([lease for lease in self._wanted.values() if peer in lease.owners])

    def apply_topology(self, change: TopologyChange) -> None:
        changed = self._topology.changed
        leases = self._wanted.values()
        self._begin_again([each for each in leases if change.ended or changed[each.slot] > each.epoch])

    def _check_owner(self, request: _Request) -> float:
        """Checks whether the owner has left `request` unanswered for too long, and if so restarts the leases that wait for
        it.

        A lease waits twice as long after each such restart. Returns when to check next.
        """
        now_ms = self._now.now_ms
        hedge_ms = self._peers.hedge_ms([request.peer])
        silent_ms = self._silent_ms(request)
        leases = [each for each in map(self._wanted.get, request.slots) if each and each.request is request]
        if not leases or request.id <= self._answered.get(request.peer, 0):
            del self._unanswered[request.id]
            return inf
        if late := [each for each in leases if silent_ms >= hedge_ms * 2**each.tries]:
            self._slow_ms[request.peer] = now_ms
            for lease in late:
                lease.tries += 1
            self._begin_again(late)
        return now_ms + min(self._peers.timeout_ms, hedge_ms * (1 << min(each.tries for each in leases)) - silent_ms)

    def _renew_old(self) -> float:
        """Renews each lease that has been pending for half a request timeout, before its grants expire. Returns when to run
        next.

        A lease that has lost a grant, or whose owner is silent, is requested anew instead. An overloaded node waits longer
        (B3), but only while no other node has granted the lease, because such a grant expires at the usual time.
        """
        now_ms = self._now.now_ms
        half_ms = self._config.request_timeout_ms / 2
        late = []
        queued = []
        due_ms = now_ms + half_ms
        for lease in self._wanted.values():
            if now_ms < lease.began_ms + half_ms:
                due_ms = min(due_ms, lease.began_ms + half_ms)
                break
            is_granted = any(owner != self._me for owner in lease.owners[: lease.asked - 1])
            if not is_granted and now_ms < lease.began_ms + self._peers.timeout_ms / 2:
                due_ms = min(due_ms, lease.began_ms + self._peers.timeout_ms / 2)
            elif lease.has_lapsed or (lease.request and self._silent_ms(lease.request)):
                late.append(lease)
            else:
                queued.append(lease)
        for lease in queued:
            self._ask_again(lease)
        if late:
            self._begin_again(late)
        return due_ms if self._wanted else inf

    def _ask_again(self, lease: Lease) -> None:
        """Repeats the request to the awaited owner, in case its grant was lost, and renews the earlier grants. The lease keeps
        its place in the queue. The awaited owner gets no renewal, which could prolong a grant from before this node's restart.
        """
        lease.asked -= lease.request is not None
        self.renew(lease)
        lease.began_ms = self._now.now_ms
        self._wanted[lease.row_key] = self._wanted.pop(lease.row_key)
        if lease.request is not None:
            self.go_on(lease)

    def is_queued(self, lease: Lease) -> bool:
        """Returns whether a lease that was asked for waits behind another leaseholder, rather than for an owner's answer."""
        if self._wanted.get(lease.row_key) is not lease:
            return False
        return lease.request is None or 0 < lease.request.id <= self._answered.get(lease.request.peer, 0)

    def withdraw(self, lease: Lease) -> None:
        """Cancels the request for a lease, and tells `lease.then` that it was not granted. Does nothing if the lease is held."""
        if self._wanted.get(lease.row_key) is lease:
            self._begin_again([lease])

    def _silent_ms(self, request: _Request) -> float:
        """Returns for how long the owner of a request has sent no answer, or 0 if it has answered the request."""
        if request.id <= self._answered.get(request.peer, 0):
            return 0.0
        return self._now.now_ms - max(request.started_ms, self._heard_ms.get(request.peer, 0.0))

    def _begin_again(self, leases: list[Lease]) -> None:
        """Releases these pending leases, and calls `lease.then(lease, False)` for each, so that its user can ask for it again."""
        self._choices = {}
        for lease in leases:
            del self._wanted[lease.row_key]
            self.release(lease)
        for lease in leases:
            lease.then(lease, False)
