"""The protocols of Dynamo's reads and writes, on the side of the coordinator and on that of an owner."""

from __future__ import annotations

from ringwise.core.consensus.late_handover import LateHandover
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.keyspace.scan import ScanCoordinator
from ringwise.core.layers.membership import Membership
from ringwise.core.layers.transfer import Transfer
from ringwise.core.leases.granter import Granter
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.slow_members import SlowMembers
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Receivers
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.merge_functions import MergeFunctions, Merger
from ringwise.core.replication.reads.explain import Explanations
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.replica import Replica
from ringwise.core.replication.writes.relay import Relay
from ringwise.core.replication.writes.write import WriteCoordinator


class Replication:
    def __init__(
        self,
        shared: SharedState,
        membership: Membership,
        transfer: Transfer,
        hints: HintedHandoff,
        eviction: Eviction,
        merger: Merger,
    ) -> None:
        self.forming = forming = membership.forming
        self.transfer = transfer
        self.hints = hints
        self.eviction = eviction
        self.fallbacks = fallbacks = Fallbacks(shared, hints, membership.silent_peers)
        self.granter = granter = Granter(shared, shared.started_ms, eviction)
        self.forwarding = forwarding = Forwarding(shared)
        self.slow_members = SlowMembers(shared, forwarding.order.keep_all_later_back)
        self.linearizable = linearizable = LinearizableKeys(shared)
        LateHandover(shared, linearizable)
        self.reads = reads = ReadCoordinator(shared, forming, forwarding, linearizable, fallbacks, transfer.catch_up)
        linearizable.get = reads.get
        self.writes = WriteCoordinator(shared, forming, forwarding, linearizable, granter, reads, hints, fallbacks)
        note_narrow = self.writes.quorum.shadowed.note_narrow
        self.replica = replica = Replica(shared, transfer.catch_up, hints, granter, eviction, note_narrow)
        self.relay = Relay(shared, replica)
        self.scans = ScanCoordinator(shared, forming, reads)
        self.merging = MergeFunctions(shared, reads, self.writes, merger)
        self.explanations = Explanations(shared, hints, fallbacks)
        self.receivers: Receivers = {
            messages.Write: replica.write,
            messages.Sets: replica.write,
            messages.SyncedWrite: replica.write,
            messages.SpareWrite: replica.write,
            messages.RelayWrite: self.relay.receive,
            messages.Read: replica.read,
            messages.FallbackRead: self._read_as_fallback,
            messages.AcquireLease: granter.receive,
            messages.ConfirmLease: granter.answer_confirmation,
            messages.EvictedCopy: eviction.evict_copy,
            messages.EvictedUpto: shared.eviction_marks.receive,
            messages.SlowDisk: self.slow_members.receive,
            messages.Scan: self.scans.lister.name_keys,
        }

    def _read_as_fallback(self, link: Link, message: messages.FallbackRead) -> None:
        if self.fallbacks.stands_in(link, message):
            self.replica.read(link, message)
