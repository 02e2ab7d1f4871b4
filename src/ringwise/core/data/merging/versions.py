"""Finds conflicting versions of a key, and merges records (V1, V2, V3, V6).

The method is that of dotted version vector sets (Almeida, Baquero, Goncalves, Preguica, Fonte 2014).

A record has the dots of all writes that it has *seen*, which are its context, and the versions that still live. Each version
has the dot of the write that made it. A version whose dot is seen, but which does not live, was replaced.

* A **write** with a client's context drops the siblings that this context has seen, and keeps the others. The new version gets
  a new dot. A plain `SET` drops all siblings of its coordinator.
* A **merge** unites the seen dots of both records. A version survives unless one record has seen it and no longer has it.

    seen {A:1} live A:1  ── write at B by a client that saw A:1 ──▶    seen {A:1,B:1} live B:1        overwritten
    seen {A:1} live A:1  ── write at B by a client that saw nothing ──▶ seen {A:1,B:1} live A:1, B:1  siblings

Invariants
* Merge is commutative, associative and idempotent, byte for byte, and b"" is its neutral element. A linearizable key is the
  exception: an ordinary state that meets it is set aside (V10).
* The stamp of a version is greater than all stamps that its context covers (V1), which dots.py ensures. So the greatest
  stamp of the living versions is the greatest that the record has ever seen (`max_stamp`).

If one of two plain records is newer, `merge` sees that from slices of their bytes. It gives exactly the bytes that the decoded
states would give: tests/core/data/test_versions.py compares them. Other modules call `versions.merge` and its neighbours through
the module, so that tests can put faults in their place. dots.py makes writes, and reading.py says what a client sees.
"""

from collections.abc import Sequence

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet, Progress
from ringwise.core.data.collections import collection_merge, deltas
from ringwise.core.data.collections.collection_supplement import merge_supplement
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging.linearizable import LINEARIZABLE_DOT, merge_registers, prevailing
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    COUNT_AT,
    DELTA,
    DOT_AT,
    ENTRY_BYTES,
    FORM_AT,
    GENERAL,
    PAGED,
    PLAIN,
    REGISTER,
    ROWS,
    STAMP_AT,
    SUPPLEMENT,
    Record,
    Sibling,
    alarms,
    dots_in,
    entries,
    head_of,
)
from ringwise.core.data.strings import large_string
from ringwise.core.data.types.counter import is_session, is_value, newest_of

SIBLING_HEAD_BYTES = 1024  # more than a version takes beside its value


class Write(msgspec.Struct, frozen=True, omit_defaults=True):
    """A new version of a key. It replaces the versions that `context` has seen, or all of the coordinator's if that is None."""

    value: bytes
    content_type: str = ""
    flags: int = 0
    expiry_ms: int = 0
    tombstone: bool = False
    context: Context | None = None
    derived: bool = False  # made from the versions of the context: its stamp is above theirs, and not above later ones
    if_current: bool = False  # refused if the context was overtaken


# -- merging


def merge(a: bytes, b: bytes) -> bytes:
    """Merges two records of a key. If one descends from the other, it is the result. Concurrent versions become siblings."""
    # hot path
    if a == b or not b:
        return a
    if not a:
        return b if b[FORM_AT] != SUPPLEMENT else merge_supplement(a, b)
    if a[FORM_AT] == PLAIN == b[FORM_AT]:
        # A version has a greater stamp than those that it covers, so only the record with the greater stamp can supersede the
        # other.
        if a[STAMP_AT:DOT_AT] < b[STAMP_AT:DOT_AT]:
            a, b = b, a
        if supersedes(a, b):
            return a
    elif REGISTER in (a[FORM_AT], b[FORM_AT]):
        return merge_registers(a, b, merge)
    elif b[FORM_AT] == SUPPLEMENT:
        return merge_supplement(a, b)
    if (kept := prevailing(a, b)) is not None:
        return kept
    if PAGED in (a[FORM_AT], b[FORM_AT]):
        return large_string.merge(a, b, merge_states, merge)
    if a[FORM_AT] >= ROWS or b[FORM_AT] >= ROWS:
        return collection_merge.merge(a, b, merge_states)
    return records.encode(merge_states(records.decode(a), records.decode(b)))


def supersedes(a: bytes, b: bytes) -> bool:
    """Returns whether the plain record `a` descends from the plain record `b`: it has seen all that `b` has seen, and `b` has
    not seen its value.
    """
    vector_b: dict[bytes, int] = dict(entries.iter_unpack(b[DOT_AT : DOT_AT + b[COUNT_AT] * ENTRY_BYTES]))
    seen = iter(entries.iter_unpack(a[DOT_AT : DOT_AT + a[COUNT_AT] * ENTRY_BYTES]))
    actor, counter = next(seen)
    if vector_b.pop(actor, 0) >= counter:
        return False
    vector_a: dict[bytes, int] = dict(seen)
    return all(vector_a.get(other, 0) >= reached for other, reached in vector_b.items())


