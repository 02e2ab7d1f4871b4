"""Brings the other owners all records of slots that this node gives up, because N becomes smaller (T4).

    search these slots ─▶ have all other owners the same record? ─ yes ─▶ next
                                                                  └ no ─▶ a hint for each owner (R4); a round if the key is
                                                                          linearizable (R7)

With this copy, a write could lose its majority. So the next owner may go only after that. Meanwhile this node still gets all
writes. So it can be an owner again at any time.

Removed owners cannot do this for their slots. So each surviving owner does it in their place (T7).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import compress
from math import inf

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.slot_moves import is_to_plan
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import needs_settling
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.rebalancing.copy_search import HINTS_MS, CopySearch
from ringwise.core.sink import Sink, Then


class GivenUpSlots(CopySearch):
    """Brings the other owners what they lack of the slots that this node gives up, or has shared with a removed owner."""

    def __init__(self, shared: SharedState, hints: HintedHandoff, settle: Callable[[bytes, Sink], None]) -> None:
        """Sets up the search. `settle` is used for keys with linearizable consistency. It takes such a key, and runs a Paxos
        round that makes a majority of the owners accept the key's newest state.
        """
        super().__init__(shared)
        self._hints = hints
        self._settle = settle
        self._topology_epoch = 0  # The search is for the topology of this epoch.
        self._present: tuple[int, list[Replicas]] = 0, []  # with the epoch of their topology
        # Row keys of the present page:
        self._had_by: dict[bytes, set[NodeId]] = {}  # the owners that have the record
        self._brought: set[bytes] = set()  # the others have the record, as soon as there is no hint with the key
        self.is_done = False  # the others have everything

    @property
    def present(self) -> list[Replicas]:
        """Returns the replica sets of the slots that have to be searched now."""
        if self._present[0] != self._topology.epoch:
            self._present = self._topology.epoch, self._find_present()
        return self._present[1]

    def _find_present(self) -> list[Replicas]:
        me = self._peers.me
        document = self._topology.document
        if document is not None and me in document.survivors and is_to_plan(document):
            return [each for each in self._topology.sets if each.removed and me in each.serving and each.serving[1:]]
        return [replicas for replicas in self._topology.sets if replicas.gives_up and replicas.leaving == me]

    def _plan(self) -> float:
        topology = self._topology
        given_up = self.present
        if not given_up:
            self._job.cancel()
            self.is_done = False
            self._conditions.clear("slots_wait")
            return inf
        if self._topology_epoch != topology.epoch:
            self._topology_epoch = topology.epoch
            wanted = topology.slots_where(given_up.__contains__)
            self._job.run(max(compress(topology.changed, wanted)), partial(self._bring_copies, wanted))
        return inf

    def _bring_copies(self, wanted: bytes) -> None:
        self.is_done = False
        self._end_page()
        self._search(wanted)
        self.is_done = True

    def _wait_for_turn(self) -> None:
        while not self._hints.ready:
            self._job.sleep(HINTS_MS)

    def _end_page(self) -> None:
        self._had_by.clear()
        self._brought.clear()

    def _is_left(self, row_key: bytes) -> bool:
        return row_key not in self._brought or bool(self._hints.hints_of(row_key))

    def _others(self, replicas: Replicas) -> list[NodeId]:
        """Returns the owners among `replicas` that need this node's records: all but this node and the removed ones."""
        return [owner for owner in replicas.owners if owner != self._peers.me and owner not in replicas.removed]

    def _owners(self, replicas: Replicas) -> list[NodeId]:
        up = self._peers.up(replicas.serving)
        down = [owner for owner in self._others(replicas) if owner not in up]
        if not down:
            self._conditions.clear("slots_wait")
            return up
        names = ", ".join(map(self._topology.name_of, down))
        text = f"slots get fewer owners, and this node waits until {names} has all their data"
        self._conditions.set("slots_wait", text)
        return []

    def _is_same(self, owner: NodeId, row_key: bytes) -> None:
        had_by = self._had_by.setdefault(row_key, set())
        had_by.add(owner)
        if had_by.issuperset(self._others(self._topology.sets[self._topology.owner_set[slot_of_row(row_key)]])):
            self._brought.add(row_key)

    def _differs(self, row_key: bytes, theirs: bytes) -> None:
        if row_key in self._brought:
            return  # there is still a hint
        slot = slot_of_row(row_key)
        own = self._store.find(slot, row_key)
        if own is None:  # if that fails, the search asks again
            self._loader.load(
                slot, row_key, partial(self._has_loaded, self._job.purpose, row_key, theirs), lambda _: None
            )
        elif needs_settling(own) or needs_settling(theirs):  # a merge may refuse such a state
            # If this fails, the search asks again.
            self._settle(row_key, Then(partial(self._has_settled, self._job.purpose, row_key)))
        else:
            self._hints.offer(row_key)
            self._brought.add(row_key)

    def _has_loaded(self, search: object, row_key: bytes, theirs: bytes) -> None:
        """Repeats `_differs` for a row whose record has just been loaded, unless the search has ended or the bucket is
        flushed.

        It does so at once, because a small cache could evict the record before the search comes back to it.
        """
        if search == self._job.purpose and row_key[:BUCKET_BYTES] in self._live:
            self._differs(row_key, theirs)

    def _has_settled(self, search: object, row_key: bytes, _state: bytes) -> None:
        if search == self._job.purpose:
            self._brought.add(row_key)

    def _unreadable(self) -> bool:
        self._conditions.set(
            "slots_wait",
            "slots get fewer owners, and this node cannot read some of the copies that the others need",
        )
        return False
