"""No protocol has work for which it has set no timer (core/timers.py)."""

from __future__ import annotations

from ringwise.core.node import Node


def forgotten_timers(node: Node) -> list[str]:
    """Between two turns: the timers that are not set, although they would send, store or wait for something."""

    def effects() -> object:
        outboxes = [len(link.outbox) for link in node.peers.links.values()]
        return outboxes, node.peers.last_id, node.peers.turn.asked, len(node.paxos.outbox), len(node.dirty)

    node.take_findings()
    return node.timers.forgotten(effects)
