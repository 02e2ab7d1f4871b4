"""Finds the state of a key whose owners have registers of release 0.4.0 (V10), for its first step and for a restore."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.merging.register import Register, is_fast, votes_needed


def lasting(copies: Collection[Register], votes: Sequence[bytes], owners: int) -> Register | None:
    """The copy whose state a client may have seen; None if no operation has taken effect. `votes`: the accepted ballots of
    those of the `owners` that were asked, who are a majority."""

    def may_last(ballot: bytes) -> bool:
        if not is_fast(ballot):
            return ballot != NO_BALLOT
        return owners - sum(each != ballot for each in votes) >= votes_needed(ballot, owners)

    return max((each for each in copies if may_last(each.accepted)), key=lambda each: each[1::-1], default=None)
