"""The record: the complete state of one key as bytes. Nodes store, log, send and compare these bytes as they are.

    record   checksum 8 | body                  checksum = xxh3_64_digest(body); b"" means "no record"

    plain    01 | n u8 | stamp u64 | dot | (n-1) x entry, sorted by actor | value
    general  02 | msgpack [vector, cloud, siblings, world, partial]
    rows     03 | xxh3_64_digest(checksum + msgpack) | msgpack as in general, and a list of missing changes if there are any

    dot and entry   actor 16 | counter u32      actor = node 6 | incarnation 4 | key epoch 6  (V2)

Each version of a key, a `Sibling`, has a *stamp* from the hybrid clock, and a *dot*, which names its write: the *actor* under
which a node has written it, and that actor's counter.

* **Plain** is what an ordinary `SET` leaves: one live value without expiry, type, flags, cloud or world, whose dot is the last
  one of its actor, and a vector of 1 to 255 actors. The dot is also the vector's entry of this actor, so it is written once.
  The hot functions of merging/ work on slices of these bytes.
* **Rows** is a record with members of a set or fields of a hash. Its checksum is the XOR of the hash of its head (vector, cloud,
  world, partial) and the hashes of all siblings. So a change of one member does not have to hash the others (V4).
* **Paged** is a long string that was changed in parts (large_string.py).
* **General** is anything else.

Invariants
* *Canonical*: a state has exactly one encoding. So replicas compare states by their checksums.
* The context, which is vector and cloud, covers the dot of every sibling. The vector stands for the dots 1 to counter of each
  actor; the cloud has the dots beyond a gap (V3).
* `decode` accepts only bytes that `encode` would write. `unpack` checks nothing: it is for bytes that `decode` or `is_intact` has
  accepted before.
"""

import collections
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from operator import attrgetter
from struct import Struct
from struct import error as struct_error
from typing import Annotated, Any

import msgspec
from msgspec import Meta, structs
from xxhash import xxh3_64, xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.data.ballots import BALLOT_BYTES
from ringwise.core.data.strings.pages import hash_of
from ringwise.core.errors import RecordDamaged
from ringwise.core.slices import paced
from ringwise.wire.frame import MALFORMED

CHECKSUM_BYTES = 8
AFTER_FORM = slice(CHECKSUM_BYTES + 1, None)
CHECKSUM = slice(CHECKSUM_BYTES)  # for hot code: `[:8]` makes a new slice each time
UNKNOWN = bytes(CHECKSUM_BYTES)  # in the place of a checksum: the receiver has to merge
ACTOR_BYTES = 16
ENTRY_BYTES = 20
COUNTER_MAX = 0xFFFF_FFFF
PLAIN_ACTORS_MAX = 255
WITH_MISSING = b"\x96"  # the first byte of an array of six in msgpack: a rows record that lists missing changes
# Workers encode and decode large states in pieces of so many versions, each in a fraction of a millisecond: Python's threads
# switch only between two calls, so one long call would stop the event loop.
PIECE = 500
REMEMBERED_BYTES_MAX = 16 * 1024  # A larger record is not cached.
ROW_TYPES = "\0s", "\0h", "\0z", "\0l", "\0x"  # the content types of members and fields begin with these

PLAIN = 1
GENERAL = 2
ROWS = 3
DELTA = 4  # changes of a collection, in frames and in the log (core/data/collections/deltas.py)
STUB = 5  # in frames, in the place of a large state, which the receiver fetches in pages (core/transfer/catch_up.py)
EXCERPT = 6  # in frames: some members of a state (core/data/collections/collection_excerpts.py)
SUPPLEMENT = 7  # in pages and in the log: what a reader lacks (core/data/collections/collection_supplement.py)
REGISTER = 8  # the record of a linearizable key up to release 0.4.0 (core/data/merging/register.py)
REGISTER_CHANGE = 9  # in the log: a register, with a delta in the place of its large state
PAGED = 10  # a long string that was changed in parts (core/data/strings/large_string.py)
PATCH = 11  # in frames and in the log: edits of a paged string (core/data/strings/patches.py)
HEAD = 12  # mostly in an engine: a large collection without its stored pages (core/data/collections/head.py)
RANGES = 13  # only in frames: where two states differ (core/data/collections/reconciliation.py)

