"""Chooses what an owner does with a record that a coordinator has sent (V1 to V4).

The route follows from two facts: how this node's own record stands to the write, and in which form the write has come.
"""

from __future__ import annotations

from enum import Enum, IntEnum

from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.strings.patches import is_patch


class Route(Enum):
    REPLACE = "The write takes the place of this node's record, without a merge."
    MERGE = "The two records are merged."
    JOIN = "The two records are merged, away from the event loop if that would take long."
    PATCH = "The patch is applied to this node's string, which is first fetched if it is behind."
    FETCH = "This node fetches the changes that the stub lists and that it lacks."
    REFUSE = "The write is refused, because the owners have not agreed on it (V10)."
    DEFER = "The write is refused for now, and its sender keeps a hint."
    SKIP = (
        "The write is acknowledged but not stored, so that this node's hint still makes the others evict the key (S7)."
    )


class Finding(IntEnum):
    """How this node's own record relates to an arriving write. If several cases apply, the first one counts."""

    LINEARIZABLE = 0  # The key is linearizable, or about to become so, and the write is an ordinary one.
    EVICTED = 1  # This node has evicted a write that the sender may have missed.
    BACKLOGGED = (
        2  # The write is one more change of a collection that this node is still fetching, and many wait already.
    )
    PREDECESSOR = 3  # The write was made from this very record.
    LARGE = 4  # This node has another state of a large value.
    DIFFERENT = 5


REPLACE, MERGE, JOIN, PATCH, FETCH, REFUSE, DEFER, SKIP = Route

# fmt: off
_ROUTES = {
    #                      a record  a patch  a stub
    Finding.LINEARIZABLE: (REFUSE,   REFUSE,  REFUSE),
    Finding.EVICTED:      (SKIP,     SKIP,    SKIP),
    Finding.BACKLOGGED:   (DEFER,    DEFER,   DEFER),
    Finding.PREDECESSOR:  (REPLACE,  PATCH,   FETCH),
    Finding.LARGE:        (JOIN,     PATCH,   FETCH),
    Finding.DIFFERENT:    (MERGE,    PATCH,   FETCH),
}
# fmt: on


def choose_route(record: bytes, finding: Finding) -> Route:
    of_record, of_patch, of_stub = _ROUTES[finding]
    if is_patch(record):
        return of_patch
    return of_stub if is_stub(record) else of_record
