"""Finds the state that an exact stub stands for (offered_states.py). A register needs that very state, and not a join (V10).

    it is this node's state, or the revisions in the stub lead there ─ no ─▶ a mirror of the sender's (transfer.py)

The last mirror of a key is kept for a while. So if its round has failed meanwhile, the next one goes on from there.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.replica.staged_copies import StagedCopies

MIRROR_MS = 5_000.0
MIRRORS_MAX = 4  # each has up to `transfer.LOGGED_BYTES_MAX` in memory

Then: TypeAlias = Callable[[bytes | None], None]


class ExactStates(NodeProtocol):
    """`mirror`: that of `CatchUp`."""

    def __init__(
        self,
        shared: SharedState,
        staged: StagedCopies,
        mirror: Callable[[NodeId, int, bytes, bytes, bytes, Then], None],
    ) -> None:
        super().__init__(shared)
        self._staged, self._mirror = staged, mirror
        self._mirrors: dict[bytes, tuple[bytes, float]] = {}  # by row key; the oldest first
        self.fetching: dict[
            bytes, list[Callable[[], None]]
        ] = {}  # by row key: the fetches that wait for the present one

    def find(self, slot: int, rkey: bytes, stub: bytes) -> bytes | None:
        """The state or the register; None if it has to be fetched."""
        try:
            found = collection_sync.resolved(stub, self._store.find(slot, rkey) or b"")
            found = found or self._staged.resolve(rkey, stub)
            return found or collection_sync.resolved(stub, self._last_mirror(rkey))
        except PageUnreadable:
            self._mirrors.pop(rkey, None)
            return None

    def fetch(self, peer: NodeId, slot: int, rkey: bytes, stub: bytes, then: Then) -> None:
        """`then` gets the same, perhaps at once; None if the peer has not sent it."""
        again = partial(self.fetch, peer, slot, rkey, stub, then)
        if (local := self._store.find(slot, rkey)) is None:
            self._loader.load(slot, rkey, again, lambda _error: then(None))
        elif (found := self.find(slot, rkey, stub)) is not None:
            then(found)
        elif rkey in self.fetching:
            self.fetching[rkey].append(again)
        else:
            self.fetching[rkey] = []
            like, wanted = self._last_mirror(rkey) or local, collection_sync.checksum_of_state(stub)
            self._mirror(peer, slot, rkey, like, wanted, partial(self._fetched, slot, rkey, stub, then))

    def _fetched(self, slot: int, rkey: bytes, stub: bytes, then: Then, mirror: bytes | None) -> None:
        waiting = self.fetching.pop(rkey)
        self._mirrors.pop(rkey, None)
        if mirror:
            self._mirrors[rkey] = mirror, self._now.now_ms
        if len(self._mirrors) > MIRRORS_MAX:
            del self._mirrors[next(iter(self._mirrors))]
        then(self.find(slot, rkey, stub))
        for again in waiting:
            again()

    def _last_mirror(self, rkey: bytes) -> bytes:
        return self._mirrors.get(rkey, (b"", 0.0))[0]

    def tick(self) -> None:
        self._shared.offered.tick()
        while self._mirrors and self._mirrors[rkey := next(iter(self._mirrors))][1] + MIRROR_MS < self._now.now_ms:
            del self._mirrors[rkey]
