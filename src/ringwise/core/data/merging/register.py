"""The register: the record of a linearizable key up to release 0.4.0 (R7), with an accepted state and two ballots.

    register  checksum 8 | 08 | digest 8 | promised 18 | accepted 18 | length of the base u32 | base | state
    change    checksum 8 | 09 | digest 8 | promised 18 | accepted 18 | delta

Base and state are ordinary records. A change stands only in the logs of those releases, for a large state. It has the checksum
and the digest of its result. Its delta is one of deltas.py or patches.py, or empty if only the ballots have changed.

The checksum is that of the accepted ballot and the state. The promise is only this owner's, so two owners with the same accepted
state have the same checksum. The digest covers everything, and shows damage (S4). Both are made from the checksums of base and
state, so a large collection need not be read for them.

The first bit is 0 in a *fast* ballot, with which a proposer asks for a state at once, without a prepare. All fast ballots are
below all others, and need more votes (`votes_needed`). Until a greater ballot is accepted, the owner keeps the ordinary record
from before, the base, because a fast state need not last.

A register can come from an old data directory or backup, and from there in any frame. It stays until an agreed step converts it
(core/operations/linearizable_flag.py). No node can do that alone, because the owners may have accepted different states. Only
that step and core/data/ know of registers. Other code asks the general questions of linearizable.py and copies.py.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.ballots import BALLOT_BYTES, NO_BALLOT, stamp_of
from ringwise.core.data.record import (
    CHECKSUM,
    COUNT_AT,
    FORM_AT,
    REGISTER,
    REGISTER_BALLOTS_AT,
    REGISTER_BASE_AT,
    REGISTER_CHANGE,
    Indexed,
)

_DIGEST = slice(COUNT_AT, REGISTER_BALLOTS_AT)
_PROMISED = slice(_DIGEST.stop, _DIGEST.stop + BALLOT_BYTES)
_ACCEPTED = slice(_PROMISED.stop, _PROMISED.stop + BALLOT_BYTES)
_FORM = slice(FORM_AT, COUNT_AT)
_REGISTER = bytes([REGISTER])
_CHANGE = bytes([REGISTER_CHANGE])


class Register(NamedTuple):
    """A decoded register."""

    promised: bytes  # the least ballot that the owner still accepts
    accepted: bytes  # the ballot of the state; NO_BALLOT if the state is from before the key became linearizable
    state: bytes
    base: bytes = b""  # only with a fast ballot

    def encode(self) -> bytes:
        state = self.state
        base = records.encoded(self.base)
        checksum = xxh3_64_digest(self.accepted + state[CHECKSUM])
        ballots = self.promised + self.accepted + len(base).to_bytes(4, "big")
        digest = xxh3_64_digest(checksum + ballots + base[CHECKSUM] + state[CHECKSUM])
        head = b"%b%c%b%b" % (checksum, REGISTER, digest, ballots)
        if isinstance(state, Indexed) and not base:
            return records.with_collection(head, state)
        return head + base + records.encoded(state)


class Change(NamedTuple):
    """A decoded change from the commit log."""

    promised: bytes
    accepted: bytes
    delta: bytes
    digest: bytes  # of the result


def is_register(record: bytes) -> bool:
    return record[_FORM] == _REGISTER


def decode(record: bytes) -> Register:
    """Decodes a register. Any other record becomes the state of a register without ballots."""
    if not is_register(record):
        return Register(NO_BALLOT, NO_BALLOT, record)
    state = records.state_of(record)
    base = b"" if isinstance(record, Indexed) else record[REGISTER_BASE_AT : len(record) - len(state)]
    return Register(record[_PROMISED], record[_ACCEPTED], state, base)


def is_change(logged: bytes) -> bool:
    return logged[_FORM] == _CHANGE


def decode_change(logged: bytes) -> Change:
    return Change(logged[_PROMISED], logged[_ACCEPTED], logged[_ACCEPTED.stop :], logged[_DIGEST])


def digest_of(record: bytes) -> bytes:
    return record[_DIGEST]


def is_fast(ballot: bytes) -> bool:
    return NO_BALLOT < ballot < b"\x80"


def votes_needed(owners: int) -> int:
    """Returns how many owners have to accept a state with a fast ballot before it is chosen. Of three, all have to.

    Any two such quorums and any majority must have an owner in common (L. Lamport, "Fast Paxos", 2006).
    """
    majority = owners // 2 + 1
    return owners - (majority - 1) // 2


def ordinary_state(record: bytes) -> bytes:
    """Returns the state from before the key became linearizable, or b"" if an accepted state has replaced it for good. A record
    that is no register is returned unchanged.
    """
    register = decode(record)
    return register.state if register.accepted == NO_BALLOT else register.base


def without_dead_state(record: bytes, stamp: int) -> bytes | None:
    """Returns what one round of tombstone collection (V8) leaves of a register. The first round leaves only the promise, and
    the second b"".

    Returns None if the register has to stay: it has a base, or has promised a ballot after `stamp`, which may still be in
    use.
    """
    register = decode(record)
    if register.base or stamp_of(register.promised) > stamp:
        return None
    # The state and the promise go in separate rounds. Otherwise an owner that has dropped its promise could acknowledge an
    # ordinary write, which the accepted state of a slower owner would then replace.
    return b"" if register.accepted == NO_BALLOT else Register(register.promised, NO_BALLOT, b"").encode()


def lasting(copies: Collection[bytes], votes: Sequence[bytes], owners: int) -> bytes | None:
    """Returns the newest of `copies` whose state Paxos may have chosen, so that a client may have seen it, or None.

    `votes` are the records of a majority of the key's `owners`, with b"" for an owner that has no record.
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


def merge(local: bytes, other: bytes, merge_ordinary: Callable[[bytes, bytes], bytes], is_copy: bool) -> bytes:
    """Merges two records of which at least one is a register, and neither has the linearizable flag.

    If neither has accepted a ballot, `merge_ordinary` merges their states. `is_copy` means that `local` belongs to a new owner,
    which copies `other` from an earlier one.
    """
    mine = decode(local)
    theirs = decode(other)
    if mine.accepted == theirs.accepted == NO_BALLOT:
        merged = Register(max(mine.promised, theirs.promised), NO_BALLOT, merge_ordinary(mine.state, theirs.state))
    else:
        merged = _taken_over(mine, theirs) if is_copy else _newer(mine, theirs)
    return local if merged == mine else merged.encode()


def _taken_over(local: Register, other: Register) -> Register:
    """Merges a previous owner's register `other` into a new owner's, and returns the state with the greater accepted ballot,
    and the greater promise.

    The new owner takes that state even against its own promise, because it replaces an owner that may have accepted the
    state. That is safe, because no proposer has relied on the new owner's promise alone.
    """
    newest = max(local, other, key=lambda each: each.accepted)
    return newest._replace(promised=max(local.promised, other.promised))


def _newer(local: Register, other: Register) -> Register:
    """Returns what an owner keeps when a repair brings it a peer's register: the state with the greater accepted ballot.

    But it keeps its own state if it has promised a ballot above the peer's, because that proposer relies on its answer. It also
    does so if the peer's ballot is fast: Paxos may never choose that state, and the owner may have acknowledged a write that it
    lacks.
    """
    if other.accepted <= local.accepted or other.accepted < local.promised or is_fast(other.accepted):
        return local
    return Register(other.accepted, other.accepted, other.state, other.base)
