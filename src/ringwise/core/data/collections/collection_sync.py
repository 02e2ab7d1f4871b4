"""How owners with different states of a large collection learn from each other without sending all of it (V3, V4).

* For a command about a few members, the reader asks about their *names* (`AboutNames`). An owner with the same versions of them
  does not answer with a record. Any other owner sends an *excerpt*: the versions of these members, and all dots that it has
  seen.
* For a command about all members, the reader sends its *progress*, which says what changes it has. An owner remembers its
  last deltas, the *revisions*, and sends those that the reader lacks. Under load, two owners rarely have the same state at the
  same moment, but each has nearly all changes of the other.
* If the owner does not remember enough revisions, it sends a *stub*. The reader then fetches what it lacks in pages
  (core/transfer/catch_up.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_excerpts import excerpt, is_excerpt, shows_type
from ringwise.core.data.collections.deltas import Revision
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.head import collection_in, encode_with_pages, is_inline
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed, copy_of
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, may_wait
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.reconciliation import is_worth_ranges
from ringwise.core.data.collections.rows import ListRows
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, FORM_AT, STUB, UNKNOWN, Dot, Record, Sibling
from ringwise.core.data.strings import patches
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.data.types.or_map import STREAM
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE
from ringwise.core.data.types.stream_rows import ENTRIES, HEAD

SENT_WHOLE_MAX = 32 * 1024  # bytes: to encode or merge a larger state would stop the event loop for milliseconds
RECORD_BYTES_MAX = 62 * 1024 * 1024  # A record that is sent whole has to fit into a frame.
REVISIONS_SENT_MAX = 256  # of a collection on the disk: the reader may have to read three pages for each


class AboutAll(msgspec.Struct, array_like=True, frozen=True, tag=0):
    """Asks an owner for all changes that a reader with this progress lacks."""

    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]


class AboutNames(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Asks an owner about some members of a collection. `digest` stands for the reader's versions of them."""

    names: list[bytes]
    content_type: str  # of its collection; empty if it has none
    digest: bytes


