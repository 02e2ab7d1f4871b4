"""A mapping that never changes, and whose next state shares nearly all of its memory: a hash trie (Bagwell 2001).

    branch: a list of 32 nodes, one for each value of the next five bits of a name's hash
    leaf:   a dict, of up to LEAF_MAX names

A change copies one leaf and the branches above it. The leaves are dicts, so that C does most of the work. Threads may read a
state while others make new ones. The order of names depends on the hash seed of the process, which clients cannot know: so they
cannot fill one leaf.

This stands in for `immutables.Map`, which has no wheels from Python 3.14 on. A command on a large collection takes 4 to 8% more
instructions with it. `rpds-py` has wheels, but is slower still, and iterates in an order that no seed repeats.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, TypeAlias, TypeVar

V = TypeVar("V")
Node: TypeAlias = Any  # a branch or a leaf

LEAF_MAX = 64  # with more, a copy costs more than another branch; with fewer, new leaves waste memory
_BITS = 5
_WIDTH = 1 << _BITS
_MASK = _WIDTH - 1
_HASH_BITS = 30  # that branches use: Python computes faster with such small numbers
_HASH_MASK = (1 << _HASH_BITS) - 1
_EMPTY: dict[bytes, Any] = {}


class SharedMap(Mapping[bytes, V]):
    """`items` and `values` are iterators. HOT: `get` and `set`, for each member of a write to a large collection."""

    __slots__ = ("__weakref__", "_root", "_size")

    def __init__(self, items: Mapping[bytes, V] = _EMPTY) -> None:
        self._root: Node = _node_of(dict(items) if len(items) <= LEAF_MAX else items, 0)
        self._size = len(items)

    def get(self, name: bytes, default: Any = None) -> Any:
        node, code = self._root, hash(name) & _HASH_MASK
        while type(node) is list:
            node = node[code & _MASK]
            code >>= _BITS
        return node.get(name, default)

    def __contains__(self, name: object) -> bool:
        node, code = self._root, hash(name) & _HASH_MASK
        while type(node) is list:
            node = node[code & _MASK]
            code >>= _BITS
        return name in node

    def __getitem__(self, name: bytes) -> V:
        value: V = self.get(name, _EMPTY)
        if value is _EMPTY:
            raise KeyError(name)
        return value

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(_leaves(self._root))

    def values(self) -> Iterator[V]:  # type: ignore[override]
        return chain.from_iterable(map(dict.values, _leaves(self._root)))

    def items(self) -> Iterator[tuple[bytes, V]]:  # type: ignore[override]
        return chain.from_iterable(map(dict.items, _leaves(self._root)))

    def set(self, name: bytes, value: V) -> SharedMap[V]:
        """The state in which `name` has this value."""
        root = node = self._root.copy()
        code, used_bits = hash(name) & _HASH_MASK, 0
        while type(node) is list:
            branch, index = node, code >> used_bits & _MASK
            branch[index] = node = node[index].copy()
            used_bits += _BITS
        before = len(node)
        node[name] = value
        after = len(node)
        if after > LEAF_MAX:
            if used_bits:
                branch[index] = _node_of(node, used_bits)
            else:
                root = _node_of(node, 0)
        changed: SharedMap[V] = _new(SharedMap)
        changed._root, changed._size = root, self._size + after - before
        return changed

    def delete(self, name: bytes) -> SharedMap[V]:
        """The state without `name`; raises KeyError if this one lacks it."""
        changed: SharedMap[V] = _new(SharedMap)
        changed._root, changed._size = _without(self._root, name, hash(name)), self._size - 1
        return changed


_new = object.__new__


def _node_of(items: Mapping[bytes, Any], used_bits: int) -> Node:
    """The node for names whose hashes agree in the lowest `used_bits`. A small `items` itself becomes the leaf."""
    if len(items) <= LEAF_MAX or used_bits >= _HASH_BITS:
        return items or _EMPTY
    leaves: list[dict[bytes, Any]] = [{} for _ in range(_WIDTH)]
    for name, value in items.items():
        leaves[hash(name) >> used_bits & _MASK][name] = value
    return [_node_of(leaf, used_bits + _BITS) for leaf in leaves]


def _without(node: Node, name: bytes, code: int) -> Node:
    """Empty branches go, so that a collection that was large once does not stay slow."""
    node = node.copy()
    if type(node) is not list:
        del node[name]
        return node or _EMPTY
    index = code & _MASK
    node[index] = _without(node[index], name, code >> _BITS)
    return node if any(node) else _EMPTY


def _leaves(node: Node) -> Iterable[dict[bytes, Any]]:
    if type(node) is not list:
        return (node,)
    return chain.from_iterable(map(_leaves, node)) if list in map(type, node) else node
