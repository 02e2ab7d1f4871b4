"""Decides when the next slots move, and proposes it to the members (T4). The steps are in core/cluster/slot_moves.py.

    members have changed ─▶ the first live member plans the moves ─▶ each new owner starts with some slots ─▶ bootstrap.py copies
        them ─▶ enough members know that the newcomer answers reads ─▶ the earlier owner is out ─▶ the next slots

    N becomes smaller ─▶ one owner of each slot gives up its vote ─▶ the others have all that it has ─▶ it is out ─▶ the next one
    a data centre was removed ─▶ each surviving owner brings the others all that it has ─▶ only then the plan
    a member that leaves has handed over all slots, hints and copies ─▶ it is out

All progress is in the topology document, and each step is proposed again until it is decided.

Each document costs all nodes time. So new owners tell each other their next steps, and whoever proposes first takes them along.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import NamedTuple, TypeAlias

from msgspec import structs

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import bootstrapped, plan_owners
from ringwise.core.cluster.paxos import Paxos, ProposalFailed
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.slot_moves import (
    can_start,
    depart,
    end_copying,
    end_giving_up,
    end_moves,
    end_sharing,
    give_up,
    gives_up,
    is_to_plan,
    keep_place,
    new_owners,
    plan_moves,
    start_copying,
)
from ringwise.core.consistency import QUORUM
from ringwise.core.data.merging.linearizable import is_tentative
from ringwise.core.local.late_writes import written_row
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NextMove, NodeId
from ringwise.core.peers.topology_sync import ask_for_epochs
from ringwise.core.rebalancing.given_up_slots import GivenUpSlots
from ringwise.core.repair.bootstrap import Bootstrap

PAUSE_MS = 100.0  # While the members change, the node checks so often for its next step.
# A member that was declared lost may have been started by mistake; after this time, it is taken to stay.
BACK_MS = 60_000.0
# The steps of a new owner. Each changes only slots that move to this node, so those of several nodes do not depend on each other.
JOINT_STEPS = {"start_copying": start_copying, "end_copying": end_copying, "end_moves": end_moves}

Step: TypeAlias = Callable[[Document, NodeId], Document | None]


class _Part(NamedTuple):
    """This node's tasks in one topology document. They are looked up once, because a large cluster has thousands of routes."""

    epoch: int
    taken_over: list[Replicas]  # it answers reads, and the earlier owner still gets the writes
    can_start: bool
    gives_up: bool
    new_owners: list[NodeId]  # the other nodes to which a slot moves next


