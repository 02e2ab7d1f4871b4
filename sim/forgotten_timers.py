"""Checks that no protocol of a node has work for which it has set no timer (core/timers.py)."""

from __future__ import annotations

from ringwise.core.node import Node


def forgotten_timers(node: Node) -> list[str]:
    """Returns the names of a node's timers that are not set, although they would send, store or wait for something if they
    ran.

    Call it only between two turns.
    """

    def effects() -> object:
        outboxes = [len(link.outbox) for link in node.peers.links.values()]
        return outboxes, node.peers.last_id, node.peers.turn.asked, len(node.paxos.outbox), len(node.dirty)

    node.take_findings()
    return node.timers.forgotten(effects)


def has_forgotten_phase(node: Node) -> bool:
    """Returns whether a node has work queued for the end of a turn, but has not asked for the phase that does the work.

    Call it after a turn, when True means a bug (core/turn_end.py).
    """
    journal = node.shared.journal
    owner = node.replication.replica.replies
    batches = (
        node.writes.open,
        node.reads.open,
        node.forwarding.open,
        node.steps.leases.open,
        node.reads.quorum.repair.queued,
    )
    replies = (
        owner.after_log,
        owner.after_sync,
        owner.late_writes,
        owner.late_reads,
        node.routing.forward_receiver.replies,
    )
    others = journal.entries, journal.first, journal.changed, node.waiters.untold, node.shared.loader.to_fetch
    return not node.peers.turn.asked and any((*batches, *replies, *others))
