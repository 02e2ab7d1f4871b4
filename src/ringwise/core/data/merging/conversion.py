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
    """Returns the record that the key had before it became linearizable, or b"" if an accepted state has replaced that record
    for good.
    """
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else register.base


def without_promise(record: bytes) -> bytes:
    """Returns the ordinary state if the owner has only promised a ballot, and accepted nothing. Otherwise returns the record."""
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else record


def with_state(record: bytes, state: bytes) -> bytes:
    """Returns a register with its state replaced by `state`, and its ballots kept. For any other record, it returns `state`
    itself.

    This is the reverse of `record.state_of`.
    """
    return decode(record)._replace(state=state).encode() if needs_conversion(record) else state


def unconverted(state: bytes) -> bytes:
    """Wraps a state in a register without ballots, so that the key counts as one that still needs conversion."""
    return Register(NO_BALLOT, NO_BALLOT, state).encode()


def is_tentative(record: bytes) -> bool:
    """Returns whether the state of a register was accepted with a fast ballot, that is, without a Paxos prepare.

    Such a state lasts only if nearly all owners have it.
    """
    return is_fast(decode(record).accepted)


def hides_ordinary_state(record: bytes) -> bool:
    """Returns whether the record has an ordinary state that comes back if its tentative state fails."""
    return bool(decode(record).base)


def without_dead_state(record: bytes, stamp: int) -> bytes | None:
    """Returns what is left of a dead register after a round of tombstone collection (V8), or None if the register has to
    stay.

    The register stays if it hides an ordinary state, or has promised a ballot after `stamp`, whose proposer may still use it.
    Otherwise it loses its state first, and its promise in the next round, for which the result is b"". If the owners dropped
    both at once, some of them could acknowledge an ordinary write, which the state of another owner would replace.
    """
    register = decode(record)
    if register.base or stamp_of(register.promised) > stamp:
        return None
    return b"" if register.accepted == NO_BALLOT else Register(register.promised, NO_BALLOT, b"").encode()


def checked_parts(record: bytes) -> tuple[int, list[bytes]]:
    """Returns the greatest stamp of a register's ballots, and the ordinary records inside the register.

    Raises RecordDamaged if the register's checksum does not match.
    """
    register = decode(record)
    if register.encode() != record:
        raise RecordDamaged("its checksum does not match")
    stamp = max(stamp_of(register.promised), stamp_of(register.accepted))
    return stamp, [state for state in (register.state, register.base) if state]


# -- the log of release 0.4.0


def is_logged_change(row: bytes) -> bool:
    """Returns whether a row of the commit log is the change of a register. Only releases up to 0.4.0 have logged such rows."""
    return is_change(row)


def after_logged_change(record: bytes, row: bytes) -> bytes | None:
    """Applies the logged change of a register to the record, and returns the result.

    Returns None if the change in `row` was made from another record.
    """
    change = decode_change(row)
    state = state_of(record)
    if patches.is_patch(change.delta):
        state = patches.applied(state, change.delta) or state
    else:
        state = versions.merge(state, change.delta)
    after = Register(change.promised, change.accepted, state).encode()
    return after if digest_of(after) == change.digest else None


def is_past_change(record: bytes, row: bytes) -> bool:
    """Returns whether the logged change of a register in `row` is obsolete: the record is gone, or has accepted a ballot at
    least as great.
    """
    return not record or decode(record).accepted >= decode_change(row).accepted


# -- a merge and its inputs


def is_refused(theirs: bytes, merged: bytes) -> bool:
    """Returns whether the merged record lacks the later state that another owner has accepted in its register `theirs`.

    Then repair cannot make the owners equal, and only an agreed step can.
    """
    return not has_linearizable_flag(merged) and decode(merged).accepted < decode(theirs).accepted


def states_set_aside(merged: bytes, inputs: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the ordinary states of `inputs` that `merged` has left out because the key is linearizable (V10).

    Such a state counts as left out even if a register's accepted state has seen it, because the accepted state need not last.
    """
    kept = ordinary_state(merged)
    for each in inputs:
        if needs_conversion(merged) or needs_conversion(each) or is_set_aside(each):
            state = ordinary_state(each)
            if not versions.has_seen_all(kept, state):
                yield state


def without_failed_state(merged: bytes, inputs: Iterable[bytes], owners: int) -> bytes:
    """Returns the record that an owner should store after it has lost its own. `merged` is the merge of the other owners'
    records, `inputs`.

    A state that was accepted without a prepare would count as this owner's vote. So that state is left out if too many of the
    `owners` cannot accept it.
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
    """Returns the newest of `copies` whose accepted state a client may have seen, or None if no linearizable operation has
    taken effect.

    `votes` are the records of a majority of the `owners`, with b"" for an owner that has no record.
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
