"""A node makes a *mirror* of another node's collection, from the state that it has, or from nothing (V4).

This is range-based set reconciliation. Its traffic grows with the differences, and only by the logarithm with the size.

    reader: ranges, each with its count and hash ─▶ owner: same, different, or its entries if the reader has few
       ▲                                                      │
       └────────── each different range, divided ◀────────────┘

It goes through one tree after another, about in the order of the keys. The derived trees travel, too: to derive one would touch
its pages in no order. So the reader can stage the mirror after any answer, and writes each page about once.

Invariant: all answers are about one state of the owner. If that is gone, the reader goes on from the mirror so far, towards the
owner's present state. Workers run both sides.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial
from itertools import islice, pairwise, product, starmap
from typing import NamedTuple

from msgspec import Struct, msgpack

from ringwise.core.data import record as records
from ringwise.core.data.collections.bodies import share_a_type
from ringwise.core.data.collections.comparison import before
from ringwise.core.data.collections.head import collection_in, decode_head, encode_head, with_collection
from ringwise.core.data.collections.indexed_collection import TREES, IndexedCollection, with_trees
from ringwise.core.data.collections.pages import Leaf, Snapshot, hash_of, leaf_of
from ringwise.core.data.collections.tree import Run, Tree
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, COUNT_AT, FORM_AT, RANGES, UNKNOWN
from ringwise.core.errors import RecordDamaged

FROM_BYTES = 256 * 1024  # for a smaller collection, the dots of all members cost less than several round trips
PARTS = 8  # of a range
FEW = 16  # entries, which are sent instead of being divided
DROPPED_MAX = 512  # entries of the reader that one range loses at once
RANGES_MAX = 256  # of a question. Each may change a page of the mirror
ANSWER_BYTES = 2 * 1024 * 1024  # of memory, for the entries of one answer
_TAG = b"\x94\x02"  # with which msgpack begins an `AboutRanges`


class KeyRange(NamedTuple):
    """The number and the hash of the reader's entries with low <= key < high."""

    low: bytes
    high: bytes | None  # None: up to the end
    size: int
    hash: int


class AboutRanges(Struct, array_like=True, frozen=True, tag=2):
    """Asks an owner whether its tree differs from the reader's in some ranges of keys. `state` is the checksum of the owner's
    record. It is empty in the first question, which the owner answers with its head.
    """

    state: bytes = b""  # the checksum of the owner's record in its first answer
    tree: int = 0
    ranges: list[KeyRange] = []


class _Answer(Struct, array_like=True, frozen=True):
    head: bytes  # with empty trees; b"" if the question has named this state
    totals: list[tuple[int, int]]  # with the head: the count and the hash of each tree
    ranges: list[bool | list[Run]]  # of the first ones: whether each one differs, or its entries
    rest: bytes | None = None  # the entries of the last one go on with this key


_decode_question = msgpack.Decoder(AboutRanges).decode
_decode_answer = msgpack.Decoder(_Answer).decode


def ranges_in(question: bytes) -> AboutRanges | None:
    """Decodes a question about ranges, or returns None for any other kind of question."""
    return _decode_question(question[CHECKSUM_BYTES:]) if question.startswith(_TAG, CHECKSUM_BYTES) else None


def is_worth_ranges(record: bytes) -> bool:
    """Returns whether the record is a collection so large that owners compare it by ranges instead of sending it whole."""
    state = collection_in(record)
    return state is not None and state.encoded_size >= FROM_BYTES


def answer(record: bytes, question: AboutRanges) -> bytes:
    """Encodes an owner's answer: for each range, whether it differs, or its entries. A long answer leaves out the last ranges.

    If the question is not about the present state, the answer has that state's head, and the size and the hash of each tree.
    """
    trees = _collection_of(record).trees
    if question.state == record[CHECKSUM] and 0 <= question.tree < len(trees):
        content = _about_ranges(trees[question.tree], question.ranges)
    else:
        head = encode_head(record, [_empty(Snapshot())] * len(trees), None)
        content = _Answer(head, [before(tree, None) for tree in trees], [])
    return records.with_checksum(bytes((RANGES,)) + records.pack(content))


def _about_ranges(tree: Tree, asked: Sequence[KeyRange]) -> _Answer:
    upto = cache(partial(before, tree))
    room = ANSWER_BYTES
    ranges: list[bool | list[Run]] = []
    for low, high, size, hashed in asked:
        (start, lower) = upto(low)
        (end, upper) = upto(high)
        differs = (end - start, lower ^ upper) != (size, hashed)
        if not differs or size > (DROPPED_MAX if end - start <= FEW else FEW):
            ranges.append(differs)
            continue
        runs: list[Run] = []
        ranges.append(runs)
        for leaf in tree.leaves(start, end):
            if room <= 0:
                return _Answer(b"", [], ranges, leaf.keys[0])
            runs.append((leaf.keys, leaf.values))
            room -= leaf.memory_bytes
    return _Answer(b"", [], ranges)


