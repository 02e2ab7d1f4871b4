"""The pages of a B+tree (tree.py), in memory and as bytes.

    leaf        msgpack [0, keys, values, bytes of memory]
    branch      msgpack [1, separators, children, counts, height]
    reference   number u48 | XOR of the hashes of all entries below u64

A child is a page in memory, or the reference to a stored one. A stored page is never changed:
a change makes a copy in memory, which the next flush stores under a new number (copy-on-write).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from ctypes import PYFUNCTYPE, py_object, pythonapi
from functools import reduce
from operator import add, xor
from typing import Any, NamedTuple, TypeAlias, cast

from msgspec import Struct, msgpack
from xxhash import xxh3_64_intdigest

ENTRY_BYTES = 90  # of memory, beside a key and a value
CHILD_BYTES = 130  # of memory, for a child of a branch
NUMBER_BYTES = 6
_HASH_BITS = (1 << 64) - 1  # of a reference

Reference: TypeAlias = bytes

_untrack: Callable[[object], None] = PYFUNCTYPE(None, py_object)(("PyObject_GC_UnTrack", pythonapi))


class Leaf(Struct, array_like=True, tag=0, gc=False, eq=False):
    keys: list[bytes]  # ascending
    values: list[bytes]
    memory_bytes: int
    written: tuple[object, Reference] = (None, b"")  # the token of the last flush that has written it, and as what
    hash: int | None = None  # if it is known: from its reference, from the leaf before a change, or by `hash_of`

    def __post_init__(self) -> None:
        """Hides the lists from Python's garbage collector, which would block the event loop while it visits every entry.
        `gc=False` hides only the leaf itself. Lists of bytes cannot be in a cycle.
        """
        # hot path
        _untrack(self.keys)
        _untrack(self.values)


class Branch(Struct, array_like=True, tag=1, gc=False, eq=False):
    keys: list[bytes]  # one between each two children: above the keys of the first, and not above any of the second
    children: list[Child]
    counts: list[int]  # of the entries below each child
    height: int  # 1 if its children are leaves
    # The storage key and the children of the stored branch that it replaces. So a flush need not read that again to free them.
    origin: tuple[bytes, list[Child]] | None = None
    written: tuple[object, Reference] = (None, b"")
    hash: int | None = None

    @property
    def memory_bytes(self) -> int:
        return CHILD_BYTES * len(self.children) + len(b"".join(self.keys))


Page: TypeAlias = Leaf | Branch
Child: TypeAlias = Leaf | Branch | Reference


class Flushed(NamedTuple):
    """The pages of a collection that a flush has written, and those that it has freed."""

    snapshot: Snapshot  # the next one
    token: object  # in the pages that it has written
    freed: Container[Reference]


class Snapshot:
    """A handle on the stored pages of a collection between two flushes. They stay on the disk while anybody holds it.

    This base class stands for a collection without stored pages. The subclass in storage/pages/ reads the disk.
    """

    __slots__ = ("__weakref__", "flushed", "found_names")

    def __init__(self) -> None:
        self.flushed: Flushed | None = None
        # By topic: the members that the last search has found, in any state. The next one tries these first.
        self.found_names: dict[str, list[bytes]] = {}

    def load(self, reference: Reference) -> Page:
        """Returns a stored page. Raises PageUnreadable, as the other methods that load do."""
        raise AssertionError("a tree without stored pages has no references")

    def load_to_change(self, reference: Reference) -> Page:
        """Returns a stored page that the caller is about to replace by a changed copy."""
        return self.load(reference)

    def load_many(self, references: list[Reference]) -> Iterable[Page]:
        """Returns neighbouring stored pages for a worker that reads each once, so they need not be cached."""
        return map(self.load, references)

    def load_encoded(self, references: list[Reference]) -> Iterator[bytes]:
        """Yields stored pages as `encode_page` makes them."""
        return map(encode_page, self.load_many(references))

    def generation_of(self, key: bytes) -> Any:
        """Returns the `Generation` (head.py) under which these pages are stored, or None unless they are the stored pages of
        the collection with the storage key `key`.
        """
        return None

    @property
    def is_in_store(self) -> bool:
        """Returns whether the pages are in the store of a running node, rather than in a backup or only in memory."""
        return False

    def ask_for_purge(self) -> bytes:
        """Asks the node to remove the collection's ended members in the background. Returns the storage key of its head."""
        raise AssertionError("no node has stored this tree")


class SharedSnapshot(Snapshot):
    """The snapshot of a cached collection that several keys may use. A key gets a separate snapshot when it changes or
    flushes the collection.
    """

    def __init__(self) -> None:
        self.found_names = {}

    @property
    def flushed(self) -> Flushed:  # type: ignore[override]
        return Flushed(Snapshot(), object(), ())


def leaf_of(keys: list[bytes], values: list[bytes]) -> Leaf:
    return Leaf(keys, values, sum(map(len, keys)) + sum(map(len, values)) + ENTRY_BYTES * len(keys))


def count_of(page: Page) -> int:
    return len(page.keys) if isinstance(page, Leaf) else sum(page.counts)


def hash_of_entries(keys: Iterable[bytes], values: Iterable[bytes]) -> int:
    return reduce(xor, map(xxh3_64_intdigest, map(add, keys, values)), 0)


def hash_of(child: Child) -> int:
    """Returns the XOR of the hashes of all entries in or below a page, and caches it."""
    if isinstance(child, bytes):
        return int.from_bytes(child[NUMBER_BYTES:])
    if child.hash is not None:
        return child.hash
    if isinstance(child, Leaf):
        child.hash = hash_of_entries(child.keys, child.values)
    elif _are_stored(child.children):
        child.hash = reduce(xor, map(int.from_bytes, cast("list[Reference]", child.children)), 0) & _HASH_BITS
    else:
        child.hash = reduce(xor, map(hash_of, child.children), 0)
    return child.hash


def memory_below(child: Child) -> int:
    """Returns the bytes of memory that a page and the pages below it take. Pages that are only on the disk count as 0."""
    if isinstance(child, bytes):
        return 0
    if isinstance(child, Leaf) or _are_stored(child.children):
        return child.memory_bytes
    return child.memory_bytes + sum(map(memory_below, child.children))


def reference_to(page: Page, number: int) -> Reference:
    return number.to_bytes(NUMBER_BYTES) + hash_of(page).to_bytes(8)


def as_lists(child: Child) -> Any:
    """Converts a page and its children in memory to nested tuples and lists for msgpack."""
    if isinstance(child, bytes):
        return child
    if isinstance(child, Leaf):
        return 0, child.keys, child.values, child.memory_bytes
    children = child.children if _are_stored(child.children) else list(map(as_lists, child.children))
    return 1, child.keys, children, child.counts, child.height


def encode_page(page: Page) -> bytes:
    return msgpack.encode(as_lists(page))


decode_page: Callable[[bytes], Page] = msgpack.Decoder(Page).decode  # for bytes whose checksum is right


def _are_stored(children: Iterable[object]) -> bool:
    return {bytes}.issuperset(map(type, children))
