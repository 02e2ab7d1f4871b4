"""Makes KEYS and SCAN part of a step across groups (R17). The owners' part is in core/consensus/phantoms.py.

    all members watch the pattern ─▶ a scan ─▶ the step runs ─▶ they report the keys that agreed steps have used meanwhile
                                                    ▲                │ none is new: it commits
                                                    └── it reads whether these exist ◀────────────┘

Invariant: a majority of the owners of each slot has watched from before the scan until the step held all its groups. Each agreed
step has a vote of one of them. So at that moment, the scan is right about every key that was not reported.
"""

from __future__ import annotations

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.topology import Topology
from ringwise.core.errors import Busy, QuorumNotReached
from ringwise.core.peers.messages import WATCH
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.participant import NOT_WATCHED, WatchRound

_decode_keys = msgpack.Decoder(list[bytes]).decode


class Listing:
    """Of one pattern, in one attempt."""

    def __init__(self, topology: Topology, bucket: Bucket, attempt: Attempt, pattern: bytes) -> None:
        self._attempt, self._round = attempt, WatchRound(pattern, topology.epoch, 0)
        self._sets = [topology.sets[each] for each in {*map(topology.owner_set.__getitem__, bucket.slots)}]
        self._watchers = sorted(topology.members)
        self.scanned: set[bytes] = set()
        self.reported: set[bytes] = set()

    def ask(self) -> set[bytes]:
        """The first call begins the watch. Returns the keys that are new."""
        answers = self._attempt.ask_members(self._watchers, WATCH, msgpack.encode(self._round))
        reports = {node: answer for node, answer in answers.items() if isinstance(answer, bytes)}
        self._watchers, self._round = sorted(reports), self._round._replace(number=self._round.number + 1)
        for replicas in self._sets:
            if not replicas.is_majority([each for each in replicas.writers if each in reports]):
                asked = [each for each in replicas.writers if each in answers]
                is_cut_off = self._round.number == 1 and not replicas.is_majority(asked)
                raise QuorumNotReached(len(replicas.owners) // 2 + 1, len(asked)) if is_cut_off else Busy(NOT_WATCHED)
        new = set[bytes]().union(*map(_decode_keys, reports.values())) - self.reported
        self.reported |= new
        return new
