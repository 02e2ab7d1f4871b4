"""The messages of Paxos (T3). paxos.py shows their order.

Any message may be lost, doubled or late. Except for those about joining, each one tells the epoch of its sender, so the receiver
knows which of the two is behind.
"""

import msgspec

from ringwise.core.cluster.document import Member, NodeId

Ballot = tuple[int, NodeId]  # round and proposer, so no two proposers share a ballot


class _BallotMessage(msgspec.Struct, array_like=True, frozen=True):
    epoch: int  # the proposer's; the voters decide on epoch + 1
    ballot: Ballot


class Prepare(_BallotMessage, frozen=True, tag=32):
    """Asks a voter to ignore lower ballots."""


class Promise(_BallotMessage, frozen=True, tag=33):
    accepted: Ballot | None  # the highest ballot that the voter accepted, with its document
    document: bytes


class Accept(_BallotMessage, frozen=True, tag=34):
    document: bytes


class Accepted(_BallotMessage, frozen=True, tag=35):
    """The voter has stored the document of this ballot."""


class Rejected(_BallotMessage, frozen=True, tag=36):
    promised: Ballot


class Learn(msgspec.Struct, array_like=True, frozen=True, tag=37):
    document: bytes


class EpochReport(msgspec.Struct, array_like=True, frozen=True, tag=38):
    """Says that the sender has stored the document of this epoch. With `ask`, the receiver should report its epoch, too."""

    epoch: int
    ask: bool


class Applicant(msgspec.Struct, array_like=True, frozen=True, tag=41):
    """Describes an empty node that may not join until its data centre has enough machines (applicants.py). The member that it
    has asked sends this message to the other members.
    """

    member: Member
    nodes: int  # as in Join


class Join(msgspec.Struct, array_like=True, frozen=True, tag=39):
    """An empty node asks to be admitted. If the receiver is empty too, this is a vote (joining.py)."""

    member: Member
    view: list[NodeId] = []  # the nodes at all its seeds, sorted; empty while one is silent
    nodes: int = 1  # the sender, and the processes of its host that will join through it
    followers: list[Applicant] = []  # the empty nodes of its data centre that ask the sender to admit them


class JoinRefused(msgspec.Struct, array_like=True, frozen=True, tag=40):
    reason: str
    again: bool  # another try may succeed


PaxosMessage = Prepare | Promise | Accept | Accepted | Rejected | Learn | EpochReport | Join | JoinRefused | Applicant
Vote = Promise | Accepted | Rejected
