"""The expiry of a linearizable key is a change like any other, and comes when its time has come on all clocks (R7)."""

from __future__ import annotations

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.field_times import needs_agreement
from ringwise.core.data.record import FORM_AT, ROWS
from ringwise.core.data.types.or_set import agreed_time
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.operations.linearizable_flag import has_expired
from ringwise.core.turn_clock import TurnClock


def certain_ms(now: TurnClock, state: bytes) -> int:
    """Returns the wall time by which to judge the expiry of a linearizable state: a time that the members' clocks have all
    reached.

    A member's clock may have been slow, and have been corrected since. `now.slowest_ms` always subtracts that former lag.
    This function subtracts it only if the expiry was set before the correction, or if fields of a hash expire.
    """
    if state and state[FORM_AT] == ROWS and (expiring := versions.expiring_hash(state)) is not None:
        return max(now.slowest_ms, agreed_time(expiring.others))
    if not now.slow_clocks or versions.has_no_expiry(state):
        return now.certain_ms
    stamps = [each.stamp for each in versions.living_versions(state) if each.expiry_ms]
    return now.wall_ms - now.lag_ms(wall_of(max(stamps, default=0)))


def is_due(state: bytes, at_ms: int) -> bool:
    """Returns whether the state's value, or one of its fields, has expired by `at_ms` without a step having recorded that. It
    may raise PageUnreadable.
    """
    return not versions.has_no_expiry(state) and (has_expired(state, at_ms) or needs_agreement(state, at_ms))
