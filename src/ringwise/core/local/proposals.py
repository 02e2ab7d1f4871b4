"""The changes of this node's steps that wait for the agreement of the owners (R12). The store does not have them yet."""

from __future__ import annotations

from typing import TypeAlias

from ringwise.core.data.merging import versions
from ringwise.core.data.record import head_of

# By row key: the record that the steps have read, and their result.
Proposals: TypeAlias = dict[bytes, tuple[bytes, bytes]]


def withdraw(proposals: Proposals, row_key: bytes, after: bytes) -> None:
    """Unless another one has taken its place."""
    # hot path
    if row_key in proposals and proposals[row_key][1] is after:
        del proposals[row_key]


def has_found(proposals: Proposals, row_key: bytes, record: bytes, greater_stamp: int) -> bool:
    """V5: whether a proposed step has read a SET or its replacement, before a greater stamp could hide that."""
    if row_key not in proposals:
        return False
    read = proposals[row_key][0]
    written = versions.newest(head_of(record))
    found = versions.newest(head_of(read))
    if written is None or found is None:
        return False
    return found.dot == written.dot or (found.stamp < greater_stamp and versions.seen_dots(read).has(*written.dot))
