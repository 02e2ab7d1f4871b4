"""A mapping that changes in place, while each of its earlier states stays what it was (after Baker 1978, shallow binding).

All states share one dict, which has the entries of the newest. A change first notes what it is about to replace:

    state 1        state 2        state 3
       │              │              │
    {a: old} ─────▶ {b: old} ─────▶ end        the dict

So whoever holds an earlier state pays for it: a read looks into the dict, and then through the notes since. Python frees the
notes before the oldest state that is held.

Invariants
* A note is linked before the dict changes, and is never altered. So any thread may read any state, without a lock.
* Only one thread changes the states of one dict.
* A change of an earlier state, as after a step that was undone, first puts its entries back. That is a change like any other.
* After as many changes as it has entries, a dict is left to the earlier states. So one that is held keeps a bounded memory.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping, ValuesView
from typing import Any, Self, TypeVar

from msgspec import Struct

V = TypeVar("V")

CHANGES_MIN = 64  # before even a small dict is copied
_new = object.__new__


class Table(Struct, gc=False):
    """What the states share."""

    entries: dict[bytes, Any]
    changes: int = 0

    def put(self, changes: Mapping[bytes, Any]) -> None:
        entries = self.entries
        for name, value in changes.items():
            if value is not None:
                entries[name] = value
            elif name in entries:
                del entries[name]

    def set(self, name: bytes, old: Any, value: Any) -> None:
        """`put` of one value, in the place of the `old` one."""
        if value is not None:
            self.entries[name] = value
        elif old is not None:
            del self.entries[name]

    def copy(self) -> Self:
        return type(self)(self.entries.copy())


class _Note(Struct):
    table: Table
    following: _Note | None = None
    replaced: dict[bytes, Any] | None = None  # by the change between this one and the following; None: no entry


class InPlaceMap(Mapping[bytes, V]):
    """One state. No value is None. To iterate takes a snapshot, which is a copy in C."""

    __slots__ = ("__weakref__", "_note", "_searched", "size")

    def __init__(self, entries: dict[bytes, V] | Table | None = None) -> None:
        """It takes the dict over."""
        table = entries if isinstance(entries, Table) else Table(entries or {})
        self._note, self._searched, self.size = _Note(table), 0, len(table.entries)

    def get(self, name: bytes, default: Any = None) -> Any:
        """HOT"""
        note = self._note
        value = note.table.entries.get(name)
        if note.replaced is not None:
            value = self._earlier(note, name, value)
        return default if value is None else value

    def _earlier(self, note: _Note, name: bytes, value: V | None) -> V | None:
        while (replaced := note.replaced) is not None:
            if name in replaced:
                value = replaced[name]
                break
            note = note.following  # type: ignore[assignment]  # it is set first
            self._searched += 1
        if self._searched > self.size + CHANGES_MIN:  # a dict of its own is cheaper by now
            self._note, self._searched = _Note(type(note.table)(self.snapshot())), 0
        return value

    def __contains__(self, name: object) -> bool:
        note = self._note
        is_there = name in note.table.entries
        return is_there if note.replaced is None else self.get(name) is not None  # type: ignore[arg-type]

    def __getitem__(self, name: bytes) -> V:
        value: V | None = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.snapshot())

    def values(self) -> ValuesView[V]:
        return self.snapshot().values()

    def items(self) -> ItemsView[bytes, V]:
        return self.snapshot().items()

    def snapshot(self) -> dict[bytes, V]:
        note = self._note
        own = Table(note.table.entries.copy())
        own.put(_since(note)[0])
        return own.entries

    def any_name(self) -> bytes:
        """Of a state that is not empty, without a snapshot. For the thread that changes it."""
        return next(reversed(self._newest().table.entries))

    def changed(self, changes: Mapping[bytes, V | None]) -> Self:
        """The next state, with these values; None removes a name. HOT"""
        note = self._note
        if note.replaced is not None:
            note = self._newest()
        table = note.table
        table.changes += len(changes)
        if table.changes > self.size + CHANGES_MIN:
            following = _Note(table := table.copy())
        else:
            entries, replaced = table.entries, {}
            for name in changes:
                replaced[name] = entries.get(name)
            note.following = following = _Note(table)
            note.replaced = replaced
        table.put(changes)
        after = _new(type(self))
        after._note, after._searched, after.size = following, 0, len(table.entries)
        return after

    def set(self, name: bytes, value: V | None) -> Self:
        """The same for one name. HOT"""
        note = self._note
        table = note.table
        if note.replaced is not None or table.changes >= self.size + CHANGES_MIN:
            return self.changed({name: value})
        table.changes += 1
        after = _new(type(self))
        after._note = note.following = _Note(table)
        note.replaced = {name: (old := table.entries.get(name))}
        table.set(name, old, value)
        after._searched, after.size = 0, len(table.entries)
        return after

    def _newest(self) -> _Note:
        """Makes this state the one that the dict has."""
        note = self._note
        if note.replaced is not None:
            own, last = _since(note)
            newest = _new(type(self))
            newest._note, newest.size = last, self.size
            self._note = note = newest.changed(own)._note
        return note


def _since(note: _Note) -> tuple[dict[bytes, Any], _Note]:
    """What the changes since a note have replaced, and the last note."""
    notes = []
    while (replaced := note.replaced) is not None:
        notes.append(replaced)
        note = note.following  # type: ignore[assignment]  # it is set first
    first: dict[bytes, Any] = {}
    for replaced in reversed(notes):
        first.update(replaced)
    return first, note
