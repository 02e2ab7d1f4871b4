"""Has what `ringwise undo` and the nodes tell each other about the work on one bucket (S13)."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import IntEnum
from itertools import chain
from typing import Annotated, TypeAlias

from msgspec import Meta, Struct, field

from ringwise.core.cluster.document import NodeId
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.operations.load import Verdict

SLOTS_AT_ONCE_MAX = 512
LISTED_MAX = 100  # A tally names so many keys that differ, and so many that are left out.

Slot: TypeAlias = Annotated[int, Meta(ge=0, lt=ALL_SLOTS)]
# The command recognizes this error of an order by its text.
LOW_ON_SPACE = "a disk has too little room for both the flush and its keys"


class Mode(IntEnum):
    """Says what an undo does with a key that has got another value since the flush."""

    KEEP = 0
    REPLACE = 1
    MERGE = 2


class Order(Struct, frozen=True):
    """Asks a node to write back the keys that a flushed bucket had in some slots."""

    flush: int
    document: bytes  # This is the topology from before the flush.
    prefix: bytes  # It names the flushed incarnation.
    keepers: list[NodeId]  # These members have opened their snapshots of the flush.
    slots: list[Slot]  # They ascend.
    slots_at_once: Annotated[int, Meta(ge=1, le=SLOTS_AT_ONCE_MAX)]
    target: bytes  # This is the prefix of the incarnation that gets the keys.
    mode: Mode


class Tally(Struct):
    """Counts the outcomes for the keys that an undo or a restore writes back from a saved copy."""

    written: int = 0
    equal: int = 0
    merged: int = 0
    newer: int = 0  # These strings have stayed in a merge.
    different: int = 0
    left_out: int = 0
    different_keys: list[tuple[bytes, Verdict]] = []
    left_out_keys: list[tuple[bytes, str]] = []  # Each has its reason.

    @property
    def restored(self) -> int:
        """Returns the number of keys that have all of their saved values now."""
        return self.written + self.equal + self.merged

    def note(self, key: bytes, verdict: int, mode: Mode) -> None:
        if verdict == Verdict.WRITTEN:
            self.written += 1
        elif verdict == Verdict.EQUAL:
            self.equal += 1
        elif verdict == Verdict.MERGED:
            self.merged += 1
        elif verdict == Verdict.NEWER and mode is Mode.MERGE:
            self.newer += 1
        elif verdict != Verdict.EXPIRED:
            self.add(Tally(different=1, different_keys=[(key, Verdict(verdict))]))

    def leave_out(self, key: bytes, reason: str) -> None:
        self.add(Tally(left_out=1, left_out_keys=[(key, reason)]))

    def add(self, other: Tally) -> None:
        self.written += other.written
        self.equal += other.equal
        self.merged += other.merged
        self.newer += other.newer
        self.different += other.different
        self.left_out += other.left_out
        self.different_keys += other.different_keys[: LISTED_MAX - len(self.different_keys)]
        self.left_out_keys += other.left_out_keys[: LISTED_MAX - len(self.left_out_keys)]


class Progress(Struct):
    """Says how far a node has come with an order."""

    slots: int = 0  # So many of the order's slots are done. The tally has exactly their keys.
    tally: Tally = field(default_factory=Tally)
    has_ended: bool = False
    error: str = ""  # This is why it has ended early.
    # The error is that of this member's snapshot, so an order without that member can go on.
    failed_keeper: NodeId = b""


def share_out(
    slots: Iterable[int], topology: Topology, members: Collection[NodeId], keepers: Collection[NodeId]
) -> dict[NodeId, list[int]]:
    """Divides the slots among the `members`. Any member can restore any slot, but an owner need not forward the writes, so it is
    preferred. An owner among the `keepers` is the best, because it has the rows in its own snapshot.
    """
    shares: dict[NodeId, list[int]] = {}
    for slot in slots:
        owners = [each for each in topology.serving[slot] if each in members]
        keeping = (each for each in owners if each in keepers)
        shares.setdefault(next(chain(keeping, owners, members)), []).append(slot)
    return shares


def verdict_of_both(first: int, second: int) -> int:
    """Combines two outcomes (`Verdict`) of a value that is written back in parts: that of the parts so far, and that of the
    next.
    """
    is_first_decisive = first in (Verdict.WRITTEN, Verdict.MERGED, Verdict.OTHER_TYPE)
    return first if is_first_decisive and second != Verdict.OTHER_TYPE else second
