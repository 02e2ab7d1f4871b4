"""The protocols that count the cluster's keys, and limit them by quotas and by the space on the disks."""

from __future__ import annotations

from ringwise.core.keyspace.full_disks import FullDisks
from ringwise.core.keyspace.key_counts import KeyCounter
from ringwise.core.keyspace.named_slots import NamedSlots
from ringwise.core.keyspace.quotas import Quotas
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers


class Keyspace:
    def __init__(self, shared: SharedState) -> None:
        self.key_counts = KeyCounter(shared)
        self.quotas = Quotas(shared, self.key_counts)
        self.disks = FullDisks(shared, self.quotas)
        self.named_slots = NamedSlots(shared.peers, shared.topology, shared.store.compute)
        self.receivers: Receivers = {
            messages.KeyCounts: self.key_counts.receive,
            messages.BucketFull: self.quotas.receive,
            messages.DiskReport: self.disks.receive,
            messages.NameSlots: self.named_slots.receive,
        }
