"""A coordinator's part in reservations (R11): it reserves a key at a majority of its owners, itself included.

It asks them one after another, in the order of their ids. So no two coordinators wait for each other, and they are served in the
order in which they come. With three owners, one of the two is this node, so that takes one round trip. The grants have the
checksums of the owners: if they agree, the steps that were waiting when they were asked for need no other read. A claim whose
steps have to be agreed also asks for a promise (consensus/fast_path.py).

Nothing is applied before all are held. So a coordinator can give up an owner that is slow or dead, and begin again.
tests/core/leases/test_reservation_model.py checks these rules.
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
from ringwise.core.errors import QuorumNotReached
from ringwise.core.leases.granter import Reservations
from ringwise.core.local.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, Granted, NodeId, Reserve, Settled, SettledStep, Vouch, encode
from ringwise.core.peers.topology_sync import sync_topology

KEYS_MAX = 500  # that a frame reserves, and as many that it releases (B3)
CHOICE_MS = 1_000  # for so long, an owner in another data centre stays the nearest


class Prepare(Struct, gc=False):
    """One that travels with a reservation (R12), until its ballot is used or withdrawn."""

    key: bytes  # that the steps will use
    rkey: bytes
    settled: bytes  # the last ballot of its group that this node knew to be so
    is_synced: bool  # they are linearizable
    receipt: bytes = b""  # The first step has a receipt with this row key. An owner that has it promises nothing (R19).
    peer: NodeId = b""  # this and the following are set when it is sent
    ballot: bytes = b""
    asked_ms: float = 0.0
    checksum: bytes = b""  # of the key, as the promise has told it


# The owners to reserve at, whether their checksums are a read, `Claim.is_exact`, and whether a prepare may travel with the claim.
_Choice: TypeAlias = tuple[Sequence[NodeId], bool, bool, bool]


class Claim:
    """The reservation of one key by this node. A subclass says what it is for."""

    __slots__ = (
        "asked", "began_ms", "epoch", "grant", "has_lapsed", "is_exact", "level", "owners", "peer", "prepare",
        "renewed_ms", "renewed_stamp", "request", "reserving", "rkey", "slot", "told", "tries",
    )  # fmt: skip

    reserving: Reserving
    slot: int
    rkey: bytes
    tries: int  # that a slow owner has ended
    peer: NodeId  # this node
    id = 0
    epoch: int  # it and the following are set by `Reserving.reserve`
    level: Level
    began_ms: float
    renewed_ms: float
    renewed_stamp: int  # the same by the hybrid clock, which also tells of a pause within a turn
    is_exact: bool  # its level reads and writes a majority, and it must not run beside another holder
    has_lapsed: bool  # at this node
    grant: tuple[NodeId, int, int]  # the last one of another owner: with the id of the request, and its term
    owners: Sequence[NodeId]
    asked: int  # how many of them
    request: _Request | None  # to the last of these
    told: tuple[bytes | None, ...]  # the checksums of the others; None: the owners have to be read
    prepare: Prepare | None  # once the claim is held, the other owner has promised its ballot

    def granted(self, slot: int, rkey: bytes) -> None:
        self.note_queued()
        self.reserving.go_on(self)

    def note_queued(self) -> None:
        """An owner has granted it after a wait."""

    def lapse(self) -> None:
        self.has_lapsed = True

    def note_arrival(self) -> None:
        """One more step waits for it. An owner that was asked before may lack a write which that step has to see."""
        if None not in self.told and (self.told or (self.request is not None and self.request.id)):
            self.told += (None,)

    def held(self) -> None:
        """All of its owners have granted it."""
        raise NotImplementedError

    def begin(self) -> None:
        """It was released before it was held, and has to be made anew."""
        raise NotImplementedError


class _Request(Request):
    """What one turn asks of one owner."""

    __slots__ = ("id", "peer", "prepares", "released", "settled", "slots", "started_ms", "withdrawn")

    def __init__(self, peer: NodeId) -> None:
        self.peer, self.id, self.started_ms = peer, 0, 0.0
        self.slots: dict[bytes, int] = {}
        self.released: dict[bytes, bytes] = {}
        self.prepares: dict[bytes, Prepare] = {}
        self.withdrawn: dict[bytes, bytes] = {}
        self.settled: list[SettledStep] = []

    @property
    def rkeys(self) -> list[bytes]:
        return list(self.slots)

    def answer(self, link: Link, message: Answer) -> None:
        """Grants go to `Reserving.receive`, because they also come after the request has ended."""
        return


def _fewest(me: NodeId, others: list[NodeId], are_enough: Callable[[Collection[NodeId]], bool]) -> list[NodeId]:
    """Returns this node and the first others that are enough with it, or none."""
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


class Reserving(NodeProtocol):
    """Reserves keys for this node."""

    def __init__(self, shared: SharedState, reservations: Reservations) -> None:
        super().__init__(shared)
        self._me = self._peers.me
        self._local = reservations
        self.open: dict[NodeId, _Request] = {}  # of this turn
        self._claims: dict[bytes, Claim] = {}  # that are not held yet, by row key
        self._answered: dict[NodeId, int] = {}  # the last request that each owner has taken
        self._heard_ms: dict[NodeId, float] = {}  # and when: an owner that works through earlier ones is not silent
        self._slow_ms: dict[NodeId, float] = {}  # when an owner was given up, unless it has answered since
        self._choices: dict[int, _Choice] = {}  # by owners and level
        self._chosen_by: object = None  # what was known of the owners
        self._checked_ms, self._checked_epoch = -1.0, 0
        self._unanswered: dict[int, _Request] = {}  # by id
        self._deadlines = self._timers.watch(self._unanswered, self._config.hedge_ms, self._check_owner)
        self._timer = self._timers.add(self._renew_old)
        self.before_release: dict[bytes, Callable[[], None]] = {}  # by row key
        self.unreserved = 0  # reservations without a majority of the owners
        self._turn.on(turn_end.RESERVATIONS, self.seal)

    def reserve(self, claim: Claim, level: Level, only_chooses: bool = False, prepare: Prepare | None = None) -> None:
        """Calls `claim.held` or `claim.begin`, now or in a later turn. `only_chooses`: the owners, without asking them. HOT"""
        topology, now_ms = self._topology, self._now.now_ms
        if self._checked_ms != now_ms or self._checked_epoch != topology.epoch:
            self._forget_old_choices()
        number = topology.owner_set[claim.slot]
        choice = self._choices.get(number << 20 | level.code) or self._choose(number, level)
        claim.owners, is_read, claim.is_exact, may_prepare = choice
        claim.prepare = prepare if may_prepare else None
        claim.has_lapsed, claim.renewed_ms, claim.renewed_stamp = False, now_ms, self._clock.last
        claim.level, claim.told = level, () if is_read else (None,)
        claim.epoch, claim.began_ms, claim.asked = topology.epoch, now_ms, 0
        if not only_chooses:
            self._claims[claim.rkey] = claim
            if not self._timer.is_set:
                self._timer.after(self._config.request_timeout_ms / 2)
            self.go_on(claim)

    def voters(
        self, number: int, level: Level, avoided: Mapping[NodeId, int], unable: Container[NodeId]
    ) -> tuple[NodeId, ...]:
        """Returns the other owners of a set with which this node reaches R and W, or raises QuorumNotReached (R17). HOT"""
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
        self._slow_ms[owner], self._choices = self._now.now_ms, {}

    def _best_first(self, replicas: Replicas) -> list[NodeId]:
        others = self._nearest(sorted(filter(replicas.may_be_needed, self._peers.up(replicas.writers))))
        return sorted(others, key=lambda each: (self._topology.slow.get(each, 0), self._slow_ms.get(each, 0.0)))

    def _forget_old_choices(self) -> None:
        topology, now_ms = self._topology, self._now.now_ms
        self._checked_ms, self._checked_epoch = now_ms, topology.epoch
        doubtful = self._peers.doubtful(topology.members)
        known = topology.epoch, doubtful, topology.slow, topology.distant and now_ms // CHOICE_MS
        if known != self._chosen_by:
            self._chosen_by, self._choices = known, {}

    def _choose(self, number: int, level: Level, is_claim: bool = True) -> _Choice:
        """Remembers its choice, unless a majority is missing."""
        replicas = self._topology.in_scope(number, level.read_scope)
        need = replicas.needed(level.r)
        if need < replicas.needed(MAJORITY):
            return self._choices.setdefault(number << 20 | level.code, ((), False, False, False))
        is_exact = level.write_scope in (level.read_scope, EACH)
        is_exact &= replicas.needed(level.w) >= replicas.needed(MAJORITY)
        if not (chosen := _fewest(self._me, self._best_first(replicas), replicas.is_majority)):
            self.unreserved += is_claim
            return (), False, is_exact and not level.sloppy, False
        needs_disk = level.repair and self._store.sync_mode == "batch"  # R3
        is_read = len(chosen) >= need and replicas.extra is None and not needs_disk
        are_two_enough = len(chosen) == replicas.needed(level.w) == 2 and not (replicas.special or replicas.removed)
        may_prepare = is_read and is_exact and are_two_enough and not self._topology.spans_datacenters
        return self._choices.setdefault(number << 20 | level.code, (sorted(chosen), is_read, is_exact, may_prepare))

    def go_on(self, claim: Claim) -> None:
        """Asks the next owner. HOT"""
        rkey, owners = claim.rkey, claim.owners
        while (asked := claim.asked) < len(owners):
            owner, claim.asked = owners[asked], asked + 1
            if owner != self._me:
                request = self.open.get(owner)
                if request is None or len(request.slots) >= KEYS_MAX:
                    request = self._new_request(owner)
                claim.request, request.slots[rkey] = request, claim.slot
                if claim.prepare is not None:
                    request.prepares[rkey] = claim.prepare
                return
            if not self._local.reserve(claim, claim.slot, rkey):
                claim.request = None
                return
        if not owners and self._local.is_locked_here(rkey):  # the steps of one node are ordered at any level
            claim.request = None
            self._local.after_holder(rkey, partial(self.withdraw, claim))
            return
        del self._claims[rkey]
        claim.held()

    def _new_request(self, owner: NodeId) -> _Request:
        """In the place of the open one, which is full."""
        if owner in self.open:
            self._send(self.open[owner])
        request = self.open[owner] = _Request(owner)
        self._turn.asked |= turn_end.RESERVATIONS
        return request

    def release(self, claim: Claim, written: bytes = b"") -> None:
        """`written`: the checksum of the record that W owners have, if the holder has written one. HOT"""
        asked, claim.asked, rkey = claim.asked, 0, claim.rkey
        if rkey in self.before_release:
            self.before_release.pop(rkey)()
        for owner in claim.owners[:asked]:
            if owner == self._me:
                self._local.release(owner, 0, rkey, written)
                continue
            request = self.open.get(owner)
            if request is None or len(request.released) >= KEYS_MAX:
                request = self._new_request(owner)
            if claim.prepare is not None:
                prepare, claim.prepare = claim.prepare, None
                request.prepares.pop(rkey, None)
                if prepare.ballot:
                    request.withdrawn[rkey] = prepare.ballot
            if rkey in request.slots:
                del request.slots[rkey]
            else:
                request.released[rkey] = written

    def tell_settled(self, step: SettledStep, owners: Sequence[NodeId]) -> None:
        """Just before the releases of this turn. HOT"""
        for owner in owners:
            if owner != self._me:
                request = self.open.get(owner)
                if request is None or len(request.settled) >= KEYS_MAX:
                    request = self._new_request(owner)
                request.settled.append(step)

    def renew(self, claim: Claim) -> None:
        """The time for which the owners keep a claim begins anew."""
        claim.renewed_ms, claim.renewed_stamp = self._now.now_ms, self._clock.last
        self._local.renew(self._me, claim.rkey)
        for owner in claim.owners[: claim.asked]:
            if (link := self._peers.links.get(owner)) is not None:
                self._peers.post(link, encode(Vouch(0, claim.slot, claim.rkey, b"")))

    def seal(self) -> None:
        """Sends the requests of this turn."""
        requests, self.open = self.open, {}
        for request in requests.values():
            self._send(request)

    def _send(self, request: _Request) -> None:
        """A frame that cannot be sent is like one that is lost: the owner is given up as silent."""
        peers, link = self._peers, self._peers.links.get(request.peer)
        if request.settled and link is not None and (request.released or (peers.is_up(link.peer) and link.ready())):
            peers.post(link, encode(Settled(0, request.settled)))
        if not (request.slots or request.released or request.withdrawn):
            return
        request.id, request.started_ms = peers.next_id(), self._now.now_ms
        message = Reserve(request.id, self._topology.epoch, request.slots, request.released, self._clock.last)
        frame = encode(self._with_ballots(message, request) if request.prepares or request.withdrawn else message)
        if request.slots:
            self._unanswered[request.id] = request
            self._deadlines.note_new()
            peers.ask(request.peer, request, frame)
        elif link is not None:
            peers.post(link, frame)

    def _with_ballots(self, message: Reserve, request: _Request) -> Reserve:
        ballot, compared, synced = self._local.votes.new_ballot() if request.prepares else b"", {}, []
        receipts = {}
        for name, prepare in request.prepares.items():
            prepare.peer, prepare.ballot, prepare.asked_ms = request.peer, ballot, request.started_ms
            compared[name] = prepare.rkey
            if prepare.is_synced:
                synced.append(name)
            if prepare.receipt:
                receipts[name] = prepare.receipt
        head = message.id, message.epoch, message.slots, message.released, self._clock.last
        return Reserve(*head, ballot, compared, request.withdrawn, synced, receipts)

    def receive(self, link: Link, message: Granted) -> None:
        """HOT"""
        self._peers.answered(link.peer, message.id)
        if message.stamp > self._clock.last:
            self._clock.follow(message.stamp, self._now.wall_ms)
        if self._slow_ms and self._slow_ms.pop(link.peer, None) is not None:
            self._choices = {}
        was_queued = message.id <= self._answered.get(link.peer, 0)
        if message.refused:
            sync_topology(self._peers, self._topology, link, {message.refused})
        elif not was_queued:
            self._answered[link.peer], self._heard_ms[link.peer] = message.id, self._now.now_ms
            self._unanswered.pop(message.id, None)
        grant = link.peer, message.id, message.term
        for rkey, checksum in message.checksums.items():
            claim = self._claims.get(rkey)
            if claim is not None and claim.request is not None and claim.request.id == message.id:
                claim.told += (checksum,)
                claim.grant = grant
                if was_queued:
                    claim.note_queued()
                if claim.prepare is not None:
                    if rkey in message.promised:
                        claim.prepare.checksum = message.promised[rkey]
                    else:
                        claim.prepare = None
                self.go_on(claim)
        if message.refused == messages.BEHIND:  # it has got the topology now
            self._begin_again(
                [each for each in self._claims.values() if each.request and each.request.id == message.id]
            )

    def paused(self) -> None:
        """The grants that this node finds after a pause have ended. Their writes would only get an unknown outcome."""
        for claim in self._claims.values():
            claim.has_lapsed |= self._now.now_ms - claim.renewed_ms > self._timeout_ms

    def link_down(self, peer: NodeId) -> None:
        self._begin_again([claim for claim in self._claims.values() if peer in claim.owners])

    def apply_topology(self, change: TopologyChange) -> None:
        changed, claims = self._topology.changed, self._claims.values()
        self._begin_again([each for each in claims if change.ended or changed[each.slot] > each.epoch])

    def _check_owner(self, request: _Request) -> float:
        """Gives up an owner that is silent, after twice the time with each try."""
        now_ms, hedge_ms, silent_ms = self._now.now_ms, self._hedge_ms([request.peer]), self._silent_ms(request)
        claims = [each for each in map(self._claims.get, request.slots) if each and each.request is request]
        if not claims or request.id <= self._answered.get(request.peer, 0):
            del self._unanswered[request.id]
            return inf
        if late := [each for each in claims if silent_ms >= hedge_ms * 2**each.tries]:
            self._slow_ms[request.peer] = now_ms
            for claim in late:
                claim.tries += 1
            self._begin_again(late)
        return now_ms + min(self._timeout_ms, hedge_ms * (1 << min(each.tries for each in claims)) - silent_ms)

    def _renew_old(self) -> float:
        """A claim is renewed after half the time for which its first owner keeps it. A slow node waits longer (B3), unless
        another node has granted the claim."""
        now_ms, half_ms, late, queued = self._now.now_ms, self._config.request_timeout_ms / 2, [], []
        due_ms = now_ms + half_ms
        for claim in self._claims.values():
            if now_ms < claim.began_ms + half_ms:
                due_ms = min(due_ms, claim.began_ms + half_ms)
                break
            is_granted = any(owner != self._me for owner in claim.owners[: claim.asked - 1])
            if not is_granted and now_ms < claim.began_ms + self._timeout_ms / 2:
                due_ms = min(due_ms, claim.began_ms + self._timeout_ms / 2)
            elif claim.has_lapsed or (claim.request and self._silent_ms(claim.request)):
                late.append(claim)
            else:
                queued.append(claim)
        for claim in queued:
            self._ask_again(claim)
        if late:
            self._begin_again(late)
        return due_ms if self._claims else inf

    def _ask_again(self, claim: Claim) -> None:
        """It keeps its grants and its place in the queue. The grant that it waits for may have been lost. That owner gets no
        renewal, because it may have a grant of this node's last run, which has to end."""
        claim.asked -= claim.request is not None
        self.renew(claim)
        claim.began_ms = self._now.now_ms
        self._claims[claim.rkey] = self._claims.pop(claim.rkey)
        if claim.request is not None:
            self.go_on(claim)

    def is_queued(self, claim: Claim) -> bool:
        """Whether it waits for another holder, at an owner that answers."""
        if self._claims.get(claim.rkey) is not claim:
            return False
        return claim.request is None or 0 < claim.request.id <= self._answered.get(claim.request.peer, 0)

    def withdraw(self, claim: Claim) -> None:
        """Gives up its place in the queues, unless it is held."""
        if self._claims.get(claim.rkey) is claim:
            self._begin_again([claim])

    def _silent_ms(self, request: _Request) -> float:
        if request.id <= self._answered.get(request.peer, 0):
            return 0.0
        return self._now.now_ms - max(request.started_ms, self._heard_ms.get(request.peer, 0.0))

    def _begin_again(self, claims: list[Claim]) -> None:
        self._choices = {}
        for claim in claims:
            del self._claims[claim.rkey]
            self.release(claim)
        for claim in claims:
            claim.begin()
