"""Hashes and sorted sets that merge (V9): each field has an entry, and contributions like those of a counter.

    entry          HSET, ZADD: covers the versions of its field that it has seen; the newest entry is shown
    contribution   HINCRBY, ZINCRBY: the sum of all that one actor has added to one base; it replaces only this actor's last one
    removal        what HDEL and ZREM leave of a field that was ever incremented
    expiry         HEXPIRE, HPERSIST: replaces only other expiries; the newest one counts, unless the value is still newer

    HSET f 5   HINCRBY f 1 at A   HINCRBY f 1 at B, at the same time
    f = 5      f = 5, A: +1       f = 5, A: +1, B: +1            shown: 7

A sorted set is the same, with a score for each member. A contribution begins with a tag (counter.py), which names the
entry by its dot. If the field has no entry, the tag has a *cut*: the greatest stamp of all plain values, tombstones and passed
expiries of the key, and of the removal of the field. Contributions with an earlier cut do not count, unless their origin is
later. So an increment that a removal has not seen does not bring back the old total.

A field that was never incremented is removed without a trace. To know this, an entry remembers whether it covers contributions
(`_ADDED_TO`). A removal stays until the key is deleted or stored anew, or until it is collected (V8): before that, some owner may
not have it yet. If the versions that a cut came from are covered, a member tombstone keeps the cut (core/data/types/or_set.py).

With their key, fields expire as members of a set do. A field whose own expiry has passed is absent, and keeps its versions until
it is written or collected (V8). The stamp of that expiry is then its cut, so nodes that begin its counter anew use the same tag.
"""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, Sequence, Sized
from fractions import Fraction
from math import fsum, inf
from struct import Struct
from typing import Protocol, Self, TypeAlias

import msgspec

from ringwise.core.data.collections.expiry_index import ExpiryIndex
from ringwise.core.data.collections.score_index import ScoredMember
from ringwise.core.data.record import Sibling, entries
from ringwise.core.data.types import counter as counters
from ringwise.core.data.types.counter import (
    EXPIRY,
    Number,
    age_key,
    amount_in,
    collection_expiry,
    cut_in,
    is_value,
    text_of,
)
from ringwise.core.data.types.or_set import (
    MEMBER,
    MEMBER_TOMBSTONE,
    Members,
    Rows,
    cut_of_tombstone,
    expired_stamp,
    obsolete_registers,
)
from ringwise.core.hybrid_clock import stamp_at


class Kind(msgspec.Struct, frozen=True):
    """A collection type: its names, and the content types of its versions."""

    name: str  # in the reply of TYPE
    entry: str
    contribution: str
    removal: str
    noun: str  # for messages


HASH = Kind("hash", "\0h", "\0hc", "\0hg", "hash")
SORTED = Kind("zset", "\0z", "\0zc", "\0zg", "sorted set")
LIST = Kind("list", "\0l", "\0lc", "\0lg", "list")  # it has only entries (or_list.py)
STREAM = Kind("stream", "\0x", "\0xc", "\0xg", "stream")  # it has only entries (or_stream.py)
KINDS = {kind.entry: kind for kind in (HASH, SORTED, LIST, STREAM)}
# By the content type of a collection: the content types in its record, if the key has nothing of another type.
ROLES = {
    kind.entry: frozenset([kind.entry, kind.contribution, kind.removal, MEMBER_TOMBSTONE, EXPIRY])
    for kind in KINDS.values()
}
FIELD_EXPIRY = "\0he"
FIELD_EXPIRY_MS_MAX = (1 << 46) - 1  # as in Redis
ROLES[HASH.entry] |= {FIELD_EXPIRY}
ROLES[MEMBER] = frozenset([MEMBER, MEMBER_TOMBSTONE, EXPIRY])

_LENGTH_BYTES, _SCORE_BYTES, _TIME_BYTES = 4, 8, 8
_SCORED_NAME = slice(_LENGTH_BYTES, -1 - _SCORE_BYTES)  # in an entry of a sorted set
_LISTED_BYTES_MAX = 32 * 1024 * 1024  # of the fields whose names a read keeps in memory
_FAR_FROM_OVERFLOW = 1e300
_ADDED_TO, _PLAIN = b"\1", b"\0"
_double = Struct(">d")
_length = Struct(">I")

Payload: TypeAlias = bytes  # of a hash: the value; of a sorted set: the score, as eight bytes