def is_answer(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == RANGES


class Reconciliation:
    """The reader's side, which builds the mirror. Between two answers, the caller may replace `trees` by equal, staged ones."""

    def __init__(self, like: bytes) -> None:
        """Starts the mirror from `like`, a record that probably shares many members with the owner's collection."""
        self._like = collection_in(like)
        self.trees: list[Tree] = [_empty(Snapshot())] if self._like is None else self._like.trees
        self.head = b""  # the owner's record, without its members
        self._totals: list[tuple[int, int]] = []
        self._tree = 0  # those before it are equal
        self._waiting: list[KeyRange] = []  # ascending

    @property
    def is_done(self) -> bool:
        return bool(self.head) and not self._waiting

    def question(self) -> bytes:
        return UNKNOWN + records.pack(AboutRanges(self.head[CHECKSUM], self._tree, self._waiting[:RANGES_MAX]))

    def take(self, record: bytes) -> None:
        """Applies an answer whose checksum was checked. Raises RecordDamaged if the answers do not add up to the owner's tree."""
        answered = _decode_answer(memoryview(record)[COUNT_AT:])
        if answered.head:
            self._begin(answered)
        else:
            self._change_tree(answered)
        while not self._waiting and self._tree < len(self.trees):
            if before(self.trees[self._tree], None) == self._totals[self._tree]:
                self._tree += 1
            else:
                self._waiting = _parts(self.trees[self._tree], b"", None)

    def mirror(self) -> bytes:
        """Returns the finished copy of the owner's record."""
        assert self.is_done, "some ranges still differ"
        state = _collection_of(self.head)
        trees = [kind.with_root(tree.root, tree.snapshot) for kind, tree in zip(state.trees, self.trees, strict=True)]
        return with_collection(self.head, with_trees(state, trees))

    def _begin(self, answered: _Answer) -> None:
        self.head = decode_head(answered.head, lambda *_: Snapshot())
        like = self._like
        self._like = (theirs := _collection_of(self.head))
        mine: dict[tuple[str, int], Tree] = {}
        if like is not None and share_a_type(like, theirs) and like.totals.stamp >= theirs.totals.oldest_stamp:
            mine = dict(zip(product(like.by_type, range(TREES)), self.trees, strict=False))
        empty = _empty(self.trees[0].snapshot if mine else Snapshot())
        self.trees = [mine.get(each, empty) for each in product(theirs.by_type, range(TREES))][: len(answered.totals)]
        self._totals = answered.totals
        self._tree = 0
        self._waiting = []

    def _change_tree(self, answered: _Answer) -> None:
        tree = self.trees[self._tree]
        count = len(answered.ranges)
        further: list[KeyRange] = []
        for (low, high, size, _), found in zip(self._waiting[:count], answered.ranges, strict=True):
            if isinstance(found, list) and len(found) > 2 and not size and high is None:  # mostly whole leaves
                tree = tree.extended(list(starmap(leaf_of, found)))
            elif isinstance(found, list):
                entries: dict[bytes, bytes | None] = dict.fromkeys(islice(tree.keys_from(tree.count_before(low)), size))
                for keys, values in found:
                    entries.update(zip(keys, values, strict=True))
                tree = tree.with_entries(entries)
            elif found:
                further += _parts(tree, low, high)
        if answered.rest is not None:
            further.append(KeyRange(answered.rest, self._waiting[count - 1].high, 0, 0))
        self.trees[self._tree] = tree
        self._waiting[:count] = further
        if not self._waiting and (tree.size, hash_of(tree.root)) != self._totals[self._tree]:
            raise RecordDamaged("its ranges do not add up to the owner's state")


def _parts(tree: Tree, low: bytes, high: bytes | None) -> list[KeyRange]:
    """Divides the tree's keys from `low` up to `high` into at most PARTS ranges of about equal size."""
    upto = cache(partial(before, tree))
    start, end = upto(low)[0], upto(high)[0]
    ranks = sorted({start + part * (end - start) // PARTS for part in range(PARTS)} - {start})
    return [
        KeyRange(lower or b"", upper, upto(upper)[0] - upto(lower)[0], upto(upper)[1] ^ upto(lower)[1])
        for lower, upper in pairwise([low, *(next(tree.keys_from(rank)) for rank in ranks), high])
    ]


def _empty(snapshot: Snapshot) -> Tree:
    return Tree.with_root(Leaf([], [], 0), snapshot)


def _collection_of(record: bytes) -> IndexedCollection:
    state = collection_in(record)
    assert state is not None
    return state
