"""The numbers that a node reports about its part in anti-entropy."""

from __future__ import annotations

from dataclasses import asdict, dataclass


@dataclass(slots=True)
class RepairTally:
    """The work of anti-entropy since the start of the node."""

    comparisons: int = 0  # each with one peer
    differing: int = 0  # keys whose digests differed once
    equal: int = 0  # comparisons that one hash has settled
    hash_bytes: int = 0  # sent in questions and answers about hashes and digests
    received: int = 0  # keys that this node lacked, in whole or in part
    rounds: int = 0
    sent: int = 0  # keys that a peer lacked, in whole or in part
    unanswered: int = 0  # comparisons that ended early

    def as_dict(self) -> dict[str, int]:
        return asdict(self)

    def since(self, before: RepairTally) -> RepairTally:
        return RepairTally(**{name: count - getattr(before, name) for name, count in asdict(self).items()})

    @property
    def exchanged(self) -> int:
        """Returns how many keys anti-entropy has repaired, on this node or on its peers."""
        return self.received + self.sent