def pack_field(field: bytes, rest: bytes = b"") -> bytes:
    """Encodes the value of a field's version: the length of the field's name, that name, and `rest`."""
    return _length.pack(len(field)) + field + rest


def unpack_field(value: bytes) -> tuple[bytes, bytes]:
    """Splits the value of a version into the name of its field and the remaining bytes."""
    end = _LENGTH_BYTES + int.from_bytes(value[:_LENGTH_BYTES], "big")
    return value[_LENGTH_BYTES:end], value[end:]


def amount_of(contribution: Sibling) -> Payload:
    return amount_in(unpack_field(contribution.value)[1])


def cut_of(contribution: Sibling) -> int | None:
    """Returns the cut in a contribution's tag, or None if the tag names an entry."""
    # hot path
    value = contribution.value
    at = _LENGTH_BYTES + _length.unpack_from(value)[0]
    return None if value[at : at + 1] != b"\0" else cut_in(value[at:])


def entry_of(name: bytes, payload: Payload, field: Field | None = None) -> bytes:
    """Encodes the value of an entry that sets the field `name` to `payload`. The entry also records whether the field was
    ever incremented, which its previous state `field` tells.
    """
    return pack_field(name, (_ADDED_TO if field is not None and field.was_added_to else _PLAIN) + payload)


def expiry_value(name: bytes, expiry_ms: int) -> bytes:
    """Returns the value of a version that sets the expiry of the field `name`. An `expiry_ms` of 0 means never."""
    return pack_field(name, expiry_ms.to_bytes(_TIME_BYTES))


def time_in(expiry: Sibling) -> int:
    return int.from_bytes(expiry.value[-_TIME_BYTES:])


score_bytes: Callable[[float], bytes] = _double.pack


def score_from(payload: Payload) -> float:
    score: float = _double.unpack(payload)[0]
    return score


def score_in(entry: Sibling) -> float:
    """Returns the score in a version that `ZADD` has written for a member of a sorted set."""
    score: float = _double.unpack_from(entry.value, -_SCORE_BYTES)[0]
    return score


def score_in_row(versions: Sequence[Sibling]) -> float | None:
    """Returns the score of a sorted set's member, or None if the member is removed.

    `versions` are all its versions, sorted, and at least one. No deletion or expiry of the whole key may affect them.
    """
    # hot path
    scores: list[float] = []
    base = tag = actor = None
    for each in versions:  # mostly an entry or a cut, and one contribution to it for each actor
        if each.content_type == SORTED.entry and base is None:
            base = each
        elif each.content_type != SORTED.contribution or each.actor == actor:
            break
        elif tag is None:
            tag = each.value[:-_SCORE_BYTES]
            actor = each.actor
        elif each.value.startswith(tag):
            actor = each.actor
        else:
            break
        scores += _double.unpack_from(each.value, -_SCORE_BYTES)
    else:
        if tag is None:
            return scores[0]
        tag = tag[_LENGTH_BYTES + _length.unpack_from(tag)[0] :]
        if tag[:1] == b"\0" if base is None else tag == b"\1" + entries.pack(base.actor, base.counter):
            return sum_of_scores(scores)
    field = Field(SORTED, versions, 0)
    return field.score if field.base is not None or field.counted else None


def plain_scores(siblings: Sequence[Sibling], wall_ms: int) -> dict[bytes, float] | None:
    """Returns the score of each member of a sorted set, as a fast path. Returns None unless each member has just one entry,
    and the key has no deletion and no passed expiry.
    """
    # hot path
    role = SORTED.entry
    found = {
        each.value[_SCORED_NAME]: _double.unpack_from(each.value, -_SCORE_BYTES)[0]
        for each in siblings
        if each.content_type == role
    }
    unexplained = len(siblings) - len(found)
    for each in siblings if unexplained else ():
        if each.content_type == EXPIRY:
            unexplained -= not counters.has_expired(each.expiry_ms, wall_ms)
        elif each.content_type == MEMBER_TOMBSTONE:
            unexplained -= not each.value
    return None if unexplained else found


