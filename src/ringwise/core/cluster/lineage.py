"""The history of a data directory, and the test that tells it from a copy (T9).

A member writes a *disk mark* to its disk every few seconds, and then tells it to its peers. A directory that lacks a disk
mark which a peer has stored is not that member. The idea is that of Active Directory's detection of USN rollback, and of
PostgreSQL's timelines.

    the member    run a: 1 ─ 2 ─ 3 ─ 4    run b: 5 ─ 6      Peers have stored (b, 6).
    a copy        run a: 1 ─ 2            run c: 3 ─ … ─ 9  It lacks (b, 6), however far it counts.

The counter goes on from run to run. So a disk mark that is older than all runs which a directory remembers is known to be so.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Self

import msgspec

from ringwise.core.cluster.document import NodeId

RUN_BYTES = 8
RUNS_MAX = 1_024  # A directory remembers so many runs, in about 14 KB.


class DiskMark(msgspec.Struct, array_like=True, frozen=True):
    run: bytes  # It is random.
    counter: int


NO_DISK_MARK = DiskMark(b"", 0)


class Lineage(msgspec.Struct, array_like=True, frozen=True):
    """The history of a data directory. A *run* is an unbroken series of disk marks with one random id. A restart begins one."""

    runs: tuple[DiskMark, ...] = ()  # It has the last disk mark of each run, with the oldest first.
    forgotten: int = 0  # The runs up to this counter were dropped.
    known: dict[NodeId, DiskMark] = {}  # It has the last disk mark that each other member has told.

    @property
    def last(self) -> DiskMark:
        return self.runs[-1] if self.runs else NO_DISK_MARK

    def contains(self, disk_mark: DiskMark) -> bool:
        """Returns whether the disk mark is part of this history. A disk mark older than all remembered runs counts as part of
        it.
        """
        return disk_mark.counter <= self.forgotten or any(
            last.run == disk_mark.run and disk_mark.counter <= last.counter for last in self.runs
        )

    def accepts(self, member: NodeId, lineage: Lineage) -> bool:
        """Returns whether a peer's `lineage` contains the last disk mark that this node has heard from `member`."""
        return lineage.contains(self.known.get(member, NO_DISK_MARK))

    def with_disk_mark(self, run: bytes) -> Self:
        """Returns the lineage with one more disk mark, which has the id `run`. A new id begins a new run."""
        earlier = self.runs[:-1] if self.last.run == run else self.runs
        runs = (*earlier, DiskMark(run, self.last.counter + 1))
        if len(runs) > RUNS_MAX:
            return msgspec.structs.replace(self, runs=runs[1:], forgotten=runs[0].counter)
        return msgspec.structs.replace(self, runs=runs)

    def knowing(self, known: dict[NodeId, DiskMark]) -> Self:
        return msgspec.structs.replace(self, known=known)


@dataclass(frozen=True, slots=True)
class Copy:
    """A reason for two nodes to refuse their link: the node that claims to be `member` may run on a copied directory."""

    member: NodeId
    name: str


class Outdated(Copy):
    """A reason to refuse a link: the directory is an old copy, because it lacks disk marks that its member has made."""

    def __str__(self) -> str:
        return f"the directory of {self.name} is an outdated copy"


class Duplicate(Copy):
    """A reason to refuse a link: the same member already runs in another process, which has just answered."""

    def __str__(self) -> str:
        return f"{self.name} runs already, so this is a second process on a copy of its directory"


class Forked(Copy):
    """Each of the two directories lacks disk marks that the other knows. So they belong to two copies of one cluster."""

    def __str__(self) -> str:
        return f"{self.name} belongs to another copy of this cluster"


class Undecided(Copy):
    """A reason to refuse a link for now: the member still has a link from another process, which may have ended. The next
    attempt to connect shows whether both processes run.
    """

    def __str__(self) -> str:
        return f"an earlier link of {self.name} still stands"


class Overtaken(Undecided):
    """A reason to refuse a link for now: its first message, the Hello, lacks the sender's last disk mark. The sender may just
    have made that disk mark after the Hello, so the next attempt to connect decides.
    """

    def __str__(self) -> str:
        return f"a mark of {self.name} has overtaken its Hello"


def may_begin_run(me: NodeId, answered: Collection[NodeId], datacenter_of: Mapping[NodeId, str]) -> bool:
    """Returns whether `me` may begin a new run of disk marks. At least one peer must have `answered`, and with `me` these
    peers must be a majority of all members, or of the members in its data centre.
    """
    local = {member for member, datacenter in datacenter_of.items() if datacenter == datacenter_of[me]}
    counts = ((len(group & set(answered)), len(group)) for group in (set(datacenter_of), local))
    return any(answers and 2 * (answers + 1) > size for answers, size in counts)


def compare(me: NodeId, mine: Lineage, peer: NodeId, theirs: Lineage) -> tuple[type[Copy], NodeId] | None:
    """Returns why two nodes with these lineages must refuse their link, and whose directory is the reason, or else None."""
    accepts = mine.accepts(peer, theirs)
    is_accepted = theirs.accepts(me, mine)
    if not accepts:
        return Outdated if is_accepted else Forked, peer
    return None if is_accepted else (Outdated, me)
