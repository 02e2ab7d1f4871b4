"""The head: what an engine stores under the key of a large collection (S10).
The log has it only for a staged state, or for one that a peer has sent with all its pages.

    checksum 8 | 0c | xxh3_64_digest(checksum + msgpack) | msgpack `Head`

The checksum is that of the whole record (record.py). The head has all that does not belong to a member, and the roots of the
trees. A collection of up to INLINE_BYTES_MAX has all its pages in the head, so one read finds any member. In the record of a
linearizable key, the head stands in the place of the state.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache

from msgspec import Struct, msgpack, structs
from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import indexed_collection as indexed
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.indexed_collection import IN_ORDER, IndexedCollection
from ringwise.core.data.collections.pages import Page, Snapshot, as_lists
from ringwise.core.data.collections.rows import ListRows, Rows
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import CHECKSUM, FORM_AT, HEAD, REGISTER, ROWS_BODY_AT, Dot, LargeRegister, Sibling
from ringwise.core.data.types.or_map import SORTED

INLINE_BYTES_MAX = 32 * 1024  # so a state that is sent whole needs no disk. The simulator and the tests change it


class Generation(Struct, array_like=True, frozen=True, gc=False):
    """The name under which the pages of one collection are stored, with the counts of its flushes and written pages. A
    collection that is built anew gets a new name.
    """

    name: bytes
    flushes: int = 0  # the number of flushes that have changed the pages
    pages: int = 0  # how many pages were ever written, which is the number of the next page


class Head(Struct, array_like=True, frozen=True, gc=False):
    content_type: str
    vector: list[Dot]
    cloud: list[Dot]
    missing: list[Dot]
    world: int
    partial: int
    others: tuple[Sibling, ...]
    totals: tuple[int, ...]
    trees: list[tuple[Page, int, int]]  # of each of `IndexedCollection.trees`: its root, its size, its bytes of memory
    generation: Generation | None  # None: all pages are here
    bodies: tuple[tuple[str, tuple[int, ...]], ...] = ()  # the type and the totals of each, if the key has several


_decode = msgpack.Decoder(Head).decode
_without_content = lru_cache(indexed.without_content)


def collection_in(record: bytes) -> IndexedCollection | None:
    """Returns the large collection that a record holds in memory, also inside a register (merging/register.py), or None.

    Unlike `as_indexed`, it decodes nothing.
    """
    state = record.collection if type(record) is LargeRegister else record
    return state if type(state) is IndexedCollection else None


def with_collection(record: bytes, state: IndexedCollection) -> bytes:
    """Returns the record with its large collection replaced by `state`, which has the same content in other pages."""
    return records.with_collection(bytes(record), state) if type(record) is LargeRegister else state


def after_flush(record: bytes, revisions_bytes_max: int) -> bytes:
    """Returns an equal record that refers to the pages which a flush has stored, instead of keeping them in memory.

    The recent deltas that the record remembers are cut to `revisions_bytes_max`.
    """
    if (before := collection_in(record)) is None:
        return record
    state = indexed.in_latest_snapshot(before)
    if (revisions := state.revisions).size > revisions_bytes_max:
        state = indexed.copy_of(state)
        state.revisions = revisions.within(revisions_bytes_max)
        state.memory_size -= revisions.size - state.revisions.size
    return record if state is before else with_collection(record, state)


def gets_head(state: IndexedCollection) -> bool:
    """Returns whether the collection is large enough to be stored with a head, rather than as an ordinary record."""
    share = indexed.SORTED_SHARE if state.kind is SORTED else 1
    return state.encoded_size * share >= indexed.INDEX_FROM_BYTES and state.rows.size > 0


def is_inline(state: IndexedCollection) -> bool:
    return state.encoded_size <= INLINE_BYTES_MAX


def has_pages(record: bytes) -> bool:
    """Returns whether the record is a collection that may have pages on the disk, or may get some in a flush."""
    state = collection_in(record)
    if state is None:
        return False
    snapshot = state.rows.snapshot
    return not is_inline(state) or type(snapshot) is not Snapshot or snapshot.flushed is not None


def encode_head(record: bytes, trees: Sequence[Tree], generation: Generation | None) -> bytes:
    """Encodes the head of the collection in `record`, with the roots of `trees`. `generation` names the stored pages, and is
    None if the head itself contains all pages.
    """
    state = collection_in(record)
    assert state is not None
    context = *state.progress.lists(), state.world, state.partial
    roots = [(as_lists(tree.root), tree.size, tree.memory_bytes) for tree in trees]
    bodies = tuple((each.content_type, structs.astuple(each.totals)) for each in state.bodies) if state.bodies else ()
    body = records.pack(
        Head(state.content_type, *context, state.others, structs.astuple(state.totals), roots, generation, bodies)
    )
    ballots = b"" if record is state else bytes(record)
    return b"%b%b%c%b%b" % (ballots, state[CHECKSUM], HEAD, xxh3_64_digest(state[CHECKSUM] + body), body)


def encode_with_pages(record: bytes, state: IndexedCollection) -> bytes:
    """Encodes a head that has all pages of `state`, the collection in `record`. It may read the disk."""
    return encode_head(record, [tree.with_root(tree.in_memory(), tree.snapshot) for tree in state.trees], None)


def is_head(stored: bytes) -> bool:
    # hot path
    form = stored[FORM_AT] if len(stored) > FORM_AT else 0
    return form == HEAD or (form == REGISTER and is_head(records.state_of(stored)))


def decode_head(stored: bytes, snapshot_of: Callable[[Generation, Sequence[Page]], Snapshot]) -> bytes:
    """Decodes a stored head into the record that the store keeps in memory. The caller must have verified the checksum.

    `snapshot_of` gets the generation and the roots of the trees, and returns the object that reads their stored pages.
    """
    # hot path
    inner = stored if stored[FORM_AT] == HEAD else records.state_of(stored)
    head = _decode(memoryview(inner)[ROWS_BODY_AT:])
    role = head.content_type
    trees = head.trees
    snapshot = Snapshot() if head.generation is None else snapshot_of(head.generation, [each[0] for each in trees])
    state = indexed.following(
        _without_content(role, head.world, head.partial),
        (ListRows if role in IN_ORDER else Rows)(*trees[0], snapshot),
        head.others,
        Totals(*head.totals),
        Progress.of(head, head.missing) if head.cloud or head.missing else Progress(dict(head.vector)),
        Revisions(),
        Tree(*trees[1], snapshot),
        DERIVATIONS[role].tree(*trees[2], snapshot) if len(trees) > 2 and (not head.bodies or trees[2][1]) else None,
    )
    if head.bodies:
        indexed.having_bodies(state, [_decode_body(head, at, snapshot) for at in range(len(head.bodies))])
    return state if inner is stored else records.with_collection(stored[: len(stored) - len(inner)], state)


def _decode_body(head: Head, at: int, snapshot: Snapshot) -> IndexedCollection:
    (role, totals) = head.bodies[at]
    (rows, removed, derived) = head.trees[at * indexed.TREES : (at + 1) * indexed.TREES]
    return indexed.following(
        _without_content(role, 0, 0),
        (ListRows if role in IN_ORDER else Rows)(*rows, snapshot),
        (),
        Totals(*totals),
        Progress({}),
        Revisions(),
        Tree(*removed, snapshot),
        indexed.derived_class(role)(*derived, snapshot) or None,
    )
