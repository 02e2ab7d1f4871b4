"""The protocols that work in the background: they repair copies, move slots, and collect tombstones."""

from __future__ import annotations

from ringwise.core.keyspace.full_disks import FullDisks
from ringwise.core.layers.across_groups import AcrossGroups
from ringwise.core.layers.membership import Membership
from ringwise.core.layers.replication import Replication
from ringwise.core.layers.steps import Steps
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers
from ringwise.core.rebalancing.given_up_slots import GivenUpSlots
from ringwise.core.rebalancing.healer import Healer
from ringwise.core.rebalancing.scheduler import Rebalancing
from ringwise.core.rebalancing.slot_proofs import SlotProofs
from ringwise.core.rebalancing.surplus_copies import SurplusCopies
from ringwise.core.repair.anti_entropy import AntiEntropy
from ringwise.core.repair.bootstrap import Bootstrap
from ringwise.core.repair.refill import Refill
from ringwise.core.repair.row_sender import RowSender
from ringwise.core.tombstones.collector import TombstoneCollector
from ringwise.core.tombstones.expired_fields import ExpiredFields
from ringwise.core.tombstones.last_contact import LastContacts
from ringwise.core.tombstones.local_tombstones import LocalTombstones
from ringwise.core.tombstones.quiescence import Background, QuiescenceBarrier
from ringwise.core.tombstones.reclaimer import Reclaimer


class Maintenance:
    def __init__(
        self,
        shared: SharedState,
        membership: Membership,
        replication: Replication,
        steps: Steps,
        across_groups: AcrossGroups,
        disks: FullDisks,
    ) -> None:
        catch_up = replication.transfer.catch_up
        hints = replication.hints
        linearizable = replication.linearizable

        self.repair = AntiEntropy(shared, catch_up, replication.eviction, steps.settling.holds_up, linearizable.settle)
        responder = self.repair.responder
        self.row_sender = RowSender(shared, steps.settling.holds_up)
        self.bootstrap = Bootstrap(shared, responder, catch_up, replication.eviction)
        self.refill = Refill(shared, responder, steps.acceptor)

        self.slot_proofs = SlotProofs(shared)
        self.surplus_copies = SurplusCopies(shared, hints, self.slot_proofs, steps.acceptor.voted_slots)
        given_up = GivenUpSlots(shared, hints, linearizable.settle)
        background: list[Background] = [
            replication.writes.quorum.refused_writes,
            replication.merging,
            self.surplus_copies,
            steps.keys,
            steps.settling,
            replication.reads.quorum.repair.large,
            across_groups.participants,
            across_groups.requests,
            across_groups.lock_manager,
        ]
        self.barrier = barrier = QuiescenceBarrier(
            shared, hints, background, replication.forwarding.receipts.has_pending
        )
        self.rebalancing = Rebalancing(shared, membership.paxos, self.bootstrap, given_up, barrier.ask)
        self.healer = Healer(shared, membership.paxos, lambda: disks.space)
        membership.copy_guard.heals = self.healer.can_refill

        self.local_tombstones = local = LocalTombstones(shared, barrier, linearizable, membership.disk_marks)
        self.contacts = LastContacts(shared, shared.started_ms)
        self.reclaimer = Reclaimer(shared, self.contacts, barrier, local, linearizable)
        fields = ExpiredFields(shared, steps.updates)
        self.tombstones = TombstoneCollector(
            shared, local, fields, replication.transfer.purges, self.reclaimer, membership.rng
        )

        self.receivers: Receivers = {
            messages.GetHashes: responder.send_hashes,
            messages.GetDigests: responder.send_digests,
            messages.GetRows: self.row_sender.receive,
            messages.GetRoots: self.slot_proofs.answer,
            messages.NextMove: self.rebalancing.receive,
            messages.Absence: self.healer.receive,
            messages.CheckTombstones: local.answer_check,
            messages.Quiesce: local.answer_quiesce,
            messages.DropTombstones: local.answer_drop,
            messages.QuiesceWithout: self.reclaimer.answer,
        }
