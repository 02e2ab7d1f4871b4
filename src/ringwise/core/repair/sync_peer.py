"""The questions of a range sync to its peer, and the reasons for which it gives up."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ringwise.core.data.keys import slots_of_range
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import NoAnswer, PeerDown, Remote, RemoteFailed
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.messages import DigestsReply, HashesReply, NodeId, WriteReply
from ringwise.core.repair.hash_responder import FOLDED_AT_ONCE, FOLDS_MAX, pack_slots
from ringwise.core.repair.report import Reason, reason_of
from ringwise.core.repair.tally import RepairTally

ANSWER_TIMEOUTS = 5  # request timeouts that a question may take


class SyncFailed(RemoteFailed):
    """This node gives up the sync with a peer, for a reason that it has found itself."""

    def __init__(self, reason: Reason, refusal: int = 0) -> None:
        super().__init__(refusal)
        self.reason = reason


def reason_for(failure: RemoteFailed) -> Reason:
    """Returns the reason that an operator is given for a failed comparison with a peer."""
    if isinstance(failure, SyncFailed):
        return failure.reason
    if isinstance(failure, PeerDown):
        return Reason.DOWN
    return Reason.NO_ANSWER if isinstance(failure, NoAnswer) else reason_of(failure.refusal)


def cannot_copy(shared: SharedState, peer: NodeId) -> Reason | None:
    """Returns why this node cannot take the records of a peer at present, or None."""
    if not shared.peers.is_up(peer):
        return Reason.DOWN
    return Reason.OVERLOADED if shared.store.failed or shared.store.overloaded else None


class SyncPeer(Remote):
    """Asks one peer for its hashes and keys. The constructor and all methods may raise RemoteFailed."""

    def __init__(
        self, shared: SharedState, job: Job, peer: NodeId, obstacle: Callable[[], Reason | None], tally: RepairTally
    ) -> None:
        """Begins a dialogue with `peer`, which ends with SyncFailed once `obstacle` returns a reason. `tally` counts its
        bytes.
        """
        super().__init__(job, peer, ANSWER_TIMEOUTS * shared.config.request_timeout_ms, partial(_give_up_at, obstacle))
        self.shared = shared
        self._tally = tally

    def wait_for_own_tree(self) -> None:
        """Folds the latest writes into this node's Merkle tree, in at most FOLDS_MAX portions with pauses between them."""
        for _ in range(FOLDS_MAX):
            if self.shared.store.fold(FOLDED_AT_ONCE):
                return
            self.pause()

    def hashes(self, level: int, numbers: list[int]) -> list[int | None]:
        """Returns the peer's hashes at one level, below the groups or slots in `numbers`. For the parts of a leaf, `numbers`
        is [start, end, bits], and each part has 2^bits positions.
        """
        answer = self.ask(messages.GetHashes, HashesReply, level, numbers)
        self._tally.hash_bytes += self.asked_bytes
        reply = answer()
        if reply.refused:
            raise RemoteFailed(reply.refused)
        return reply.hashes

    def page(self, start: int, end: int, limit: int, wanted: bytes, **options: Any) -> DigestsReply:
        """Asks the peer for its first `limit` keys with start <= position < end, and returns the reply, which has their
        checksums. `wanted` has a 1 for each slot to list, or is empty for all. The `options` are further fields of
        `GetDigests`.
        """
        slots = pack_slots(wanted, *slots_of_range(start, end)) if wanted else b""
        answer = self.ask(messages.GetDigests, DigestsReply, start, end, limit, slots, **options)
        self._tally.hash_bytes += self.asked_bytes
        reply = answer()
        if reply.refused:
            raise RemoteFailed(reply.refused)
        if not reply.whole:
            raise SyncFailed(Reason.UNREADABLE)
        return reply

    def write(self, chunk: bytes) -> list[tuple[int, int]]:
        """Has the peer merge the records of a chunk. Returns the ordinal and the code of each record that it refuses."""
        return self.ask(messages.Write, WriteReply, self.shared.clock.last, chunk)().refused


def _give_up_at(obstacle: Callable[[], Reason | None]) -> None:
    if reason := obstacle():
        raise SyncFailed(reason)
