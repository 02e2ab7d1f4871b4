"""The record of a linearizable key up to release 0.4.0 (V10): the state that its owner has accepted, with two ballots.

    checksum 8 | 08 | digest 8 | promised 18 | accepted 18 | length of the base u32 | base | state

    base, state  ordinary records       promised, accepted  ballots (core/data/ballots.py)

The checksum is that of the accepted ballot and the state. The promise is only this owner's, so two owners with the same accepted
state have the same checksum. The digest covers everything, and shows damage (S4). Both are made from the checksums of base and
state, so a large collection need not be read for them.

The first bit is 0 in a *fast* ballot, with which a proposer asks for a state at once, without a prepare. All fast ballots are
below all others, and need more votes (`votes_needed`). Until a greater ballot is accepted, the owner keeps the ordinary record
from before, the base, because a fast state need not last.
"""

from __future__ import annotations

from typing import NamedTuple

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.ballots import NO_BALLOT, stamp_of
from ringwise.core.data.record import (
    ACCEPTED_AT,
    CHECKSUM_BYTES,
    FORM_AT,
    PROMISED_AT,
    REGISTER_BASE_AT,
    Indexed,
    with_collection,
)

# Made once, because each operation takes this part of a record several times.
_FORM = slice(FORM_AT, FORM_AT + 1)


class Register(NamedTuple):
    """What an owner knows of a linearizable key."""

    promised: bytes  # the least ballot that the owner still accepts
    accepted: bytes  # the ballot of the state; NO_BALLOT if the state is from before the key became linearizable
    state: bytes
    base: bytes = b""  # only with a fast ballot

    def encode(self) -> bytes:
        """The record of the key."""
        return encode(self.promised, self.accepted, self.state, records.encoded(self.base))

    @property
    def ordinary(self) -> bytes:
        """The record from before the key became linearizable, if nothing else is known to last."""
        return self.state if self.accepted == NO_BALLOT else self.base


def encode(promised: bytes, accepted: bytes, state: bytes, base: bytes) -> bytes:
    """The record of a `Register` with these fields. HOT"""
    checksum = xxh3_64_digest(accepted + state[:CHECKSUM_BYTES])
    head = b"%b%b%b" % (promised, accepted, len(base).to_bytes(4, "big"))
    digest = xxh3_64_digest(checksum + head + base[:CHECKSUM_BYTES] + state[:CHECKSUM_BYTES])
    if isinstance(state, Indexed) and not base:
        return with_collection(b"%b\x08%b%b" % (checksum, digest, head), state)
    return b"%b\x08%b%b%b%b" % (checksum, digest, head, base, records.encoded(state))


def is_fast(ballot: bytes) -> bool:
    return NO_BALLOT < ballot < b"\x80"


def votes_needed(ballot: bytes, owners: int) -> int:
    """How many of the owners have to accept a state with this ballot before it lasts.

    Two fast states have the same base, and only one may last. So two fast quorums and a majority have an owner in common
    (L. Lamport, "Fast Paxos", 2006). With three owners, these are all.
    """
    majority = owners // 2 + 1
    return owners - (majority - 1) // 2 if is_fast(ballot) else majority


def is_register(record: bytes) -> bool:
    """Whether the key is linearizable. HOT"""
    return record[_FORM] == b"\x08"


def decode(record: bytes) -> Register:
    """The register in a record. The record of an ordinary key is a register that nobody has asked yet."""
    if not is_register(record):
        return Register(NO_BALLOT, NO_BALLOT, record)
    state = records.state_in_register(record)
    base = b"" if isinstance(record, Indexed) else record[REGISTER_BASE_AT : len(record) - len(state)]
    return Register(record[PROMISED_AT:ACCEPTED_AT], record[ACCEPTED_AT : REGISTER_BASE_AT - 4], state, base)


def has_base(record: bytes) -> bool:
    """Whether the record has a fast state, and an ordinary record from before it."""
    return is_register(record) and bool(decode(record).base)


def has_promise_after(record: bytes, stamp: int) -> bool:
    """Whether an owner has promised a ballot with a greater stamp."""
    return is_register(record) and stamp_of(decode(record).promised) > stamp


def without_state(record: bytes) -> bytes:
    """What is left when all owners drop a dead record.

    A linearizable key loses its state first, and the promise in the next round. If the owners dropped both at once, some of them
    could then acknowledge an ordinary write, which the state of another owner would replace.
    """
    register = decode(record)
    return b"" if register.accepted == NO_BALLOT else Register(register.promised, NO_BALLOT, b"").encode()


def taken_over(local: Register, other: Register) -> Register:
    """What a new owner has after it has copied the register of an earlier one.

    It takes the place of an owner that may have accepted this state. So it needs the state, even if it has promised a greater
    ballot already: nobody has counted that promise alone.
    """
    newest = max(local, other, key=lambda each: each.accepted)
    return newest._replace(promised=max(local.promised, other.promised))


def newer(local: Register, other: Register) -> Register:
    """What an owner has after a repair brought it the register of another owner, whose state was accepted later.

    An owner that has promised a greater ballot keeps its state: the proposer of that ballot goes on from what the owner told it.
    A fast state need not last, and this owner may have acknowledged an ordinary write that it was not made from. So only a step
    decides about it (`LinearizableKeys.settle`).
    """
    if other.accepted <= local.accepted or other.accepted < local.promised or is_fast(other.accepted):
        return local
    return Register(other.accepted, other.accepted, other.state, other.base)
