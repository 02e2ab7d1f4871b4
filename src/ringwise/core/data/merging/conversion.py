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
    """Returns the non-linearizable state that a *register*, the Paxos record of release 0.4.0, keeps from before its key
    became linearizable.

    Returns b"" if a state that Paxos has accepted has replaced that earlier state for good. A record that is no register is
    returned unchanged.
    """
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else register.base


def without_promise(record: bytes) -> bytes:
    """Unwraps a *register*, the Paxos record of release 0.4.0, if it has accepted no ballot. The result is the state inside,
    without the promised ballot.

    Any other record is returned unchanged.
    """
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else record


def with_state(record: bytes, state: bytes) -> bytes:
    """Returns `record` with `state` in place of its state, if `record` is a *register*, the Paxos record of release 0.4.0.
    The register keeps its ballots.

    For any other record, the function returns `state` itself. It is the reverse of `state_of`.
    """
    return decode(record)._replace(state=state).encode() if needs_conversion(record) else state


def unconverted(state: bytes) -> bytes:
    """Wraps a state in a register (the Paxos record of release 0.4.0) without ballots, so that the key counts as
    linearizable, but not yet converted to today's form.
    """
    return Register(NO_BALLOT, NO_BALLOT, state).encode()


def is_tentative(record: bytes) -> bool:
    """Returns whether a register (the Paxos record of release 0.4.0) has accepted its state with a fast ballot, that is,
    without a prepare.

    Such a state is chosen only if nearly all owners have accepted it.
    """
    return is_fast(decode(record).accepted)


def hides_ordinary_state(record: bytes) -> bool:
    """Returns whether a register (the Paxos record of release 0.4.0) still keeps the record that the key had before it became
    linearizable.

    That record comes back if the register's state, which was accepted without a prepare, turns out not to be chosen.
    """
    return bool(decode(record).base)


def without_dead_state(record: bytes, stamp: int) -> bytes | None:
    """Returns what one round of tombstone collection (V8) leaves of a deleted or expired key's *register*, the Paxos record
    of release 0.4.0.

    The first round leaves only the promised ballot, and the next round leaves b"". Returns None if the register has to stay
    as it is. That is so if it still keeps the record from before the key became linearizable. It is also so if its promised
    ballot is later than the timestamp `stamp`, because the proposer may still use that ballot.
    """
    register = decode(record)
    if register.base or stamp_of(register.promised) > stamp:
        return None
    # The state and the promise go in separate rounds. Otherwise an owner that has dropped its promise could acknowledge an
    # ordinary write, which the accepted state of a slower owner would then replace.
    return b"" if register.accepted == NO_BALLOT else Register(register.promised, NO_BALLOT, b"").encode()


def checked_parts(record: bytes) -> tuple[int, list[bytes]]:
    """Takes apart a *register*, the Paxos record of release 0.4.0. Returns the greatest timestamp of its ballots, and the
    records that it wraps.

    Raises RecordDamaged if the register's checksum does not match.
    """
    register = decode(record)
    if register.encode() != record:
        raise RecordDamaged("its checksum does not match")
    stamp = max(stamp_of(register.promised), stamp_of(register.accepted))
    return stamp, [state for state in (register.state, register.base) if state]


# -- the log of release 0.4.0


def is_logged_change(row: bytes) -> bool:
    """Returns whether an entry of the commit log is a change to the Paxos record of a linearizable key. Only releases up to
    0.4.0 have logged such entries.
    """
    return is_change(row)


def after_logged_change(record: bytes, row: bytes) -> bytes | None:
    """Applies the commit log entry `row` to `record`, and returns the result. The entry is a change to a Paxos record of
    release 0.4.0.

    Returns None if the change was made from another record.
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
    """Returns whether the commit log entry `row`, a change to a Paxos record of release 0.4.0, is obsolete.

    It is obsolete if the key's present `record` is empty, or has accepted a ballot that is at least as great as the entry's.
    """
    return not record or decode(record).accepted >= decode_change(row).accepted


# -- a merge and its inputs


def is_refused(theirs: bytes, merged: bytes) -> bool:
    """Returns whether a merge has refused a later state that another owner has accepted. `theirs` is that owner's Paxos
    record of release 0.4.0, and `merged` is the result of the merge.

    After such a refusal, repair cannot make the owners equal. Only a round of Paxos can.
    """
    return not has_linearizable_flag(merged) and decode(merged).accepted < decode(theirs).accepted


def states_set_aside(merged: bytes, inputs: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the non-linearizable states in the records `inputs` that a merge has left out because the key is linearizable
    (V10). `merged` is the result of that merge.

    `merged` may be a Paxos record of release 0.4.0. A state then counts as left out even if the record's accepted state
    includes it, because Paxos may never choose that accepted state.
    """
    kept = ordinary_state(merged)
    for each in inputs:
        if needs_conversion(merged) or needs_conversion(each) or is_set_aside(each):
            state = ordinary_state(each)
            if not versions.has_seen_all(kept, state):
                yield state


def without_failed_state(merged: bytes, inputs: Iterable[bytes], owners: int) -> bytes:
    """Returns the record that an owner should store after it has lost its own record of a key. `inputs` are the other owners'
    records, and `merged` is their merge. `owners` is the number of owners.

    The result is `merged`, with one exception. `merged` may be a Paxos record of release 0.4.0 whose state was accepted
    without a prepare. By storing that state, this owner would accept it, too. So the result leaves the state out if Paxos can
    no longer choose it. That is so if too many owners have non-linearizable writes that the state lacks.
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
    """Returns the newest of `copies` whose accepted state Paxos may have chosen, or None if there is no such copy. A client
    may have seen such a state.

    The copies are Paxos records of release 0.4.0. `owners` is the number of the key's owners. `votes` are the records of a
    majority of these owners, with b"" for an owner that has no record.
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
