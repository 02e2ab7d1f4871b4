"""A patch is what some changes do to a large string (large_string.py), so that the rest need not be sent or logged (V3).

    checksum 8 | 0b | msgpack [head, revisions]        revision: [base, [[offset, bytes], …]]

Checksum and head are those of the state that it leads to. Unlike the delta of a collection, it fits only the states that it names
as bases. An owner with any other state fetches what it lacks (core/transfer/catch_up.py). A patch without revisions only stands
for its state, as a stub does (V4).
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.record import CHECKSUM_BYTES, COUNT_AT, FORM_AT, GENERAL, PATCH, PLAIN, head_of
from ringwise.core.data.strings.large_string import LargeString, as_large, create, revised
from ringwise.core.data.strings.pages import Edit, Pages
from ringwise.core.data.types.counter import newest_of
from ringwise.core.errors import RecordDamaged
from ringwise.wire.frame import MALFORMED

OFFSET_MAX = 64 * 1024 * 1024  # no option allows a longer value


class _Patch(msgspec.Struct, array_like=True, frozen=True):
    head: bytes
    revisions: list[tuple[bytes, list[tuple[Annotated[int, msgspec.Meta(ge=0, le=OFFSET_MAX)], bytes]]]]


_decoder = msgspec.msgpack.Decoder(_Patch)


def is_patch(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == PATCH


def since(base: bytes, record: LargeString) -> bytes | None:
    """Returns the patch from the state with the checksum `base` to `record`, or None if `record` does not remember that state."""
    # hot path
    revisions: list[tuple[bytes, list[Edit]]] = []
    revision = record.last
    reached = record[:CHECKSUM_BYTES]
    while reached != base:
        if revision is None:
            return None
        revisions.append((revision.base, revision.edits))
        reached = revision.base
        revision = revision.before
    return b"%b%c%b" % (record[:CHECKSUM_BYTES], PATCH, records.pack((record.head, revisions[::-1])))


def for_reader(record: LargeString, checksum: bytes, reader: Progress) -> bytes:
    """Returns the answer to a reader whose copy has another `checksum`: a patch if possible, and else the whole record. A reader
    that has seen all writes of `record` gets a patch without edits.
    """
    is_ahead = reader.includes(Progress.of(records.unpack(record.head)))
    return since(record[:CHECKSUM_BYTES] if is_ahead else checksum, record) or record


def expanded(record: bytes, answer: bytes) -> bytes:
    """Returns the whole record for an owner's `answer` to a read. If the answer is a patch, it is applied to the reader's
    `record`.

    A `record` that has all writes of the patch already is returned unchanged. Raises RecordDamaged if the patch does not fit.
    """
    if not is_patch(answer):
        return answer
    state = applied(record, answer)
    if state is None and not is_in(record, answer):
        raise RecordDamaged("a patch does not fit the state for which it was made")
    return state or record


def applied(record: bytes, patch: bytes) -> LargeString | None:
    """Returns the patched record, or None if the patch was made for another one. Raises RecordDamaged if the patch is malformed,
    or does not lead to its checksum.
    """
    # hot path
    content = _decode(patch)
    checksum = record[:CHECKSUM_BYTES]
    bases = [base for base, _ in content.revisions]
    if not record or checksum not in bases:
        return None
    revisions = content.revisions[bases.index(checksum) :]
    large = as_large(record)
    pages = Pages.of(value_to_patch(record) or b"") if large is None else large.pages
    pages = pages.edited([edit for _, edits in revisions for edit in edits])
    state = create(content.head, pages, revised(None if large is None else large.last, revisions, pages.size))
    if state[:CHECKSUM_BYTES] != patch[:CHECKSUM_BYTES]:
        raise RecordDamaged("a patch does not lead to its checksum")
    return state


def rebuilt(record: bytes, patch: bytes) -> bytes:
    """Tries to apply a patch to a `record` that is not its base, and returns the patched state, or b"" if that fails. It
    applies the edits to each sibling's value and to the empty string, until the result has the patch's checksum.
    """
    content = _decode(patch)
    edits = [edit for _, edits in content.revisions for edit in edits]
    siblings = records.unpack(record).siblings if (indexed := as_indexed(record)) is None else indexed.others
    for value in (*(each.value for each in siblings), b""):
        state = create(content.head, Pages.of(value).edited(edits))
        if state[:CHECKSUM_BYTES] == patch[:CHECKSUM_BYTES]:
            return state
    return b""


def value_to_patch(record: bytes) -> bytes | None:
    """Returns the newest value of a record that is not paged yet, so that a patch can be applied to that value. Returns None
    if the record has no value, or is neither plain nor general.
    """
    newest = newest_of(records.unpack(record).siblings) if record and record[FORM_AT] in (PLAIN, GENERAL) else None
    return None if newest is None else newest.value


def head_in(patch: bytes) -> bytes:
    return _decode(patch).head


def is_in(record: bytes, patch: bytes) -> bool:
    """Returns whether `record` has already seen all writes of the state to which `patch` leads."""
    if not record:
        return False
    state = as_indexed(record) or records.unpack(head_of(record))
    return Progress.of(state).includes(Progress.of(records.decode(head_in(patch))))


def _decode(patch: bytes) -> _Patch:
    try:
        return _decoder.decode(memoryview(patch)[COUNT_AT:])
    except MALFORMED as error:
        raise RecordDamaged(f"the shape of a patch is wrong ({error})") from error
