"""Reads the conditions of 0.8.0, which have fixed advice, so that `status` gives one next step during an upgrade, too (T6)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

# next_step.py has taken over the advice of these conditions.
_ADVISING = {
    "cluster_forked",
    "copies_unreadable",
    "dot_collisions",
    "file_damaged",
    "fill_waits",
    "healing_blocked",
    "healing_planned",
    "hints_unreadable",
    "member_outdated",
    "records_damaged",
    "records_lost",
    "removal_waits",
    "slots_wait",
}


def without_advice(name: str, text: str) -> str:
    """Returns the text of a condition without the advice that release 0.8.0 appends to it, if next_step.py now gives that
    advice.
    """
    if name not in _ADVISING:
        return text
    message = text.rsplit(" / ", 1)[0]
    return message.partition(", and may wait for a second machine")[0]


def outage_in_conditions(reply: Mapping[str, Any], members: Sequence[tuple[bool, Mapping[str, str]]]) -> dict[str, int]:
    """Returns the fields on an outage that release 0.8.0 lacks in its reply to RW.MEMBERS STATUS, derived from the members'
    conditions.

    `members` has a pair for each member: whether it is being filled in the place of a lost member, and its conditions by
    name.
    """
    texts = {name: text for _, conditions in members for name, text in conditions.items()}
    is_fill_stuck = any(is_refilling and "fill_waits" in conditions for is_refilling, conditions in members)
    return {
        "needs_recovery": reply.get("needs_recovery", 0) or is_fill_stuck,
        "lacks_voters": False,
        "healing_can_refill": bool(reply.get("heal_after_s")) and "healing_blocked" not in texts,
        "has_only_copy": "the only copy" in texts.get("member_outdated", ""),
    }
