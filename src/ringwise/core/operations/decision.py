"""The decision on a step across groups (R17) is a tombstone under a key of its own, which only an agreed step writes.

So no command sees it, and it moves, is repaired and is backed up as any record. It is collected when no node has anything
pending that is so old (V8), which is just as long as anybody may ask for it.
"""

from __future__ import annotations

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Flushed
from ringwise.core.operations.strings import DELETE
from ringwise.core.operations.working_copy import WorkingCopy

_COMMIT = Write(b"c", tombstone=True)  # any other tombstone is an abort, also that of an eviction (S7)


def is_commit(record: bytes) -> bool:
    return (version := versions.newest(record)) is not None and version.value == _COMMIT.value


def decide(working_copy: WorkingCopy, commits: int, incarnation: bytes = b"") -> bool:
    """Stores whether a transaction commits, unless it is decided already. Returns whether the decision in force is a commit.

    Raises Flushed if the bucket's prefix is no longer `incarnation`, because an earlier decision would then be gone.
    """
    if incarnation not in (b"", working_copy.bucket.prefix):
        raise Flushed
    if not working_copy.record:
        working_copy.write(_COMMIT if commits else DELETE)
    return is_commit(working_copy.record)
