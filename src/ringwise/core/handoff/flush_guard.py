"""Keeps a flush from discarding later writes (T3).

    a  b  c  ╎  d  e        FLUSHDB at a: d and e do not hear of it. Together they are a sloppy quorum for every key (R2), so they
             ╎              would go on acknowledging writes to the old incarnation, and lose them all when the partition heals.

So a flush asks the members first, and is refused if those that do not answer could acknowledge a write. A partition may also
begin after the question. So the client gets OK only when the members that lack the flush are too few for a write, too
(core/topology_requests.py).

Invariant: only a reply to a probe of this flush counts as an answer, because a link still looks up when a partition begins.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import EACH, MAJORITY
from ringwise.core.errors import FlushNeedsMembers
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.question import PeerQuestion
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, ReadReply
from ringwise.core.peers.requests import QUIET_SHARE
from ringwise.core.peers.silence import probe


class FlushGuard:
    """Tells whether some members could acknowledge a write by themselves, and asks the members before a flush."""

    def __init__(self, shared: SharedState, fallbacks: Fallbacks) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._fallbacks = fallbacks

    def quorums_of(self, buckets: Iterable[Bucket]) -> set[Replicas]:
        """Returns the sets of owners of the buckets' slots, both whole (for `quorum`) and by data centre (for
        `local_quorum`).
        """
        topology = self._topology
        numbers = {number for slots in {bucket.slots for bucket in buckets} for number in topology.set_sizes(slots)}
        return {each for n in numbers for each in (topology.sets[n], *topology.in_scope(n, EACH).groups)}

    def could_acknowledge(self, quorums: Iterable[Replicas], members: Collection[NodeId]) -> bool:
        """Returns whether these members have the votes for a write, as owners or as fallback nodes.

        A member that is joining or leaving counts, too, because a member that is cut off may have an older topology.
        """

        def votes(replicas: Replicas) -> int:
            in_scope = (node for node in members if replicas.datacenter in (None, self._topology.datacenter_of[node]))
            return self._fallbacks.votes(replicas, in_scope)

        return bool(members) and any(votes(replicas) >= replicas.needed(MAJORITY) for replicas in quorums)

    def ask_members(
        self, quorums: Collection[Replicas], go_on: Callable[[], None], refuse: Callable[[FlushNeedsMembers], None]
    ) -> None:
        """Calls `go_on` as soon as the silent members could not acknowledge a write, or `refuse` after a request timeout."""

        def work(job: Job) -> None:
            if silent := self._find_silent(job, quorums):
                refuse(FlushNeedsMembers(map(self._topology.name_of, silent)))
            else:
                go_on()

        self._shared.jobs.start(work, holds_records=never)

    def _find_silent(self, job: Job, quorums: Collection[Replicas]) -> list[NodeId]:
        """Returns the members that do not answer in time, or an empty list if these could not acknowledge a write."""
        timeout_ms = self._peers.timeout_ms
        deadline_ms = self._now.now_ms + timeout_ms
        questions: list[PeerQuestion[ReadReply]] = []

        def silent() -> list[NodeId]:
            answered = {self._peers.me, *(each.peer for each in questions if each.reply is not None)}
            return [node for node in self._topology.members if node not in answered]

        def is_safe() -> bool:
            return not self.could_acknowledge(quorums, silent())

        while not is_safe():
            if self._now.now_ms >= deadline_ms:
                return silent()
            # The probes are repeated, because a link that is missing or full may take one in a moment.
            message = probe(self._peers.next_id(), self._topology.epoch)
            questions += job.ask_each(silent(), message, ReadReply, background=True)
            job.wait_until(is_safe, min(deadline_ms, self._now.now_ms + QUIET_SHARE * timeout_ms))
        return []
