"""Row keys and storage keys: the names of a key in memory, on the wire and on the disk (S1).

    row key      bucket number u16 | bucket incarnation u32 | key length u16 | key | row
    storage key  slot u16 | bucket 6 | hash48(key) 6 | key length u16 | key | row
    of a page    slot u16 | bucket 6 | 8 zero bytes | generation 16 | number u48

Numbers are big endian, so storage keys sort by slot, then bucket, then hash. A slot is one range, and so is a leaf of a hash
tree, which is a range of hash48. Memtable, log and frames use row keys, and have the slot beside them.

A *position* is the slot and the first 39 bits of hash48, as one number. Two keys of one slot have the same position once in 2^39
pairs. The cursor of a scan (R9) is the distance from the first position of the bucket. It is below 2^53, because JavaScript and
JSON keep no larger integer.

`row` is empty, except in some hints. The pages of large collections (S10) come before all keys of their bucket in their slot, so
a walk jumps over them. No key is taken for a page, because the hash of the empty key is not 0.
"""

from collections.abc import Sequence
from struct import Struct, pack, unpack

import msgspec
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.errors import KeyTooLong, RecordDamaged

BUCKET_BYTES = 6
BUCKET_NUMBER_BYTES = 2  # The bucket's number comes first, and its incarnation follows.
HASH_BYTES = 6
POSITION_BITS = 39  # the lower bits of a position, which are from the hash; the slot is above them
_CUT_BITS = 8 * HASH_BYTES - POSITION_BITS  # the bits of hash48 that a position does not have
USUAL_KEY_BYTES = 256  # pages and queues are counted in such keys, and have room for fewer long ones
KEY_BYTES_LIMIT = 0xFFFF  # of the length field; the configured limit is far below

# The upper two bits of an incarnation name the bucket's engine (S6). So a row finds its engine without a topology document.
LSM, BTREE, MEMORY = ENGINES = "lsm", "btree", "memory"
ENGINE_SHIFT = 30
FLUSHES_MASK = (1 << ENGINE_SHIFT) - 1

KEY_AT = BUCKET_BYTES + 2  # where the key begins in a row key
_SIZES = [size.to_bytes(2, "big") for size in range(USUAL_KEY_BYTES + 1)]  # encoded lengths of usual keys
_HASH_AT = 2 + BUCKET_BYTES
_REST_AT = _HASH_AT + HASH_BYTES
_NAME_AT = _REST_AT + 2
_REST = slice(_REST_AT, None)
_NAME = slice(_NAME_AT, None)
_HEAD = slice(_NAME_AT)
_BUCKET = slice(2, _HASH_AT)
_PAGE = bytes(HASH_BYTES + 2)
_pack_head = Struct(f">H{BUCKET_BYTES}s{HASH_BYTES}s").pack  # it cuts longer bytes


class BucketIncarnation(msgspec.Struct, frozen=True):
    """A bucket's number and its incarnation, which each `FLUSHDB` increases. Records of an earlier one no longer count."""

    number: int
    incarnation: int
    prefix: bytes = b""

    def __post_init__(self) -> None:
        prefix = self.number.to_bytes(2, "big") + self.incarnation.to_bytes(4, "big")
        msgspec.structs.force_setattr(self, "prefix", prefix)

    def row_key(self, key: bytes, row: bytes = b"") -> bytes:
        size = len(key)
        if size < len(_SIZES):
            return self.prefix + _SIZES[size] + key + row
        if size > KEY_BYTES_LIMIT:
            raise KeyTooLong(size, KEY_BYTES_LIMIT)
        return self.prefix + size.to_bytes(2, "big") + key + row


HINTS = BucketIncarnation(0xFFFF, 0)  # behind all buckets of users, and never flushed (R4)


def first_incarnation(engine: str) -> int:
    """Returns the incarnation of a new bucket, whose upper two bits name its storage engine."""
    return ENGINES.index(engine) << ENGINE_SHIFT | 1


def is_btree_row(row_key: bytes) -> bool:
    """Returns whether a row key, or a bucket's prefix, belongs to a bucket with the engine `btree`."""
    return row_key[BUCKET_NUMBER_BYTES] >> 6 == 1


def is_memory_row(row_key: bytes) -> bool:
    """Returns whether a row key, or a bucket's prefix, belongs to a bucket with the engine `memory`."""
    return row_key[BUCKET_NUMBER_BYTES] >> 6 == 2


def may_have_pages(row_key: bytes) -> bool:
    """Returns whether a collection under this key may be stored as pages (S10). Hints and `memory` buckets have none."""
    return not (is_memory_row(row_key) or row_key.startswith(HINTS.prefix))


WHOLE_SLOT = b"\xff"  # as the `row` of a hint: it stands for all keys of a `memory` bucket in the slot of its key (S7)


def is_whole_slot(row_key: bytes) -> bool:
    """Returns whether the hint with this row key stands for all keys of a bucket in one slot, rather than for one key."""
    return len(row_key) > KEY_AT + len(key_of(row_key))


