"""Merges several owners' copies of a key that may be linearizable, and tells what the merge has left out (V10).

A *register* is the record of a linearizable key up to release 0.4.0, with its Paxos ballots (register.py). Its state is
*tentative* if it was accepted with a fast ballot, and so counts only if nearly all owners have it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import reduce

from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.merging import register, versions
from ringwise.core.data.merging.linearizable import (
    has_linearizable_flag,
    is_linearizable,
    is_set_aside,
    merge_registers,
)
from ringwise.core.data.merging.register import Register, is_register, ordinary_state
from ringwise.core.data.record import FORM_AT, REGISTER


def copy_merge(local: bytes, other: bytes) -> bytes:
    """Merges the record `other` of an earlier owner into the record `local` of a new owner, when a slot moves (T4).

    This differs from `versions.merge` only for registers: the greater accepted ballot wins, whatever the new owner has promised.
    """
    if local and other and (is_register(local) or is_register(other)):
        return merge_registers(local, other, versions.merge, is_copy=True)
    return versions.merge(local, other)


def meets_linearizable(merged: bytes, local: bytes, incoming: bytes) -> bool:
    """Returns whether a linearizable record took part in a merge, as `local`, as `incoming`, or as the result `merged`."""
    # hot path
    if is_linearizable(merged) or (local and local[FORM_AT] == REGISTER):
        return True
    return incoming is not merged and is_register(incoming)


def states_set_aside(merged: bytes, inputs: Iterable[bytes]) -> Iterator[bytes]:
    """Yields the ordinary states in `inputs` whose writes were left out of their merge, `merged`, because the key is
    linearizable. Writes that are only in a register's accepted state count as left out, because Paxos may never choose that
    state.
    """
    kept = ordinary_state(merged)
    for each in inputs:
        if is_register(merged) or is_register(each) or is_set_aside(each):
            state = ordinary_state(each)
            if not versions.has_seen_all(kept, state):
                yield state


def is_refused(theirs: bytes, merged: bytes) -> bool:
    """Returns whether `theirs` is a register with a greater accepted ballot than `merged`, so that the merge has refused its
    state. Only an agreed step can then make the owners equal.
    """
    return not has_linearizable_flag(merged) and register.decode(merged).accepted < register.decode(theirs).accepted


def needs_count(copies: Collection[bytes]) -> bool:
    """Returns whether one of the copies is a register, and none has the linearizable flag that replaces registers. A merge
    cannot find the key's state then. The caller has to count which state the owners have accepted.
    """
    return any(map(is_register, copies)) and not any(map(has_linearizable_flag, copies))


def recovered(merged: bytes, inputs: Iterable[bytes], owners: int) -> bytes:
    """Returns the record with which an owner replaces a lost one (S4). That is usually `merged`, the merge of the other
    owners' records `inputs`.

    The exception is a tentative state that Paxos can no longer choose, because too many of the `owners` have other writes.
    The result then has those writes instead.
    """
    fast = register.decode(merged)
    if not register.is_fast(fast.accepted):
        return merged
    refusing = [state for state in map(ordinary_state, inputs) if not versions.covers(fast.base, state)]
    if owners - len(refusing) >= register.votes_needed(owners):
        return merged
    return Register(fast.promised, NO_BALLOT, reduce(versions.merge, refusing, fast.base)).encode()
