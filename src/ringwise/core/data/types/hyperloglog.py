"""HyperLogLog: estimates in 12 KiB how many different elements were added, however many there are (V9).

Each element is hashed. 14 bits of the hash choose one of 16,384 registers. The other 50 bits end in a run of zeros; the register
keeps the greatest length of such a run, plus one. So adding is idempotent. The union of two values is the greater of each pair of
registers, which is commutative, associative and idempotent, as a merge has to be.

    element ─▶ hash ─▶ …0110100|00000000000101     register 5, run 3: registers[5] = max(registers[5], 3)

Flajolet, Fusy, Gandouet, Meunier 2007. The estimator is that of Ertl 2017. Hash, seed, registers and estimator are those of
Redis, so the counts are the same.

    value    1 | entry…, sorted      entry = register u16 | run u8               up to 1,024 registers are not 0
             2 | 12,288 bytes        six bits a register, as Redis packs them    more are

Invariants
* *Canonical*: the same registers have one encoding, so equal values have equal bytes.
* The visible value is the union of all versions that have not expired. A write covers the versions that it has seen, and contains
  their union. A version that was written at the same time stays beside it. So no element is lost.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable, Sequence
from functools import reduce
from math import floor, inf, sqrt
from struct import Struct

from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, age_key, collection_expiry, has_expired
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, deleted_below, expired_stamp

ESTIMATE = "\0p"  # for Philippe Flajolet, as in PFADD

INDEX_BITS = 14
REGISTERS = 1 << INDEX_BITS
RUN_BITS = 64 - INDEX_BITS
COUNT_MAX = 2**63 - 1  # what a reply can hold
SPARSE_MAX = 1024  # registers: 3 KiB, as in Redis. With more of them, a dictionary is slower than an array.

_words = Struct("<Q")
_MASK = (1 << 64) - 1
_FACTOR = 0xC6A4A7935BD1E995
_SHIFT = 47
_SEED = 0xADC83B19
_ALPHA = 0.721347520444481703680  # 1 / (2 ln 2), as Redis writes it

_SPARSE, _DENSE = b"\1", b"\2"
_entries = Struct(">HB")
# Base64 packs six bits into a character, at C speed.
_ALPHABET = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_TO_RUN = bytes.maketrans(_ALPHABET, bytes(range(64)))
_FROM_RUN = bytes.maketrans(bytes(range(64)), _ALPHABET)
_TOP_BITS = int.from_bytes(b"\x80" * REGISTERS, "big")
# Magic, dense encoding, three unused bytes, and a cached count that is marked as invalid.
_REDIS_HEAD = b"HYLL" + bytes(4) + bytes(7) + b"\x80"

EMPTY = _SPARSE


def murmur64a(data: bytes) -> int:
    """Returns the MurmurHash64A (Appleby) of the data, with Redis's seed."""
    size = len(data)
    number = (_SEED ^ size * _FACTOR) & _MASK
    whole = size & ~7
    for (part,) in _words.iter_unpack(data[:whole]):
        part = part * _FACTOR & _MASK
        part = (part ^ part >> _SHIFT) * _FACTOR & _MASK
        number = (number ^ part) * _FACTOR & _MASK
    if size != whole:
        number = (number ^ int.from_bytes(data[whole:], "little")) * _FACTOR & _MASK
    number = (number ^ number >> _SHIFT) * _FACTOR & _MASK
    return number ^ number >> _SHIFT


def of_elements(elements: Iterable[bytes]) -> bytes:
    """Returns an encoded HyperLogLog to which only these elements were added."""
    runs: dict[int, int] = {}
    for element in elements:
        number = murmur64a(element)
        bits = number >> INDEX_BITS | 1 << RUN_BITS  # this 1 ends every run
        run = (bits & -bits).bit_length()
        index = number & REGISTERS - 1
        if run > runs.get(index, 0):
            runs[index] = run
    return _of_runs(runs)


