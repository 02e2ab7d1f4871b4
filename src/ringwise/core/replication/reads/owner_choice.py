"""Chooses the nodes that a batch of reads asks: as few as its quorums need, the nearest first, and otherwise in turn.

A raw read, such as that of an update, asks the owners in a fixed order instead, so that it reaches those that grant the lease.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from ringwise.core.cluster.machines import FAR
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.batch import AWAITS_LOG
from ringwise.core.peers.messages import NodeId
from ringwise.core.replication.reads.batch import ReadBatch, ReadRequest


class OwnerChoice:
    def __init__(self, shared: SharedState, fallbacks: Fallbacks) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._fallbacks = fallbacks
        self._rotation = 0  # spreads the requests over the owners

    def fewest(self, batch: ReadBatch) -> Mapping[NodeId, Sequence[int]]:
        """Chooses as few owners as the reads need, and returns the ordinals to ask of each. All owners of the batch must be
        up.
        """
        # hot path
        self._rotation += 1
        if not batch.is_mixed:
            return dict.fromkeys(self._other_owners(batch, 0)[: batch.need - batch.owned], batch.tally.ordinals)
        return self._by_distance(batch) if self._topology.distances and not batch.raw else self._spread(batch)

    def further(self, batch: ReadBatch, extra: int) -> tuple[dict[tuple[NodeId, bool], list[int]], list[int]]:
        """Chooses as many further nodes as each unfinished read needs, plus `extra`.

        Returns the ordinals to ask, by node and whether it is a fallback node, and the reads for which too few nodes are left.
        """
        self._rotation += 1
        chosen: dict[tuple[NodeId, bool], list[int]] = {}
        hopeless: list[int] = []
        for replicas, asked, answers, ordinals in _alike(batch):
            # R10: any of the owners may be the one that its data centre needs.
            missing = len(replicas.owners) if replicas.by_datacenter else batch.need - answers + extra
            nodes = self._candidates(batch, replicas, asked)[:missing] if missing > 0 else []
            if answers + len(nodes) < batch.need:
                hopeless += ordinals
                continue
            for node in nodes:
                chosen.setdefault((node, node not in replicas.owners), []).extend(ordinals)
        return chosen, hopeless

    def _other_owners(self, batch: ReadBatch, ordinal: int) -> list[NodeId]:
        """Returns the owners of a read, without this node, in the order in which they are to be asked."""
        # hot path
        others = [*batch.sets[ordinal].serving]
        if batch.owned:
            others.remove(self._peers.me)
        # R11: the owners at which updates acquire leases, since only these keep a new linearizable flag from refusing the write.
        if batch.raw or not others:
            others.sort()
            if slow := self._topology.slow:
                others.sort(key=lambda owner: slow.get(owner, 0))
            return others
        first = (self._rotation + ordinal) % len(others)
        others = others[first:] + others[:first]
        if self._topology.distances:
            others.sort(key=self._topology.distances.__getitem__)
        return others

    def _by_distance(self, batch: ReadBatch) -> dict[NodeId, list[int]]:
        """Chooses the nearest owners. Among equally near ones, it prefers those already chosen, which saves requests."""
        # hot path
        distances = self._topology.distances
        missing = batch.need - batch.owned
        chosen: dict[NodeId, list[int]] = {}
        by_set: dict[int, list[list[int]]] = {}
        for ordinal, identity in enumerate(map(id, batch.sets)):
            if (requests := by_set.get(identity)) is None:
                owners = self._other_owners(batch, ordinal)
                if not chosen.keys().isdisjoint(owners):
                    owners.sort(key=lambda owner: (distances[owner], owner not in chosen))
                requests = by_set[identity] = [chosen.setdefault(owner, []) for owner in owners[:missing]]
            for ordinals in requests:
                ordinals.append(ordinal)
        return chosen

    def _spread(self, batch: ReadBatch) -> dict[NodeId, list[int]]:
        """Chooses owners regardless of distance. It prefers those already chosen, which saves requests."""
        # hot path
        me = self._peers.me
        missing = batch.need - batch.owned
        shift = self._rotation
        chosen: dict[NodeId, list[int]] = {}
        if batch.raw or not missing:
            for ordinal in batch.tally.ordinals:
                for owner in self._other_owners(batch, ordinal)[:missing]:
                    chosen.setdefault(owner, []).append(ordinal)
            return chosen
        for ordinal, replicas in enumerate(batch.sets):
            wanted = missing
            owners = replicas.serving
            for owner in owners if shift & 1 else reversed(owners):
                if owner in chosen:
                    chosen[owner].append(ordinal)
                    if not (wanted := wanted - 1):
                        break
            else:
                others = [owner for owner in owners if owner != me and owner not in chosen]
                for owner in (others * 2)[(shift + ordinal) % len(others) :][:wanted]:
                    chosen[owner] = [ordinal]
        return chosen

    def _candidates(self, batch: ReadBatch, replicas: Replicas, asked: Sequence[NodeId]) -> list[NodeId]:
        """Returns the nodes that a read may still ask, the best first: the owners that are up, and then fallback nodes."""
        up = self._peers.up(replicas.serving)
        candidates = [owner for owner in up if owner not in asked]
        shift = self._rotation % len(candidates) if candidates else 0
        candidates = candidates[shift:] + candidates[:shift]
        if distances := self._topology.distances:  # An owner may have left since the batch was opened.
            candidates.sort(key=lambda owner: distances.get(owner, FAR))
        if self._topology.spans_datacenters and replicas.datacenter is None:
            candidates = self._peers.nearest(candidates)
        too_few = len(up) + batch.owned < batch.need  # R2: a slow owner is no reason to ask a fallback node
        if too_few and batch.level is not None and batch.level.sloppy:
            available = self._fallbacks.available(replicas, reading=True)
            skipped = asked if batch.is_fallback else (*asked, self._peers.me)
            candidates += [node for node in available if node not in skipped]
        return candidates

    def least_delay_ms(self, batch: ReadBatch) -> float:
        """Returns how long even the quickest owner of the batch has left a read unanswered, up to half a request timeout.

        A slow read waits so much longer before it asks a further owner. If all owners are behind, a further request would be
        no quicker, and would add to their load (B3).
        """
        now_ms = self._now.now_ms
        delays_ms = []
        for owner in self._peers.up({owner for replicas in batch.sets for owner in replicas.serving}):
            reads = (each for each in self._peers.unanswered(owner) if type(each) is ReadRequest)
            delays_ms.append(now_ms - next((each.started_ms for each in reads), now_ms))
        return min(self._peers.timeout_ms / 2, min(delays_ms, default=0.0))


def _alike(batch: ReadBatch) -> Iterable[tuple[Replicas, Sequence[NodeId], int, Sequence[int]]]:
    """Groups the unfinished reads that have to ask the same further nodes.

    Each group has its owners, the nodes already asked, the number of answers that a read has or expects, and its ordinals.
    """
    tally = batch.tally
    own = batch.state is AWAITS_LOG
    if not tally.open:
        return ()
    if tally.is_uniform and not (batch.asked or batch.is_mixed):  # so that no single read has to be looked at
        return [(batch.replicas, (), tally.acknowledged(0) + own, tally.ordinals)]
    asked: dict[int, list[NodeId]] = {ordinal: [] for ordinal in tally.unreached()}
    for node, ordinals in batch.asked:
        for ordinal in asked.keys() & ordinals:
            asked[ordinal].append(node)
    awaited = Counter(ordinal for request in batch.pending for ordinal in request.unanswered)
    if batch.without_copy:  # these answers will count with that of an owner
        for ordinal in {at for request in batch.pending if not request.is_fallback for at in request.unanswered}:
            awaited[ordinal] += len({*batch.lacking_copy(ordinal)} - tally.answered(ordinal))
    groups: dict[object, tuple[Replicas, Sequence[NodeId], int, list[int]]] = {}
    for ordinal, nodes in asked.items():
        replicas = batch.sets[ordinal]
        answers = tally.acknowledged(ordinal) + awaited[ordinal] + own
        groups.setdefault((id(replicas), answers, *nodes), (replicas, nodes, answers, []))[3].append(ordinal)
    return groups.values()