class Field:
    """The state of one field of a hash, or of one member of a sorted set. `base` is its newest entry, and `counted` has the
    contributions that add to it.
    """

    __slots__ = ("_contributions", "_kind", "base", "counted", "ended", "expiry_ms", "tag", "versions")

    def __init__(self, kind: Kind, versions: Sequence[Sibling], cut: int, wall_ms: int = 0) -> None:
        """Computes the field's state at `wall_ms`. `cut` is that of the whole key."""
        # hot path
        self._kind = kind
        self.versions = versions
        self.expiry_ms = 0  # of its present value; 0: never
        self.ended: Sequence[Sibling] = ()  # what an expiry has left without effect. The next write covers it
        base = None
        added = []
        contributions = []
        expiry = None
        for each in versions:
            role = each.content_type
            if role == kind.contribution:
                added.append(each)
            elif role == kind.entry:
                base = each if base is None else max(base, each, key=age_key)
            elif role == kind.removal and each.stamp > cut:
                cut = each.stamp
            elif role == FIELD_EXPIRY:
                expiry = each if expiry is None else max(expiry, each, key=age_key)
        if base is not None:
            tag = counters.base_tag(base)
        else:
            for each in added:
                cut = max(cut, cut_of(each) or 0)
            tag = counters.cut_tag(cut)
        if added:
            at = _LENGTH_BYTES + _length.unpack_from(added[0].value)[0]
            for each in added:
                if each.value.startswith(tag, at) or (base is None and each.flags > cut):
                    contributions.append(each)  # noqa: PERF401 - a comprehension is a call
        self.base = base
        self.tag = tag
        self._contributions = contributions
        self.counted = counters.last_of_each_actor(contributions) if len(contributions) > 1 else contributions
        if expiry is not None:
            self._apply(expiry, added, cut, wall_ms)

    def _apply(self, expiry: Sibling, added: list[Sibling], cut: int, wall_ms: int) -> None:
        """Applies the version `expiry` to this field, unless the field's value is newer. `added` has all contributions to the
        field.

        The field loses its value if the expiry has passed at `wall_ms`, or if a contribution shows that its writer saw the
        field as expired. Only contributions that began at zero after the expiry then count.
        """
        if self.base is not None:
            applies = age_key(expiry) > age_key(self.base)
        else:
            applies = any(each.flags <= expiry.stamp for each in self.counted)
        if not applies:
            self.ended = self.expiries
        elif expiry_ms := time_in(expiry):
            cut = max([expiry.stamp, cut + 1, *((cut_of(each) or 0) + 1 for each in self.counted)])
            later = [each for each in added if each.flags > max(cut, stamp_at(expiry_ms))]
            if later or expiry_ms <= wall_ms:
                cut = max([cut, *(cut_of(each) or 0 for each in later)])
                self.base = None
                self.tag = counters.cut_tag(cut)
                self._contributions = later
                self.counted = counters.last_of_each_actor(later)
                self.ended = [each for each in self.versions if each not in later]
            else:
                self.expiry_ms = expiry_ms

    @property
    def expiries(self) -> list[Sibling]:
        return [each for each in self.versions if each.content_type == FIELD_EXPIRY]

    def of_actor(self, actor: bytes) -> list[Sibling]:
        """Returns the contributions of this actor to the field's present value."""
        return [each for each in self._contributions if each.actor == actor]

    @property
    def exists(self) -> bool:
        return self.base is not None or bool(self.counted)

    @property
    def was_added_to(self) -> bool:
        """Returns whether the field was ever incremented, so that `HDEL` or `ZREM` has to leave a removal."""
        entry = self._kind.entry
        return any(
            unpack_field(each.value)[1][:1] == _ADDED_TO
            if each.content_type == entry
            else each.content_type != FIELD_EXPIRY
            for each in self.versions
        )

    @property
    def payload(self) -> Payload | None:
        """Returns the stored value or score of the field's newest entry, without increments, or None if it has no entry."""
        return unpack_field(self.base.value)[1][1:] if self.base is not None else None

    @property
    def number(self) -> Number:
        """Returns the value of a hash field plus its increments. Raises NotANumber if the value is no number."""
        return counters.total_of(self.payload, [amount_of(each) for each in self.counted])

    @property
    def value(self) -> bytes:
        return text_of(self.number) if self.counted else self.payload or b""

    @property
    def score(self) -> float:
        # hot path
        scores = [] if self.base is None else [score_in(self.base)]
        for each in self.counted:
            scores += _double.unpack_from(each.value, -_SCORE_BYTES)
        return sum_of_scores(scores)


