"""Ends what the steps on groups have left at this owner (R12), once a group has been idle for a request timeout.

    a step is open ─▶ this node runs an empty step, which finishes what is pending, or makes sure that it never takes effect
    it is settled  ─▶ if it may have dropped another one, all other owners are told, and acknowledge ─▶ it is forgotten

An owner that is away may come back with older changes. If these were stored, it does no harm to finish them again. So the others
remember only the groups in which a step was cut short. A new owner gets these ballots before it copies a slot (T4).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import islice, takewhile
from math import inf
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.hash_tags import can_be_tag
from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.step_pause import StepPause
from ringwise.core.consensus.vote_table import SETTLED, GroupVotes, lane_of
from ringwise.core.consistency import EACH, EACH_QUORUM, LOCAL, LOCAL_STRONG, STRONG, Level
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.jobs.job import Job, never
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, Settled, SettledStep, StepVote
from ringwise.core.timers import SOON

CHECKED_MAX = 400  # groups at once: about a millisecond
BLOCKED_MAX = 200  # A check stops after so many groups that are in use, or wait for an owner.
# Shares of a request timeout, until an idle group is forgotten, and until its row drops settled changes. So most need one write.
FORGET_SHARE = 0.5
SHRINK_SHARE = 0.75
LOOK_SHARE = 0.1  # the share of a request timeout between two checks of the groups
_LEVELS = {LOCAL: LOCAL_STRONG, EACH: EACH_QUORUM}


class _Notice(NamedTuple):
    """Tells the other owners of a group that its last step is settled."""

    group: GroupVotes
    step: SettledStep
    epoch: int  # The owners are those of this epoch.
    untold: set[NodeId]  # These have not acknowledged it yet.


_Notices: TypeAlias = defaultdict[NodeId, list[_Notice]]  # by owner


class Settling:
    """Ends the open steps of idle groups at this owner, and forgets settled ballots. `finish` runs an empty step on a group.

    Its jobs send only ballots and no records, so tombstone collection need not wait for them (V8).
    """

    def __init__(
        self,
        shared: SharedState,
        acceptor: StepAcceptor,
        granter: Granter,
        pause: StepPause,
        finish: Callable[[bytes, Level, Bucket], None],
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._timers = shared.timers
        self._config = shared.config
        self._acceptor = acceptor
        self._granter = granter
        self._pause = pause
        self._finish = finish
        # By new owner: the epoch, and the lanes of whose ballots it has still to hear.
        self._handovers: dict[NodeId, tuple[int, dict[bytes, bytes]]] = {}
        self._timer = self._timers.add(self._go_on, acceptor.got_groups)

    @property
    def is_quiescent(self) -> bool:
        """Whether tombstones may be collected. They may while all changes in this node's votes are younger than a request
        timeout, because an older one may bring back a deleted value when it is finished (V8). Settled changes count as long as
        the log has them, because a restart makes them pending again.
        """
        acceptor = self._acceptor
        since_ms = self._now.now_ms - self._config.request_timeout_ms
        are_rows_new = next(iter(acceptor.logged_ms.values()), inf) > since_ms
        are_rows_new &= all(each.accepted_ms > since_ms for each in acceptor.joint.all if each.row)
        return (
            acceptor.is_loaded and are_rows_new and all(each.since_ms > since_ms for each in acceptor.pending.values())
        )

    def _go_on(self) -> float:
        acceptor = self._acceptor
        timeout_ms = self._peers.timeout_ms
        if not acceptor.is_loaded:
            acceptor.load()
            return SOON
        if not (acceptor.to_check or acceptor.joint.all):
            return inf
        if not self._store.failed and self._topology.epoch >= acceptor.voted_epoch:
            has_more = self._shrink_some()
            if not self._pause.is_on:  # S8: an earlier snapshot may have the changes that a ballot here has dropped
                has_more |= self._check_joint_votes() | self._check_some()
            if has_more:
                return SOON
        idle_ms = [each.used_ms + timeout_ms for each in islice(acceptor.to_check, BLOCKED_MAX) if each.is_open]
        idle_ms += [each.used_ms + timeout_ms for each in acceptor.joint.by_ballot.values()]
        return self._timers.first(self._now.now_ms + LOOK_SHARE * timeout_ms, *idle_ms)

    def _check_joint_votes(self) -> bool:
        """Tidies the votes that cover several groups of a transaction (joint_votes.py). It forgets old settled votes, and
        splits one idle open vote into a vote for each group. Returns whether more work may be left.
        """
        acceptor = self._acceptor
        now_ms = self._now.now_ms
        count = 0
        over_ms = min(now_ms - self._peers.timeout_ms * FORGET_SHARE, next(iter(acceptor.checks.values()), inf))
        settled = acceptor.joint.to_forget
        while settled and settled[0].used_ms < over_ms and count < CHECKED_MAX:
            count += len(settled[0].groups)
            acceptor.forget_all(settled.popleft())
        idle = (each for each in acceptor.joint.by_ballot.values() if each.used_ms <= now_ms - self._peers.timeout_ms)
        if (vote := next(idle, None)) is not None:
            acceptor.take_apart(vote)
        return count >= CHECKED_MAX or vote is not None

    def _shrink_some(self) -> bool:
        """Rewrites some old votes in the log without their changes, which are settled. Returns whether more votes may be
        left.
        """
        acceptor = self._acceptor
        old_ms = self._now.now_ms - self._config.request_timeout_ms * SHRINK_SHARE
        old = takewhile(lambda item: item[1] <= old_ms, acceptor.logged_ms.items())
        lanes = list(islice((lane for lane, _ in old if lane not in acceptor.pending), CHECKED_MAX))
        for lane in lanes:
            acceptor.shrink(acceptor.groups[lane])
        joint = [each for each in acceptor.joint.to_forget if each.accepted_ms <= old_ms and each.row][:CHECKED_MAX]
        for vote in joint:
            acceptor.joint.drop_row(vote)
        return CHECKED_MAX in (len(lanes), len(joint))

    def _check_some(self) -> bool:
        """Looks at the next few groups, and for each idle group ends its open step, tells the other owners that it is
        settled, or forgets it. Returns whether the caller should go on with more groups at once.
        """
        acceptor = self._acceptor
        blocked = 0
        notices: _Notices = defaultdict(list)
        idle_ms = self._now.now_ms - self._peers.timeout_ms
        over_ms = self._now.now_ms - self._peers.timeout_ms * FORGET_SHARE
        count = min(CHECKED_MAX, len(acceptor.to_check))
        checked_ms = next(iter(acceptor.checks.values()), inf)
        for _ in range(count):
            group = acceptor.to_check.popleft()
            name = group.name
            is_held = name[:BUCKET_BYTES] in self._store.held  # S13: an undo has to finish its step.
            is_gone = name[:BUCKET_BYTES] not in self._live or not self._topology.stores(self._peers.me, group.slot)
            is_void = is_gone and not is_held
            is_over = group.used_ms <= over_ms and name not in self._granter.names
            is_idle = is_over and group.used_ms <= idle_ms
            is_used = acceptor.is_open(name) or name in acceptor.being_checked or group.settled_ms >= checked_ms
            if is_void or (not is_used and (group.is_known or (is_over and not group.must_tell))):
                assert is_void or group.standing is SETTLED, "an open step is never forgotten"
                acceptor.forget(group)
                continue
            acceptor.to_check.append(group)
            if is_idle:
                group.used_ms = self._now.now_ms
            if is_idle and group.is_open and not is_held:
                self._run_empty_step(name, group)
            elif is_held or not (is_idle and self._tell_all(name, group, notices)):
                blocked += 1
                if blocked >= BLOCKED_MAX:
                    break
        for owner, own in notices.items():
            self._shared.jobs.start(partial(self._tell, owner, own), holds_records=never)
        return count == CHECKED_MAX and blocked < BLOCKED_MAX

    def _run_empty_step(self, name: bytes, group: GroupVotes) -> None:
        bucket = self._buckets.get(int.from_bytes(name[:BUCKET_NUMBER_BYTES], "big"))
        if bucket is not None and self._peers.me in self._topology.serving[group.slot]:
            tag = key_of(name)
            self._finish(b"{%b}" % tag if can_be_tag(tag) else tag, _LEVELS.get(group.scope, STRONG), bucket)

    def _tell_all(self, name: bytes, group: GroupVotes, notices: _Notices) -> bool:
        """Queues in `notices`, for each other owner in this data centre, the news that the group's last step is settled.
        Returns False, and queues nothing, if one of these owners is down.
        """
        self._acceptor.shrink(group)
        replicas = self._topology.in_scope(self._topology.owner_set[group.slot], group.scope)
        untold = {*replicas.writers} - {self._peers.me, *replicas.distant}
        if not all(map(self._peers.is_up, untold)):
            return False
        notice = _Notice(group, _settled_step(group), self._topology.epoch, untold)
        for owner in sorted(untold):
            notices[owner].append(notice)
        group.is_known = not untold
        return True

    def _tell(self, owner: NodeId, notices: list[_Notice], job: Job) -> None:
        """Tells an owner that the steps in `notices` are settled. A group may be forgotten once all its owners have
        acknowledged.
        """
        if not self._send(job, owner, [each.step for each in notices], hands_over=False):
            return
        for group, step, epoch, untold in notices:
            untold.discard(owner)
            if not untold and step == _settled_step(group) and self._topology.changed[group.slot] <= epoch:
                group.is_known = True
                self._timer.wake()

    def _send(self, job: Job, owner: NodeId, steps: list[SettledStep], *, hands_over: bool) -> bool:
        """Tells an owner that these steps are settled, and waits for its answer. Returns whether the owner has logged that."""
        question = job.ask(owner, Settled(self._peers.next_id(), steps, hands_over), StepVote)
        job.wait_until(lambda: not question.is_open, inf)
        return question.reply is not None and not question.reply.refused

    # -- moves

    def holds_up(self, peer: NodeId) -> bool:
        """Returns whether a peer that wants to repair or copy this node's keys still has to wait (T4).

        The peer waits while this node has leases or open steps from before the last change of owners. A new owner also waits
        until it has this node's settled ballots, which this call starts to send.
        """
        acceptor = self._acceptor
        topology = self._topology
        acceptor.load()
        if self._granter.has_older():  # R11
            return True
        for vote in acceptor.joint.by_ballot.values():
            if any(vote.proposal.epoch < topology.changed[each.slot] for each in vote.groups.values()):
                return True  # It ends, or it is taken apart when its lease does.
        if any(each.epoch < topology.changed[each.slot] and self._can_end(each) for each in acceptor.pending.values()):
            return True
        if (acceptor.is_loaded and not acceptor.groups) or all(each.filling != peer for each in topology.sets):
            self._handovers.pop(peer, None)
            return False
        if not acceptor.is_loaded:
            return True
        if self._handovers.get(peer, (0, {}))[0] != topology.changed_max:
            fills = topology.slots_where(lambda replicas: replicas.filling == peer)
            ballots = {
                lane: max(each.asked, each.settled) if self._can_end(each) else each.settled
                for lane, each in acceptor.groups.items()
                if fills[each.slot] and not (each.scope == LOCAL and peer in topology.distant)
            }
            self._handovers[peer] = topology.changed_max, ballots
        _, untold = self._handovers[peer]
        self._shared.jobs.start(partial(self._hand_over, peer, untold), holds_records=never)
        return bool(untold)

    def _can_end(self, group: GroupVotes) -> bool:
        """Returns whether a majority of the group's owners are still members, without which an open step cannot be settled.

        Otherwise a new owner has to copy the slot first. The step is not lost meanwhile, because the first majority with the new
        owner includes all remaining owners.
        """
        topology = self._topology
        replicas = topology.in_scope(topology.owner_set[group.slot], group.scope)
        return replicas.is_majority([each for each in replicas.writers if each not in topology.former])

    def _hand_over(self, peer: NodeId, ballots: dict[bytes, bytes], job: Job) -> None:
        """Sends a new owner the settled steps of the lanes in `ballots`, and removes each lane that it has acknowledged."""
        while (steps := self._next_to_hand_over(ballots)) and self._send(job, peer, steps, hands_over=True):
            count = len(ballots)
            for step in steps:
                ballots.pop(lane_of(step.name, step.scope), None)
            if len(ballots) == count:  # An earlier job has sent the same steps, and goes on with the others.
                return

    def _next_to_hand_over(self, ballots: dict[bytes, bytes]) -> list[SettledStep]:
        """Returns the next portion of settled steps to send to a new owner. `ballots` maps each lane that is still to be sent
        to the ballot that must be settled first. Lanes that this node has forgotten are removed from `ballots`.
        """
        steps = []
        for lane, ballot in list(islice(ballots.items(), CHECKED_MAX)):
            group = self._acceptor.groups.get(lane)
            if group is None:
                del ballots[lane]
            elif group.settled >= ballot:
                steps.append(_settled_step(group))
        return steps


def _settled_step(group: GroupVotes) -> SettledStep:
    return SettledStep(group.name, group.slot, group.scope, group.settled)