class Rebalancing:
    """Proposes this node's next *step*: a change of the topology document, such as "this node starts to copy its slots"."""

    def __init__(
        self,
        shared: SharedState,
        paxos: Paxos,
        bootstrap: Bootstrap,
        given_up: GivenUpSlots,
        when_quiescent: Callable[[Callable[[], None]], None],
    ) -> None:
        """Takes `when_quiescent`, which calls back once this node has no data or hints that others may lack, so that it may
        leave.
        """
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._rng = shared.rng
        self._conditions = shared.conditions
        self._paxos = paxos
        self._bootstrap = bootstrap
        self._given_up = given_up
        self._when_quiescent = when_quiescent
        self._leaves_since = 0  # the change of the owners after which this node has begun to leave
        self._next_ms = 0.0
        self._epoch = 0  # of the last document with moves, and until when its successor waits
        self._rest_ms = 0.0
        self._back_ms: float | None = None  # since when this node runs although it is declared lost
        self._busy = False  # a step is being made, or decided
        self._part = _Part(0, [], False, False, [])
        self._next_moves: dict[NodeId, NextMove] = {}  # the last that each node has told, this one included
        self._timer = shared.timers.add(self._go_on)

    def receive(self, link: Link, message: NextMove) -> None:
        if message.step in JOINT_STEPS:
            self._next_moves[link.peer] = message

    def _go_on(self) -> float:
        document = self._topology.document
        if document is None or self._peers.me not in self._topology.members or self._busy:
            return inf
        is_changing = document.settled or self._bootstrap.active or self._peers.me in document.lost
        if is_changing and self._now.now_ms < self._next_ms:
            return self._next_ms
        self._next_ms = self._now.now_ms + PAUSE_MS if is_changing else 0.0
        self._report_survivors(document)
        if document.settled and document.epoch != self._epoch:
            pause_ms = self._config.step_pause_ms * self._rng.uniform(1, 2)  # nodes rarely propose at the same time
            self._epoch = document.epoch
            self._rest_ms = self._now.now_ms + pause_ms
        if (step := self._next_step(document)) is not None:
            self._tell(document, step)
            if self._now.now_ms >= self._rest_ms + self._yields_ms(document):
                self._propose(document, step)
        return self._next_ms if is_changing else inf

    def _next_step(self, document: Document) -> Step | None:
        me = self._peers.me
        if self._bootstrap.is_done and not any(map(self._is_disputed, self._shared.late_writes.keys)):
            return bootstrapped if me in self._topology.bootstrapping else end_copying
        if self._stays(document):
            return keep_place
        if not document.settled:
            return None
        if is_to_plan(document) and document.waits_for_survivors:
            has_shared = me in document.survivors and (self._given_up.is_done or not self._given_up.present)
            return end_sharing if has_shared else None
        if is_to_plan(document):
            is_first = next(filter(self._peers.is_up, self._topology.members), None) == me
            return _plan if is_first and self._can_plan(document) else None
        part = self._part_in(document)
        if part.taken_over:
            return end_moves if all(map(self._is_known, part.taken_over)) else None
        if part.can_start:
            return start_copying
        is_known = partial(self._is_known, by_majority=True)
        if given_up := self._given_up.present:
            return end_giving_up if self._given_up.is_done and all(map(is_known, given_up)) else None
        if part.gives_up:
            return give_up if all(is_known(each) for each in self._topology.sets if me in each.owners) else None
        leaves = not (self._topology.members[me].weight or document.table.routes)
        if leaves and self._leaves_since != self._topology.changed_max and self._now.now_ms >= self._rest_ms:
            self._leaves_since = self._topology.changed_max
            self._when_quiescent(partial(self._depart, self._leaves_since))
        return None

    def _tell(self, document: Document, step: Step) -> None:
        """Announces this node's next step to the other new owners, once, so that whoever proposes first can include it.

        Only the steps in JOINT_STEPS can share a document. If the proposer misses the message, the step goes into a later
        one.
        """
        move = NextMove(document.epoch, step.__name__)
        is_new = self._next_moves.get(self._peers.me) != move
        if is_new and move.step in JOINT_STEPS:
            self._next_moves[self._peers.me] = move
            for node in self._part_in(document).new_owners:
                self._peers.post_over_any_link(node, move)

    def _yields_ms(self, document: Document) -> float:
        """Returns how long this node delays its proposal, so that nodes with smaller ids, which have announced steps, go
        first.
        """
        me = self._peers.me
        earlier = sum(node < me and move.epoch == document.epoch for node, move in self._next_moves.items())
        return 2 * self._config.step_pause_ms * self._now.slowness * earlier

    def _part_in(self, document: Document) -> _Part:
        if self._part.epoch != document.epoch:
            me = self._peers.me
            taken_over = [each for each in self._topology.sets if each.partner == me and each.filling is None]
            others = sorted(new_owners(document) - {me})
            self._part = _Part(document.epoch, taken_over, can_start(document, me), gives_up(document, me), others)
        return self._part

    def _is_disputed(self, late_write: bytes) -> bool:
        """Returns whether a late write keeps this node, as a new owner, from finishing the copy of that write's slot (R7).

        `late_write` is the key of the row that holds the write. It blocks the copy if this node's record of the key may still
        be undecided (`is_tentative`), or is not in memory, and if the owners without this node are enough to decide.
        """
        row_key = written_row(late_write)
        slot = slot_of_row(row_key)
        replicas = self._topology.sets[self._topology.owner_set[slot]]
        if replicas.filling != self._peers.me or not replicas.is_majority(replicas.writers):
            return False
        # The record may come from one donor and the write from another. The copy would then count as a vote for the record
        # that the earlier owner may never have given. So the other owners decide instead.
        record = self._store.find(slot, row_key)
        return record is None or is_tentative(record)

    def _stays(self, document: Document) -> bool:
        """Returns whether this node should keep its place although it is declared lost.

        It should once it has reached a majority of the voters for BACK_MS. Each call updates that measurement.
        """
        if self._peers.me not in document.lost or sum(map(self._peers.is_up, document.voters)) < document.majority():
            self._back_ms = None
        elif self._back_ms is None:
            self._back_ms = self._now.now_ms
        return self._back_ms is not None and self._now.now_ms >= self._back_ms + BACK_MS

    def _report_survivors(self, document: Document) -> None:
        waiting = document.waits_for_survivors if document.survivors else []
        if names := ", ".join(member.name for member in waiting if not self._peers.is_up(member.id)):
            text = f"the removal of members waits for {names}, which may have the last copy of a write"
            self._conditions.set("removal_waits", text)
        else:
            self._conditions.clear("removal_waits")

    def _can_plan(self, document: Document) -> bool:
        """Returns whether all members that are declared lost are up. A replacement would not copy slots that move meanwhile."""
        return all(map(self._peers.is_up, document.lost))

    def _depart(self, since: int) -> None:
        """Proposes that this node leaves, unless the owners have changed after the epoch `since`, or a proposal is under way."""
        self._leaves_since = 0  # if the proposal fails, the timer begins again
        document = self._topology.document
        if since == self._topology.changed_max and document is not None and not self._busy:
            self._propose(document, depart)

    def _propose(self, document: Document, step: Step) -> None:
        """Proposes the topology document that results from this step, together with the steps that other new owners have
        announced. A worker makes the document, because that takes up to a second.
        """
        self._busy = True
        told = self._next_moves.items() if step.__name__ in JOINT_STEPS else ()
        steps: dict[NodeId, Step] = {
            node: JOINT_STEPS[move.step] for node, move in told if move.epoch == document.epoch
        }
        steps[self._peers.me] = step

        def made(following: Document | BaseException | None) -> None:
            if isinstance(following, BaseException):
                raise following

            def change(newest: Document) -> Document | None:
                return following if newest.epoch == document.epoch else None  # the timer looks at the newer one

            self._paxos.propose(change, self._decided, self._now.now_ms)

        self._store.compute(partial(_after_steps, document, steps), made)

    def _decided(self, _result: Document | ProposalFailed) -> None:
        self._busy = False
        self._next_ms = 0.0
        self._timer.wake()

    def _is_known(self, replicas: Replicas, *, by_majority: bool = False) -> bool:
        """Returns whether enough of a slot's earlier owners, `replicas`, know of the last change of owners. If not, it asks
        them.

        By default, it is enough that fewer than a majority lack that document. With `by_majority`, a majority must have it,
        which overlaps every majority even after one owner has left. The same must hold within this node's data centre (T7).
        """
        local = self._topology.part(replicas, self._topology.datacenter)
        return self._is_known_to(replicas, by_majority) and self._is_known_to(local, by_majority)

    def _is_known_to(self, replicas: Replicas, by_majority: bool) -> bool:
        earlier = [replicas.extra if owner == replicas.partner else owner for owner in replicas.owners]
        if replicas.partner is None and replicas.extra is not None:
            earlier.append(replicas.extra)
        majority = QUORUM.needed_writes(len(earlier))
        needed = majority if by_majority else len(earlier) - majority + 1
        epoch = self._topology.changed_max
        behind = [owner for owner in earlier if owner is not None and not self._paxos.has_document(owner, epoch)]
        # After the removal of a data centre, too few may be left. Then all of these have to know it.
        if len(earlier) - len(behind) >= needed or self._topology.members.keys().isdisjoint(behind):
            return True
        ask_for_epochs(self._peers, self._topology, behind)
        return False


def _after_steps(document: Document, steps: Mapping[NodeId, Step]) -> Document | None:
    """Returns the document that results from the `steps` of all these nodes, or None if nothing changes.

    A step is a function. It is called once for all nodes that take it, because every call rebuilds the table of owners.
    """
    following = None
    for step in dict.fromkeys(steps.values()):
        before = document if following is None else structs.replace(following, epoch=document.epoch)
        following = step(before, *(node for node in steps if steps[node] is step)) or following
    return following


def _plan(document: Document, _me: bytes) -> Document | None:
    members = [member for member in document.members if member.weight]
    return plan_moves(document, plan_owners(document, members, document.owners()))