def union(values: Sequence[bytes]) -> bytes:
    if len(values) == 1:
        return values[0]
    runs: dict[int, int] = {}
    dense: list[bytes] = []
    for value in values:
        if value[:1] == _DENSE:
            dense.append(_registers_of(value))
            continue
        for index, run in _runs_of(value).items():
            if run > runs.get(index, 0):
                runs[index] = run
    if not dense:
        return _of_runs(runs)
    registers = bytearray(reduce(_greatest, dense))
    for index, run in runs.items():
        if run > registers[index]:
            registers[index] = run
    return _DENSE + _packed(bytes(registers))  # registers only grow, so the union with a dense value is dense


def _greatest(some: bytes, others: bytes) -> bytes:
    """Returns the element-wise maximum of two arrays of HyperLogLog registers, which have one byte for each register."""
    # All pairs are compared at once, as the bytes of two long numbers. After the subtraction, the top bit of a byte is 1
    # if the register of `some` is not less.
    a = int.from_bytes(some, "big")
    b = int.from_bytes(others, "big")
    not_less = ((a | _TOP_BITS) - b) & _TOP_BITS
    of_a = not_less - (not_less >> 7)  # 0x7f in these bytes
    return (a & of_a | b & ~of_a).to_bytes(REGISTERS, "big")


def count(value: bytes) -> int:
    """Returns an estimate of how many different elements were added to the HyperLogLog."""
    registers = _registers_of(value)
    frequencies = [registers.count(run) for run in range(RUN_BITS + 2)]
    total = REGISTERS * _tau((REGISTERS - frequencies[RUN_BITS + 1]) / REGISTERS)
    for run in range(RUN_BITS, 0, -1):
        total = (total + frequencies[run]) * 0.5
    total += REGISTERS * _sigma(frequencies[0] / REGISTERS)
    # Only made-up elements, whose hashes were chosen, can reach the maximum.
    if total * COUNT_MAX <= _ALPHA * REGISTERS * REGISTERS:
        return COUNT_MAX
    estimate = _ALPHA * REGISTERS * REGISTERS / total
    below = floor(estimate)
    return below + (estimate - below >= 0.5)


def _sigma(x: float) -> float:
    """Computes Ertl's sigma, which corrects the estimate for the share `x` of registers that are 0."""
    if x == 1.0:
        return inf
    y = 1.0
    z = x
    before = -1.0
    while z != before:
        x *= x
        before = z
        z += x * y
        y += y
    return z


def _tau(x: float) -> float:
    """Computes Ertl's tau, which corrects the estimate for the full registers. `x` is the share of all others."""
    if x in (0.0, 1.0):
        return 0.0
    y = 1.0
    z = 1 - x
    before = -1.0
    while z != before:
        x = sqrt(x)
        before = z
        y *= 0.5
        z -= (1 - x) ** 2 * y
    return z / 3


def as_redis(value: bytes) -> bytes:
    """Returns the HyperLogLog in Redis's dense encoding. `GET` shows this string, and a redis-server accepts it with `SET`."""
    return _REDIS_HEAD + _packed(_registers_of(value))


def covers(value: bytes, other: bytes) -> bool:
    """Returns whether merging the HyperLogLog `other` into `value` would change nothing."""
    if other[:1] == _DENSE:
        return union([value, other]) == value
    added = _runs_of(other).items()
    if value[:1] == _SPARSE:
        runs = _runs_of(value)
        return all(runs.get(index, 0) >= run for index, run in added)
    registers = _registers_of(value)
    return all(registers[index] >= run for index, run in added)


def from_redis(dense: bytes) -> bytes:
    """Converts a HyperLogLog from Redis's dense encoding to Ringwise's own encoding. This is the reverse of `as_redis`."""
    value = _DENSE + dense[len(_REDIS_HEAD) :]
    registers = _registers_of(value)
    if REGISTERS - registers.count(0) > SPARSE_MAX:
        return value
    return _of_runs({index: run for index, run in enumerate(registers) if run})


def is_redis_dense(text: bytes) -> bool:
    """Returns whether a string is a valid HyperLogLog in Redis's dense encoding."""
    packed = text[len(_REDIS_HEAD) :]
    is_whole = text.startswith(b"HYLL\0") and len(packed) == REGISTERS * 6 // 8
    return is_whole and max(_registers_of(_DENSE + packed)) <= RUN_BITS + 1


