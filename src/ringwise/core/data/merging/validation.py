"""Checks a record that does not come from a member: one that a client restores from a backup (S8).

Nodes trust a record whose checksum is right. But a client can compute checksums, too.
"""

import struct
from collections.abc import Iterable
from math import isnan

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.ballots import stamp_of
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.merging import register, versions
from ringwise.core.data.record import (
    CHECKSUM,
    COUNT_AT,
    COUNTER_AT,
    DELTA,
    DOT_AT,
    FORM_AT,
    GENERAL,
    OTHERS_AT,
    PAGED,
    PLAIN,
    ROWS,
    STAMP_AT,
    Sibling,
)
from ringwise.core.data.types import counter, hyperloglog, or_list, or_map, or_set, stream_rows
from ringwise.core.errors import NotANumber, RecordDamaged

_STATES = {bytes([form]) for form in (PLAIN, GENERAL, ROWS, PAGED)}
_STATES_AND_DELTA = {*_STATES, bytes([DELTA])}
_WITH_ANY_VALUE = {counter.EXPIRY, or_set.MEMBER}
_CUT_BYTES = 8
_FORM_AND_COUNT = slice(FORM_AT, STAMP_AT)
_OF_ONE_ACTOR = bytes([PLAIN, 1])
_COUNTER = slice(COUNTER_AT, OTHERS_AT)
_NO_COUNTER = bytes(OTHERS_AT - COUNTER_AT)


def check_record(record: bytes) -> int:
    """Returns the greatest stamp of the record's versions and ballots. Raises RecordDamaged if no node would store it."""
    if record[_FORM_AND_COUNT] == _OF_ONE_ACTOR and len(record) >= OTHERS_AT and record[_COUNTER] != _NO_COUNTER:
        # Most records are plain with one actor. In their other fields, any bytes are valid (bench/restore.py).
        if xxh3_64_digest(record[FORM_AT:]) != record[CHECKSUM]:
            raise RecordDamaged("its checksum does not match")
        return int.from_bytes(record[STAMP_AT:DOT_AT])
    if not register.is_register(record):
        _check_state(record, _STATES_AND_DELTA)
        return versions.max_stamp(record)
    content = register.decode(record)
    if content.encode() != record:
        raise RecordDamaged("its checksum does not match")
    states = [state for state in (content.state, content.base) if state]
    for state in states:
        _check_state(state, _STATES)
    return max(stamp_of(content.promised), stamp_of(content.accepted), *map(versions.max_stamp, states))


def check_head(record: bytes) -> int:
    """Checks the decoded head of a large collection, and returns its greatest stamp. Raises RecordDamaged as `check_record`
    does.

    The members are checked separately, with their pages.
    """
    collection = collection_in(record)
    assert collection is not None
    without_members = records.encode(collection.without_rows())
    if register.is_register(record):
        without_members = register.decode(record)._replace(state=without_members).encode()
    return max(check_record(without_members), versions.max_stamp(collection))


def is_state(record: bytes) -> bool:
    """Returns whether the record is the whole state of a key, and not a change, an excerpt, a stub or a register."""
    return record[FORM_AT:COUNT_AT] in _STATES


def is_state_or_delta(record: bytes) -> bool:
    return record[FORM_AT:COUNT_AT] in _STATES_AND_DELTA


def _check_state(record: bytes, forms: set[bytes]) -> None:
    if record[FORM_AT:COUNT_AT] not in forms:
        raise RecordDamaged("it has no form that nodes store")
    check_versions(records.decode(record).siblings)


def check_versions(siblings: Iterable[Sibling]) -> None:
    """Checks that the value of each version fits its content type. Raises RecordDamaged if no node would write such a version."""
    try:
        is_valid = all(map(_is_valid, siblings))
    except (NotANumber, struct.error) as error:
        raise RecordDamaged("a version lacks its number") from error
    if not is_valid:
        raise RecordDamaged("the value of a version does not fit its type")


def _is_valid(version: Sibling) -> bool:
    """Returns whether the value fits the version's content type. Raises NotANumber or struct.error if it lacks a number."""
    role = version.content_type
    value = version.value
    if counter.is_value(version) or role in _WITH_ANY_VALUE:
        return True
    if role == or_set.MEMBER_TOMBSTONE:
        return len(value) <= _CUT_BYTES or len(value) in (2 * _CUT_BYTES, 3 * _CUT_BYTES)
    if role == hyperloglog.ESTIMATE:
        return hyperloglog.is_valid(value)
    if role == counter.CONTRIBUTION:
        counter.number_of(counter.amount_in(value))
        return True
    name, rest = or_map.unpack_field(value)
    if or_map.pack_field(name, rest) != value:
        return False
    if role == or_map.LIST.entry:
        return or_list.is_sort_key(name, version.flags) and rest.startswith(b"\0")
    if role == or_map.STREAM.entry:
        return not version.flags and stream_rows.is_valid(value)
    if role == or_map.FIELD_EXPIRY:
        expiry_ms = or_map.time_in(version)
        return expiry_ms <= or_map.FIELD_EXPIRY_MS_MAX and value == or_map.expiry_value(name, expiry_ms)
    if role == or_map.HASH.contribution:
        counter.number_of(counter.amount_in(rest))
        return True
    if role in (or_map.SORTED.entry, or_map.SORTED.contribution):
        return not isnan(or_map.score_from(rest[1:] if role == or_map.SORTED.entry else counter.amount_in(rest)))
    return role in (or_map.HASH.entry, or_map.HASH.removal, or_map.SORTED.removal)