def merge_states(a: Record, b: Record) -> Record:
    """Merges two decoded records. The result has seen all that either has seen, and keeps what neither has replaced."""
    dots_a = DotSet(a)
    dots_b = DotSet(b)
    alive = survivors(a, b, dots_b) | survivors(b, a, dots_a)
    # Only a session can write one dot twice, with different contents (V9). Both versions stay, so nothing is lost, and all
    # nodes agree.
    issued = [sibling for sibling in alive if not is_session(sibling.actor)]
    alarms["dot_collision"] += len(issued) - len(dots_in(issued))
    dots_a.update(dots_b)
    vector, cloud = dots_a.lists()
    siblings = sorted(alive, key=records.order)
    # The join with a complete state is complete (V3).
    return Record(vector, cloud, siblings, max(a.world, b.world), min(a.partial, b.partial))


def survivors(mine: Record, other: Record, other_dots: DotSet) -> set[Sibling]:
    """Returns the siblings of `mine` that survive a merge: those that `other` also has, or has not seen."""
    theirs = dots_in(other.siblings)
    return {
        sibling
        for sibling in mine.siblings
        if (sibling.actor, sibling.counter) in theirs or not other_dots.has(sibling.actor, sibling.counter)
    }


def unseen(siblings: list[Sibling], client: DotSet) -> list[Sibling]:
    """Returns the siblings that a client has not seen, and that its write therefore keeps (V1)."""
    return [sibling for sibling in siblings if not client.has(sibling.actor, sibling.counter)]


def covers(record: bytes, other: bytes) -> bool:
    """Returns whether merging `other` into `record` would change nothing."""
    return merge(record, other)[:CHECKSUM_BYTES] == record[:CHECKSUM_BYTES]


# -- the causal context


def seen_dots(record: bytes) -> DotSet:
    record = record.collection if type(record) is records.LargeRegister else record
    return DotSet(as_indexed(record) or records.unpack(head_of(record)))


def has_seen_all(record: bytes, other: bytes) -> bool:
    """Returns whether `record` has seen every write that `other` has seen."""
    return Progress.of(seen_dots(record)).includes(Progress.of(seen_dots(other)))


def context_of(record: bytes) -> Context:
    """Returns the causal context for a client that reads this record, and sends it back with its next write."""
    indexed = as_indexed(record)
    state = records.unpack(head_of(record)) if indexed is None else indexed.with_siblings([])
    return Context(
        state.vector[1:] if LINEARIZABLE_DOT in state.vector[:1] else state.vector, state.cloud, max_stamp(record)
    )


def max_stamp(record: bytes) -> int:
    """Returns the greatest timestamp of the writes that the record has seen, or 0 for an empty record."""
    if not record:
        return 0
    if record[FORM_AT] == PLAIN:
        return int.from_bytes(record[STAMP_AT:DOT_AT], "big")
    if record[FORM_AT] == GENERAL:
        record = record if len(record) < records.LONG_BYTES else records.without_long_values(record)
        if len(siblings := records.unpack(record).siblings) == 1:
            return siblings[0].stamp
    if record[FORM_AT] == REGISTER:
        return max_stamp(records.state_of(record))
    indexed = as_indexed(record)
    if indexed is not None:
        return indexed.totals.stamp
    record = head_of(record)
    siblings = deltas.decode_delta(record).siblings if record[FORM_AT] == DELTA else records.unpack(record).siblings
    return max([sibling.stamp for sibling in siblings], default=0)


def is_partial(record: bytes) -> bool:
    """Returns whether the record has only the changes that its node got while it stood in for an owner (V3)."""
    indexed = as_indexed(record)
    if indexed is not None:
        return bool(indexed.partial)
    return bool(record) and record[FORM_AT] != PLAIN and bool(records.unpack(head_of(record)).partial)


# -- siblings


def living_versions(record: bytes) -> Sequence[Sibling]:
    """Returns the versions that no write has replaced. Of a large collection or a delta, it leaves out the members."""
    if deltas.is_delta(record):
        return [sibling for sibling in deltas.decode_delta(record).siblings if not records.is_row(sibling)]
    indexed = as_indexed(record.collection if type(record) is records.LargeRegister else record)
    return indexed.others if indexed is not None else records.unpack(record).siblings


def values(record: bytes) -> list[Sibling]:
    """Returns the plain values and tombstones of the record that no write has replaced."""
    return [sibling for sibling in living_versions(record) if is_value(sibling)]


def newest(record: bytes) -> Sibling | None:
    """Returns the record's newest plain value or tombstone, even if it has expired, or None if there is none."""
    return newest_of(living_versions(record))


def version_at(record: bytes, actor: bytes, counter: int) -> Sibling | None:
    """Returns the record's version with this dot, or None. The members of a large collection are not searched."""
    return next((each for each in living_versions(record) if each.dot == (actor, counter)), None)


def version_name(version: Sibling) -> str:
    """Returns the id of a version as text. No other write ever has the same id (V2)."""
    return f"{version.actor.hex()}:{version.counter}"


def adds_sibling(before: bytes, after: bytes) -> bool:
    """Returns whether a write has left several concurrent values, and has grown the record by more than a tombstone could."""
    return len(after) - records.size_of(before) > SIBLING_HEAD_BYTES and len(values(after)) > 1


def repetition_of(version: Sibling, context: Context, derived: bool = False) -> Write:
    """Returns a `Write` that writes the value or tombstone of `version` again, with `context`."""
    head = version.value, version.content_type, version.flags, version.expiry_ms, version.tombstone
    return Write(*head, context, derived)
