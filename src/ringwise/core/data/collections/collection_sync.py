"""How owners with different states of a large collection learn from each other without sending all of it (V3, V4).

* For a command about a few members, the reader asks about their *names* (`AboutNames`). An owner with the same versions of them
  does not answer with a record. Any other owner sends an *excerpt*: the versions of these members, and all dots that it has
  seen.
* For a command about all members, the reader sends its *progress* (core/data/causal_context.py). An owner remembers the last
  revisions to its state, and sends the changes that the reader lacks. Under load, two owners rarely have the same state at the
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
from ringwise.core.data.collections.head import collection_in, encode_head, is_inline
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
    """Asks an owner for all changes that a reading node lacks. The fields say which writes the reading node has."""

    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]


class AboutNames(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Asks an owner about some members of a collection. It has their names, and a digest of the asking node's versions of
    these members.
    """

    names: list[bytes]
    content_type: str  # of its collection; empty if it has none
    digest: bytes


class AboutPages(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Asks an owner for a collection in its stored layout, as B+tree pages, so that neither node has to sort or index the
    members. The asking node has no record of the key.
    """


FOR_PAGES = UNKNOWN + records.pack(AboutPages())
_question_decoder = msgspec.msgpack.Decoder(AboutAll | AboutNames | AboutPages)


def question(record: bytes, names: Collection[bytes] | None = None) -> bytes:
    """Encodes the question with which a node asks other owners of a key what its own `record` lacks.

    If `names` is given, the node needs only these members, and the question may be limited to them. The question begins with
    the checksum of the record. If the node has no record, a question about names begins with UNKNOWN instead.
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
    """Returns whether the collection is small enough to be sent whole, and remembers no recent changes.

    The copies of such a collection hardly ever differ, and an owner has little to send if they do. So a question about single
    members would not be worth the cost of hashing them.
    """
    return state.encoded_size <= SENT_WHOLE_MAX and not state.revisions.size


def _digest(versions: Iterable[Sibling]) -> bytes:
    return xxh3_64_digest(b"".join(sorted([records.entries.pack(each.actor, each.counter) for each in versions])))


def answer(record: bytes, question: bytes) -> bytes | None:
    """Returns what an owner with this record replies to a reading node's `question`, or None if that node lacks nothing.

    The reply is one of these: the whole record, only the changes that the node lacks, or only the members that it has asked
    about. If the reply would be too large, it is a *stub*, a stand-in without members. The node then fetches the members
    separately.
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
    return encode_head(state, [tree.with_root(tree.in_memory(), tree.snapshot) for tree in state.trees], None)


def progress_in(question: bytes) -> Progress:
    """Returns which writes a reading node has, according to its encoded `question`.

    Only a question about all members (`AboutAll`) has that information. For any other question, the result has no writes.
    """
    if len(question) > CHECKSUM_BYTES:
        content = _question_decoder.decode(memoryview(question)[CHECKSUM_BYTES:])
        if isinstance(content, AboutAll):
            return Progress.of(content, content.missing)
    return Progress({})


def _changes_for(state: IndexedCollection, reader: Progress) -> bytes | None:
    """Encodes the changes of the collection `state` that another node lacks, or returns None if it lacks nothing. `reader`
    says which writes that node has.

    If `state` does not remember these changes, or they are too many, the result is the whole record or a *stub*, a stand-in
    without members.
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
    """Returns whether another node has exactly the same writes as `state`, although its checksum differs. `reader` says which
    writes that node has.

    The caller has already found that the checksums differ, and that the node has all writes of `state`. Equal writes give
    different checksums only if one node has garbage-collected removed members (V8). A repair then merges the complete states.
    """
    return state.progress.includes(reader) and not reader.missing and not state.progress.missing


def encoded_or_stub(record: bytes) -> bytes:
    """Returns the record as it is sent to a peer whose own copy is unknown.

    A collection that is too large to send whole, or is unreadable, goes as a stub: its checksum and context without any
    members. The peer then fetches what it lacks.
    """
    if not isinstance(record, IndexedCollection):
        return record
    if record.encoded_size <= SENT_WHOLE_MAX:
        with suppress(PageUnreadable):  # the peer then asks for it, which waits until this node has it again (S4)
            return record.encoded()
    return stub(record)


class _Stub(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """Is a *stub*: a short stand-in that a node sends instead of a large collection. It says which writes the collection has,
    but has no members. The id of the last write and a short text serve for display (`summary`).
    """

    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]
    last: Dot
    stamp: records.Natural
    text: bytes
    others: tuple[Sibling, ...] = ()  # of a copy that was just placed (V11)


_stub_decoder = msgspec.msgpack.Decoder(_Stub)


def stub(state: IndexedCollection) -> bytes:
    """Encodes a *stub*: a short stand-in that a node sends instead of the large collection `state`.

    The stub has the collection's checksum, and says which writes the collection has. It has no members.
    """
    try:
        last, text = _for_people(state)
    except PageUnreadable:
        last = max([*state.progress.vector.items(), *state.progress.cloud])
        text = b"a damaged collection"
    content = _Stub(*state.progress.lists(), last, state.totals.stamp, text, state.others if state.is_placed else ())
    return state[:CHECKSUM_BYTES] + bytes((STUB,)) + records.pack(content)


def placement_in(stub: bytes) -> tuple[Sequence[Sibling], Progress]:
    """Returns the two parts that an owner needs to store the large result of a command such as `COPY` or `SUNIONSTORE` (V11).

    The owner has already received the members of that result. `stub` is the short message that completes the command. The
    first part is the versions that belong to no member, such as an expiry. The second part is the causal context.
    """
    content = _stub_decoder.decode(memoryview(stub)[FORM_AT + 1 :])
    return content.others, Progress.of(content, content.missing)


def head_of_change(change: bytes) -> bytes:
    """Returns the record in a change as it is sent, without the content that a stub, a patch or a long string stands for."""
    if is_stub(change):
        return head_in(change)
    return patches.head_in(change) if patches.is_patch(change) else records.head_of(change)


def head_in(stub: bytes) -> bytes:
    """Returns a record without members that has the causal context and the greatest timestamp of a peer's large collection.

    `stub` is the short stand-in that the peer has sent instead of that collection.
    """
    content = _stub_decoder.decode(memoryview(stub)[FORM_AT + 1 :])
    tombstone = Sibling(*content.last, content.stamp, 0, 0, MEMBER_TOMBSTONE, False, b"")
    return records.encode(records.Record(content.vector, content.cloud, [tombstone]))


def goes_as_stub(base: bytes, state: IndexedCollection, before: bytes = b"") -> bool:
    """Returns whether a write of the collection `state` must be sent as a *stub*, a stand-in without members. That is so if
    neither the changes nor the whole collection can be sent.

    The changes can be sent if `state` remembers them since the state with the checksum `base`. The function first tries to
    compute them from the earlier record `before`. The whole collection cannot be sent if it exceeds RECORD_BYTES_MAX. Nor is
    it sent if it is the new result of a command such as `COPY`, whose members the owners have received beforehand.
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
    """Returns a record for display, in which a plain value such as "a set of 100,000" replaces a large collection. The causal
    context stays.

    Any other record is returned whole. So is a readable collection of up to SENT_WHOLE_MAX bytes.
    """
    state = collection_in(record)
    record = encoded_or_stub(state if state is not None and is_worth_ranges(state) else record)
    if not is_stub(record):
        return record
    content = _stub_decoder.decode(memoryview(record)[FORM_AT + 1 :])
    version = Sibling(*content.last, content.stamp, 0, 0, "", False, content.text)
    return records.encode(Record(content.vector, content.cloud, [version]))


def has_all(record: bytes, stub: bytes) -> bool:
    """Returns whether the record already has all changes of a peer's large collection. `stub` is the stand-in without members
    that the peer has sent instead of that collection.
    """
    if record[:CHECKSUM_BYTES] == stub[:CHECKSUM_BYTES]:
        return True
    indexed = collection_in(record) or as_indexed(record)
    progress = indexed.progress if indexed is not None else Progress.of(records.unpack(record))
    return progress.includes(progress_of(stub))


def lacks_only_drops(record: bytes, reply: bytes) -> bool:
    """Returns whether a peer's `reply` differs from `record` only because the peer has garbage-collected removed members.

    The function assumes so if three things hold. The record still has versions of removed members. The reply is a *stub*, a
    stand-in for a collection without its members. And the record has all writes that the stub names.

    Owners collect such versions at different times, and do not count that as a write (V8). So their checksums may differ
    although they show the same members.
    """
    return type(record) is IndexedCollection and record.removed.size > 0 and is_stub(reply) and has_all(record, reply)


def continues(stub: bytes, record: bytes) -> bool:
    """Returns whether a peer's collection has all changes of `record`. `stub` is the stand-in without members that the peer
    has sent instead of its collection.

    If the peer's collection lacks some of these changes, it may have been deleted and built anew. Returns False if `record`
    is no large collection.
    """
    indexed = as_indexed(record)
    return indexed is not None and progress_of(stub).includes(indexed.progress)


def progress_of(stub: bytes) -> Progress:
    content = _stub_decoder.decode(memoryview(stub)[FORM_AT + 1 :])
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
    """Returns a written record in a condition in which `as_sent` can send it without reading the disk.

    If the record remembers its changes since the state with the checksum `base`, these changes suffice. They may also be
    computed from the earlier record `before`. If the whole collection has to be sent, it is encoded now. So an unreadable
    page raises PageUnreadable here, where the write can still fail, and not later, when the node sends its messages.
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
    """Returns the pair (checksum, bytes) with which a written `record` is sent to other owners. `base` is the checksum of the
    state before the write.

    If possible, the bytes are only the changes since `base`. A collection that cannot be sent whole goes as a *stub*, a
    stand-in without members, and its checksum in the pair is UNKNOWN. In both cases, one more byte behind the checksum says
    that the bytes are no complete state. Otherwise the pair is `base` and the complete record.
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
    """Returns the encoded changes that lead from the state with the checksum `base` to `record`, oldest first. Returns None
    if the record does not remember them.

    A command may also have attached unchanged members to a collection, so that other owners get them again (`confirmation`).
    These members are the last item.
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