# Offsets in a plain record, its checksum included. The vector ends, and the value starts, at DOT_AT + n * ENTRY_BYTES.
FORM_AT = 8
COUNT_AT = 9
STAMP_AT = 10
DOT_AT = 18
COUNTER_AT = 34
OTHERS_AT = 38
ROWS_BODY_AT = FORM_AT + 1 + CHECKSUM_BYTES
PAGED_HEAD_AT = FORM_AT + 1 + 4  # The four bytes before the head are its length.

# Offsets in a register.
REGISTER_BALLOTS_AT = ROWS_BODY_AT
REGISTER_BASE_AT = REGISTER_BALLOTS_AT + 2 * BALLOT_BYTES + 4  # The four bytes before the base are its length.
_BASE_LENGTH = slice(REGISTER_BASE_AT - 4, REGISTER_BASE_AT)

# What the code that reads a record raises if the checksum is right, and the content is not.
UNDECODABLE = (*MALFORMED, RecordDamaged, IndexError, struct_error)

entries = Struct(">16sI")
_unpack_checksum = Struct(">Q").unpack_from
_unpack_dot = Struct(">BQ16sI").unpack_from  # of a plain record, behind the size of the vector and the stamp

Actor = Annotated[bytes, Meta(min_length=ACTOR_BYTES, max_length=ACTOR_BYTES)]
Counter = Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
Natural = Annotated[int, Meta(ge=0)]
Dot = tuple[Actor, Counter]


LONG_BYTES = 256 * 1024  # a value of this size is copied as seldom as possible
STAND_IN = b"<a long value>"  # takes the place of a long value while its record is made