class AboutPages(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Asks an owner for a collection as its pages, so that neither node has to sort it. The reader has no record of the key."""


FOR_PAGES = UNKNOWN + records.pack(AboutPages())
_question_decoder = msgspec.msgpack.Decoder(AboutAll | AboutNames | AboutPages)


def question(record: bytes, names: Collection[bytes] | None = None) -> bytes:
    """Encodes a request that asks another owner for what this node's `record` lacks, or only for the members `names`.

    The request begins with the checksum of the record. Without a record, a request about names begins with UNKNOWN.
    """
    checksum = record[:CHECKSUM_BYTES]
    if isinstance(record, IndexedCollection) and (
        names is None or _is_cold_and_small(record) or len(names) >= len(record.rows) or record.bodies
    ):
        if not record.question:
            record.question = checksum + records.pack(AboutAll(*record.progress.lists()))
        return record.question
    if type(record) is LargeString:
        head = records.unpack(record.head)
        return checksum + records.pack(AboutAll(head.vector, head.cloud, []))
    if names is None:
        return checksum
    content_type = ""
    digest = _digest(())
    if isinstance(record, IndexedCollection):
        content_type = record.content_type
        digest = _digest(record.versions_of(names))
    return (checksum or UNKNOWN) + records.pack(AboutNames(sorted(names), content_type, digest))


def _is_cold_and_small(state: IndexedCollection) -> bool:
    """Returns whether the collection is small enough to be sent whole, and has no revisions. The owners' copies of such a
    collection hardly ever differ, so a question about single members would not pay.
    """
    return state.encoded_size <= SENT_WHOLE_MAX and not state.revisions.size


def _digest(versions: Iterable[Sibling]) -> bytes:
    return xxh3_64_digest(b"".join(sorted([records.entries.pack(each.actor, each.counter) for each in versions])))


def answer(record: bytes, question: bytes) -> bytes | None:
    """Returns an owner's reply to a question, or None if the reader lacks nothing. The reply is the whole record, the changes
    that the reader lacks, an excerpt, or a stub.
    """
    if record[CHECKSUM] == question[CHECKSUM]:
        return None
    if not isinstance(record, IndexedCollection):
        if deltas.is_delta(record):
            return deltas.as_partial_state(record)
        if type(record) is LargeString and len(question) > CHECKSUM_BYTES:
            return patches.for_reader(record, question[:CHECKSUM_BYTES], progress_in(question))
        return None if not record and question.startswith(UNKNOWN) else record
    if len(question) > CHECKSUM_BYTES:
        content = _question_decoder.decode(memoryview(question)[CHECKSUM_BYTES:])
        if isinstance(content, AboutAll):
            return _changes_for(record, Progress.of(content, content.missing))
        if isinstance(content, AboutPages):
            return stub(record) if is_worth_ranges(record) else _with_all_pages(record)
        is_alike = content.content_type == record.content_type and not record.bodies
        if is_alike or (not content.content_type and shows_type(record)):
            is_same = content.content_type and _digest(record.versions_of(content.names)) == content.digest
            return None if is_same else excerpt(record, content.names)
    return encoded_or_stub(record)


def _with_all_pages(state: IndexedCollection) -> bytes:
    if not (is_inline(state) or may_wait.get()):  # a batch of these would take the event loop too long
        raise PageCold(lambda: None)
    return encode_with_pages(state, state)


def progress_in(question: bytes) -> Progress:
    """Returns the reader's progress in a question about all members, and an empty progress for any other question."""
    if len(question) > CHECKSUM_BYTES:
        content = _question_decoder.decode(memoryview(question)[CHECKSUM_BYTES:])
        if isinstance(content, AboutAll):
            return Progress.of(content, content.missing)
    return Progress({})


def _changes_for(state: IndexedCollection, reader: Progress) -> bytes | None:
    """Encodes the changes that a node with the progress `reader` lacks, or returns None if it lacks nothing. If `state` does not
    remember them, or they are too many, the result is the whole record or a stub.
    """
    revisions: Sequence[Revision] | None = state.revisions.missed_by(reader)
    if revisions is None and reader.includes(state.progress):
        revisions = ()
    if revisions is None or (not revisions and _contradicts(state, reader)):
        return encoded_or_stub(state)
    if len(revisions) > REVISIONS_SENT_MAX and type(state.rows.snapshot) is not Snapshot:
        return stub(state)
    return deltas.combine_encoded([revision.delta for revision in revisions]) if revisions else None


def _contradicts(state: IndexedCollection, reader: Progress) -> bool:
    """Returns whether the reader has exactly the same writes as `state`, although their checksums differ. That happens only
    if one node has collected removed members (V8).

    The caller must have checked that the checksums differ, and that the reader has all writes of `state`.
    """
    return state.progress.includes(reader) and not reader.missing and not state.progress.missing


def encoded_or_stub(record: bytes) -> bytes:
    """Returns the record as it is sent to a peer whose copy is unknown. A large or unreadable collection goes as a stub."""
    if not isinstance(record, IndexedCollection):
        return record
    if record.encoded_size <= SENT_WHOLE_MAX:
        with suppress(PageUnreadable):  # the peer then asks for it, which waits until this node has it again (S4)
            return record.encoded()
    return stub(record)


class _Stub(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Stands in for a large collection, with its progress but no members. `last` and `text` serve for display (`summary`)."""

    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]
    last: Dot
    stamp: records.Natural
    text: bytes
    others: tuple[Sibling, ...] = ()  # of a copy that was just placed (V11)


_stub_decoder = msgspec.msgpack.Decoder(_Stub)


def _decode_stub(stub: bytes) -> _Stub:
    return _stub_decoder.decode(memoryview(stub)[FORM_AT + 1 :])


def stub(state: IndexedCollection) -> bytes:
    try:
        last, text = _for_people(state)
    except PageUnreadable:
        last = max([*state.progress.vector.items(), *state.progress.cloud])
        text = b"a damaged collection"
    content = _Stub(*state.progress.lists(), last, state.totals.stamp, text, state.others if state.is_placed else ())
    return state[:CHECKSUM_BYTES] + bytes((STUB,)) + records.pack(content)


def placement_in(stub: bytes) -> tuple[Sequence[Sibling], Progress]:
    """Decodes the stub of a large copy (V11), and returns its versions that belong to no member, and its progress. An owner
    adds these to the members that it has staged, to get the whole record.
    """
    content = _decode_stub(stub)
    return content.others, Progress.of(content, content.missing)


def head_of_change(change: bytes) -> bytes:
    """Strips the bulky data from a replicated write: a stub, a patch or a paged string becomes a record with the same
    context, but without members or value bytes. Any other record is returned unchanged.
    """
    if is_stub(change):
        return head_in(change)
    return patches.head_in(change) if patches.is_patch(change) else records.head_of(change)


def head_in(stub: bytes) -> bytes:
    """Returns a record without members that has the context and the greatest stamp of the stub's collection."""
    content = _decode_stub(stub)
    tombstone = Sibling(*content.last, content.stamp, 0, 0, MEMBER_TOMBSTONE, False, b"")
    return records.encode(records.Record(content.vector, content.cloud, [tombstone]))


def goes_as_stub(base: bytes, state: IndexedCollection, before: bytes = b"") -> bool:
    """Returns whether the other owners get only a stub for a write that has led to `state`.

    They do if the changes since the checksum `base` are neither remembered nor computed from the earlier record `before`, and
    the whole state cannot go either: it exceeds RECORD_BYTES_MAX, or is a large copy.
    """
    bridge(before, state)
    return (state.is_placed or state.encoded_size > RECORD_BYTES_MAX) and changes_since(base, state) is None


def _for_people(state: IndexedCollection) -> tuple[Dot, bytes]:
    revision = state.revisions.last
    last = revision.changes[-1] if revision is not None and revision.changes else state.any_row()[1][0].dot
    noun = state.kind.noun if state.kind is not None else "set"
    count = len(rows := state.rows) - len(state.removed)
    if state.kind is STREAM and type(rows) is ListRows:  # its groups have rows, too
        count = rows.count_before(HEAD[4:]) - rows.count_before(ENTRIES[4:])
    return last, f"a {noun} of {count:,}".encode()


def summary(record: bytes) -> bytes:
    """Returns a record for display, in which a value such as "a set of 100,000" replaces a large or unreadable collection."""
    state = collection_in(record)
    record = encoded_or_stub(state if state is not None and is_worth_ranges(state) else record)
    if not is_stub(record):
        return record
    content = _decode_stub(record)
    version = Sibling(*content.last, content.stamp, 0, 0, "", False, content.text)
    return records.encode(Record(content.vector, content.cloud, [version]))


def has_all(record: bytes, stub: bytes) -> bool:
    """Returns whether the record already has all changes of the collection for which `stub` stands."""
    if record[:CHECKSUM_BYTES] == stub[:CHECKSUM_BYTES]:
        return True
    indexed = collection_in(record) or as_indexed(record)
    progress = indexed.progress if indexed is not None else Progress.of(records.unpack(record))
    return progress.includes(progress_of(stub))


def lacks_only_drops(record: bytes, reply: bytes) -> bool:
    """Returns whether a peer's `reply` seems to differ from `record` only because the peer has collected removed members.

    Owners do that at different times, and it counts as no write (V8). So their checksums may differ although they show the same.
    """
    return type(record) is IndexedCollection and record.removed.size > 0 and is_stub(reply) and has_all(record, reply)


def continues(stub: bytes, record: bytes) -> bool:
    """Returns whether the peer's collection, for which `stub` stands, has all changes of the large collection `record`.

    The result is False if `record` is no large collection.
    """
    indexed = as_indexed(record)
    return indexed is not None and progress_of(stub).includes(indexed.progress)


def progress_of(stub: bytes) -> Progress:
    content = _decode_stub(stub)
    return Progress.of(content, content.missing)


def is_stub(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == STUB


def select_members(record: bytes, names: Collection[bytes]) -> bytes:
    """Returns a large collection as a record with only the members `names`. Any other record is returned unchanged."""
    state = as_indexed(record)
    if state is None:
        return record
    return records.encode(state.with_siblings(sorted(state.versions_of(names), key=records.order)))


def ready_to_send(base: bytes, record: bytes, before: bytes = b"") -> bytes:
    """Returns a written record with all that `as_sent` needs in memory, so that PageUnreadable is raised now, while the write
    can still fail.

    `base` is the checksum before the write, and `before` the record of that time. If the write cannot go as a delta or a
    stub, the whole collection is encoded in advance.
    """
    # hot path
    if type(record) is not IndexedCollection:
        return record.encoded() if type(record) is records.LargeRegister else record
    if (last := record.revisions.last) is not None and last.base == base:
        return record
    bridge(before, record)
    sent_base, sent = as_sent(base, record)
    if sent_base != base or record.whole:
        return record
    same = copy_of(record)
    same.whole = sent
    same.unconfirmed = record.unconfirmed or record
    return same


def as_sent(base: bytes, record: bytes) -> tuple[bytes, bytes]:
    """Returns what to send to the other owners for a written record, as (base, bytes). `base` is the checksum before the
    write.

    The bytes are the changes since `base` if possible, else the complete record, and else a stub with the base UNKNOWN. For
    changes and for a stub, the returned base has one extra byte as a mark.
    """
    if not isinstance(record, IndexedCollection):
        patch = patches.since(base, record) if type(record) is LargeString else None
        return (base, record) if patch is None else (base + b"\1", patch)
    last = record.revisions.last
    if last is not None and last.base == base and not record.confirmation:  # as most writes are
        return base + b"\1", last.delta
    if record.sent[0] == base and record.sent[1] and not record.confirmation:
        return base + b"\1", record.sent[1]
    changes = changes_since(base, record)
    if changes:
        delta = deltas.combine_encoded(changes)
        if not record.confirmation:
            record.sent = base, delta
        return base + b"\1", delta
    if record[:CHECKSUM_BYTES] == base and is_excerpt(record.confirmation):
        return base + b"\1", record.confirmation
    if goes_as_stub(base, record):
        return UNKNOWN + b"\1", stub(record)
    return base, record.encoded()


def changes_since(base: bytes, record: bytes) -> list[bytes] | None:
    """Returns the encoded changes since the state with the checksum `base`, oldest first, or None if the record does not
    remember them. A confirmation (collection_excerpts.py) comes last.
    """
    if type(record) is LargeString:
        return None if (patch := patches.since(base, record)) is None else [patch] * (record[:CHECKSUM_BYTES] != base)
    if not isinstance(record, IndexedCollection):
        return None
    revisions: Sequence[Revision] | None = () if record[:CHECKSUM_BYTES] == base else record.revisions.after(base)
    if revisions is None:
        return None
    confirmation = [record.confirmation] if deltas.is_delta(record.confirmation) else []
    return [*(revision.delta for revision in revisions), *confirmation]
