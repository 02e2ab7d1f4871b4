"""The gate to the registers of release 0.4.0: all that protocols ask about a key that still needs its conversion (R7).

Such a record can come from an old data directory or backup, and from there in any frame that carries records. It stays until an
agreed step converts it (core/operations/linearizable_flag.py). No node can do that alone, because the owners may have accepted
different states.

Invariants
* The functions here take and return records. So no code outside of core/data sees the ballots of a register, or its layout
  (register.py). tests/test_house.py checks that. An ordinary record counts as a register that nobody has asked yet.
* Code that only reads, merges or stores a record needs none of them: `versions` and `record.state_of` look into a register.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import reduce

from ringwise.core.data.ballots import NO_BALLOT, stamp_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_set_aside, needs_conversion
from ringwise.core.data.merging.register import (
    Register,
    decode,
    decode_change,
    digest_of,
    is_change,
    is_fast,
    votes_needed,
)
from ringwise.core.data.record import state_of
from ringwise.core.data.strings import patches
from ringwise.core.errors import RecordDamaged

# -- one record


def ordinary_state(record: bytes) -> bytes:
    """Returns the record from before the key became linearizable, or b"" if an accepted state has replaced it for good."""
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else register.base


def without_promise(record: bytes) -> bytes:
    """Returns the ordinary state if the owner has only promised a ballot, and accepted nothing. Otherwise returns the record."""
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else record


def with_state(record: bytes, state: bytes) -> bytes:
    """Returns the record with another state. This is the reverse of `record.state_of`."""
    return decode(record)._replace(state=state).encode() if needs_conversion(record) else state


def unconverted(state: bytes) -> bytes:
    """Returns a record with this state that needs conversion, and has no ballots."""
    return Register(NO_BALLOT, NO_BALLOT, state).encode()


def is_tentative(record: bytes) -> bool:
    """Returns whether the state was accepted without a prepare. It lasts only if nearly all owners have it."""
    return is_fast(decode(record).accepted)


def hides_ordinary_state(record: bytes) -> bool:
    """Returns whether the record has an ordinary state that comes back if its tentative state fails."""
    return bool(decode(record).base)


def without_dead_state(record: bytes, stamp: int) -> bytes | None:
    """Returns what is left when all owners drop a dead record that needs conversion (V8), or None if it has to stay.

    It stays if it hides an ordinary state, or has a promise after `stamp`, whose proposer may go on from it. Otherwise it loses
    its state first, and its promise in the next round. If the owners dropped both at once, some of them could acknowledge an
    ordinary write, which the state of another owner would replace.
    """
    register = decode(record)
    if register.base or stamp_of(register.promised) > stamp:
        return None
    return b"" if register.accepted == NO_BALLOT else Register(register.promised, NO_BALLOT, b"").encode()


def checked_parts(record: bytes) -> tuple[int, list[bytes]]:
    """Returns the greatest stamp of the ballots, and the ordinary records inside. Raises RecordDamaged."""
    register = decode(record)
    if register.encode() != record:
        raise RecordDamaged("its checksum does not match")
    stamp = max(stamp_of(register.promised), stamp_of(register.accepted))
    return stamp, [state for state in (register.state, register.base) if state]


# -- the log of release 0.4.0


def is_logged_change(row: bytes) -> bool:
    """Returns whether a row of the log is the change of a record that needs conversion. Today's nodes log none."""
    return is_change(row)


def after_logged_change(record: bytes, row: bytes) -> bytes | None:
    """Returns the record after such a change, or None if the change was made from another record."""
    change = decode_change(row)
    state = state_of(record)
    if patches.is_patch(change.delta):
        state = patches.applied(state, change.delta) or state
    else:
        state = versions.merge(state, change.delta)
    after = Register(change.promised, change.accepted, state).encode()
    return after if digest_of(after) == change.digest else None


def is_past_change(record: bytes, row: bytes) -> bool:
    """Returns whether the record is gone, or at least as new as the result of such a change."""
    return not record or decode(record).accepted >= decode_change(row).accepted


# -- a merge and its inputs


def is_refused(theirs: bytes, merged: bytes) -> bool:
    """Returns whether a merge has refused the later state of another owner. Then only a step can make the owners equal."""
    return not has_linearizable_flag(merged) and decode(merged).accepted < decode(theirs).accepted


def states_set_aside(merged: bytes, inputs: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the ordinary states that the merge of a linearizable key has left out (V10).

    That a register has seen a state proves nothing, because what it has accepted need not last.
    """
    kept = ordinary_state(merged)
    for each in inputs:
        if needs_conversion(merged) or needs_conversion(each) or is_set_aside(each):
            state = ordinary_state(each)
            if not versions.has_seen_all(kept, state):
                yield state


def without_failed_state(merged: bytes, inputs: Iterable[bytes], owners: int) -> bytes:
    """Returns the record for an owner that has lost its own, from the merge of the others' records.

    A tentative state would count as this owner's vote. So it is left out if too many of the `owners` cannot accept it.
    """
    fast = decode(merged)
    if not is_fast(fast.accepted):
        return merged
    refusing = [state for state in map(ordinary_state, inputs) if not versions.covers(fast.base, state)]
    if owners - len(refusing) >= votes_needed(owners):
        return merged
    return Register(fast.promised, NO_BALLOT, reduce(versions.merge, refusing, fast.base)).encode()


# -- the copies of a majority


def lasting(copies: Collection[bytes], votes: Sequence[bytes], owners: int) -> bytes | None:
    """Returns the copy whose state a client may have seen, or None if no linearizable operation has taken effect.

    `votes` are the records of a majority of the `owners`, with b"" for an owner that has none.
    """
    ballots = [decode(each).accepted for each in votes]

    def may_last(copy: bytes) -> bool:
        ballot = decode(copy).accepted
        if not is_fast(ballot):
            return ballot != NO_BALLOT
        return owners - sum(each != ballot for each in ballots) >= votes_needed(owners)

    def age(copy: bytes) -> tuple[bytes, bytes]:
        register = decode(copy)
        return register.accepted, register.promised

    return max(filter(may_last, copies), key=age, default=None)
