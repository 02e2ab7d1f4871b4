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
    """Stores whether a transaction commits or aborts, under the key that is reserved for this decision. An earlier decision
    stays in force. Returns whether the decision in force is a commit.

    `incarnation` is the key prefix that the bucket had when the transaction began. Raises Flushed if the prefix has changed,
    which means that the bucket was emptied. An earlier decision would be gone then, so any result would be a guess.
    """
    if incarnation not in (b"", working_copy.bucket.prefix):
        raise Flushed
    if not working_copy.record:
        working_copy.write(_COMMIT if commits else DELETE)
    return is_commit(working_copy.record)