class Sibling(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One version of a key. A delete makes a version, too: a tombstone."""

    actor: Actor
    counter: Counter
    stamp: Natural
    expiry_ms: Natural  # absolute wall milliseconds, 0 = never (V7)
    flags: Natural
    content_type: str
    tombstone: bool
    value: bytes

    @property
    def dot(self) -> Dot:
        return self.actor, self.counter


class Record(msgspec.Struct, array_like=True, frozen=True):
    """The state of a key: the versions that no write has replaced, and the dots of all writes that it has seen."""

    vector: list[Dot]  # the last counter of each actor, sorted
    cloud: list[Dot]  # dots beyond gaps, sorted (V3); empty for plain values
    siblings: list[Sibling]  # sorted by `order`
    world: Annotated[int, Meta(ge=0, le=1)] = 0  # not used: linearizable keys have a form of their own (V10)
    partial: Annotated[int, Meta(ge=0, le=1)] = 0  # 1 if it is only a part of the key's state (V3)


class _Living(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A `Record` in which only the siblings are decoded."""

    vector: msgspec.Raw
    cloud: msgspec.Raw
    siblings: list[Sibling]


class Delta(msgspec.Struct, array_like=True, frozen=True):
    """The versions that some changes to a collection have added, and those that they have removed. All lists are sorted."""

    names: list[bytes]  # the members or fields of the covered versions
    covered: list[Dot]  # versions that were replaced or removed, but for those of `overwritten`
    siblings: list[Sibling]  # new versions
    overwritten: list[Dot] = []  # changes that the delta carries completely, and that have left no version
    repeated: list[Dot] = []  # siblings that are sent again, without the versions that they covered

    def changes(self) -> list[Dot]:
        """Returns the dots of the writes that this delta carries completely. Versions that it only sends again (`repeated`)
        are left out.
        """
        alive = [(each.actor, each.counter) for each in self.siblings]
        return [*self.overwritten, *([dot for dot in alive if dot not in self.repeated] if self.repeated else alive)]

    def dots(self) -> list[Dot]:
        """Returns all dots that the delta mentions, in ascending order."""
        return sorted({*self.covered, *self.overwritten, *dots_in(self.siblings)})


class Excerpt(msgspec.Struct, array_like=True, frozen=True):
    """A copy of a collection with its whole context, but only the versions of the members `names`."""

    names: list[bytes]
    state: Record


class _Rows(msgspec.Struct, array_like=True, frozen=True):
    """The msgpack part of a rows record, with each version still encoded."""

    vector: list[Dot]
    cloud: list[Dot]
    siblings: list[msgspec.Raw]
    world: int
    partial: int
    missing: list[Dot] = []


class Indexed(bytes):
    """A large record whose content is split into pages in memory.

    As a `bytes` object, it has only the beginning of the record. `encoded()` returns the complete bytes.
    """

    encoded_size: int  # in bytes, about
    memory_size: int  # in bytes, about

    def encoded(self) -> bytes:
        raise NotImplementedError

    def state(self) -> Record:
        raise NotImplementedError


class LargeRegister(Indexed):
    """A register (merging/register.py) around a large state. As a `bytes` object, it has only the part before the state."""

    collection: Indexed

    def encoded(self) -> bytes:
        return bytes(self) + self.collection.encoded()

    def state(self) -> Record:
        return self.collection.state()


def with_collection(head: bytes, collection: Indexed) -> LargeRegister:
    """Returns a `LargeRegister` made of `head`, the register's bytes before its state, and the large state `collection`."""
    record = LargeRegister(head)
    record.collection = collection
    record.encoded_size = len(head) + collection.encoded_size
    record.memory_size = len(head) + collection.memory_size
    return record


def with_indexed_state(register: bytes, state: Indexed) -> bytes:
    """Converts the bytes of a register (merging/register.py) to a `LargeRegister`, given its `state` already split into
    pages. A register that also keeps the key's earlier state is returned unchanged.
    """
    return register if any(register[_BASE_LENGTH]) else with_collection(register[:REGISTER_BASE_AT], state)


alarms: collections.Counter[str] = collections.Counter()
"""Counts what must be impossible. `dot_collision`: one dot with two contents was seen (basho/riak_kv#814)."""

NOTHING = Record([], [], [])

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Record)
_delta_decoder = msgspec.msgpack.Decoder(Delta)
_excerpt_decoder = msgspec.msgpack.Decoder(Excerpt)
_rows_decoder = msgspec.msgpack.Decoder(_Rows)
_piece_decoder = msgspec.msgpack.Decoder(list[Sibling])
pack = _encoder.encode
unpack_general = _decoder.decode  # the bytes behind the form; as `unpack`, for a caller that needs the state once
unpack_living = msgspec.msgpack.Decoder(_Living).decode  # decodes only `siblings` from these bytes
_dot_of = attrgetter("actor", "counter")


def encoded(record: bytes) -> bytes:
    """Returns the complete bytes of a record, to be stored or sent."""
    return record.encoded() if isinstance(record, Indexed) else record


def size_of(record: bytes) -> int:
    """Returns about how many bytes the record takes when it is stored or sent."""
    return record.encoded_size if isinstance(record, Indexed) else len(record)


def memory_size_of(record: bytes) -> int:
    """Returns about how many bytes of memory the record takes, without the header that every Python object has."""
    return record.memory_size if isinstance(record, Indexed) else len(record)


def is_ordinary_state(record: bytes) -> bool:
    """Returns whether the record is plain, general or rows. The result is False for b""."""
    return bool(record) and PLAIN <= record[FORM_AT] <= ROWS


def is_simple(record: bytes) -> bool:
    """Returns whether the record is plain or general, and so is quick to examine."""
    return len(record) > FORM_AT and record[FORM_AT] < ROWS