def key_of(row_key: bytes) -> bytes:
    """Returns the key as a client knows it."""
    return row_key[KEY_AT : KEY_AT + int.from_bytes(row_key[BUCKET_BYTES:KEY_AT], "big")]


def extra_room_of(row_key: bytes) -> int:
    """Returns how many additional keys a long key counts as, in a queue that is limited by its number of keys. The result is
    0 up to USUAL_KEY_BYTES, and 1 more for each further such length.
    """
    return max(0, len(row_key) - KEY_AT - 1) // USUAL_KEY_BYTES


def hash48(key: bytes) -> bytes:
    return xxh3_64_digest(key)[:HASH_BYTES]


def position_of(slot: int, key: bytes) -> int:
    return slot << POSITION_BITS | xxh3_64_intdigest(key) >> 64 - POSITION_BITS


def position_in(stored: bytes) -> int:
    """Returns the position of a storage key."""
    return int.from_bytes(stored[:2] + stored[_HASH_AT:_REST_AT]) >> _CUT_BITS


def rows_in(stored: list[bytes]) -> list[tuple[int, bytes]]:
    """Returns the position and the row key of each storage key. Raises RecordDamaged if one is damaged."""
    # hot path: most keys are intact, and have no `row`. So it checks their hashes and lengths in columns.
    names = keys_in(stored)
    heads = b"".join([key[_HEAD] for key in stored])
    hashes = b"".join(map(xxh3_64_digest, names))
    lengths = pack(f">{len(names)}I", *map(len, names))
    columns = [heads[at::_NAME_AT] for at in range(_NAME_AT)]
    if columns[_HASH_AT:] != [*(hashes[at::8] for at in range(HASH_BYTES)), lengths[2::4], lengths[3::4]]:
        return [(position_in(key), split_storage_key(key)[1]) for key in stored]
    fronts = bytearray(len(hashes))
    for at, column in enumerate(columns[:2] + columns[_HASH_AT:_REST_AT]):
        fronts[at::8] = column
    numbers = unpack(f">{len(names)}Q", fronts)
    return [(number >> _CUT_BITS, key[_BUCKET] + key[_REST]) for number, key in zip(numbers, stored, strict=True)]


def row_keys_in(stored: Sequence[bytes]) -> list[bytes]:
    """Returns the row key of each storage key. Unlike `split_storage_key`, it does not check for damage."""
    return [key[_BUCKET] + key[_REST] for key in stored]


def keys_in(stored: list[bytes]) -> list[bytes]:
    """Returns the client's key in each storage key. The storage keys must have an empty `row`."""
    return [key[_NAME] for key in stored]


def slots_of_range(start: int, end: int) -> tuple[int, int]:
    """Returns the slots that a scan between two positions touches, as (first slot, last slot + 1)."""
    return start >> POSITION_BITS, (end - 1 >> POSITION_BITS) + 1


def first_storage_key(bucket: bytes, position: int) -> bytes:
    """Returns the smallest storage key that the bucket with this prefix can have at `position`."""
    hashed = (position & (1 << POSITION_BITS) - 1) << _CUT_BITS
    return (position >> POSITION_BITS).to_bytes(2, "big") + bucket + hashed.to_bytes(HASH_BYTES, "big")


def storage_key(slot: int, row_key: bytes) -> bytes:
    # hot path: `key_of` and `hash48` are written out.
    hashed = xxh3_64_digest(row_key[KEY_AT : KEY_AT + (row_key[BUCKET_BYTES] << 8 | row_key[BUCKET_BYTES + 1])])
    return _pack_head(slot, row_key, hashed) + row_key[BUCKET_BYTES:]


def pages_of(stored: bytes) -> bytes:
    """Returns the prefix of all pages in the slot and bucket of the storage key `stored`."""
    return stored[:_HASH_AT] + _PAGE


def is_page(stored: bytes) -> bool:
    return stored.startswith(_PAGE, _HASH_AT)


def behind_pages(stored: bytes) -> bytes:
    """Returns the smallest storage key behind all pages in the slot and bucket of `stored`."""
    return pages_of(stored)[:-1] + b"\1"


def split_storage_key(stored: bytes) -> tuple[int, bytes]:
    """Returns the slot and the row key. Raises RecordDamaged if the key is cut short, or does not match its hash (S4)."""
    row_key = stored[2:_HASH_AT] + stored[_REST_AT:]
    if len(row_key) < KEY_AT or len(row_key) < (
        end := KEY_AT + (row_key[BUCKET_BYTES] << 8 | row_key[BUCKET_BYTES + 1])
    ):
        raise RecordDamaged("a storage key is cut short")
    if xxh3_64_digest(row_key[KEY_AT:end])[:HASH_BYTES] != stored[_HASH_AT:_REST_AT]:
        raise RecordDamaged("a storage key does not match its hash")
    return stored[0] << 8 | stored[1], row_key
