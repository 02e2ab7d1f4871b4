"""Changes of the topology that clients ask for: flushes, buckets, and members whose data are lost (T3, T4, T5).

    request ─▶ Paxos decides the next document ─▶ other nodes have it on disk ─▶ the client gets its answer

- A flush gives a bucket its next incarnation, which makes all its rows void. The client gets its answer when a majority of the
  owners of every slot has the new document. These refuse old rows, so reads and writes at `quorum` no longer see them. An owner
  that has not heard of the flush may still show them at `one`.
- A change that empties a bucket is *guarded*, unless somebody has chosen availability (R23). The members are asked first, and the
  answer waits until those that lack the document could not acknowledge a write (core/handoff/flush_guard.py).
- A change of a bucket is answered when all members that are up have the document, or after half a second. So a client can create
  a bucket at one node, and select it at another one at once.
- `replace` is answered when the document is decided: from then on, the member's place is free.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from math import inf
from typing import NamedTuple

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import flush_all
from ringwise.core.cluster.copies import label_of
from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.core.cluster.document_changes import ChangeRefused, flush
from ringwise.core.cluster.forming import Forming
from ringwise.core.cluster.machine_changes import MachineChange, members_on
from ringwise.core.cluster.paxos import DEADLINE_MS, Change, Paxos, ProposalFailed
from ringwise.core.cluster.racks import set_rack
from ringwise.core.cluster.regrouping import regroup
from ringwise.core.cluster.slot_moves import (
    abort,
    declare_lost,
    recover,
    remove,
    remove_datacenters,
    set_pace,
    set_weight,
)
from ringwise.core.consistency import EACH, MAJORITY, QUORUM, Level
from ringwise.core.errors import (
    Abandoned,
    Busy,
    Failure,
    FlushNotAgreed,
    FlushUnconfirmed,
    NotReady,
    Overloaded,
    QuorumNotReached,
    Refused,
    UnknownOutcome,
    VotersDown,
)
from ringwise.core.handoff.flush_guard import FlushGuard
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.topology_sync import ask_for_epochs
from ringwise.core.rebalancing.healing import set_delay
from ringwise.core.sink import Then
from ringwise.core.timers import SOON

FLUSHES_MAX = 32  # half of the changes that may wait for Paxos; each is a round trip and a write to the disk
# For all members to have a changed bucket; a member that is away does not delay the answer for long.
BUCKET_WAIT_MS = 500.0

type Emptied = Mapping[Bucket, Level]  # the buckets whose keys a request discards, and its consistency level in each


class Premature(Refused):
    """The change is possible once this node sees some members come up, or go down."""


class LostMember(NamedTuple):
    """A member whose data are lost, and the epoch from which on its place is free."""

    member: Member
    epoch: int


class ChangedMachine(NamedTuple):
    """The result of `change_machine`: the machine's members, and the epoch of a topology document that has the change."""

    members: list[Member]
    epoch: int


class _Pending(NamedTuple):
    """A decided change. Its client waits until enough nodes have the document."""

    epoch: int
    deadline_ms: float
    is_known: Callable[[int], bool]  # whether enough nodes have the document of an epoch
    answer: Callable[[], None]
    answer_late: Callable[[], None]