def sum_of_scores(scores: Sequence[float]) -> float:
    """Returns the exact sum, rounded once, so that the order does not matter. As in Redis, opposite infinities give 0."""
    if len(scores) == 1:
        return scores[0]
    if sum(map(abs, scores)) < _FAR_FROM_OVERFLOW:
        return fsum(scores)
    infinities = {score for score in scores if score in (inf, -inf)}
    if infinities:
        return infinities.pop() if len(infinities) == 1 else 0.0
    try:
        return fsum(scores)
    except OverflowError:  # of the sum, or only of a sum on the way to it
        exact = sum(map(Fraction, scores))
        try:
            return float(exact)
        except OverflowError:
            return inf if exact > 0 else -inf


class FieldRows(Rows, Protocol):
    """A large hash or sorted set, with its versions indexed by field."""

    @property
    def kind(self) -> Kind | None: ...
    @property
    def removed(self) -> Sized:
        """Returns the fields that were removed, but for which the collection still stores versions."""
        ...

    @property
    def fields_ms(self) -> int | None: ...
    @property
    def expiries(self) -> ExpiryIndex | None: ...
    @property
    def has_only_expiring_fields(self) -> bool: ...
    def count_expired(self, wall_ms: int) -> int: ...
    def living_names(self, wall_ms: int) -> list[bytes]: ...

    def in_order(self) -> Sequence[ScoredMember]:
        """Returns the members of a sorted set in the order of their scores."""
        ...


