"""What a linearizable step does to a record beside its operations (V10): it converts a register, ends what has expired, and
adds the linearizable flag. A *register* is the record of a linearizable key as releases up to 0.4.0 wrote it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import reduce

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.merging import expiries, reading, register, versions
from ringwise.core.data.merging.agreed import with_linearizable_flag
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.field_times import needs_agreement, with_agreed_time
from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_set_aside
from ringwise.core.data.record import state_of
from ringwise.core.operations.late import with_late
from ringwise.core.operations.strings import DELETE
from ringwise.core.operations.working_copy import WorkingCopy


def has_expired(state: bytes, at_ms: int) -> bool:
    head = records.head_of(state)
    return reading.visible_version(head, at_ms) is None and reading.visible_version(head, 0) is not None


def ended(state: bytes, dots: DotSource) -> bytes:
    """Returns `state` with a tombstone in place of its value, to make an expiry permanent. Its stamp is just above the value's,
    so that a delayed SET which is newer than the value still takes effect.
    """
    return dots.write(state, structs.replace(DELETE, context=versions.context_of(state)), 0)


def without_expired(state: bytes, at_ms: int, dots: DotSource) -> bytes:
    """Returns `state` without what has expired by `at_ms`, be that the key or some of its fields. The expired data then stays
    gone, even at an owner whose clock is behind.
    """
    # hot path
    if expiries.has_no_expiry(state):
        return state
    if has_expired(state, at_ms):
        return ended(state, dots)
    return with_agreed_time(state, at_ms, dots) if needs_agreement(state, at_ms) else state


def mark(working_copy: WorkingCopy) -> None:
    """Gives the record the linearizable flag. First it deletes what has expired by this node's clock, because clients may
    have seen that data vanish.
    """
    # hot path
    if not has_linearizable_flag(record := working_copy.record):
        state = (
            without_expired(record, working_copy.now_ms, working_copy.dots) if record else ended(b"", working_copy.dots)
        )
        working_copy.record = with_linearizable_flag(state)


def merge_counted(answers: Sequence[bytes], owners: int) -> bytes:
    """Merges the `answers` of a majority read, for a key that is still a register. `owners` is the number of the key's
    owners.

    It takes the newest state that Paxos may have chosen, and merges ordinary writes into it. The result is still a register.
    """
    agreed = register.lasting(answers, answers, owners)
    ordinary = sorted(filter(None, map(register.ordinary_state, answers)), key=versions.max_stamp)
    state = reduce(versions.merge, ordinary, b"") if agreed is None else reduce(with_late, ordinary, state_of(agreed))
    return register.Register(NO_BALLOT, NO_BALLOT, state).encode()


def with_majority(local: bytes, read: bytes) -> bytes:
    """Returns the record on which a linearizable step runs: the merge of this node's record `local` and the result `read` of
    a majority read. If `read` is a register, it includes `local` already, and is usually returned as it is.
    """
    if register.is_register(read) and not has_linearizable_flag(local):
        return read  # `merge_counted` has counted this node's register, too
    return versions.merge(local, read)


def merge_saved(
    copies: Collection[bytes],
    late: Iterable[bytes],
    votes: Sequence[bytes],
    owners: int,
    joined: Callable[[list[bytes]], bytes],
) -> bytes:
    """Returns the record to restore for a linearizable key: the merge of its `copies` in a backup, and of its `late` writes.

    `joined` merges ordinary records. For a register, `votes` show which copy Paxos may have chosen. They are the records of
    the saved owners that could vote, or b"" where one had none, out of `owners` owners in all.
    """
    ordinary = [*map(register.ordinary_state, copies), *late]
    if any(map(has_linearizable_flag, copies)):
        state = joined([each for each in copies if not (register.is_register(each) or is_set_aside(each))])
        unmarked = [each for each in ordinary if each and not has_linearizable_flag(each)]
        return reduce(with_late, sorted(unmarked, key=versions.max_stamp), state)
    if (agreed := register.lasting(copies, votes, owners)) is None:
        return joined(ordinary)
    state = reduce(with_late, sorted(filter(None, ordinary), key=versions.max_stamp), state_of(agreed))
    return register.decode(agreed)._replace(state=state).encode()


def with_flag(record: bytes, dots: DotSource) -> bytes:
    """Converts a register into a record with the linearizable flag, and returns any other record unchanged.

    A majority of the owners must hold this same register, or it must come from `merge_counted`.
    """
    if not register.is_register(record):
        return record
    return with_linearizable_flag(state_of(record) or ended(b"", dots))