class TopologyRequests:
    """Proposes the changes that clients ask for. Each method calls its `done` once, with the result or a Failure."""

    def __init__(self, shared: SharedState, paxos: Paxos, forming: Forming, guard: FlushGuard) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._store = shared.store
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._paxos = paxos
        self._forming = forming
        self._guard = guard
        self._flushes = 0  # without an answer
        self._pending: list[_Pending] = []
        self._timer = shared.timers.add(self._ask_members)
        self._turn.on(turn_end.TOPOLOGY_REQUESTS, self._answer)

    def flush(
        self,
        done: Callable[[Failure | None], None],
        bucket: Bucket | None = None,
        is_abandoned: Callable[[], bool] = lambda: False,
        level: Level = QUORUM,
    ) -> None:
        """Deletes all keys of `bucket`, or of the default bucket. It stops proposing that once `is_abandoned` is true (R22)."""
        bucket = bucket or self._buckets.home
        number = bucket.number
        self._flush(done, lambda document: flush(document, number), {bucket: level}, bucket.slots, is_abandoned)

    def flush_all(
        self,
        done: Callable[[Failure | None], None],
        is_abandoned: Callable[[], bool] = lambda: False,
        level_in: Callable[[Bucket], Level] = lambda _bucket: QUORUM,
    ) -> None:
        """Deletes all keys of all buckets by one change of the topology. `level_in` returns the request's level in a bucket."""
        emptied = {bucket: level_in(bucket) for bucket in self._buckets}
        self._flush(done, flush_all, emptied, range(self._topology.slots), is_abandoned)

    def _flush(
        self,
        done: Callable[[Failure | None], None],
        change: Change,
        emptied: Emptied,
        slots: range,
        is_abandoned: Callable[[], bool],
    ) -> None:
        """Proposes a flush, and calls `done` when a majority of the owners of each of `slots` knows of it, in each data
        centre.
        """
        if self._flushes >= FLUSHES_MAX:
            done(Overloaded("flush", FLUSHES_MAX))
            return
        self._flushes += 1
        deadline_ms = self._now.now_ms + self._config.flush_timeout_ms

        def change_in_time(document: Document) -> Document | None:
            if is_abandoned():
                raise ChangeRefused(Abandoned.text)
            return change(document)

        def answer(failure: Failure | None) -> None:
            assert self._flushes, "a flush is answered once"
            self._flushes -= 1
            done(failure)

        def answer_late(epoch: int) -> None:
            detail = "the flush was decided, but some owners have not heard of it yet"
            answer(UnknownOutcome(*self._lacking(slots, epoch), detail))

        def decided(document: Document) -> None:
            late = partial(answer_late, document.epoch)
            is_known = partial(self._known_to_owners, slots)
            self._wait(_Pending(document.epoch, deadline_ms, is_known, partial(answer, None), late))

        self._propose_guarded(change_in_time, emptied, decided, answer, FlushNotAgreed, deadline_ms)

    def change_buckets(
        self, change: Change, done: Callable[[Document | Failure], None], emptied: Emptied | None = None
    ) -> None:
        """Proposes to create, alter or drop a bucket. `emptied` has the bucket if the change discards its keys."""

        def decided(document: Document) -> None:
            answer = partial(done, document)
            deadline_ms = self._now.now_ms + BUCKET_WAIT_MS
            self._wait(_Pending(document.epoch, deadline_ms, self._known_to_all, answer, answer))

        self._propose_guarded(change, emptied or {}, decided, done, VotersDown, self._now.now_ms + DEADLINE_MS)

    def _propose_guarded(
        self,
        change: Change,
        emptied: Emptied,
        decided: Callable[[Document], None],
        failed: Callable[[Failure], None],
        not_agreed: type[QuorumNotReached],
        deadline_ms: float,
    ) -> None:
        """Proposes a change that may empty buckets, and calls `decided` once the change can discard no later write (T3).

        It fails with FlushNeedsMembers if too few members answer beforehand, and with FlushUnconfirmed if too few have the
        document by the deadline. A bucket for which somebody has chosen availability needs neither.
        """
        guarded = [bucket for bucket, level in emptied.items() if not bucket.prefers_availability(level)]
        if not guarded:
            self._propose(change, decided, failed, not_agreed, deadline_ms)
            return
        quorums = self._guard.quorums_of(guarded)

        def change_noting_owners(document: Document) -> Document | None:
            # Members that miss the change go on with the owners from before it, which a drop removes from the topology.
            quorums.update(self._guard.quorums_of(guarded))
            return change(document)

        def is_safe(epoch: int) -> bool:
            return not self._guard.could_acknowledge(quorums, self._behind(epoch))

        def fail_late(epoch: int) -> None:
            failed(FlushUnconfirmed(map(self._topology.name_of, self._behind(epoch))))

        def await_members(document: Document) -> None:
            epoch = document.epoch
            self._wait(_Pending(epoch, deadline_ms, is_safe, partial(decided, document), partial(fail_late, epoch)))

        propose = partial(self._propose, change_noting_owners, await_members, failed, not_agreed, deadline_ms)
        ask_members = partial(self._guard.ask_members, quorums, propose, failed)
        if self._forming.is_unsure:  # Such a node keeps away from the members, and its error says why.
            self._forming.wait(ask_members, Then(lambda _record: None, failed), 0)
        else:
            ask_members()

    def replace(self, name: str, done: Callable[[LostMember | Failure], None]) -> None:
        """Declares the data of a member lost, so that an empty node can take its place. A second request does no harm."""
        if not self._topology.members:
            done(NotReady())
        elif isinstance(member := self._member(name), Failure):
            done(member)
        elif member.id == self._peers.me:
            done(Refused(f"{name} is the node that was asked, and it is up; ask another one"))
        elif self._peers.is_up(member.id):
            done(Premature(f"{name} is up; only a member whose data are lost is replaced: stop it first"))
        else:
            self._change_members(
                lambda newest: declare_lost(newest, name, member.id),
                lambda decided: done(LostMember(member, decided.epoch)),
                done,
            )

    def set_weight(self, name: str, weight: float, done: Callable[[Document | Failure], None]) -> None:
        """Sets the weight that decides a member's share of the slots. With 0, the member hands its data over and leaves (T4)."""
        self._change_members(lambda newest: set_weight(newest, name, weight), done, done)

    def set_rack(self, rack: str, names: Collection[str], done: Callable[[Document | Failure], None]) -> None:
        """Assigns members to `rack`, and moves slots so that the owners of each stay spread over the racks (T1)."""
        self._change_members(lambda newest: set_rack(newest, rack, names), done, done)

    def regroup(self, done: Callable[[Document | Failure], None]) -> None:
        """Moves slots so that few distinct sets of owners are left (T1). A worker plans the moves, in about a second."""
        document = self._topology.document
        if document is None:
            done(NotReady())
            return
        if down := [member.name for node, member in self._topology.members.items() if not self._peers.is_up(node)]:
            done(Premature(f"slots would move to members that are down: start or remove {', '.join(down)} first"))
            return

        def planned(following: Document | BaseException) -> None:
            if isinstance(following, ChangeRefused):
                done(Refused(following.reason))
                return
            if isinstance(following, BaseException):
                raise following

            def change(newest: Document) -> Document:
                if newest.epoch != document.epoch:
                    raise ChangeRefused("the topology has changed while the moves were planned: try again", again=True)
                return following

            self._change_members(change, done, done)

        self._store.compute(partial(regroup, document), planned)

    def set_pace(self, keys_per_s: int, done: Callable[[Document | Failure], None]) -> None:
        """Limits how many keys a second the nodes copy when slots move. With 0, each node follows its own settings."""
        self._propose(lambda newest: set_pace(newest, keys_per_s), done, done)

    def set_healing(self, delay_s: int, done: Callable[[Document | Failure], None]) -> None:
        """Lets the cluster give up a machine that has been down for `delay_s` seconds (T10). A delay of 0 turns that off."""
        self._change_members(lambda newest: set_delay(newest, delay_s), done, done)

    def remove(self, name: str, done: Callable[[Document | Failure], None]) -> None:
        """Removes a member that is down for good."""
        if isinstance(member := self._member(name), Failure):
            done(member)
        elif self._peers.is_up(member.id):
            done(Premature(f"{name} is up: it hands its data over if it leaves, so use 'leave'"))
        else:
            self._change_members(lambda newest: remove(newest, name, member.id), done, done)

    def change_machine(self, kind: MachineChange, name: str, done: Callable[[ChangedMachine | Failure], None]) -> None:
        """Replaces, removes or drains all members on the machine `name`, as `kind` says. A second request does no harm."""
        document = self._topology.document
        if document is None:
            done(NotReady())
            return
        try:
            members = members_on(document, name)
            change = kind(document, name, self._peers.is_up)
        except ChangeRefused as refusal:
            done(Refused(refusal.reason))
            return
        self._change_members(change, lambda decided: done(ChangedMachine(members, decided.epoch)), done)

    def _member(self, name: str) -> Member | Failure:
        members = {member.name: member for member in self._topology.members.values()}
        return members.get(name) or Refused(f"there is no member {name}; the members are {', '.join(sorted(members))}")

    def remove_datacenters(
        self,
        names: Collection[str],
        force: bool,
        done: Callable[[Document | Failure], None],
        drop: Collection[str] = (),
    ) -> None:
        """Removes the members of data centres that are down for good. With `force`, it does so even if too few voters are left
        to agree (T7). `drop` names the buckets to drop, because some of their keys have no copy elsewhere.
        """
        document = self._topology.document
        members = self._topology.members.values()
        removed = [member for member in members if member.dc in names]
        change = partial(remove_datacenters, names=names, drop=drop)
        if document is None or {member.dc for member in removed} != set(names):
            labels = ", ".join(sorted({label_of(member.dc) for member in members}))
            done(Refused(f"there is no such data centre; the members are in {labels}"))
        elif up := [member.name for member in removed if self._peers.is_up(member.id)]:
            done(Premature(f"{', '.join(up)} is up; only a data centre that is down for good is removed"))
        elif self._paxos.voters_up >= document.majority():
            self._propose(change, done, done)
        elif 2 * sum(map(self._peers.is_up, self._topology.members)) <= len(members) - len(removed):
            text = "this node reaches no majority of the members that would be left: start them, or ask another one"
            done(Refused(text))
        elif not force:
            done(Refused("too few voters are up to agree; if the data centre is stopped for good, use --force"))
        else:
            self._impose(change, done)

    def recover(self, names: Collection[str], done: Callable[[Document | Failure], None]) -> None:
        """Goes on without the members that are down, even if they are a majority (T8). `names` has to name exactly those."""
        document = self._topology.document
        down = {member.name: node for node, member in self._topology.members.items() if not self._peers.is_up(node)}
        change = partial(recover, lost=set(down.values()))
        if document is None:
            done(NotReady())
        elif down.keys() != set(names):
            done(Refused(f"the members that are down are others now ({', '.join(down) or 'none'}): try again"))
        elif self._paxos.voters_up >= document.majority():
            self._propose(change, done, done)
        else:
            self._impose(change, done)

    def _impose(self, change: Change, done: Callable[[Document | Failure], None]) -> None:
        try:
            imposed = self._paxos.impose(change, self._now.now_ms)
        except ChangeRefused as refusal:
            done(Busy(refusal.reason) if refusal.again else Refused(refusal.reason))
            return
        late = partial(done, UnknownOutcome(1, 0, "some members have not heard of it yet"))
        deadline_ms = self._now.now_ms + self._config.flush_timeout_ms
        self._wait(_Pending(imposed.epoch, deadline_ms, self._known_to_all, partial(done, imposed), late))

    def _change_members(
        self, change: Change, decided: Callable[[Document], None], failed: Callable[[Failure], None]
    ) -> None:
        """Proposes a change of the members. VotersDown comes before any other refusal, because the operator has to restore a
        majority before fixing anything else.
        """
        document = self._topology.document
        if document is not None and self._paxos.voters_up < document.majority():
            failed(VotersDown(document.majority(), self._paxos.voters_up))
        else:
            self._propose(change, decided, failed)

    def abort(self, done: Callable[[Document | Failure], None]) -> None:
        """Takes back the change of members that is under way."""
        down = {node for node in self._topology.members if not self._peers.is_up(node)}
        self._propose(partial(abort, down=down), done, done)

    def _propose(
        self,
        change: Change,
        decided: Callable[[Document], None],
        failed: Callable[[Failure], None],
        not_agreed: type[QuorumNotReached] = VotersDown,
        deadline_ms: float | None = None,
    ) -> None:
        """Proposes a change, and calls `decided` or `failed` once."""
        document = self._topology.document
        if document is None:
            failed(NotReady())
            return
        if self._forming.is_unsure:
            again = partial(self._propose, change, decided, failed, not_agreed, deadline_ms)
            self._forming.wait(again, Then(lambda _record: None, failed), 0)
            return
        needed = document.majority()

        def answer(result: Document | ProposalFailed) -> None:
            if not isinstance(result, ProposalFailed):
                decided(result)
            elif result.unknown:
                failed(UnknownOutcome(needed, 0, result.reason))
            elif result.refused:
                failed(Refused(result.reason))
            else:
                failed(not_agreed(needed, result.answered))

        self._paxos.propose(change, answer, self._now.now_ms, deadline_ms)

    def _wait(self, request: _Pending) -> None:
        self._pending.append(request)
        self._turn.asked |= turn_end.TOPOLOGY_REQUESTS
        self._timer.wake()

    def _answer(self) -> None:
        """Answers each waiting request once enough nodes have its document, or once its deadline has passed."""
        waiting = []
        while self._pending:  # An answer may add the next wait of its request.
            request = self._pending.pop(0)
            if request.is_known(request.epoch):
                request.answer()
            elif request.deadline_ms <= self._now.now_ms:
                request.answer_late()
            else:
                waiting.append(request)
        self._pending = waiting
        if waiting:
            self._turn.next |= turn_end.TOPOLOGY_REQUESTS

    def _ask_members(self) -> float:
        """Asks the members that may still lack an awaited topology document which epoch they have. Returns when to ask again."""
        if self._pending:
            newest = max(request.epoch for request in self._pending)
            ask_for_epochs(self._peers, self._topology, self._behind(newest))
        return SOON if self._pending else inf

    def _behind(self, epoch: int) -> list[NodeId]:
        """Returns the members that are not known to have the document of this epoch, or a later one."""
        return [node for node in self._topology.members if not self._paxos.has_document(node, epoch)]

    def _known_to_all(self, epoch: int) -> bool:
        return not any(map(self._peers.is_up, self._behind(epoch)))

    def _known_to_owners(self, slots: range, epoch: int) -> bool:
        return not self._lacking(slots, epoch)[0]

    def _lacking(self, slots: range, epoch: int) -> tuple[int, int]:
        """Returns the worst shortfall of owners that have the document of `epoch`, as (owners needed, owners that have it).

        Each of `slots` needs a majority in each data centre. Returns (0, 0) if all have one.
        """
        worst = 0, 0
        for number in sorted(self._topology.set_sizes(slots)):
            for part in self._topology.in_scope(number, EACH).groups:
                needed = part.needed(MAJORITY)
                present = sum(self._paxos.has_document(owner, epoch) for owner in part.serving)
                if needed - present > worst[0] - worst[1]:
                    worst = needed, present
        return worst