def is_row(sibling: Sibling) -> bool:
    """Returns whether a version belongs to one member of a collection, such as a field of a hash or an element of a list."""
    return sibling.content_type.startswith(ROW_TYPES)


def dots_in(siblings: Iterable[Sibling]) -> set[Dot]:
    return set(map(_dot_of, siblings))


# Sort key of siblings: the dot. If one dot ever has two contents, the other attributes decide.
order: Callable[[Sibling], tuple[bytes, int, int, int, int, str, bool, bytes]] = attrgetter(*Sibling.__struct_fields__)


def sort_siblings(siblings: list[Sibling], may_pause: bool = False) -> None:
    """Sorts a long list of siblings in place, by their dots.

    It sorts in pieces, so that no call blocks other threads for long. With `may_pause`, other work may run between two pieces.
    """
    parts: dict[tuple[bytes, int], list[Sibling]] = {}
    for each in paced(siblings) if may_pause else siblings:
        parts.setdefault((each.actor, each.counter // PIECE), []).append(each)
    siblings.clear()
    for part in paced(sorted(parts), 2) if may_pause else sorted(parts):
        siblings += sorted(parts[part], key=order)


def with_checksum(body: bytes) -> bytes:
    return xxh3_64_digest(body) + body


def bytes_header(value: bytes) -> bytes:
    """Returns the header that msgpack puts before a value of 64 KiB or more."""
    return b"\xc6" + len(value).to_bytes(4, "big")


def with_long_value(record: bytes, value: bytes) -> bytes:
    """Puts a long `value` into a record that was made with the placeholder STAND_IN as its only value, and returns the
    result.

    In this way, the long value is copied only once.
    """
    head, _, tail = record[CHECKSUM_BYTES:].rpartition(STAND_IN)
    # In msgpack, STAND_IN has a header of two bytes.
    parts = (head, value, tail) if record[FORM_AT] == PLAIN else (head[:-2], bytes_header(value), value, tail)
    checksum = xxh3_64()
    for part in parts:
        checksum.update(part)
    return b"".join((checksum.digest(), *parts))


class _Viewed(msgspec.Struct, array_like=True):
    """A `Record` whose values are views of the encoded bytes, so that decoding copies no value."""

    vector: list[Dot]
    cloud: list[Dot]
    siblings: list[tuple[bytes, int, int, int, int, str, bool, memoryview]]
    world: int = 0
    partial: int = 0


_viewed_decoder = msgspec.msgpack.Decoder(_Viewed)


def without_long_values(record: bytes) -> bytes:
    """Returns a plain or general record with its long values cut, for callers that need only dots, stamps and expiries.

    The checksum of the result may be wrong. A record of another form is returned unchanged.
    """
    if record[FORM_AT] != GENERAL:
        return record[: LONG_BYTES // 2] if record[FORM_AT] == PLAIN else record
    state = _viewed_decoder.decode(memoryview(record)[COUNT_AT:])
    short = [each if each[5] or len(each[7]) < LONG_BYTES // 2 else (*each[:7], b"") for each in state.siblings]
    return record[:COUNT_AT] + pack((state.vector, state.cloud, short, state.world, state.partial))


def head_hash(vector: list[Dot], cloud: list[Dot], world: int, partial: int) -> int:
    return xxh3_64_intdigest(pack((vector, cloud, world, partial)))


def encode_rows(checksum: bytes, state: Record, missing: Sequence[Dot] = (), may_pause: bool = False) -> bytes:
    """Encodes a rows record with the given checksum. With `may_pause`, other work may run meanwhile.

    `missing` has the dots that the state has seen, but whose effects it lacks. The checksum does not cover them, because owners
    with the same versions must have the same checksum.
    """
    siblings = state.siblings
    if len(siblings) <= PIECE:
        fields = (state.vector, state.cloud, siblings, state.world, state.partial)
        body = pack((*fields, missing) if missing else fields)
    else:
        head = (WITH_MISSING if missing else b"\x95") + pack(state.vector) + pack(state.cloud)
        starts = range(0, len(siblings), PIECE)
        pieces = (siblings[at : at + PIECE] for at in (paced(starts, 2) if may_pause else starts))
        versions = [pack(piece)[len(_array_head(len(piece))) :] for piece in pieces]
        tail = pack(state.world) + pack(state.partial) + (pack(missing) if missing else b"")
        body = b"".join((head, _array_head(len(siblings)), *versions, tail))
    return b"".join((checksum, b"\x03", xxh3_64_digest(checksum + body), body))


def _array_head(count: int) -> bytes:
    """Returns the header of a msgpack array of `count` elements."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2, "big") if count < 1 << 16 else b"\xdd" + count.to_bytes(4, "big")


def decode_rows(record: bytes) -> tuple[Record, list[Dot]]:
    """Decodes a rows record without checking it. Returns its state and its missing changes."""
    rows = _rows_decoder.decode(memoryview(record)[ROWS_BODY_AT:])
    siblings: list[Sibling] = []
    for at in range(0, len(rows.siblings), PIECE):
        piece = rows.siblings[at : at + PIECE]
        siblings += _piece_decoder.decode(b"".join((_array_head(len(piece)), *piece)))
    return Record(rows.vector, rows.cloud, siblings, rows.world, rows.partial), rows.missing


def _rows_checksum(state: Record, siblings: Iterable[Sibling], total: int = 0) -> bytes:
    total ^= head_hash(state.vector, state.cloud, state.world, state.partial)
    for sibling in siblings:
        total ^= xxh3_64_intdigest(pack(sibling))
    return total.to_bytes(CHECKSUM_BYTES, "big")


def rows_checksum_after(record: bytes, before: Record, after: Record, changed: Iterable[Sibling]) -> bytes:
    """Returns the checksum of a collection's new state, without hashing all its versions.

    `record` encodes the state `before`. `changed` has the versions that only one of the two states has.
    """
    total = _unpack_checksum(record)[0] ^ head_hash(before.vector, before.cloud, before.world, before.partial)
    return _rows_checksum(after, changed, total)


def is_intact(record: bytes) -> bool:
    """Returns whether the checksum matches. That is check enough for a record that Ringwise itself has encoded (S4)."""
    if not record or isinstance(record, Indexed):
        return True
    if len(record) <= FORM_AT:
        return False
    if record[FORM_AT] == REGISTER:
        state = state_of(record)
        base = record[REGISTER_BASE_AT : len(record) - len(state)]
        ballots = record[REGISTER_BALLOTS_AT:REGISTER_BASE_AT]
        digest = xxh3_64_digest(record[:FORM_AT] + ballots + base[:FORM_AT] + state[:FORM_AT])
        return digest == record[COUNT_AT:ROWS_BODY_AT] and is_intact(base) and is_intact(state)
    if record[FORM_AT] in (ROWS, HEAD):
        return xxh3_64_digest(record[:FORM_AT] + record[ROWS_BODY_AT:]) == record[COUNT_AT:ROWS_BODY_AT]
    if record[FORM_AT] == PAGED:
        head, value = split_paged(record)
        return bool(head) and paged_checksum(head, len(value), hash_of(value)) == record[:FORM_AT]
    return xxh3_64_digest(record[FORM_AT:]) == record[:FORM_AT]


def encode(state: Record, rows_checksum: bytes = b"") -> bytes:
    """Encodes a state. The empty state gives b"". A caller that knows a collection's checksum passes it, to save hashing."""
    # hot path
    global _last
    siblings = state.siblings
    for each in siblings:
        if each.content_type.startswith(ROW_TYPES):
            _remember(record := encode_rows(rows_checksum or _rows_checksum(state, siblings), state), state)
            return record
    if not siblings and state == NOTHING:
        return b""
    may_be_plain = len(siblings) == 1 and not (siblings[0].content_type or siblings[0].tombstone)
    body = (may_be_plain and _plain_body(state)) or b"\x02" + pack(state)
    record = xxh3_64_digest(body) + body
    _last = record, state
    return record


def decode(record: bytes) -> Record:
    """Decodes and checks a record from a disk or a peer. Raises RecordDamaged if `encode` would not have written these bytes."""
    if not record:
        return NOTHING
    if isinstance(record, Indexed):
        return record.state()
    if not is_intact(record):
        raise RecordDamaged("its checksum does not match")
    if record[FORM_AT] == REGISTER:
        return decode(state_of(record))
    if record[FORM_AT] == PAGED:
        head, value = split_paged(record)
        return with_value(_decode_head(head), bytes(value))
    try:
        state = unpack(record)
        has_missing = record[FORM_AT] == ROWS and record.startswith(WITH_MISSING, ROWS_BODY_AT)
        missing = decode_rows(record)[1] if has_missing else ()
    except MALFORMED as error:
        raise RecordDamaged(f"its shape is wrong ({error})") from error
    if record[FORM_AT] in (DELTA, EXCERPT):  # parts of a state, which have no canonical form
        return state
    _check(state)
    if record != (encode_rows(_rows_checksum(state, state.siblings), state, missing) if missing else encode(state)):
        raise RecordDamaged("it is not in its canonical form")
    return state


def unpack_delta(record: bytes) -> Delta:
    return _delta_decoder.decode(memoryview(record)[COUNT_AT:])


def unpack_excerpt(record: bytes) -> Excerpt:
    return _excerpt_decoder.decode(memoryview(record)[COUNT_AT:])


# An update decodes the same record several times in a row, and its reply does so with the new one.
_last: tuple[bytes, Record] = (b"", NOTHING)


def _remember(record: bytes, state: Record) -> None:
    # hot path
    global _last
    if len(record) <= REMEMBERED_BYTES_MAX:
        _last = record, state


def unpack(record: bytes) -> Record:
    """Decodes a record that was checked before. Callers must not change the result, because it may be cached."""
    # hot path
    global _last
    if not record:
        return NOTHING
    last, state = _last
    if last is record:
        return state
    form = record[FORM_AT]
    if form in (PLAIN, GENERAL):
        if form == PLAIN:
            state = _unpack_plain(record)
        else:
            state = _decoder.decode(record[COUNT_AT:] if len(record) < LONG_BYTES else memoryview(record)[COUNT_AT:])
        _last = record, state
        return state
    if isinstance(record, Indexed):
        return record.state()
    if form == ROWS:
        _remember(record, state := _decoder.decode(record[ROWS_BODY_AT:]))
        return state
    if form == DELTA:  # as a state that has seen nothing else
        delta = unpack_delta(record)
        return Record([], delta.dots(), delta.siblings, partial=1)
    if form == EXCERPT:
        return unpack_excerpt(record).state
    if form == REGISTER:
        return unpack(state_of(record))
    if form == PAGED:
        head, value = split_paged(record)
        return with_value(unpack(head), bytes(value))
    raise RecordDamaged(f"form {form} is not known")


def head_of(record: bytes) -> bytes:
    """Returns a paged record as an ordinary record with an empty value. Any other record is returned unchanged."""
    if not record or record[FORM_AT] != PAGED:
        return record
    return record[PAGED_HEAD_AT : PAGED_HEAD_AT + int.from_bytes(record[COUNT_AT:PAGED_HEAD_AT], "big")]


def split_paged(record: bytes) -> tuple[bytes, memoryview]:
    """Splits the complete bytes of a paged record into an ordinary record with an empty value, and the value."""
    head = head_of(record)
    return head, memoryview(record)[PAGED_HEAD_AT + len(head) :]


def paged_checksum(head: bytes, value_bytes: int, pages_hash: int) -> bytes:
    return xxh3_64_digest(b"%c%b%b" % (PAGED, head, (value_bytes << 64 | pages_hash).to_bytes(16, "big")))


def with_value(head: Record, value: bytes) -> Record:
    """Returns the complete decoded state of a paged string, by putting `value` into `head`, the state without its value."""
    siblings = [each if each.content_type[:1] == "\0" else structs.replace(each, value=value) for each in head.siblings]
    return structs.replace(head, siblings=siblings)


def _decode_head(head: bytes) -> Record:
    """Decodes the head of a paged record. Raises RecordDamaged unless its versions are one empty value and maybe expiries."""
    state = decode(head) if len(head) > FORM_AT and head[FORM_AT] in (PLAIN, GENERAL) else NOTHING
    values = [each for each in state.siblings if each.content_type != "\0e"]  # which is an expiry
    if len(values) != 1 or values[0].content_type[:1] == "\0" or values[0].tombstone or values[0].value:
        raise RecordDamaged("its head has not exactly one empty value")
    return state


def state_of(record: bytes) -> bytes:
    """Returns what a reader sees of a stored record: the record itself, or the state inside a register."""
    if len(record) <= FORM_AT or record[FORM_AT] != REGISTER:
        return record
    if isinstance(record, LargeRegister):
        return record.collection
    return record[REGISTER_BASE_AT + int.from_bytes(record[_BASE_LENGTH], "big") :]


def _plain_body(state: Record) -> bytes | None:
    """Encodes a state with one value as a plain record without its checksum, or returns None if that form cannot hold it."""
    vector = state.vector
    one = state.siblings[0]
    if state.cloud or state.world or state.partial or len(vector) > PLAIN_ACTORS_MAX:
        return None
    if one.expiry_ms or one.flags or one.dot not in vector:
        return None
    others = b"".join([entries.pack(actor, counter) for actor, counter in vector if actor != one.actor])
    return b"%b%c%b%b%b%b" % (
        b"\x01",
        len(vector),
        one.stamp.to_bytes(8, "big"),
        entries.pack(*one.dot),
        others,
        one.value,
    )


def _unpack_plain(record: bytes) -> Record:
    count = record[COUNT_AT] if len(record) > COUNT_AT else 0
    end = DOT_AT + count * ENTRY_BYTES
    if not count or end > len(record):
        raise RecordDamaged("its context is cut short")
    _, stamp, actor, counter = _unpack_dot(record, COUNT_AT)
    vector: list[Dot] = [(actor, counter)] if count == 1 else sorted(entries.iter_unpack(record[DOT_AT:end]))
    return Record(vector, [], [Sibling(actor, counter, stamp, 0, 0, "", False, record[end:])])


def _check(state: Record) -> None:
    """Raises RecordDamaged unless the context is well-formed and covers all siblings, and the siblings are sorted."""
    if not is_well_formed(state.vector, state.cloud):
        raise RecordDamaged("its context is out of order")
    if not _ascending([order(sibling) for sibling in state.siblings]):
        raise RecordDamaged("its siblings are out of order")
    vector = dict(state.vector)
    for sibling in state.siblings:
        if sibling.counter > vector.get(sibling.actor, 0) and sibling.dot not in state.cloud:
            raise RecordDamaged("a sibling is not covered by its context")


def is_well_formed(vector: list[Dot], cloud: list[Dot]) -> bool:
    """Returns whether a context is canonical: both lists are sorted, no counter is 0, and each dot of the cloud lies beyond a
    gap.
    """
    counters = dict(vector)
    return (
        _ascending([actor for actor, _ in vector])
        and all(counters.values())
        and _ascending(cloud)
        and all(counter > counters.get(actor, 0) + 1 for actor, counter in cloud)
    )


def _ascending(items: Sequence[Any]) -> bool:
    return all(a < b for a, b in pairwise(items))
