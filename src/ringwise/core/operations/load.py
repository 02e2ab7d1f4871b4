"""Gives a key its whole value in one step, for an import or the restore of a bucket (S8).

The key gets exactly the given expiry, whatever time to live its bucket has. `expected` is the context in which the client has
read the key, or empty. If the key has got another value since, these operations raise ContextOvertaken.
"""

from __future__ import annotations

from msgspec import msgpack

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import ContextOvertaken
from ringwise.core.operations.copy import place
from ringwise.core.operations.large_copy import place_body
from ringwise.core.operations.working_copy import WorkingCopy

_decode_siblings = msgpack.Decoder(list[tuple[bytes, str, int, int]]).decode


def load_strings(working_copy: WorkingCopy, expected: bytes, sessions: bytes, siblings: bytes) -> None:
    """`siblings`: value, content type, flags and expiry of each, the newest first. `sessions`: a context with the increments
    of RW.INCR that the value includes (V9), or empty."""
    _check_unchanged(working_copy, expected)
    replaced = versions.context_with_record(Context.parse(sessions), working_copy.record) if sessions else None
    for sibling in reversed(_decode_siblings(siblings)[: 1 if working_copy.is_linearizable else None]):
        working_copy.write(Write(*sibling, context=replaced))
        replaced = Context()


def load_collection(
    working_copy: WorkingCopy, expected: bytes, bytes_max: int, expiry_ms: int, role: bytes, *values: bytes
) -> None:
    """Also for a HyperLogLog. The values are those of `place`."""
    _check_unchanged(working_copy, expected)
    place(working_copy, True, bytes_max, expiry_ms, 0, role, *values)


def load_staged(working_copy: WorkingCopy, expected: bytes, actor: bytes, expiry_ms: int) -> None:
    """For the body of a large copy (V11)."""
    _check_unchanged(working_copy, expected)
    place_body(working_copy, actor, expiry_ms)


def _check_unchanged(working_copy: WorkingCopy, expected: bytes) -> None:
    """An absent key passes: it has nothing to lose, and its owners may differ in their tombstones."""
    if expected and working_copy.exists() and versions.is_overtaken(Context.parse(expected), working_copy.record):
        raise ContextOvertaken
