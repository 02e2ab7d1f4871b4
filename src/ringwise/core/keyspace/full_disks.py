"""Finds out which buckets may not grow, because the disks of their owners are down to their reserve (S12).

    the runtime measures this node's disk ─ DiskReport ─▶ each member judges the sets of owners ─▶ quotas.py refuses growth

Only the node of a client refuses. Replicas take all that they are sent, so one full node among healthy ones refuses nobody.
A member that has not reported counts as one with ample room. One that is away counts as it last reported.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from functools import cache
from typing import NamedTuple

from ringwise.core.consistency import LOCAL
from ringwise.core.keyspace.quotas import Quotas
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DiskReport, NodeId

AMPLE, LOW, FULL = range(3)  # These are the levels of a disk. They travel in a DiskReport.
LOW_SHARE = 1 / 8  # Disks that fill together differ by less than this share of what they store and reserve.
RESUME_SHARE = 1 / 16  # A full disk needs this share of its reserve as room, so that refusals do not come and go.
REPEAT_MS = 1_000.0  # A report is repeated after this time, because it may be lost.


class Space(NamedTuple):
    """The space on a file system. The *reserve* is the free space that flushes and compactions need."""

    free_bytes: int
    reserve_bytes: int
    stored_bytes: int

    @property
    def room_bytes(self) -> int:
        return self.free_bytes - self.reserve_bytes

    @property
    def ample_bytes(self) -> float:
        """Returns how many bytes must be free above the reserve for the disk to have the level AMPLE."""
        return LOW_SHARE * (self.stored_bytes + self.reserve_bytes)

    def level(self, before: int) -> int:
        """Returns how full the disk is: FULL, LOW or AMPLE. A disk that was FULL `before` stays FULL until somewhat more than
        the reserve is free.
        """
        if self.room_bytes < (RESUME_SHARE * self.reserve_bytes if before == FULL else 0):
            return FULL
        return LOW if self.room_bytes < self.ample_bytes else AMPLE


def lack_room(owners: Collection[NodeId], levels: Mapping[NodeId, int]) -> bool:
    """Returns whether a slot must refuse new data: one owner's disk is FULL, and no majority of the owners has AMPLE space."""
    found = [levels.get(owner, AMPLE) for owner in owners]
    return FULL in found and 2 * found.count(AMPLE) <= len(found)


class FullDisks:
    """Exchanges reports on disks with the other members. It has no timer, and sends only when `measured` is called."""

    def __init__(self, shared: SharedState, quotas: Quotas) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._conditions = shared.conditions
        self.level = AMPLE
        self.space = Space(0, 0, 0)  # It includes the other members on this file system.
        self.refuses_growth = False  # It does so in at least one bucket.
        self._quotas = quotas
        self._volume = b""
        self._reports: dict[NodeId, DiskReport] = {}
        self._repeat_ms = 0.0
        self._repeats = 0

    def with_neighbours(self, own: Space) -> Space:
        """Returns this node's `own` space plus the stored bytes and the reserves of the other members on the same file
        system. The reserves add up because all these members may compact at the same time.
        """
        reports = [self._reports[peer] for peer in self._neighbours()]
        return Space(
            own.free_bytes,
            own.reserve_bytes + sum(each.reserve_bytes for each in reports),
            own.stored_bytes + sum(each.stored_bytes for each in reports),
        )

    def measured(self, volume: bytes, own: Space, can_free: bool = False) -> None:
        """Records a new measurement of this node's file system `volume`, and tells other members how full it is. It counts as
        AMPLE while any member on it `can_free` space by erasing the data of emptied buckets (S13).
        """
        self._volume = volume
        self.space = self.with_neighbours(own)
        others_can = any(self._reports[peer].can_free and self._peers.is_up(peer) for peer in self._neighbours())
        before = self.level
        self.level = AMPLE if can_free or others_can else self.space.level(self.level)
        report = DiskReport(self.level, volume, own.reserve_bytes, own.stored_bytes, can_free)
        for peer in self._audience(is_news=self.level != before):
            self._peers.post_over_any_link(peer, report)
        if self.level != before:
            self._judge()

    def receive(self, link: Link, report: DiskReport) -> None:
        if link.peer in self._topology.members:
            before = self._reports.get(link.peer)
            self._reports[link.peer] = report
            if report.level != (before.level if before else AMPLE):
                self._judge()

    def apply_topology(self, change: TopologyChange) -> None:
        self._reports = {peer: report for peer, report in self._reports.items() if peer in self._topology.members}
        self._judge()

    def _neighbours(self) -> list[NodeId]:
        return [peer for peer, report in self._reports.items() if report.volume == self._volume]

    def _audience(self, is_news: bool) -> list[NodeId]:
        """Returns who gets this report: all members if the level has changed, and otherwise those on this file system. Once a
        second, it is repeated to all if the level is not AMPLE, and otherwise to one more member in rotation.
        """
        others = [member for member in self._topology.members if member != self._peers.me]
        if is_news or not others:
            return others
        if self._now.now_ms < self._repeat_ms:
            return self._neighbours()
        self._repeat_ms = self._now.now_ms + REPEAT_MS
        self._repeats += 1
        return others if self.level != AMPLE else sorted({*self._neighbours(), others[self._repeats % len(others)]})

    def _judge(self) -> None:
        """Decides from the reported levels which buckets may not grow, and updates the quotas and the node's status."""
        topology = self._topology
        levels = {peer: report.level for peer, report in self._reports.items()} | {self._peers.me: self.level}

        @cache
        def is_refused(slots: range) -> bool:
            return any(
                lack_room(topology.sets[number].owners, levels)
                or lack_room(topology.in_scope(number, LOCAL).owners, levels)
                for number in topology.set_sizes(slots)
            )

        full = sorted(topology.name_of(member) for member in topology.members if levels.get(member) == FULL)
        refused = {bucket for bucket in self._buckets if full and is_refused(bucket.slots)}
        self._quotas.set_lacking_disk(refused)
        self.refuses_growth = bool(refused)
        if refused:
            self._conditions.set(
                "growth_refused",
                f"writes that add data are refused with OOM, because the disk is full on {', '.join(full)}",
                "delete keys, run 'ringwise compact', add nodes with --join, or enlarge the disks; writes then go on",
            )
        else:
            self._conditions.clear("growth_refused")
        if self.level == FULL:
            self._conditions.set(
                "disk_full",
                "the disk is down to the reserve that flushes and compactions need",
                "free some space, enlarge the disk, or add nodes with --join",
            )
        else:
            self._conditions.clear("disk_full")
