"""The expiry of a linearizable key is a change like any other, and comes when its time has come on all clocks (R7)."""

from __future__ import annotations

from ringwise.core.data.merging import expiries, versions
from ringwise.core.data.merging.field_times import needs_agreement
from ringwise.core.data.record import FORM_AT, ROWS
from ringwise.core.data.types.or_set import agreed_time
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.linearizable_flag import has_expired
from ringwise.core.turn_clock import TurnClock


def certain_ms(now: TurnClock, state: bytes) -> int:
    """Returns a wall time that the clocks of all nodes have reached, by which to judge whether the record `state` has
    expired.

    If a slow clock has been corrected since the expiry was set, the result is earlier by that clock's former lag. For a hash
    with expiring fields, that lag counts even if the correction came first.
    """
    if state and state[FORM_AT] == ROWS and (expiring := expiries.expiring_hash(state)) is not None:
        return max(now.slowest_ms, agreed_time(expiring.others))
    if not now.slow_clocks or expiries.has_no_expiry(state):
        return now.certain_ms
    stamps = [each.stamp for each in versions.living_versions(state) if each.expiry_ms]
    return now.wall_ms - now.lag_ms(wall_of(max(stamps, default=0)))


def is_due(state: bytes, at_ms: int) -> bool:
    """Returns whether a step has to remove something of `state` that has expired by `at_ms`. May raise PageUnreadable."""
    return not expiries.has_no_expiry(state) and (has_expired(state, at_ms) or needs_agreement(state, at_ms))
