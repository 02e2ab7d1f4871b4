"""The changes of this node's steps that wait for the agreement of the owners (R12). The store does not have them yet."""

from __future__ import annotations

from typing import TypeAlias

from ringwise.core.data.merging import versions
from ringwise.core.data.record import head_of

# By row key: the record that the steps have read, and their result.
Proposals: TypeAlias = dict[bytes, tuple[bytes, bytes]]


def withdraw(proposals: Proposals, row_key: bytes, after: bytes) -> None:
    """Removes the key's entry from `proposals`, which maps each key to the records before and after a change that waits for
    the owners' agreement.

    It removes the entry only if its second record is `after`. Otherwise the entry belongs to a later change of the key, and
    has to stay.
    """
    # hot path
    if row_key in proposals and proposals[row_key][1] is after:
        del proposals[row_key]


def has_found(proposals: Proposals, row_key: bytes, record: bytes, greater_stamp: int) -> bool:
    """Returns whether this node's proposed update of the key is ordered after the SET that has written `record` (V5).

    `proposals` has the updates that wait for the owners' agreement, each with the record that it has read. The result is True
    if the update has read the SET's value. It is also True if the update has read a write that replaced the SET, provided
    that this write's timestamp is below `greater_stamp`. `greater_stamp` is the timestamp of the version that now wins over
    the SET.
    """
    if row_key not in proposals:
        return False
    read = proposals[row_key][0]
    written = versions.newest(head_of(record))
    found = versions.newest(head_of(read))
    if written is None or found is None:
        return False
    return found.dot == written.dot or (found.stamp < greater_stamp and versions.seen_dots(read).has(*written.dot))
