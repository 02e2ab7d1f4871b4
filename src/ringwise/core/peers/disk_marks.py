"""Makes the disk marks of this node, tells them, and stores those of its peers (T9, core/cluster/lineage.py).

    a peer has answered ─▶ the next disk mark is saved ─▶ TellDiskMark ─▶ the peer stores it with its own next one, or at once
                                                          DiskMarkReply ◀───┘

Invariants
- A disk mark is told only when it is on the disk, in every sync mode. So no crash puts a directory behind a disk mark that
  it has told.
- A run begins only when the node has tried all members, and a majority has answered, of all members or in its data centre.
  So a copy that is refused leaves no trace.
- A run goes on only while a link from before its beginning answers. A machine that is put back with its memory has lost these
  links. So it adds at most one disk mark to its run, and `publish` makes two.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial
from math import inf
from typing import NamedTuple, Protocol

from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.lineage import NO_DISK_MARK, RUN_BYTES, DiskMark, Lineage, may_begin_run
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DiskMarkReply, NodeId, TellDiskMark, encode
from ringwise.core.peers.requests import Peers
from ringwise.core.status_conditions import Conditions
from ringwise.core.timers import Signal

INTERVAL_MS = 3_000.0  # A node makes a disk mark so often, and asks again if an answer is missing.
GAP_MS = 5.0  # Two saves are so far apart for each member, because every member may ask for disk marks at any time.
GAP_MS_MAX = 1_000.0
PUBLISHED_DISK_MARKS = 2
# `publish` waits for its own saves and for that of the slowest peer. Each may have to wait for another one, or for two.
PUBLISH_SAVES = 3 * (PUBLISHED_DISK_MARKS + 1)


class DiskMarkFile(Protocol):
    """The file in which a node keeps its own disk marks and those of its peers."""

    @property
    def lineage(self) -> Lineage:
        """Returns the disk marks that the file had when it was opened."""

    def save(self, lineage: Lineage) -> None:
        """Writes the disk marks durably, or raises OSError. It blocks, so a worker calls it."""


class _Waiter(NamedTuple):
    counter: int
    then: Callable[[], None]


class DiskMarks:
    """This node's disk marks and those of its peers. They are *in force* after `start`, once the format allows them (T6)."""

    def __init__(self, peers: Peers, topology: Topology, conditions: Conditions, compute: Callable[..., None]) -> None:
        """Prepares the disk marks, but makes none before `start`. `compute` runs a function in a worker, and then calls back
        with the function's exception or None.
        """
        self._may_begin = False  # The node has tried all members, and none of them doubts it.
        self._peers = peers
        self._topology = topology
        self._conditions = conditions
        self._compute = compute
        self._file: DiskMarkFile | None = None
        self._random_bytes: Callable[[int], bytes]
        self._changed = Signal()
        self._saved = Lineage()
        self._known: dict[NodeId, DiskMark] = {}  # These may be newer than the saved ones.
        self._heard_ms: dict[NodeId, float] = {}  # Each of them has arrived at this time, unless it is from the disk.
        self._members = set(topology.members)
        self._number = 0  # It counts the questions.
        self._witnesses: list[Link] = []  # These links stood when the run began.
        self._answered: dict[NodeId, Link] = {}  # These links have answered since the last disk mark.
        self._told: dict[NodeId, Link] = {}  # These links have carried the last disk mark.
        self._stored: dict[NodeId, int] = {}  # Each peer has this node's disk mark with that counter on its disk.
        self._save_took_ms: dict[NodeId, int] = {}  # The last save of each member has taken so long.
        self._awaited: dict[NodeId, tuple[Link, TellDiskMark]] = {}  # These get a second answer after the save.
        self._waiters: dict[Hashable, _Waiter] = {}
        self._wanted = 0  # The disk marks up to this counter are due.
        self._first = 0  # This is the counter of the run's first disk mark, which peers store at once.
        self._is_saving = self._must_save = False
        self._tick_ms = self._save_ms = self._began_ms = 0.0

    def start(self, file: DiskMarkFile, random_bytes: Callable[[int], bytes]) -> None:
        """Loads the saved disk marks, and begins to make new ones. `random_bytes` must not keep its state in this process,
        because a machine that is restored from a snapshot would repeat the id of a run.
        """
        self._file = file
        self._random_bytes = random_bytes
        self._saved = file.lineage
        self._known = dict(file.lineage.known)
        self._peers.timers.add(self._go_on, self._changed)

    @property
    def is_in_force(self) -> bool:
        return self._file is not None and self._topology.allows(Format.DISK_MARKS)

    @property
    def lineage(self) -> Lineage:
        """Returns the history of this node's saved disk marks, together with the newest known disk mark of each other member."""
        return self._saved.knowing(dict(self._known))

    @property
    def known(self) -> dict[NodeId, DiskMark]:
        """Returns the last known disk mark of each member. This node's own is NO_DISK_MARK until it has saved one since its
        start.
        """
        return self._known | {self._peers.me: self._saved.last if self._witnesses else NO_DISK_MARK}

    @property
    def publish_ms(self) -> float:
        """Estimates, from the slowest of the members' last saves, the longest time that `publish` takes on any member."""
        return PUBLISH_SAVES * (max(self._save_took_ms.values()) + self._gap_ms) if self._save_took_ms else 0.0

    @property
    def _gap_ms(self) -> float:
        return min(GAP_MS_MAX, GAP_MS * len(self._members))

    def allow_run(self, may_begin: bool) -> None:
        self._may_begin = may_begin
        self._changed.notify()

    def publish(self, then: Callable[[], None], asker: Hashable) -> None:
        """Makes new disk marks, and calls `then` when all other members have stored them. It replaces an earlier call of `asker`.

        From then on, every member refuses older copies of this directory, which could bring deleted keys back (V8).
        """
        if not self.is_in_force or len(self._topology.members) == 1:
            then()
            return
        counter = self._saved.last.counter + self._is_saving + PUBLISHED_DISK_MARKS
        self._waiters[asker] = _Waiter(counter, then)
        self._wanted = max(self._wanted, counter)
        self._changed.notify()

    def ask(self, link: Link) -> int:
        """Sends a peer this node's last disk mark. Returns the number of that message, which the peer's reply will repeat."""
        self._number += 1
        disk_mark = self._saved.last if self._witnesses else NO_DISK_MARK
        awaited = (self._first, *(each.counter for each in self._waiters.values()))
        is_awaited = any(self._stored.get(link.peer, 0) < counter <= disk_mark.counter for counter in awaited)
        if link.ready():
            self._peers.post(link, encode(TellDiskMark(self._number, disk_mark, is_awaited)))
        return self._number

    # -- the disk marks of others

    def receive(self, link: Link, message: TellDiskMark) -> None:
        if self._peers.me in self._members and link.peer not in self._topology.former:
            self._note(link.peer, message.disk_mark)
        if message.is_awaited and self._saved_counter(link.peer) < message.disk_mark.counter:
            self._awaited[link.peer] = link, message
            self._changed.notify()
        self._answer(link, message)

    def heard_ms(self, member: NodeId) -> float:
        """Returns when the last disk mark of a member has arrived, or minus infinity if that was before this node's start."""
        return self._heard_ms.get(member, -inf)

    def adopt(self, known: dict[NodeId, DiskMark]) -> dict[NodeId, DiskMark]:
        """Takes from `known` the disk marks of the members of which this node has none. Returns those that it has taken."""
        missing = self._members - self._known.keys() - {self._peers.me}
        adopted = {member: disk_mark for member, disk_mark in known.items() if member in missing and disk_mark.counter}
        for member, disk_mark in adopted.items():
            self._note(member, disk_mark)
        return adopted

    def apply_topology(self) -> set[NodeId]:
        """Forgets the disk marks of former members, and returns the members that are new in the topology."""
        before = self._members
        self._members = set(self._topology.members)
        for member in before - self._members:
            for table in (self._known, self._heard_ms, self._stored, self._told, self._answered, self._save_took_ms):
                table.pop(member, None)
        self._must_save |= not before
        return self._members - before

    def _note(self, member: NodeId, disk_mark: DiskMark) -> None:
        if disk_mark.counter > self._known.get(member, NO_DISK_MARK).counter:
            self._known[member] = disk_mark
            self._heard_ms[member] = self._peers.now.now_ms

    def _saved_counter(self, member: NodeId) -> int:
        return self._saved.known.get(member, NO_DISK_MARK).counter

    def _answer(self, link: Link, message: TellDiskMark) -> None:
        if link.ready():
            took_ms = self._save_took_ms.get(self._peers.me, 0)
            self._peers.post(link, encode(DiskMarkReply(message.number, self._saved_counter(link.peer), took_ms)))

    # -- the disk marks of this node

    def receive_reply(self, link: Link, message: DiskMarkReply) -> None:
        if self._peers.links.get(link.peer) is link:
            self._answered[link.peer] = link
        if link.peer in self._members:
            self._save_took_ms[link.peer] = message.save_ms
        self._stored[link.peer] = max(message.stored, self._stored.get(link.peer, 0))
        if self._waiters or self._wanted > self._saved.last.counter:
            self._changed.notify()

    def _go_on(self) -> float:
        """Tells the peers this node's last disk mark, calls back each `publish` that is complete, and begins a save if one is
        due. Returns when to run again.
        """
        peers = self._peers
        now_ms = self._peers.now.now_ms
        if not self.is_in_force or peers.me not in self._members:
            return inf
        if now_ms >= self._tick_ms:
            self._tick_ms = now_ms + INTERVAL_MS
            self._must_save = True
            self._wanted = max(self._wanted, self._saved.last.counter + 1)
            if self._waiters or not self._next_witnesses():
                self._told.clear()
        for peer, link in peers.links.items():
            if self._told.get(peer) is not link and peer in self._members and peers.is_up(peer):
                self._told[peer] = link
                self.ask(link)
        if self._waiters:
            stored = min((self._stored.get(each, 0) for each in self._members - {peers.me}), default=inf)
            for asker in [asker for asker, each in self._waiters.items() if each.counter <= stored]:
                self._waiters.pop(asker).then()
        if not self._is_saving and now_ms >= self._save_ms:
            self._save()
        return self._save_ms if now_ms < self._save_ms < self._tick_ms else self._tick_ms

    def _next_witnesses(self) -> list[Link]:
        """Returns the witnesses for this node's next disk mark, or [] if no disk mark may be made now.

        The *witnesses* of a run are the links that stood when it began. The run goes on if a witness has answered since the
        last disk mark. A new run, with new witnesses, may begin only when all old witnesses are down.
        """
        peers = self._peers
        if any(self._answered.get(link.peer) is link for link in self._witnesses):
            return self._witnesses
        links = {peer: link for peer, link in peers.links.items() if peer in self._members and peers.is_up(peer)}
        if not self._may_begin or any(links.get(each.peer) is each for each in self._witnesses):
            return []
        answered = [peer for peer, link in self._answered.items() if links.get(peer) is link]
        datacenter_of = {member.id: member.dc for member in self._topology.members.values()}
        return list(links.values()) if may_begin_run(peers.me, answered, datacenter_of) else []

    def _save(self) -> None:
        """Begins to write the file if a new disk mark of this node is due, or if those of peers have to be stored."""
        assert self._file is not None
        lineage = self.lineage
        witnesses = self._next_witnesses() if self._wanted > lineage.last.counter else []
        if witnesses:
            is_new = witnesses is not self._witnesses
            lineage = lineage.with_disk_mark(self._random_bytes(RUN_BYTES) if is_new else lineage.last.run)
            self._answered.clear()
        must_save = self._must_save
        self._must_save = False
        if witnesses or ((must_save or self._awaited) and lineage != self._saved):
            self._is_saving = True
            self._began_ms = self._peers.now.now_ms
            self._compute(partial(self._file.save, lineage), partial(self._finish_save, lineage, witnesses))

    def _finish_save(self, lineage: Lineage, witnesses: list[Link], error: BaseException | None) -> None:
        """Handles the end of a save: the new disk mark may now be sent, and peers that waited for the save get their answer.
        If the save failed with an OSError, it warns the operator by a status condition instead.
        """
        self._is_saving = False
        self._changed.notify()
        if isinstance(error, OSError):
            self._save_ms = self._tick_ms
            self._conditions.set(
                "marks_unsaved",
                f"this node cannot save its marks, so no deleted key is collected: {error}",
                "free some space, or replace the disk; the node tries again by itself",
            )
            return
        if error is not None:
            raise error
        self._conditions.clear("marks_unsaved")
        assert lineage.last.counter >= self._saved.last.counter, "the disk never falls behind a told disk mark"
        self._saved = lineage
        self._save_took_ms[self._peers.me] = round(self._peers.now.now_ms - self._began_ms)
        self._save_ms = self._peers.now.now_ms + self._gap_ms
        if witnesses:
            if witnesses is not self._witnesses:
                self._witnesses = witnesses
                self._first = lineage.last.counter
            self._told.clear()
        awaited = self._awaited
        self._awaited = {}
        for peer, (link, message) in awaited.items():
            if self._saved_counter(peer) >= message.disk_mark.counter:
                self._answer(link, message)
            elif peer in self._known:
                self._awaited[peer] = link, message
