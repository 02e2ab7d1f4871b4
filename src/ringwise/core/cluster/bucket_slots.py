"""The slots of a bucket, and so the slot of a row key.

Most buckets share the 16,384 slots of ring.py. A bucket with an N of its own has one of the ranges behind these to itself. So all
rows of a slot have the same owners, and copying, repair and moves need not know of buckets. The bucket's number tells its range.

A *grouped* bucket (R12) is one of these that has all its keys in its first slot. One bit of its number says so.
"""

from binascii import crc_hqx

from ringwise.core.cluster.hash_tags import HASHTAG, tag_of
from ringwise.core.cluster.ring import OWN_RANGES, OWN_SLOTS, SLOTS, slot_of
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, HINTS, KEY_AT, key_of

OWN_NUMBERS = 0xC000  # the first number of a bucket with slots of its own
OWN_NUMBERS_EACH = 512  # for the buckets that have the same slots, one after another
GROUPED = OWN_RANGES * OWN_NUMBERS_EACH  # added to the number of a grouped bucket
_OWN_BUCKETS = OWN_NUMBERS >> 8  # the first byte of the row keys of these buckets, at least


def own_range(number: int) -> int | None:
    """Returns the index of the range of slots that a bucket has to itself, or None if the bucket uses the shared slots."""
    return (number - OWN_NUMBERS) % GROUPED // OWN_NUMBERS_EACH if OWN_NUMBERS <= number < HINTS.number else None


def is_grouped(number: int) -> bool:
    return OWN_NUMBERS + GROUPED <= number < HINTS.number


def group_row(row_key: bytes) -> bytes:
    """Returns the row key that stands for the whole group of a key (R12). It is the given row key with the key replaced by
    its hash tag, if any, or by b"" in a grouped bucket.
    """
    name = b"" if is_grouped(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big")) else tag_of(key_of(row_key))
    return row_key[:BUCKET_BYTES] + len(name).to_bytes(2, "big") + name


def slots_of_bucket(number: int) -> range:
    own = own_range(number)
    if own is None:
        return range(SLOTS)
    first = SLOTS + own * OWN_SLOTS
    return range(first, first + (1 if is_grouped(number) else OWN_SLOTS))


def slot_in(number: int, key: bytes) -> int:
    """Returns the slot of a key in the bucket with this number."""
    slots = slots_of_bucket(number)
    return slots.start + slot_of(key) % len(slots)


def slot_of_row(row_key: bytes) -> int:
    if row_key[0] >= _OWN_BUCKETS:
        return slot_in(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big"), key_of(row_key))
    return slot_of(key_of(row_key))


def slots_of_rows(row_keys: list[bytes]) -> list[int]:
    """Returns the slot of each row key. All must belong to one bucket, and none may be the row key of a hint."""
    # hot path
    if row_keys[0][0] >= _OWN_BUCKETS:
        return list(map(slot_of_row, row_keys))
    return [slot_of(key) if HASHTAG in (key := row_key[KEY_AT:]) else crc_hqx(key, 0) & 16383 for row_key in row_keys]
