"""Ballots, which number the attempts of Paxos on a group of keys (R12).

    ballot  1 bit | stamp 63 bits | node 6 | run of the node 4

Ballots are compared as bytes. The random number of a run makes sure that no node uses a ballot twice, whatever its clock does.
The first bit is 1. Only the fast ballots of release 0.4.0 have a 0 there (merging/register.py).
"""

BALLOT_BYTES = 18
NO_BALLOT = bytes(BALLOT_BYTES)  # below all ballots
_NODE_BYTES = 6
_ORDINARY = 1 << 63


def ballot_of(stamp: int, proposer: bytes) -> bytes:
    """Returns the ballot with this stamp. `proposer` is the id of a node, followed by the random number of its run."""
    return (stamp | _ORDINARY).to_bytes(8, "big") + proposer


def node_in(ballot: bytes) -> bytes:
    """Returns the id of the node that may use the ballot."""
    return ballot[8 : 8 + _NODE_BYTES]


def stamp_of(ballot: bytes) -> int:
    return int.from_bytes(ballot[:8], "big") & ~_ORDINARY
