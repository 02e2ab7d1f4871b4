"""Gives a key its whole value in one step, for an import, the restore of a bucket (S8) or an undo (S13).

The key gets exactly the given expiry, whatever time to live its bucket has.

* The `load_…` operations serve a caller that has read the key. `expected` is the context of that read, or empty. If the key has
  got another value since, they raise ContextOvertaken.
* The `restore_…` operations compare the key with the given value themselves, and return a `Verdict`.
"""

from __future__ import annotations

from enum import IntEnum

from msgspec import msgpack

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import contexts, reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.types.or_map import LIST
from ringwise.core.errors import ContextOvertaken
from ringwise.core.operations.copy import WITH_SORT_KEYS, place
from ringwise.core.operations.large_copy import place_body
from ringwise.core.operations.saved_values import STRING, fingerprint, role_of, saved_siblings
from ringwise.core.operations.working_copy import WorkingCopy

_decode_siblings = msgpack.Decoder(list[tuple[bytes, str, int, int]]).decode


class Verdict(IntEnum):
    """The result of restoring or merging one saved key. Nodes send these numbers to each other, so they never change."""

    WRITTEN = 0
    EQUAL = 1  # The key had all of the saved value already.
    NEWER = 2  # The key has another value of the same type, which stays.
    OTHER_TYPE = 3  # The key has a value of another type, which stays.
    MERGED = 4
    EXPIRED = 5  # The saved value has expired by now.


def load_strings(working_copy: WorkingCopy, expected: bytes, sessions: bytes, siblings: bytes) -> None:
    """Replaces the key's value by a string, which may have several concurrent values.

    `siblings` is a msgpack list with the value, content type, flags and expiry of each, the newest first. `sessions` is a
    context token that names the RW.INCR increments which the string includes (V9), or is empty.
    """
    _check_unchanged(working_copy, expected)
    replaced = contexts.context_with_record(Context.parse(sessions), working_copy.record) if sessions else None
    for sibling in reversed(_decode_siblings(siblings)[: 1 if working_copy.is_linearizable else None]):
        working_copy.write(Write(*sibling, context=replaced))
        replaced = Context()


def load_collection(
    working_copy: WorkingCopy, expected: bytes, bytes_max: int, expiry_ms: int, role: bytes, *values: bytes
) -> None:
    """Replaces the key's value by a collection or a HyperLogLog of the type `role`. `values` are as `copy.place` takes them."""
    _check_unchanged(working_copy, expected)
    place(working_copy, True, bytes_max, expiry_ms, 0, role, *values)


def load_entries(working_copy: WorkingCopy, expected: bytes, bytes_max: int, expiry_ms: int, *entries: bytes) -> None:
    """Replaces the key's value by a list whose elements keep their sort keys, by which a later merge recognizes them."""
    _check_unchanged(working_copy, expected)
    place(working_copy, True, bytes_max, expiry_ms, WITH_SORT_KEYS, LIST.entry.encode(), *entries)


def load_staged(working_copy: WorkingCopy, expected: bytes, actor: bytes, expiry_ms: int) -> None:
    """Replaces the key's value by the large collection that its owners have staged under `actor` (V11)."""
    _check_unchanged(working_copy, expected)
    place_body(working_copy, actor, expiry_ms)


def restore_string(working_copy: WorkingCopy, replaces: bool, sessions: bytes, siblings: bytes) -> int:
    """Writes a saved string, given as for `load_strings`, if the key is absent. With `replaces`, it also overwrites a different
    value. Raises OverQuota and DisksFull.
    """
    saved = _decode_siblings(siblings)
    if working_copy.is_linearizable or working_copy.bucket.last_wins:
        del saved[1:]
    if (shown := working_copy.visible()) is not None:
        is_string = role_of(shown) == STRING
        if (
            is_string
            and saved_siblings(working_copy.bucket.visible_siblings(working_copy.record, working_copy.wall_ms)) == saved
        ):
            return Verdict.EQUAL
        if not replaces:
            return Verdict.NEWER if is_string else Verdict.OTHER_TYPE
    check_room(working_copy)
    value, content_type, flags, expiry_ms = saved[0]
    if sessions or content_type or flags or len(saved) > 1:
        load_strings(working_copy, b"", sessions, msgpack.encode(saved))
    else:
        working_copy.record = working_copy.dots.put(
            working_copy.record, value, working_copy.stamp or working_copy.clock.issue(), expiry_ms
        )
    return Verdict.WRITTEN


def restore_collection(
    working_copy: WorkingCopy,
    replaces: bool,
    count: int,
    digest: bytes,
    bytes_max: int,
    expiry_ms: int,
    role: bytes,
    *values: bytes,
) -> int:
    """Writes a saved collection if the key is absent. With `replaces`, it also overwrites a different value. The collection
    is given as for `load_collection` or `load_entries`. Raises CollectionTooLarge, OverQuota and DisksFull.
    """
    verdict = judge(working_copy.record, working_copy.wall_ms, role.decode(), count, digest, replaces)
    if verdict == Verdict.WRITTEN:
        check_room(working_copy)
        flags = WITH_SORT_KEYS if role.decode() == LIST.entry else 0
        place(working_copy, True, bytes_max, expiry_ms, flags, role, *values)
    return verdict


def judge(record: bytes, wall_ms: int, role: str, count: int, digest: bytes, replaces: bool) -> Verdict:
    """Decides whether a saved collection is written over `record`. Returns WRITTEN if the key is absent, or differs and
    `replaces` is set. Any other `Verdict` says why not. `count` and `digest` are the saved collection's `fingerprint`.
    """
    shown = reading.visible_version(record, wall_ms)
    if shown is None:
        return Verdict.WRITTEN
    if role_of(shown) == role and fingerprint(record, shown, wall_ms, count) == (count, digest):
        return Verdict.EQUAL
    if replaces:
        return Verdict.WRITTEN
    return Verdict.NEWER if role_of(shown) == role else Verdict.OTHER_TYPE


def check_room(working_copy: WorkingCopy) -> None:
    """Raises OverQuota or DisksFull if the bucket is full. Client connections check that for other writes, but the writes of
    `ringwise undo` come through none.
    """
    if working_copy.bucket.is_full:
        raise working_copy.bucket.no_room()


def _check_unchanged(working_copy: WorkingCopy, expected: bytes) -> None:
    """Raises ContextOvertaken if the key was written since `expected` was read. An absent key always passes: it has no value to
    lose, and its owners may have different tombstones, which would look like writes.
    """
    if expected and working_copy.exists() and contexts.is_overtaken(Context.parse(expected), working_copy.record):
        raise ContextOvertaken
