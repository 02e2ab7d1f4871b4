"""What a round of anti-entropy that an operator has asked for could not compare, and why (R5)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum

from ringwise.core.peers import refusals
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.tally import RepairTally


class Reason(Enum):
    """Why slots were not compared with a peer. The name is for programs, the value for operators."""

    DOWN = "it is down, or has no link to the node that was asked; see 'ringwise status'"
    FILLING = "one of the two is still being filled; try again after 'ringwise status --watch'"
    NO_ANSWER = "it did not answer in time; try again"
    TOPOLOGY_CHANGED = "the topology has changed; try again"
    OVERLOADED = "one of the two is overloaded, or cannot write; see 'ringwise status', and try again"
    UNREADABLE = "one of the two could not read some records; see their logs, and try again"
    STILL_DIFFERS = "some keys still differ, and are brought up to date in the background; try again"


def reason_of(refusal: int) -> Reason:
    """Converts a peer's code of refusal to a `Reason`. The code 0 stands for an answer that did not fit the question."""
    if refusal in (refusals.BEHIND, refusals.STALE):
        return Reason.TOPOLOGY_CHANGED
    return Reason.UNREADABLE if refusal in (0, refusals.DAMAGED) else Reason.OVERLOADED


@dataclass(slots=True)
class RoundReport:
    """The outcome of a round that an operator has asked for. It stays until the next such request."""

    slot: int | None  # the only slot that was asked for, or None for all
    is_over: bool = False
    before: RepairTally = field(default_factory=RepairTally)  # of the node, when the round began
    tally: RepairTally = field(default_factory=RepairTally)  # of the round alone, when it is over
    left_out: dict[tuple[NodeId, Reason], set[int]] = field(default_factory=dict)  # slots that may still differ

    def leave_out(self, peer: NodeId, reason: Reason, slots: Iterable[int]) -> None:
        self.left_out.setdefault((peer, reason), set()).update(slots)