class Fields(Members):
    """A view of the fields of a hash, or of the members of a sorted set, at `wall_ms`.

    A *simple* field has just one entry, and is read without making a `Field`. An *absent* one is removed or has expired, but
    still has versions.
    """

    __slots__ = ("_rows", "_wall_ms", "kind")

    def __init__(self, kind: Kind, siblings: Sequence[Sibling], wall_ms: int) -> None:
        self.kind = kind
        self._wall_ms = wall_ms
        self._rows: FieldRows | None = None
        by_name: dict[bytes, list[Sibling]] = {}
        self.by_name = by_name
        self.tombstones = []
        self.registers = []
        self.obsolete = []
        expired_below = expired_stamp(siblings, wall_ms)
        for each in siblings:
            role = each.content_type
            if (
                role == kind.entry
                or role == kind.contribution
                or role == kind.removal
                or (role == FIELD_EXPIRY and kind is HASH)
            ):
                value = each.value
                if each.stamp < expired_below and (role != kind.contribution or cut_in(unpack_field(value)[1]) is None):
                    self.obsolete.append(each)
                    continue
                name = value[_LENGTH_BYTES : _LENGTH_BYTES + _length.unpack_from(value)[0]]
                versions = by_name.get(name)
                if versions is None:
                    by_name[name] = [each]
                else:
                    versions.append(each)
            elif role == MEMBER_TOMBSTONE:
                self.tombstones.append(each)
            elif role == EXPIRY:
                self.registers.append(each)
            else:
                self.obsolete.append(each)
        self.cut = expired_below
        if self.obsolete or self.tombstones:
            values = [counters.cut_of_value(each) for each in self.obsolete if is_value(each)]
            self._drop_deleted(by_name)
            self.cut = max([expired_below, *values, *map(cut_of_tombstone, self.tombstones)])
        if self.cut:
            self._drop(by_name, self._is_void)
        if self.registers:
            self.obsolete += obsolete_registers(self.registers, self.exists(), wall_ms)

    def _is_void(self, version: Sibling) -> bool:
        """Returns whether the version is a contribution that began from zero before the key's last deletion or expiry."""
        if version.content_type != self.kind.contribution:
            return False
        cut = cut_in(unpack_field(version.value)[1])
        return cut is not None and cut < self.cut and version.flags <= self.cut

    @classmethod
    def of_rows(cls, rows: FieldRows, wall_ms: int) -> Self | None:  # type: ignore[override]  # of rows with a kind
        """Returns a view of a large collection without reading its fields. Returns None if a deletion or an expiry of the key
        may have voided some fields or contributions, or if the key also has another type.
        """
        fields = super().of_rows(rows, wall_ms)
        if fields is None or (fields.cut and rows.totals.baseless and fields.cut > rows.totals.oldest_cut):
            return None
        assert rows.kind is not None
        fields.kind = rows.kind
        fields._rows = rows
        fields._wall_ms = wall_ms if rows.fields_ms is None else rows.fields_ms
        if fields.registers and not fields.exists():
            fields.obsolete = fields.registers
        return fields

    def of(self, name: bytes) -> Field:
        return Field(self.kind, self.by_name.get(name, ()), self.cut, self._wall_ms)

    def replaced_by(self, name: bytes, payload: Payload) -> tuple[bytes, Sequence[Sibling]]:
        """Returns the value of a new entry that sets the field `name` to `payload`, and the versions that this entry replaces."""
        versions = self.by_name.get(name, ())
        if not versions or (
            self._is_simple(versions) and versions[0].value.startswith(_PLAIN, _LENGTH_BYTES + len(name))
        ):
            return pack_field(name, _PLAIN + payload), versions
        return entry_of(name, payload, self.of(name)), versions

    def _is_simple(self, versions: Sequence[Sibling]) -> bool:
        return len(versions) == 1 and versions[0].content_type == self.kind.entry

    def exists(self) -> bool:
        """Returns whether the collection has any existing field. This reads nothing from disk."""
        if (rows := self._rows) is None:
            return any(map(self._is_simple, self.by_name.values())) or any(True for _ in self)
        if 0 < rows.totals.last_expiry_ms <= self._wall_ms:
            return not rows.has_only_expiring_fields
        return len(rows.rows) > len(rows.removed)

    @property
    def count(self) -> int:
        """Returns how many fields exist, without the removed and the expired fields."""
        if (rows := self._rows) is None:
            return sum(1 for _ in self)
        return len(rows.rows) - len(rows.removed) - (rows.totals.last_expiry_ms and rows.count_expired(self._wall_ms))

    def unexpired(self) -> tuple[ExpiryIndex, int] | None:
        """Returns a large hash's index by expiry and the rank of its first unexpired field, or None without an index."""
        rows = self._rows
        return None if rows is None or rows.expiries is None else (rows.expiries, rows.count_expired(self._wall_ms))

    def few_names(self, wanted: float = inf) -> list[bytes] | None:
        """Returns the names of the existing fields of a large collection in which many are absent, in their stored order.

        Returns None if the names take too much memory, or if it is cheaper to scan for `wanted` fields and skip the absent
        ones. Other work may run during the call (B6).
        """
        rows = self._rows
        if rows is None or not (rows.totals.last_expiry_ms or rows.removed):
            return None
        if not (count := self.count):
            return []
        passed = (len(rows.rows) - count) * min(1, wanted / count)
        fits = rows.totals.size * count <= _LISTED_BYTES_MAX * len(rows.rows)
        return rows.living_names(self._wall_ms) if count < passed and fits else None

    def candidates(self) -> Iterable[tuple[bytes, Sequence[Sibling]]]:
        """Returns the name and the versions of each field that may exist. Absent fields are left out only if they are the
        majority. Other work may run during the call, but not during the iteration.
        """
        names = self.few_names()
        return self.by_name.items() if names is None else ((name, self.by_name[name]) for name in names)

    def last_expiry_ms(self) -> int:
        """Returns a time after which no field expires, or 0 if no field has an expiry."""
        if self._rows is not None:
            return self._rows.totals.last_expiry_ms
        return max([Field(self.kind, row, self.cut).expiry_ms for row in self.by_name.values() if row[1:]], default=0)

    def copied(self, name: bytes, versions: Sequence[Sibling]) -> Sequence[tuple[str, bytes]]:
        """Returns the (content type, value) pairs that copy one field to another key: an entry, and an expiry if it has one. An
        absent field gives none.
        """
        if self.kind is SORTED:
            score = self._score_in(name, versions)
            return () if score is None else [(SORTED.entry, pack_field(name, _PLAIN + score_bytes(score)))]
        if not (field := Field(self.kind, versions, self.cut, self._wall_ms)).exists:
            return ()
        entry = HASH.entry, entry_of(name, field.value)
        return [entry, (FIELD_EXPIRY, expiry_value(name, field.expiry_ms))] if field.expiry_ms else [entry]

    def __iter__(self) -> Iterator[bytes]:
        """Iterates over the names of the fields that exist."""
        return (
            name
            for name, versions in (self.by_name.items() if self._rows is None else self.candidates())
            if self._is_simple(versions) or Field(self.kind, versions, self.cut, self._wall_ms).exists
        )

    def score(self, name: bytes) -> float | None:
        """Returns the score of a sorted set's member, or None if the member is absent."""
        versions = self.by_name.get(name)
        return None if versions is None else self._score_in(name, versions)

    def _value_in(self, name: bytes, versions: Sequence[Sibling]) -> bytes | None:
        if self._is_simple(versions):
            return versions[0].value[_LENGTH_BYTES + len(name) + 1 :]
        field = Field(self.kind, versions, self.cut, self._wall_ms)
        return field.value if field.exists else None

    def _score_in(self, name: bytes, versions: Sequence[Sibling]) -> float | None:
        if self._is_simple(versions):
            return score_in(versions[0])
        if self._rows is not None:
            return score_in_row(versions)
        field = Field(self.kind, versions, self.cut, self._wall_ms)
        return field.score if field.exists else None

    @property
    def in_order(self) -> Sequence[ScoredMember] | None:
        """Returns the members of a large sorted set in the order of their scores, or None for a small set."""
        return self._rows.in_order() if self._rows is not None else None

    def values(self) -> Mapping[bytes, bytes]:
        """Returns a mapping from each field of a hash to its value. For a large hash, values are computed when they are read."""
        return self._mapping(self._value_in)

    def scores(self) -> Mapping[bytes, float]:
        """Returns the score of each member of a sorted set. For a large set, scores are computed when they are read."""
        return self._mapping(self._score_in)

    def _mapping[V](self, read: Callable[[bytes, Sequence[Sibling]], V | None]) -> Mapping[bytes, V]:
        if self._rows is not None:
            return LazyMapping(self, read)
        return {name: value for name, row in self.by_name.items() if (value := read(name, row)) is not None}

    def newest(self) -> Sibling | None:
        """Returns the newest entry or increment that contributes to an existing field, or None if there is no field."""
        shown: list[Sibling] = []
        for name, versions in self.by_name.items():
            if self._is_simple(versions):
                shown += versions
            else:
                field = self.of(name)
                shown += field.counted if field.base is None else [field.base, *field.counted]
        last = max((each.stamp for each in shown), default=0)
        return max((each for each in shown if each.stamp == last), key=age_key, default=None)


