"""A transaction asks for the same vote on many groups (R17), so an owner keeps that vote once, with one row in its log.

This *joint vote* is copied on write: before any other step uses one of the groups, the acceptor gives that group its own copy.

The groups also get votes of their own when the lease of the transaction ends, and after a start. So recovery has to know only
single groups. With more than three owners, the groups get their own votes at once.

Invariants
* An open joint vote is later than whatever else this owner knows of its groups. It is taken apart as a whole, or not at all.
* A group in `settled` has no votes of its own.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from math import inf
from typing import Protocol

from msgspec import Struct

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.step_rows import JOINT, STEPS, StoredStep, encode_row, row_key_of
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import BulkGroup, NodeId


class Proposal(Protocol):
    """The leaseholder, ballot and settings with which a transaction asks an owner for a vote."""

    peer: NodeId
    ballot: bytes
    epoch: int
    scope: int
    is_synced: bool


class JointVote(Struct, eq=False):
    """One promise or accept of this owner that covers all groups of a transaction's participant."""

    proposal: Proposal
    groups: dict[bytes, BulkGroup]  # the groups by name, each with an intent
    used_ms: float
    is_near: bool
    must_tell: bool
    accepted_ms: float = inf
    row: bytes = b""  # This is the checksum of its row.

    @property
    def is_accepted(self) -> bool:
        return self.accepted_ms < inf

    def row_keys(self) -> list[bytes]:
        return [row_key for each in self.groups.values() for row_key in each.row_keys]


class JointVotes:
    """Keeps an owner's joint votes in memory and in its log. The rules of voting are in vote_table.py."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._journal = shared.journal
        self._slot = slot_of(STEPS)  # The rows of votes lie in this slot.
        self.all: dict[JointVote, None] = {}  # The oldest come first.
        self.by_ballot: dict[bytes, JointVote] = {}  # the open votes
        self.open: dict[bytes, JointVote] = {}  # the open vote of each group, by the group's name
        self.settled: dict[bytes, JointVote] = {}
        self.to_forget = deque[JointVote]()

    def pending(self) -> Iterator[BulkGroup]:
        return (each for vote in self.by_ballot.values() if vote.is_accepted for each in vote.groups.values())

    def begin(self, proposal: Proposal, groups: Iterable[BulkGroup]) -> JointVote:
        # hot path
        named = {each.name: each for each in groups}
        topology = self._topology
        slots = {topology.owner_set[each.slot]: each.slot for each in named.values()}
        must_tell = max([len(topology.owners[slot]) for slot in slots.values()]) > 3
        vote = JointVote(proposal, named, self._now.now_ms, proposal.peer not in topology.distant, must_tell)
        self.all[vote] = None
        self.by_ballot[proposal.ballot] = vote
        self.open.update(dict.fromkeys(named, vote))
        if proposal.is_synced:
            self._shared.synced_log.note()
            for row_key in vote.row_keys():
                self._shared.guarded.add(row_key)
        return vote

    def log(self, vote: JointVote) -> None:
        # hot path
        if self._store.failed:
            return
        proposal = vote.proposal
        groups = vote.groups.values()
        slots = [each.slot for each in groups]
        intents = [each.intent or b"" for each in groups]
        chunk = encode_chunk(slots, [*vote.groups], [b""] * len(slots), intents)
        epochs = proposal.epoch, self._topology.epoch
        self._store_row(vote, encode_row(StoredStep(0, proposal.scope, *epochs, proposal.ballot, chunk, True)))
        if proposal.is_synced:
            self._shared.synced_log.note()

    def close(self, vote: JointVote) -> None:
        # hot path
        del self.by_ballot[vote.proposal.ballot]
        for name in vote.groups:
            del self.open[name]
        if vote.proposal.is_synced:
            self._shared.guarded.remove(vote.row_keys())

    def keep_settled(self, vote: JointVote, names: Iterable[bytes]) -> None:
        # hot path
        vote.used_ms = self._now.now_ms
        self.settled.update(dict.fromkeys(names, vote))
        self.to_forget.append(vote)

    def drop(self, vote: JointVote) -> None:
        """Forgets a joint vote, and deletes its row from the log. The caller must have called `close` for the vote."""
        # hot path
        settled = self.settled
        del self.all[vote]
        for name in vote.groups:
            if settled.get(name) is vote:
                del settled[name]
        self.drop_row(vote)

    def drop_row(self, vote: JointVote) -> None:
        if vote.row and not self._store.failed:
            self._store_row(vote, b"")

    def _store_row(self, vote: JointVote, row: bytes) -> None:
        self._journal.store(self._slot, row_key_of(JOINT + vote.proposal.ballot), vote.row, row)
        vote.row = row[CHECKSUM]
