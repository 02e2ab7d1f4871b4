"""The changes of this node's steps that wait for the agreement of the owners (R12). The store does not have them yet."""

from __future__ import annotations

from typing import TypeAlias

from ringwise.core.data.merging import versions
from ringwise.core.data.record import head_of

# By row key: the record that the steps have read, and their result.
Proposals: TypeAlias = dict[bytes, tuple[bytes, bytes]]


def withdraw(proposals: Proposals, row_key: bytes, after: bytes) -> None:
    """Removes the key's proposal if its result is `after`. Any other proposal belongs to a later change, and stays."""
    # hot path
    if row_key in proposals and proposals[row_key][1] is after:
        del proposals[row_key]


def has_found(proposals: Proposals, row_key: bytes, record: bytes, greater_stamp: int) -> bool:
    """Returns whether this node's proposed update of the key is ordered after the SET that has written `record` (V5).

    It is if the update has read the SET's value, or a write that replaced the SET and has a stamp below `greater_stamp`. That
    is the stamp of the version that now wins over the SET.
    """
    if row_key not in proposals:
        return False
    read = proposals[row_key][0]
    written = versions.newest(head_of(record))
    found = versions.newest(head_of(read))
    if written is None or found is None:
        return False
    return found.dot == written.dot or (found.stamp < greater_stamp and versions.seen_dots(read).has(*written.dot))