def as_redis_dense(text: bytes) -> bytes | None:
    """Converts either of Redis's encodings to the dense string that `GET` shows, or returns None if the text is invalid."""
    if not text.startswith(b"HYLL\1"):
        return _REDIS_HEAD + text[len(_REDIS_HEAD) :] if is_redis_dense(text) else None
    registers = bytearray()
    codes = iter(text[len(_REDIS_HEAD) :])
    for code in codes:
        if code & 0x80:  # 1vvvvvnn: n + 1 registers with the run v + 1
            registers += bytes([(code >> 2 & 31) + 1]) * ((code & 3) + 1)
        elif code & 0x40:  # 01nnnnnn nnnnnnnn: n + 1 empty registers; too many if the second byte is missing
            registers += bytes(((code & 63) << 8) + next(codes, REGISTERS) + 1)
        else:  # 00nnnnnn: n + 1 empty registers
            registers += bytes(code + 1)
        if len(registers) > REGISTERS:
            return None
    return _REDIS_HEAD + _packed(bytes(registers)) if len(registers) == REGISTERS else None


# -- encodings


def is_valid(value: bytes) -> bool:
    """Returns whether the bytes are a HyperLogLog in Ringwise's sparse or dense encoding."""
    if value[:1] == _DENSE:
        return len(value) == 1 + REGISTERS * 6 // 8
    is_sparse = value[:1] == _SPARSE and len(value) % _entries.size == 1
    return is_sparse and all(index < REGISTERS and run < 64 for index, run in _runs_of(value).items())


def _of_runs(runs: dict[int, int]) -> bytes:
    if len(runs) > SPARSE_MAX:
        return _DENSE + _packed(_spread(runs))
    return _SPARSE + b"".join([_entries.pack(index, run) for index, run in sorted(runs.items())])


def _runs_of(value: bytes) -> dict[int, int]:
    """Returns the non-zero registers of a sparse HyperLogLog, as a map from each register's index to its value."""
    return dict(_entries.iter_unpack(value[1:]))


def _spread(runs: dict[int, int]) -> bytes:
    registers = bytearray(REGISTERS)
    for index, run in runs.items():
        registers[index] = run
    return bytes(registers)


def _packed(registers: bytes) -> bytes:
    """Packs registers into six bits each, with the base64 decoder. Input and output are reversed, to get Redis's bit order."""
    return a2b_base64(registers[::-1].translate(_FROM_RUN))[::-1]


def _registers_of(value: bytes) -> bytes:
    """Unpacks a sparse or dense HyperLogLog into one byte for each register."""
    if value[:1] == _SPARSE:
        return _spread(_runs_of(value))
    return b2a_base64(value[:0:-1], newline=False).translate(_TO_RUN)[::-1]


# -- as versions of a key


def unexpired(siblings: Sequence[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns the HyperLogLog versions among the siblings that have not expired by `wall_ms`, and that no `DEL` has deleted."""
    versions = [each for each in siblings if each.content_type == ESTIMATE]
    expired_below = max(expired_stamp(siblings, wall_ms), deleted_below(siblings)) if versions else 0
    return [each for each in versions if each.stamp >= expired_below]


def as_version(siblings: Sequence[Sibling], wall_ms: int) -> Sibling | None:
    """Returns one version whose value is the string that `GET` shows, or None if the siblings have no living HyperLogLog."""
    versions = unexpired(siblings, wall_ms)
    if not versions:
        return None
    newest = max(versions, key=age_key)
    expiry_ms = collection_expiry(siblings, wall_ms)
    value = as_redis(union([each.value for each in versions]))
    return Sibling(newest.actor, newest.counter, newest.stamp, expiry_ms, 0, ESTIMATE, False, value)


def replaced_versions(siblings: Sequence[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns the siblings that a new write of a HyperLogLog replaces: all but the expiries that have not passed, the tombstone
    of the last `DEL`, and the member tombstones, which a collection under the same key still needs.
    """
    deleted = deleted_below(siblings)
    return [
        each
        for each in siblings
        if not (
            each.content_type == MEMBER_TOMBSTONE
            or (each.content_type == EXPIRY and not has_expired(each.expiry_ms, wall_ms))
        )
        and not (each.tombstone and each.stamp == deleted)
    ]
