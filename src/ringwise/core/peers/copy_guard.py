"""Refuses the links and datagrams of a node that runs on a copy of a member's directory (T9).

Each Hello has the lineage of its sender (core/cluster/lineage.py), and the processes to which that has links. So both ends find
the same reason to refuse a link. A link may outlive its process, so it counts against a second process only once it has answered:

    second process                       peer                         first process
          |── Hello ──────────────────────▶|── TellDiskMark ───────────────▶|
          |◀─ Hello: there is a link ──────|                                |    Undecided: its clients wait
          |                                |◀─ DiskMarkReply ───────────────|    Without an answer, the peer breaks that link.
          |◀─ Hello: it has answered ──────|                                     Duplicate

The peer breaks a silent link to the first process after two request timeouts. The clients of the second process wait until that
process has dialled the peer again.

A disk mark may overtake a Hello, because the two travel over different links. The peer refuses such a Hello, too, and the link
is dialled again. The Hello counts as outdated only if it is from another process than the one last accepted, or if the disk
mark arrived more than five seconds ago.

Invariants
- A node gives up only before it has served with a link to a member, and only on the word of a peer that it accepts itself.
- A node that is no member yet believes no disk mark. When it takes the first disk mark of a member, it judges that member's
  links again.
- A node never gives up for `Forked`, because it cannot know which side is the copy.
- A Hello that lacks a disk mark is always refused. But it accuses its sender only if it cannot be older than that disk mark.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from ringwise.core.cluster.lineage import (
    RUN_BYTES,
    Copy,
    DiskMark,
    Duplicate,
    Forked,
    Outdated,
    Overtaken,
    Undecided,
    compare,
)
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.peers.disk_marks import DiskMarkFile, DiskMarks
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import DiskMarkReply, Hello, KnownDiskMarks, NodeId, Origin
from ringwise.core.peers.requests import Peers
from ringwise.core.status_conditions import Conditions
from ringwise.core.timers import Signal

SILENT_TIMEOUTS = 2  # A link that does not answer for so many request timeouts gives way to another process.
DOUBT_MS = 3_000.0  # A peer's doubt lapses after this time. A node that is refused dials again within a second.
# A second process or another copy of the cluster stays a condition for so long after its last Hello.
SHOWN_MS = 60_000.0
RIVALS_MAX = 16
OVERTAKING_MS = 5_000.0  # A Hello may arrive so long after a later disk mark. Links that lack one are closed earlier.


@dataclass(eq=False, slots=True)
class _Process:
    """The running process of a peer, as its last accepted Hello describes it."""

    id: bytes
    origin: Origin  # This and the epoch are those of its last Hello.
    epoch: int = 0
    # The address in its datagrams. It is None if this process or a successor is in doubt.
    address: tuple[str, int] | None = None
    links: list[Link] = field(default_factory=list)
    rivals: dict[bytes, int] = field(default_factory=dict)  # by rival process: the first question after its Hello
    answered: int = 0  # This is the number of the last question that it has answered.
    silent_ms: float = inf  # Its links are broken at this time, unless it answers.

    @property
    def is_linked(self) -> bool:
        return any(link.connected() for link in self.links)

    def outlives(self, rival: bytes) -> bool:
        """Returns whether this process has answered a question sent after the Hello of `rival`, which proves that both run."""
        return self.rivals.get(rival, inf) <= self.answered


class CopyGuard:
    """Judges the Hellos of peers, from `start` on. It calls `hold` with whether the operations of clients have to wait."""

    def __init__(
        self,
        disk_marks: DiskMarks,
        peers: Peers,
        topology: Topology,
        conditions: Conditions,
        config: NodeConfig,
        hold: Callable[[bool], None],
    ) -> None:
        self.verdict: Outdated | Duplicate | None = None  # This node runs on a copy, and has to stop.
        self.witness = ""  # This is the name of the member on whose word it stops.
        self.witness_heals = False
        self.rival_address: tuple[str, int] | None = None  # The witness knows the member at this other address.
        self.heals: Callable[[], bool] = lambda: False  # It tells an outdated node that healing can refill it (T10).
        self._disk_marks = disk_marks
        self._peers = peers
        self._topology = topology
        self._conditions = conditions
        self._silence_ms = SILENT_TIMEOUTS * config.request_timeout_ms
        self._hold = hold
        self._id = b""  # It tells this process from others.
        self._changed = Signal()
        self._is_dialing = False
        self._processes: dict[NodeId, _Process] = {}
        self._doubts: dict[NodeId, float] = {}  # These peers have a link to another process of this member.
        self._relinking: dict[NodeId, float] = {}  # These have ended their doubt, but cannot get requests yet.
        self._has_served = False  # It has been released, and has had a link to a member since.
        self._is_member = peers.me in topology.members
        # This is the last word of a member that admits it.
        self._admission: tuple[NodeId, KnownDiskMarks] | None = None
        self._shown: dict[Copy, tuple[Hello, float]] = {}  # These are conditions until the given time.

    def start(self, file: DiskMarkFile, random_bytes: Callable[[int], bytes]) -> None:
        """Begins to make disk marks, and to judge Hellos. The arguments are those of `DiskMarks.start`."""
        self._id = random_bytes(RUN_BYTES)
        self._disk_marks.start(file, random_bytes)
        self._peers.timers.add(self._expire, self._changed)
        self._update_hold()

    @property
    def is_doubted(self) -> bool:
        """Returns whether some peer is still checking for a second process with this node's id."""
        return bool(self._doubts)

    @property
    def is_starting(self) -> bool:
        """Returns whether this node is not yet cleared to serve: it is dialling the members for the first time, a peer is
        checking for a second process with its id, or it is reconnecting after such a check.
        """
        return self._is_dialing or self.is_doubted or bool(self._relinking)

    def set_dialing(self, is_dialing: bool) -> None:
        self._is_dialing = is_dialing
        self._changed.notify()
        self._update_hold()

    def origin(self) -> Origin | None:
        """Returns the part of this node's Hello by which peers tell it from a copy, or None before `start`."""
        if not self._id:
            return None
        linked = {node: each for node, each in self._processes.items() if self._holds_place(node)}
        duplicates = [rival for each in linked.values() for rival in each.rivals if each.outlives(rival)]
        ids = {node: each.id for node, each in linked.items()}
        addresses = {node: member.address for node, member in self._topology.members.items()}
        return Origin(self._id, self._disk_marks.lineage, ids, duplicates, self.heals(), addresses)

    def judge(self, hello: Hello, link: Link | None) -> Copy | None:
        """Returns the reason to close the link of a Hello, or None. If the Hello proves that this node runs on a copy, and the
        node has not served yet, it sets `verdict`.
        """
        origin = hello.origin
        if origin is None or not self._id or self.verdict is not None:
            return self.verdict
        me = self._peers.me
        copy = self._judge_twin(hello, origin) if hello.node == me else self._judge_peer(hello, origin)
        is_own = copy is not None and copy.member == me and (hello.node != me or self._is_at_recorded_address(hello))
        if is_own and not self._has_served:
            if isinstance(copy, Outdated | Duplicate):
                self.verdict = copy
                self.witness = hello.name
                self.witness_heals = origin.heals
                if origin.addresses.get(me) != self._topology.members[me].address:
                    self.rival_address = origin.addresses.get(me)
                self._break_links(*self._processes.values())
            else:
                self._doubts[hello.node] = self._peers.now.now_ms + DOUBT_MS
        else:
            was_doubted = self._doubts.pop(hello.node, None) is not None
            if copy is None:
                if was_doubted:  # The requests that wait need a link that this node has dialled.
                    self._relinking[hello.node] = self._peers.now.now_ms + DOUBT_MS
                self._accept(hello, origin, link)
            else:
                self._refuse(hello, copy)
        self._changed.notify()
        self._update_hold()
        return copy

    def believes(self, node: NodeId, address: tuple[str, int]) -> bool:
        """Returns whether a gossip packet from `address` can be trusted to come from the member `node`."""
        if not self._disk_marks.is_in_force:
            return True
        return self.verdict is None and node in self._processes and self._processes[node].address == address

    def receive_reply(self, link: Link, message: DiskMarkReply) -> None:
        process = self._processes.get(link.peer)
        if process is not None and link in process.links:
            process.answered = max(process.answered, message.number)
            process.silent_ms = inf
        self._disk_marks.receive_reply(link, message)

    # -- new members

    def apply_topology(self) -> None:
        """Sends the last known disk marks to each member that is new in the topology, before that member learns that it has
        joined. If this node is the new member, it adopts the disk marks that it has received.
        """
        new = self._disk_marks.apply_topology()
        was_member = self._is_member
        self._is_member = self._peers.me in self._topology.members
        if self._is_member and not was_member:
            self._take_first_disk_marks()
        elif new and self._disk_marks.is_in_force:
            linked = {node: each.id for node, each in self._processes.items() if self._holds_place(node)}
            for member in sorted(new):
                self._peers.post_over_any_link(member, KnownDiskMarks(self._disk_marks.known, linked))

    def receive_known(self, link: Link, message: KnownDiskMarks) -> None:
        if self._is_member:
            self._adopt(link.peer, message.known, message.linked)
        else:
            self._admission = link.peer, message

    def _take_first_disk_marks(self) -> None:
        """Adopts the other members' disk marks, when this node has just become a member.

        The message of the admitting member is used first, because a seed may run on a copy. Disk marks that are still missing
        come from the peers' Hellos, newest epoch first. A Hello is skipped if it is `Forked` from that of a peer with no
        older epoch.
        """
        if self._admission is not None:
            (peer, message) = self._admission
            self._admission = None
            self._adopt(peer, message.known, message.linked)
        for node, process in sorted(self._processes.items(), key=lambda each: -each[1].epoch):
            lineage = process.origin.lineage
            is_forked = any(
                compare(node, lineage, other, each.origin.lineage) == (Forked, other)
                for other, each in self._processes.items()
                if each.address is not None and each.epoch >= process.epoch
            )
            if process.address is not None and not is_forked:
                self._adopt(node, lineage.known, process.origin.linked)

    def _adopt(self, peer: NodeId, known: dict[NodeId, DiskMark], linked: dict[NodeId, bytes]) -> None:
        """Adopts the disk marks that `peer` knows and this node lacks, and breaks the links of members that then look like
        copies.

        A member looks like a copy if the peer is `linked` to another process of it. If the peer has no link to the member,
        the test is whether its Hello lacks the disk mark. That Hello may just be older, so the member's next Hello is judged
        anew.
        """
        for member, disk_mark in self._disk_marks.adopt(known).items():
            process = self._processes.get(member)
            if process is None or member == peer:
                continue
            if not (linked[member] == process.id if member in linked else process.origin.lineage.contains(disk_mark)):
                process.address = None
                self._break_links(process)

    # -- judging

    def _judge_peer(self, hello: Hello, origin: Origin) -> Copy | None:
        """Judges the Hello of a node with another id than this one."""
        me = self._peers.me
        peer = hello.node
        topology = self._topology
        if peer in topology.former or me not in topology.members:
            return None  # A former member needs the link to hear that it is none.
        kind, member = compare(me, self._disk_marks.lineage, peer, origin.lineage) or (None, None)
        if kind is Forked:
            return Forked(peer, hello.name)
        if self._holds_place(peer) and (process := self._processes[peer]).id != origin.process:
            if process.outlives(origin.process):
                return Duplicate(peer, hello.name)
            self._question(process, origin.process)
            return Undecided(peer, hello.name)
        if member == peer:
            return (Overtaken if self._may_be_overtaken(peer, origin) else Outdated)(peer, hello.name)
        if origin.linked.get(me, self._id) != self._id:
            return (Duplicate if self._id in origin.duplicates else Undecided)(me, topology.name_of(me))
        return Outdated(me, topology.name_of(me)) if member == me else None

    def _may_be_overtaken(self, peer: NodeId, origin: Origin) -> bool:
        """Returns whether the peer's Hello may be harmless although it lacks the peer's last disk mark, which may just have
        arrived first over another link. That is so if the disk mark is recent, and the peer's process has not changed.

        A machine that is restored with its memory passes this test only at first, because it sends no new disk marks.
        """
        process = self._processes.get(peer)
        now = self._peers.now
        if process is not None and process.id != origin.process:
            return False
        return now.now_ms - self._disk_marks.heard_ms(peer) < OVERTAKING_MS * now.slowness

    def _judge_twin(self, hello: Hello, origin: Origin) -> Copy | None:
        """Judges a Hello with this node's own id. Of two such processes, the one at the recorded address stays."""
        members = self._topology.members
        member = members.get(hello.node)
        if origin.process == self._id or member is None or len(members) == 1 or not self._disk_marks.is_in_force:
            return None
        return Duplicate(member.id, member.name)

    def _is_at_recorded_address(self, hello: Hello) -> bool:
        member = self._topology.members[hello.node]
        return (hello.host, hello.peer_port) == (member.host, member.peer_port)

    def _holds_place(self, node: NodeId) -> bool:
        """Returns whether an accepted process of this member has a link to this node, so that a second process is refused."""
        process = self._processes.get(node)
        return (
            process is not None
            and process.is_linked
            and node in self._topology.members
            and self._disk_marks.is_in_force
        )

    def _question(self, process: _Process, rival: bytes) -> None:
        """Asks a member's accepted process to prove that it still runs, because the `rival` process claims to be that member."""
        numbers = [self._disk_marks.ask(link) for link in process.links if link.connected()]
        process.rivals.setdefault(rival, numbers[0])
        if len(process.rivals) > RIVALS_MAX:
            del process.rivals[next(iter(process.rivals))]
        now = self._peers.now
        process.silent_ms = min(process.silent_ms, now.now_ms + self._silence_ms * now.slowness)

    def _accept(self, hello: Hello, origin: Origin, link: Link | None) -> None:
        if hello.node == self._peers.me:
            return
        process = self._processes.get(hello.node)
        if process is None or process.id != origin.process:
            if process is not None and not self._is_member:
                self._break_links(process)  # Otherwise they would escape the judgement at the admission.
            process = self._processes[hello.node] = _Process(origin.process, origin)
        process.origin = origin
        process.epoch = hello.epoch
        process.address = hello.host, hello.peer_port
        process.links = [each for each in process.links if each.connected()] + ([link] if link is not None else [])
        if self._is_member:
            self._adopt(hello.node, origin.lineage.known, origin.linked)
        for copy, (shown, _) in list(self._shown.items()):
            is_mended = isinstance(copy, Outdated) or process.address == (shown.host, shown.peer_port)
            if shown.node == hello.node and is_mended and not isinstance(copy, Duplicate):
                del self._shown[copy]

    def _refuse(self, hello: Hello, copy: Copy) -> None:
        process = self._processes.get(hello.node)
        if process is not None and not process.is_linked:
            process.address = None
        if isinstance(copy, Undecided):
            return
        if copy.member != hello.node:  # This node serves, and a member has accepted a copy in its place.
            self._shown[Forked(hello.node, hello.name)] = hello, self._peers.now.now_ms + SHOWN_MS
        else:
            self._shown[copy] = hello, inf if isinstance(copy, Outdated) else self._peers.now.now_ms + SHOWN_MS

    # -- consequences

    def _update_hold(self) -> None:
        is_held = self.is_starting or self.verdict is not None
        self._disk_marks.allow_run(not is_held)
        self._hold(is_held)

    def _break_links(self, *processes: _Process) -> None:
        for process in processes:
            links = process.links
            process.links = []
            process.silent_ms = inf
            for link in links:
                link.abort()

    def _expire(self) -> float:
        """Handles the timeouts, and returns the next deadline. It breaks the links of processes that have not answered, stops
        waiting for peers that suspect this node of being a copy, and clears old warnings about copies.
        """
        now_ms = self._peers.now.now_ms
        members = self._topology.members
        self._break_links(*(each for each in self._processes.values() if each.silent_ms <= now_ms))
        self._processes = {node: each for node, each in self._processes.items() if node in members or each.is_linked}
        doubts = {peer: until_ms for peer, until_ms in self._doubts.items() if until_ms > now_ms}
        relinking = {peer: ms for peer, ms in self._relinking.items() if ms > now_ms and not self._peers.is_up(peer)}
        if (doubts, relinking) != (self._doubts, self._relinking):
            self._doubts = doubts
            self._relinking = relinking
            self._update_hold()
        if not self._has_served and not self.is_starting:
            self._has_served = any(each.is_linked for node, each in self._processes.items() if node in members)
        self._shown = {copy: each for copy, each in self._shown.items() if each[1] > now_ms and copy.member in members}
        self._update_conditions()
        silent_ms = (each.silent_ms for each in self._processes.values())
        shown_ms = (until_ms for _, until_ms in self._shown.values())
        return min([inf, *silent_ms, *doubts.values(), *relinking.values(), *shown_ms])

    def _update_conditions(self) -> None:
        if outdated := self._shown_names(Outdated):
            self._conditions.set(
                "member_outdated",
                f"an outdated copy of the directory of {outdated} was refused",
            )
        else:
            self._conditions.clear("member_outdated")
        if duplicates := self._shown_names(Duplicate):
            self._conditions.set(
                "member_duplicated",
                f"a second process of {duplicates}, on a copy of its directory, was refused",
                "stop that process; a new member needs an empty directory, and a staging cluster needs 'ringwise restore'",
            )
        else:
            self._conditions.clear("member_duplicated")
        if forked := self._shown_names(Forked):
            self._conditions.set(
                "cluster_forked",
                f"this node and {forked} belong to two copies of the cluster, and refuse each other",
            )
        else:
            self._conditions.clear("cluster_forked")

    def _shown_names(self, kind: type[Copy]) -> str:
        hellos = [hello for copy, (hello, _) in self._shown.items() if isinstance(copy, kind)]
        return ", ".join(sorted(f"{each.name} (at {each.host}:{each.peer_port})" for each in hellos))
