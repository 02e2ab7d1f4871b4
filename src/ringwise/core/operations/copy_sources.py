"""What the rows of each type become in a large copy (V11): new versions that show the same, under the same keys."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import cached_property

from ringwise.core.data.collections.building import Batch, Source
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import Rows, decode_row, entry_in, sort_key_of
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging import reading
from ringwise.core.data.record import Dot, Sibling, order
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.or_list import EDITED, Elements, elements
from ringwise.core.data.types.or_map import KINDS, LIST, SORTED, STREAM
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.operations.streams import copied_group, copied_head

_HEAD_KEY = stream_rows.HEAD_NAME.removeprefix(stream_rows.NAME_LENGTH)


def source_in(role: str, record: bytes, wall_ms: int) -> Source:
    """Returns a `Source`, from which a large copy reads the collection in `record`. `role` is the collection's content type."""
    if role == MEMBER:
        return _Set(role, record, wall_ms)
    if role == LIST.entry and (all_ := elements(record, wall_ms)) is not None:
        return _List(role, record, all_)
    if role == STREAM.entry and (stream := stream_in(record, wall_ms)) is not None:
        return _Stream(role, record, stream)
    return _Fields(role, record, wall_ms)


def _as_tree(by_name: Mapping[bytes, Sequence[Sibling]]) -> Tree:
    if isinstance(by_name, Rows):
        return by_name
    return Rows.of({name: tuple(sorted(row, key=order)) for name, row in by_name.items()}, Snapshot())


class _Set(Source):
    def __init__(self, role: str, record: bytes, wall_ms: int) -> None:
        super().__init__(role, record)
        self._members = reading.members_in(record, wall_ms)

    @cached_property
    def rows(self) -> Tree:
        return _as_tree(self._members.by_name)

    def rewritten(self, keys: list[bytes], values: list[bytes], seen: list[Dot]) -> Batch:
        name_at = Rows.hash_bytes
        return [(key, MEMBER, key[name_at:]) for key in keys]


class _Fields(Source):
    """A hash or a sorted set as the source of a large copy."""

    def __init__(self, role: str, record: bytes, wall_ms: int) -> None:
        super().__init__(role, record)
        self._fields = reading.fields_in(KINDS[role], record, wall_ms)
        self.cut = self._fields.cut
        if role == SORTED.entry and isinstance(index := self._fields.in_order, Tree):
            self.derived = index

    @cached_property
    def rows(self) -> Tree:
        return _as_tree(self._fields.by_name)

    def rewritten(self, keys: list[bytes], values: list[bytes], seen: list[Dot]) -> Batch:
        batch: Batch = []
        role = self.role
        copied = self._fields.copied
        name_at = Rows.hash_bytes
        for key, row in zip(keys, map(decode_row, values), strict=True):
            if len(row) == 1 and row[0].content_type == role:
                batch.append((key, role, row[0].value))
            else:
                for content_type, value in copied(key[name_at:], row):
                    batch.append((key, content_type, value))
        return batch


class _List(Source):
    flags = EDITED

    def __init__(self, role: str, record: bytes, all_: Elements) -> None:
        super().__init__(role, record)
        self._elements = all_

    @cached_property
    def rows(self) -> Tree:
        return self._elements.as_tree()

    def rewritten(self, keys: list[bytes], values: list[bytes], seen: list[Dot]) -> Batch:
        role = self.role
        return [(key, role, entry.value) for key, entry in zip(keys, map(entry_in, values), strict=True)]


class _Stream(Source):
    """A stream as the source of a large copy. The cursors of its consumer groups count all rows of the copy as seen."""

    def __init__(self, role: str, record: bytes, stream: Stream) -> None:
        super().__init__(role, record)
        self._stream = stream

    @cached_property
    def rows(self) -> Tree:
        return self._stream.as_tree()

    def rewritten(self, keys: list[bytes], values: list[bytes], seen: list[Dot]) -> Batch:
        role = self.role
        return [
            (key, role, self._group(row, seen) if row.value.startswith(stream_rows.GROUPS) else row.value)
            for key, row in zip(keys, map(entry_in, values), strict=True)
            if key != _HEAD_KEY
        ]

    def _group(self, row: Sibling, seen: list[Dot]) -> bytes:
        group = stream_rows.group_in(copied_group(self._stream, self._stream.group_of(row)))
        cursor = stream_rows.Cursor(group.last, stream_rows.NO_EPOCH, seen, [])
        return stream_rows.Group(group.name, group.read, [cursor]).value()

    def summary_keys(self) -> Collection[bytes]:
        return dict.fromkeys(map(sort_key_of, self._stream.rows(stream_rows.GROUPS, stream_rows.GROUPS)))

    def ending(self) -> Batch:
        return [(_HEAD_KEY, self.role, copied_head(self._stream))]
