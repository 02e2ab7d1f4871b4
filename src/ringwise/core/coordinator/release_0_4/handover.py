"""Chooses the next proposer of a linearizable key (R7).

Many applications know one node only. If nearly all operations come from one other owner, it gets the next ballot of each key that
it uses, and proposes itself. This saves the round trip of forwarding.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Sequence
from math import inf

from ringwise.core.coordinator.release_0_4.rounds import PendingKey, Result
from ringwise.core.peers.messages import (
    NodeId,
)
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

# If so many operations have arrived, and nearly all come from one other owner, this owner gets the keys that it uses.
OPERATIONS_COUNTED_DEFAULT = 256
OPERATIONS_COUNTED = OPERATIONS_COUNTED_DEFAULT  # the simulator and the tests change it
HANDOVER_SHARE = 0.9
TAKEN_BACK_MS = 60_000.0  # for so long, a key that several nodes use is not handed over again
TAKEN_BACK_MAX = 10_000  # such keys


class KeyHandover(NodeProtocol):
    """Knows where the operations of a proposer come from."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.origins: Counter[NodeId] = Counter()  # of the last operations
        self.heir = b""  # the owner that gets the keys which it uses
        self._taken_back: OrderedDict[bytes, float] = OrderedDict()  # by row key: when others used it, too

    def gives(self, key: PendingKey, results: Sequence[Result]) -> bool:
        """Whether the heir gets the key after these operations."""
        if self._now.now_ms < self._taken_back.get(key.rkey, -inf) + TAKEN_BACK_MS:
            return False
        is_owner = self.heir in self._topology.serving[key.slot]
        return is_owner and all(each.operation.origin == self.heir for each in results)

    def take_back(self, rkey: bytes) -> None:
        """Another owner may be changing the key. If it got the key again, the two would disturb each other."""
        self._taken_back[rkey] = self._now.now_ms
        self._taken_back.move_to_end(rkey)
        if len(self._taken_back) > TAKEN_BACK_MAX:
            self._taken_back.popitem(last=False)

    def tick(self) -> None:
        if self.origins.total() >= OPERATIONS_COUNTED:
            [(origin, count)] = self.origins.most_common(1)
            self.heir = origin if count >= HANDOVER_SHARE * self.origins.total() else b""
            self.origins.clear()
