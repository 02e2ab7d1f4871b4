"""Chooses the route of the steps that have got their lease (R11, R12).

The route follows from two facts: what the steps need, and what the grants have shown of the key. Steps that turn out to need
more on their route, such as another key or a page from the disk, give way to the proposer, which can serve any step.
"""

from __future__ import annotations

from enum import Enum, IntEnum


class Route(Enum):
    MERGE = "The steps run on this node's record, and their write is fenced."
    FAST_PATH = "The owners agree on one key, with the promise that came with the grant."
    PROPOSER = "A proposer finds the keys of the steps, reads them, and has the owners agree if that is needed."
    LOAD = "This node loads its own record, and chooses again."
    LINEARIZE = "The steps begin again at the linearizable level."
    READ_ALL = "All owners are read, and then the steps merge. A read of fewer could spread an old copy."
    READ = "R owners are read, and then the steps merge."


class Need(IntEnum):
    """What the steps of an attempt need, such as Paxos or other keys. If several values apply, the first counts."""

    GROUP = 0  # They use other keys of the group, or run at a linearizable level.
    AGREEMENT = 1  # One of them decides, at a level that has a majority.
    ANY_KEY = 2  # One of them is a script, which may turn out to use other keys of the group.
    ONE_KEY = 3  # They use one key, and their change can merge with that of a late leaseholder.


class Finding(IntEnum):
    """What the owners' grants have shown about the key. If several values apply, the first counts."""

    PROMISED = 0  # A grant has brought a promise for this node's record, and the steps use only that key.
    EQUAL = 1  # All have told the checksum of this node's ordinary record, after the steps arrived. That is a read.
    OPEN_STEP = 2  # An owner may have a step of this group that is not settled.
    ON_DISK = 3  # This node's record is not in memory.
    LINEARIZABLE = 4  # An owner has a linearizable record.
    EVICTED = 5  # An owner may have evicted the key, and all owners can be asked (S7).
    # All have told this node's checksum, but that is no read: a step arrived later, or the level needs more.
    WERE_EQUAL = 6
    DIFFERENT = 7


# These names are faster than the attributes.
MERGE, FAST_PATH, PROPOSER, LOAD, LINEARIZE, READ_ALL, READ = Route
GROUP, AGREEMENT, ANY_KEY, ONE_KEY = Need
PROMISED, EQUAL, OPEN_STEP, ON_DISK, LINEARIZABLE, EVICTED, WERE_EQUAL, DIFFERENT = Finding

# fmt: off
_ROUTES = {
    #              GROUP      AGREEMENT  ANY_KEY    ONE_KEY
    PROMISED:     (FAST_PATH, FAST_PATH, FAST_PATH, FAST_PATH),
    EQUAL:        (PROPOSER,  PROPOSER,  MERGE,     MERGE),
    OPEN_STEP:    (PROPOSER,  PROPOSER,  PROPOSER,  PROPOSER),
    ON_DISK:      (PROPOSER,  PROPOSER,  PROPOSER,  LOAD),
    LINEARIZABLE: (PROPOSER,  LINEARIZE, PROPOSER,  LINEARIZE),
    EVICTED:      (PROPOSER,  PROPOSER,  PROPOSER,  READ_ALL),
    WERE_EQUAL:   (PROPOSER,  PROPOSER,  READ,      READ),
    DIFFERENT:    (PROPOSER,  PROPOSER,  PROPOSER,  READ),
}
# fmt: on


def choose_route(need: Need, finding: Finding) -> Route:
    # hot path
    return _ROUTES[finding][need]
