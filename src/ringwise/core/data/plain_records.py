"""Examines many plain records (record.py) at once, so that no Python runs for each of them."""

from collections.abc import Callable, Sequence
from operator import itemgetter

from xxhash import xxh3_64_digest

from ringwise.core.data.record import CHECKSUM, COUNT_AT, DOT_AT, FORM_AT, GENERAL, PLAIN, STAMP_AT

_Part = Callable[[bytes], bytes]
_checksum: _Part = itemgetter(CHECKSUM)
_body: _Part = itemgetter(slice(FORM_AT, None))
_form: _Part = itemgetter(slice(FORM_AT, COUNT_AT))
_stamp: _Part = itemgetter(slice(STAMP_AT, DOT_AT))
_ONLY_PLAIN = frozenset([bytes([PLAIN])])
_PLAIN_OR_GENERAL = frozenset([bytes([PLAIN]), bytes([GENERAL])])


def are_plain(records: Sequence[bytes]) -> bool:
    return _ONLY_PLAIN.issuperset(map(_form, records))


def are_simple(records: Sequence[bytes]) -> bool:
    """Returns whether all records have the form `PLAIN` or `GENERAL`."""
    return _PLAIN_OR_GENERAL.issuperset(map(_form, records))


def have_own_checksums(plain: Sequence[bytes]) -> bool:
    """Returns whether all checksums match. The records must have the form `PLAIN` or `GENERAL`."""
    return list(map(xxh3_64_digest, map(_body, plain))) == list(map(_checksum, plain))


def greatest_stamp(plain: Sequence[bytes]) -> int:
    return int.from_bytes(max(map(_stamp, plain), default=b""))
