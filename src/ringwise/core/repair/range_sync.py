"""The range sync: two owners find the keys in which they differ, by their Merkle trees (Dynamo, section 4.7; R5).

    compare the roots ─ equal ─▶ done
       └─▶ descend where the hashes differ: groups, slots, leaves ─▶ compare the keys of these leaves (comparison.py)
              └─ very many differ ─▶ first copy the peer's records, as long as that pays (page_copy.py)

It runs on the fiber of a job, and yields a `Finding` after each question. That has the keys that differ. anti_entropy.py starts
the syncs, and has the records of these keys exchanged (key_exchange.py).
"""

from __future__ import annotations

from collections.abc import Iterator

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.peers.messages import GROUPS, LEAVES, ROOT, SLOTS
from ringwise.core.peers.refusals import NOT_READY
from ringwise.core.repair import bucket_tree
from ringwise.core.repair.bucket_tree import LEAF_BITS
from ringwise.core.repair.comparison import Comparison, Finding, as_far_as_readable
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.merkle_tree import GROUP_SLOTS
from ringwise.core.repair.page_copy import PageCopy
from ringwise.core.repair.ranges import ranges_of_slots
from ringwise.core.repair.report import Reason
from ringwise.core.repair.sync_peer import SyncFailed, SyncPeer

AT_ONCE = {SLOTS: 8, LEAVES: 16}  # groups or slots in a question: an answer has 1,024 hashes, or 9 KB
CHILDREN = {SLOTS: GROUP_SLOTS, LEAVES: bucket_tree.LEAVES}  # Each group or slot has so many hashes below it.
MUCH = 32  # differing hashes in an answer. To descend into them costs more than to try a page of records


class RangeSync:
    """One comparison with one peer. The methods may raise RemoteFailed.

    A slot for which either node has no complete tree is skipped. With `is_thorough`, its keys are compared one by one.
    """

    def __init__(self, remote: SyncPeer, responder: HashResponder, copy: PageCopy, *, is_thorough: bool) -> None:
        self._topology = remote.shared.topology
        self._tree = remote.shared.store.tree
        self._remote = remote
        self._responder = responder
        self._copy = copy
        self._is_thorough = is_thorough
        self.comparison = Comparison(remote, responder)
        self.is_equal = True  # no hash has differed, and no tree was missing

    def of_shared_slots(self, only_slot: int | None) -> Iterator[Finding]:
        """Compares all slots that both nodes own, or `only_slot`."""
        self._remote.wait_for_own_tree()
        if only_slot is None:
            yield from self._descend(SLOTS, self._differing_groups())
        else:
            yield from self._descend(LEAVES, [only_slot])

    def _differing_groups(self) -> list[int]:
        try:
            is_root_different = bool(self._compare_hashes(ROOT, [])[0])
            return self._compare_hashes(GROUPS, [])[0] if is_root_different else []
        except RemoteFailed as failure:
            if failure.refusal != NOT_READY:
                raise
            return self._comparable_groups()

    def _descend(self, level: int, parents: list[int]) -> Iterator[Finding]:
        """Compares the hashes below `parents`, and descends into those that differ. At the level SLOTS, the parents are
        groups. At the level LEAVES, they are slots.
        """
        for at in range(0, len(parents), AT_ONCE[level]):
            some = parents[at : at + AT_ONCE[level]]
            yield Finding((some[0] * GROUP_SLOTS if level == SLOTS else some[0]) << POSITION_BITS)
            differing, treeless = self._compare_hashes(level, some)
            if len(differing) >= MUCH:
                yield from self._copy_records(level, differing)
                differing, treeless = self._compare_hashes(level, some)
            if treeless and self._is_thorough:
                yield from as_far_as_readable(self.comparison.pages, ranges_of_slots(treeless))
            if level == SLOTS:
                yield from self._descend(LEAVES, differing)
            else:
                yield from self.comparison.leaves(differing)

    def _compare_hashes(self, level: int, parents: list[int]) -> tuple[list[int], list[int]]:
        """Returns the groups, slots or leaves below `parents` whose hashes differ from the peer's, and the shared slots for
        which either node has no complete tree.
        """
        own, theirs = self.comparison.both_hashes(level, parents)
        shared = self._responder.shared_with(self._remote.peer)
        if level <= GROUPS and not self._tree.all_ready(shared):
            raise SyncFailed(Reason.OVERLOADED, NOT_READY)
        count = CHILDREN.get(level, len(own))
        differing = []
        treeless = set()
        for at in [at for at, hashed in enumerate(own) if hashed != theirs[at] or hashed is None]:
            number = parents[at // count] * count + at % count if parents else at
            if own[at] is not None and theirs[at] is not None:
                differing.append(number)
            elif shared[slot := number >> LEAF_BITS if level == LEAVES else number]:
                treeless.add(slot)
        self.is_equal &= not (differing or treeless)
        return differing, sorted(treeless)

    # -- beyond the paper

    def _copy_records(self, level: int, differing: list[int]) -> Iterator[Finding]:
        slots = differing if level == SLOTS else sorted({leaf >> LEAF_BITS for leaf in differing})
        yield from as_far_as_readable(self._copy.while_it_pays, ranges_of_slots(slots, ALL_SLOTS))
        self._remote.wait_for_own_tree()

    def _comparable_groups(self) -> list[int]:
        """Returns the groups that have a slot to compare. Use it when a node lacks some trees, and so has no hashes of
        groups.
        """
        self.is_equal = False
        slots = self._responder.shared_with(self._remote.peer) if self._is_thorough else self._tree.ready
        starts = range(0, self._topology.slots, GROUP_SLOTS)
        return [start // GROUP_SLOTS for start in starts if any(slots[start : start + GROUP_SLOTS])]
