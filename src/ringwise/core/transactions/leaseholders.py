"""Chooses the owners that hold the participants of a transaction (R17): as few as possible, and the coordinator itself if it
can."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from functools import cached_property
from itertools import chain, islice

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import MAJORITY, Level
from ringwise.core.errors import QuorumNotReached
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId

KEYS_SEEN_MAX = 64


class Leaseholders:
    """Chooses the leaseholder of each key for one attempt. `named` has the keys that the attempt is likely to use."""

    def __init__(
        self, shared: SharedState, bucket: Bucket, level: Level, avoided: dict[NodeId, int], named: Iterable[bytes]
    ) -> None:
        self._topology = shared.topology
        self._peers = shared.peers
        self._bucket = bucket
        self._level = level
        self._avoided = {shared.peers.me: 1} | avoided if shared.store.slow_sync_ms else avoided
        self._named = named
        self._has_events = bucket.has_events
        self.by_slot: dict[int, NodeId] = {}
        self._by_owners: dict[tuple[NodeId, ...], NodeId] = {}
        self._chosen = {shared.peers.me}

    def of(self, key: bytes) -> NodeId:
        # hot path
        if (leaseholder := self.by_slot.get(slot := self._bucket.slot_of(key))) is None:
            owners = self._topology.serving[slot]
            leaseholder = self._by_owners.get(owners) or self._choose(slot)
            self.by_slot[slot] = self._by_owners[owners] = leaseholder
        return leaseholder

    def _choose(self, slot: int) -> NodeId:
        """Returns the leaseholder of the keys in a slot. Raises QuorumNotReached if no owner is up.

        The first choice is this node, the next a near and healthy owner that is already chosen, and the last the owner with most
        of the named keys. A bucket with keyspace notifications always uses the first healthy owner (R13). If the level needs a
        majority in this data centre, only its owners count, so that later local steps find the changes (R12).
        """
        topology = self._topology
        me = self._peers.me
        avoided = self._avoided
        is_near = topology.spans_datacenters and topology.needs_near_leaseholder(slot, self._level.read_scope)
        possible = topology.local[slot] if is_near else topology.serving[slot]
        if me in possible and not (self._has_events or me in avoided):
            return me
        if not (owners := [*filter(self._peers.is_up, possible)]):
            raise QuorumNotReached(topology.sets[topology.owner_set[slot]].needed(MAJORITY), 0)
        if topology.distant or avoided or self._peers.quiet or topology.slow:
            best = min(map(self._handicap, owners))
            owners = [each for each in owners if self._handicap(each) == best]
        if self._has_events:
            return owners[0]
        leaseholder = next(filter(self._chosen.__contains__, owners), None) or max(
            owners, key=self._shares().__getitem__
        )
        self._chosen.add(leaseholder)
        return leaseholder

    def _handicap(self, owner: NodeId) -> tuple[bool, int, tuple[bool, int]]:
        slowness = (False, 0) if self._has_events else (owner in self._peers.quiet, self._topology.slow.get(owner, 0))
        return owner in self._topology.distant, self._avoided.get(owner, 0), slowness

    def _shares(self) -> Counter[NodeId]:
        """Returns for each node how many of the named keys it owns, among the keys that no chosen leaseholder owns."""
        return Counter(chain.from_iterable(filter(self._chosen.isdisjoint, self._named_owners)))

    @cached_property
    def _named_owners(self) -> list[tuple[NodeId, ...]]:
        return [self._topology.serving[self._bucket.slot_of(key)] for key in islice(self._named, KEYS_SEEN_MAX)]