class LazyMapping[V](Mapping[bytes, V]):
    """The values or scores of a large collection, each computed when it is asked for."""

    __slots__ = ("_read", "fields")

    def __init__(self, fields: Fields, read: Callable[[bytes, Sequence[Sibling]], V | None]) -> None:
        self.fields = fields
        self._read = read

    def __getitem__(self, name: bytes) -> V:
        value = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def get(self, name: bytes, default: V | None = None) -> V | None:  # type: ignore[override]  # of this one type
        versions = self.fields.by_name.get(name)
        value = None if versions is None else self._read(name, versions)
        return default if value is None else value

    def __contains__(self, name: object) -> bool:
        return isinstance(name, bytes) and self.get(name) is not None

    def items(self) -> ItemsView[bytes, V]:
        read = self._read
        rows = self.fields.candidates()
        return {name: value for name, row in rows if (value := read(name, row)) is not None}.items()

    def pairs(self) -> Iterator[tuple[bytes, V]]:
        """Returns an iterator over (name, value) of the existing fields. Unlike `items`, it does not load them all at once."""
        read = self._read
        rows = self.fields.candidates()
        return ((name, value) for name, row in rows if (value := read(name, row)) is not None)

    def __len__(self) -> int:
        return self.fields.count

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.fields)


def as_text(kind: Kind, version: Sibling) -> bytes:
    """Formats a version as `ringwise explain` shows it: an entry as `field = value`, a contribution as `field: amount`, a
    removal or an expiry as the field's name, and a version of a list as its element.
    """
    name, rest = unpack_field(version.value)
    if kind is LIST:
        return rest[1:]
    if version.content_type in (kind.removal, FIELD_EXPIRY):
        return name
    is_entry = version.content_type == kind.entry
    payload = rest[1:] if is_entry else amount_in(rest)
    return b"%b%b%b" % (name, b" = " if is_entry else b": ", b"%a" % score_from(payload) if kind is SORTED else payload)


def as_version(kind: Kind, siblings: Sequence[Sibling], wall_ms: int) -> Sibling | None:
    """Returns a version with an empty value that stands for the whole collection, or None if it has no fields. It has the dot
    and the stamp of the newest version that counts.
    """
    newest = Fields(kind, siblings, wall_ms).newest()
    if newest is None:
        return None
    expiry_ms = collection_expiry(siblings, wall_ms)
    return Sibling(newest.actor, newest.counter, newest.stamp, expiry_ms, 0, kind.entry, False, b"")
