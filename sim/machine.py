"""A machine of the simulated cluster: the real node, on virtual sockets, threads and timers.

The machine does here what `runtime` does on a real one: it begins and ends turns, dials other nodes, connects clients, runs slow
work, and calls the node regularly. It outlives the processes on it. Its disk stays after a `crash`, and all else ends.

    input (client data, frames, a timer, a result) ─▶ begin_turn: node.begin ─▶ node … ─▶ a little later: node.end_turn

Calls that a process schedules are dropped when it dies. A paused process (SIGSTOP) gets its inputs when it continues. A
pause can begin within a turn: then the frames and replies that follow in it wait, too.
"""

import copy
import random
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Protocol

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.document_changes import join
from ringwise.core.cluster.lineage import Copy
from ringwise.core.cluster.paxos_messages import Join
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.keys import key_of
from ringwise.core.gossip.packets import State
from ringwise.core.peers.messages import Hello, Message, NodeId, encode
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.session import Session
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.identity import TASK_NOTES_FILE, Identity, open_identity
from ringwise.storage.store import StoreConfig
from sim.checks.bucket_rules import FAILURES, FUNCTION, union
from sim.connection import Client, Connection
from sim.disk import Crash, PowerFailure, TornDisk
from sim.engine import Medium, ModelEngine
from sim.forgotten_timers import forgotten_timers, has_forgotten_phase
from sim.history import History, Violation
from sim.kept_flush import KeptFlush
from sim.network import LinkEnd, Network
from sim.nodes import EPOCH_MS, build_node
from sim.scheduler import Scheduler
from sim.slices import simulated_slices
from sim.trace import Trace
from sim.witness import Witness
from sim.witnessed_node import WitnessedDots, WitnessedNode, WitnessedStore
from sim.worker import VirtualWorker

TOPOLOGY_FILE = "topology"
HELLO_TIMEOUT_MS = 2_000.0
DIAL_PAUSE_MS_MIN = 50.0
DIAL_PAUSE_MS_MAX = 1_000.0
JOIN_PAUSE_MS = 300.0
STOP_TIMEOUT_MS = 5_000.0
SLICE_MS = 1.0
SLICE_PAUSE_MS = 2.0
AUDIT_RUNS = 16  # The search for forgotten timers happens once in so many runs of the timers.
CLOCK_READ_MS = 0.01
PAUSE_MS_MAX = 2_000.0  # gossip promises not to call a process dead that pauses for so long (core/gossip/presets.py)
PORTS = 9379, 7379, 8379  # The first process of a host has these for peers, clients and HTTP.
SKEW_MS_MAX = 5_000  # far below the maximum clock offset, so that no stamp is refused for it
LATEST_CLOCK_MS = 120_000  # no clock of a history is so far ahead


class World(Protocol):
    """The cluster around a machine (sim/cluster.py)."""

    scheduler: Scheduler
    network: Network
    witness: Witness
    history: History
    trace: Trace
    config: NodeConfig
    timer_gap_ms: float
    has_slices: bool
    violations: list[Violation]

    def on_host(self, host: str) -> list[Machine]: ...
    def machine(self, name: str) -> Machine: ...
    def topology_installed(self, machine: Machine, topology: Topology) -> None: ...
    def member_changed(self, machine: Machine, node: NodeId, before: State, after: State) -> None: ...


@dataclass(slots=True)
class Countdown:
    """Runs `action` when `remaining` more events of one kind have happened on a machine, such as replies to clients."""

    event: str  # "reply", "send", "step"; or "action": any input or output
    remaining: int
    action: Callable[[], None]


@dataclass(slots=True)
class DiskImage:
    """A snapshot of all that a machine stores."""

    member_name: str
    disk: TornDisk
    medium: Medium


class VirtualMerger:
    """Runs a bucket's merge function in the simulator, and lets some calls fail. Real nodes use a subprocess
    (runtime/merging.py).
    """

    names = (FUNCTION,)

    def __init__(self, world: World, worker: VirtualWorker, rng: random.Random) -> None:
        self._world = world
        self._worker = worker
        self._rng = rng

    def run(self, name: str, values: Sequence[bytes], done: Callable[[bytes | str], None]) -> None:
        fails = self._rng.random() < FAILURES
        if fails:
            self._world.history.merge_failures_ms.append(self._world.scheduler.now_ms)
        self._worker.submit(lambda: f"{name} took too long" if fails else union(values), done)  # type: ignore[arg-type]


class Machine:
    """A simulated machine: a disk that survives crashes, and the process of a real node that runs on it."""

    def __init__(
        self,
        world: World,
        rng: random.Random,
        name: str,
        seed: str,
        store_config: StoreConfig,
        work_ms: float,
        turn_ms: float,
        datacenter: str = "",
        host: str = "",
    ) -> None:
        """Creates a machine that is down. `seed` names the machine to join; a machine that is its own seed founds the
        cluster.

        Several machines may share a `host`. They then stand for the processes of one server, and some faults hit them all.
        """
        self.world = world
        self.name = name
        self.member_name = name  # It differs if the disk comes from another machine.
        self.runs_copy = False  # Its disk is an earlier state of a member, or that member runs elsewhere (T9).
        self.verdict: Copy | None = None  # Its last process has ended for this reason.
        self.datacenter = datacenter
        self.host = host or name
        self.disk = TornDisk(rng, partial(self.count_down, "step"))
        self.medium = Medium()
        self.kept_flush = KeptFlush()
        self.up = False
        self.spare = False  # it belongs to no member, and does not start before it is to join
        self.paused = False
        self.is_frozen = False  # Its next pause is that of the whole machine, which loses packets.
        self._paused_ms = 0.0  # when the pause began
        self._away_ms = 0.0
        self.life = 0  # the number of the present process
        self.skew_ms = 0
        self.work_ms = work_ms  # how long a piece of slow work takes
        self.countdown: Countdown | None = None
        self._turn_ms = turn_ms  # inputs within this time share a turn
        self._rng = rng
        self.seed = seed
        self._store_config = store_config
        self._node: WitnessedNode
        self._worker: VirtualWorker
        self._identity: Identity
        self._reset()

    def _reset(self) -> None:
        """Resets all state that belongs to a process and does not survive its end."""
        self.clients = Clients()
        self.connections: list[Connection] = []
        self.paused = False
        self.stopping = False
        self._delayed_inputs: list[tuple[Callable[..., None], tuple[Any, ...]]] = []  # of a paused process
        self._delayed_outputs: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._turn_open = False
        self._links: dict[str, LinkEnd | None] = {}  # by machine: the link that was dialled, None while there is none
        self._pauses_ms: dict[str, float] = {}
        self._whole_ms = 0  # the millisecond in which the turn began
        self._epoch = 0
        self._join_ms = -JOIN_PAUSE_MS  # when it last asked to join
        self._clock_reads = 0
        self._slicing = False
        self._has_moved = False  # The document has another address for it, and it has not proposed its own yet.
        self._dialing = True  # it has not tried its links to all members yet
        self._timer_ms = inf
        self._gap_ends_ms = 0.0
        self._timer_runs = 0

    @property
    def node(self) -> WitnessedNode | None:
        """Returns the node while its process runs, and otherwise None."""
        return self._node if self.up else None

    @property
    def complete(self) -> bool:
        """Returns whether the node runs, is a member with all its data, and knows of no change of the members in progress."""
        node = self.node
        if node is None or node.id not in node.topology.members or node.topology.bootstrapping:
            return False
        return node.topology.document is not None and not node.topology.document.settled

    @property
    def away_ms(self) -> float:
        """Returns the last time at which the process started, or had been paused for so long that others may call it dead."""
        now_ms = self.world.scheduler.now_ms
        return now_ms if self.paused and now_ms - self._paused_ms > PAUSE_MS_MAX else self._away_ms

    # Faults.

    def start(self) -> None:
        if self.up or self.spare:
            return
        self.up = True
        if abs(self.skew_ms) > SKEW_MS_MAX:  # a machine asks for the time when it starts
            self.skew_ms = 0
        self._away_ms = self.world.scheduler.now_ms
        self._run(self._boot)

    def stop(self) -> None:
        """Begins a clean shutdown, as SIGTERM does: the node finishes its work, and records where its log ends."""
        if self.up and not self.paused:
            self._run(self._stop)

    def crash(self, power: bool) -> None:
        """Kills the process. With `power`, the disk also loses unsynced data, even if the machine is already down."""
        if self.up:
            self._end("killed", power)
        elif power:
            self.disk.power_lost()

    def lose_disk(self, seed: str) -> None:
        """Kills the process and empties the disk. The next process asks the machine `seed` to let it join."""
        if self.up:
            self._end("killed, its disk is lost", False)
        self.disk = TornDisk(self._rng, partial(self.count_down, "step"))
        self.medium = Medium()
        self.seed = seed
        self.member_name = self.name
        self.runs_copy = False

    def image(self) -> DiskImage:
        """Returns a snapshot of all that the machine stores. The process may be running."""
        disk = TornDisk(self._rng)
        disk.copy_from(self.disk)
        return DiskImage(self.member_name, disk, copy.deepcopy(self.medium))

    def put_back(self, image: DiskImage, seed: str, is_copy: bool = True) -> None:
        """Kills the process, and replaces the disk with an image, which may come from another machine.

        `is_copy` says that the node is expected to end because its directory is a copy (T9).
        """
        self.lose_disk(seed)
        self.disk.copy_from(image.disk)
        self.medium = copy.deepcopy(image.medium)
        self.member_name = image.member_name
        self.runs_copy = is_copy
        self.spare = False

    def join(self, seed: str) -> None:
        """Starts a spare machine with an empty disk. Its node asks the machine `seed` to let it join."""
        self.lose_disk(seed)
        self.spare = False
        self.start()

    def pause(self) -> None:
        if self.up and not self.paused:
            self.paused = True
            self._paused_ms = self.world.scheduler.now_ms

    def resume(self) -> None:
        if self.paused:
            self._away_ms = self.away_ms
            self.paused = False
            # Virtual timers report no delay, so the node is told of each pause, however short it was.
            if self.node is not None:
                self.node.now.note_pause()
                now_ms = self.world.scheduler.now_ms
                if self.node.note_gap(now_ms, now_ms - self._paused_ms):
                    if self._turn_open:
                        self._tell_time()
                    if not self.is_frozen:  # Gossip has arrived all the time.
                        self.node.now.note_arrival((self._paused_ms + now_ms) / 2)
            self.is_frozen = False
            outputs = self._delayed_outputs
            self._delayed_outputs = []
            inputs = self._delayed_inputs
            self._delayed_inputs = []
            for call, arguments in outputs:
                self.output(call, *arguments)
            for call, arguments in inputs:
                self.input(call, *arguments)

    def count_down(self, event: str) -> None:
        """Counts an event for the machine's countdown, if that waits for this kind. Runs the countdown's action when it
        reaches zero.
        """
        countdown = self.countdown
        if countdown is not None and countdown.event == event:
            countdown.remaining -= 1
            if not countdown.remaining:
                self.countdown = None
                countdown.action()

    # Turns.

    def input(self, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call from outside the process, such as arriving data, in a turn of the node.

        The call waits while the process is paused, and is dropped if the machine is down.
        """
        if self.paused:
            self._delayed_inputs.append((call, arguments))
        elif self.up:
            self._run(self._run_in_turn, call, *arguments)
            self.count_down("action")

    def output(self, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call that sends something out of the process. The call waits while the process is paused."""
        if self.paused:
            self._delayed_outputs.append((call, arguments))
        else:
            call(*arguments)
            self.count_down("action")

    def later(self, delay_ms: float, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call after a virtual delay, unless the current process has ended by then."""
        self.world.scheduler.after(delay_ms, self._run_if_alive, self.life, call, arguments)

    def begin_turn(self) -> None:
        """Begins a turn of the node and schedules its end, unless a turn is open. In both cases it advances the node's clock."""
        if not self._turn_open:
            self._turn_open = True
            self._tell_time()
            self.later(self._turn_ms, self._end_turn)
        self._node.advance(self.world.scheduler.now_ms - self._whole_ms)

    def _tell_time(self) -> None:
        self._node.begin(self._wall_ms(), self.world.scheduler.now_ms)
        self._whole_ms = int(self.world.scheduler.now_ms)

    def connect(self, client: Client, kind: type[Session] = Session) -> Connection:
        return Connection(self, self.world.scheduler, client, kind)

    def _run_in_turn(self, call: Callable[..., None], *arguments: Any) -> None:
        self.begin_turn()
        call(*arguments)

    def _run_if_alive(self, life: int, call: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        if life != self.life:
            return
        if self.paused:
            self._delayed_inputs.append((self._run_if_alive, (life, call, arguments)))
        else:
            self._run(call, *arguments)

    def _run(self, call: Callable[..., None], *arguments: Any) -> None:
        """Runs a call as code of the process, and ends the process if the call raises an exception.

        The exception is recorded as a violation, unless it is an injected crash or the disk is failing.
        """
        try:
            call(*arguments)
        except PowerFailure:
            self._end("loses power", True)
        except Crash:
            self._end("killed in the middle of a write", False)
        except Exception:
            if self.disk.fail_appends or self.disk.fail_syncs:
                self._end("stopped by its failing disk", False)
            else:
                text = f"{self.name} at {self.world.scheduler.now_ms:.1f} ms: {traceback.format_exc()}"
                self.world.violations.append(Violation("exception", b"", text))
                self._end("stopped by an exception", False)

    def _end_turn(self) -> None:
        self._turn_open = False
        node = self._node
        world = self.world
        node.end_turn()
        assert not has_forgotten_phase(node)
        if node.begins_again:
            self.lose_disk(self.seed)
            world.scheduler.after(0.0, self.start)
            return
        if node.membership.copy_guard.verdict is not None:
            self._give_up(node.membership.copy_guard.verdict)
            return
        self._set_timer()
        packets = node.liveness.datagrams
        node.liveness.datagrams = []
        for packet in packets:
            assert packet.address is not None
            world.network.datagram(self, self._at(packet.address.host, packet.address.peer_port), packet.payload)
        topology = node.topology
        # A founder that dies before its first save has told nobody, and founds another cluster (runtime/admission.py).
        if topology.epoch != self._epoch and (topology.saved_epoch or self.seed != self.name):
            self._epoch = topology.epoch
            world.topology_installed(self, topology)
            if node.replaced is not None:  # T4: the process ends, and its data directory is of no use any more
                self.spare = True
                self.later(0.0, self._stop)
                return
        if topology.saved_epoch and not self._identity.cluster:
            assert topology.document is not None
            self._identity.joined(topology.document.cluster, node.name)

    def _give_up(self, verdict: Copy) -> None:
        """Ends the process because its directory was found to be a copy (T9). Records a false alarm if it is no copy."""
        self.verdict = verdict
        if not self.runs_copy:
            text = f"{self.name} ends at {self.world.scheduler.now_ms:.1f} ms: {verdict}"
            self.world.violations.append(Violation("false alarm", b"", text))
        self._end(f"ends: {verdict}", False)

    def _at(self, host: str, peer_port: int) -> Machine:
        """Returns the machine that listens at this address."""
        return self.world.on_host(host.removesuffix(".sim"))[peer_port - PORTS[0]]

    def _wall_ms(self) -> int:
        return EPOCH_MS + self.skew_ms + int(self.world.scheduler.now_ms)

    def _clock_ms(self) -> float:
        """Returns the time for the store. Each call adds a little, so that the store cuts long work into slices even in
        virtual time.
        """
        self._clock_reads += 1
        return self.world.scheduler.now_ms + self._clock_reads * CLOCK_READ_MS

    # The life of a process.

    def _boot(self) -> None:
        """Starts a process as `runtime` does: opens the identity and the store, builds the node, and runs its timers.

        A machine that is its own seed founds a cluster if it has none.
        """
        world = self.world
        rng = self._rng
        disk = self.disk
        self._identity = identity = open_identity(disk, self.member_name, rng.randbytes)
        identity.check_log()
        self._worker = VirtualWorker(self.later, rng, lambda: self.work_ms * rng.uniform(0.2, 2.0), self.begin_turn)
        engine = ModelEngine(self.medium, is_cached=True, on_step=partial(self.count_down, "step"))
        store = WitnessedStore(disk, engine, self._worker, self._store_config, self._clock_ms)
        store.witness = world.witness
        store.name = self.name
        store.wall_ms = lambda: EPOCH_MS + LATEST_CLOCK_MS + int(world.scheduler.now_ms)
        identity.begin(store.log_offset, rng.randbytes)
        peer_port, port, http_port = (first + self.world.on_host(self.host).index(self) for first in PORTS)
        member = Member(
            self.member_name, identity.node, f"{self.host}.sim", peer_port, port, http_port, dc=self.datacenter
        )
        topology = Topology()
        store.owns = lambda slot: identity.node in topology.owners[slot]
        self.kept_flush.start(store)
        self._node = node = build_node(
            WitnessedNode,
            member,
            topology,
            store,
            world.config,
            self._wall_ms(),
            rng=rng,
            saved_topology=disk.read(TOPOLOGY_FILE) if TOPOLOGY_FILE in disk.names() else None,
            save_topology=partial(disk.replace, TOPOLOGY_FILE),
            dots=WitnessedDots(world.witness, self.name, identity.node, identity.incarnation, identity.next_epoch),
            last_stamp=store.stamp,
            merger=VirtualMerger(world, self._worker, rng),
            slices=simulated_slices(rng) if world.has_slices else None,
            on_flush=self.kept_flush.hold,
            kept_snapshot=lambda _flush: self.kept_flush.opened,
        )
        node.witness = world.witness
        self._has_moved = topology.members.get(member.id, member).host != member.host
        node.membership.copy_guard.start(DiskMarkFile(disk), rng.randbytes)
        notes = disk.read(TASK_NOTES_FILE) if TASK_NOTES_FILE in disk.names() else None
        node.transfer.restore.notes.start(notes, partial(disk.replace, TASK_NOTES_FILE), _never_damaged)
        node.membership.copy_guard.set_dialing(True)
        node.liveness.watchers.append(partial(world.member_changed, self))
        node.replication.fallbacks.watchers.append(self._fallback_counted)
        if node.replaced is not None:
            self.spare = True
            self._end("is no member any more", False)
            return
        self.begin_turn()
        if topology.document is None and self.seed == self.name:
            node.paxos.create_cluster(member, rng.randbytes(16))
        self._run_timers(inf)

    def _fallback_counted(self, row_key: bytes) -> None:
        self.world.history.fallbacks.append((key_of(row_key), self.world.scheduler.now_ms))

    def _set_timer(self) -> None:
        now_ms = self.world.scheduler.now_ms
        if (due_ms := max(self._node.timers.due_ms, self._gap_ends_ms, now_ms)) < self._timer_ms:
            self._timer_ms = due_ms
            self.later(due_ms - now_ms, self._run_timers, due_ms)

    def _run_timers(self, due_ms: float) -> None:
        """Runs the node's timers and the periodic work of the process: background work of the store, joining and dialling.

        Does nothing if the wake-up for `due_ms` was replaced by an earlier one. The end of the turn schedules the next
        wake-up.
        """
        if due_ms != self._timer_ms:
            return
        self._timer_ms = inf
        self._gap_ends_ms = self.world.scheduler.now_ms + self.world.timer_gap_ms
        self._timer_runs += 1
        is_between_turns = not (self._turn_open or self._node.peers.turn.asked)
        self.begin_turn()
        if is_between_turns and not self._timer_runs % AUDIT_RUNS:
            forgotten = forgotten_timers(self._node)
            assert not forgotten, f"nothing has woken {forgotten}"
        self._node.run_timers()
        if not self._slicing:
            self._slice()
        self._join()
        self._dial_members()

    def _dial_members(self) -> None:
        """Dials the seed and each member that has not been dialled yet, as `runtime` does.

        A node that has moved to another host tries the addresses in the cluster document first, and then proposes its new
        address.
        """
        node = self._node
        recorded = [self._at(each.host, each.peer_port).name for each in node.topology.members.values()]
        if self._has_moved and not node.membership.copy_guard.is_starting:
            self._has_moved = False
            self._propose_address()
        announced = (
            [self._at(*address).name for address in node.liveness.addresses().values()] if node.liveness.moves else []
        )
        for name in recorded if self._has_moved else (self.seed, *recorded, *announced):
            if name != self.name and name not in self._links:
                self._dial(name)
        if self._dialing and recorded and {*recorded} <= {self.name, *self._pauses_ms}:
            self._dialing = False
            node.membership.copy_guard.set_dialing(False)

    def _propose_address(self) -> None:
        node = self._node

        def finish(result: object) -> None:
            if isinstance(result, Exception):
                node.after(JOIN_PAUSE_MS, self._propose_address)

        node.paxos.propose(lambda document: join(document, node.member), finish, node.now.now_ms)

    def _slice(self) -> None:
        """Runs one time slice of the store's background work, and schedules another if work is left."""
        self.begin_turn()
        self._slicing = self._node.store.background(SLICE_MS)
        if self._slicing:
            self.later(SLICE_PAUSE_MS, self._slice)

    def _stop(self) -> None:
        """Begins a clean shutdown as `runtime` does, except that it disconnects the clients at once."""
        self.begin_turn()
        self.stopping = True
        self._node.leave()
        for connection in self.connections:
            connection.end("the node stops")
        self._stop_when_idle(self.world.scheduler.now_ms + STOP_TIMEOUT_MS)

    def _stop_when_idle(self, deadline_ms: float) -> None:
        if self._turn_open or not self._worker.idle:
            if self.world.scheduler.now_ms < deadline_ms:
                self.later(5.0, self._stop_when_idle, deadline_ms)
            else:
                self._end("killed, since it does not stop", False)
            return
        node = self._node
        store = self._node.store
        if not store.failed:
            log_end = store.close()
            if not (node.shared.loader.damaged or node.shared.dots.retired):
                self._identity.stopped(log_end, node.shared.dots.incarnation, node.shared.dots.next_epoch)
        self._end("stopped", False)

    def end_fibers(self) -> None:
        """Cancels the node's fibers, when its process or the whole history ends."""
        if hasattr(self, "_node"):  # else it has never started
            self._node.fibers.cancel_all()

    def _end(self, reason: str, power: bool) -> None:
        self.world.trace.event(self.name, reason)
        self.up = False
        self.life += 1
        self.end_fibers()
        connections = self.connections
        self._reset()
        if power:
            self.disk.power_lost()
        else:
            self.disk.process_died()
        self.world.network.host_died(self)
        for connection in connections:
            connection.end(reason)

    # Links to other machines.

    def connected(self, end: LinkEnd) -> None:
        self.input(self._send_hello, end)

    def dial_failed(self, name: str, is_refused: bool = False) -> None:
        if is_refused:
            self.input(self._note_stopped, name)
        self.input(self._dial_later, name)

    def _note_stopped(self, name: str) -> None:
        node = self._node
        for member in list(node.topology.members.values()):
            if self._at(member.host, member.peer_port).name == name:
                node.note_stopped(member.id)

    def received(self, end: LinkEnd, messages: list[Message]) -> None:
        self.input(self._receive, end, messages)

    def broken(self, end: LinkEnd) -> None:
        self.input(self._link_down, end)

    def sent(self, end: LinkEnd) -> None:
        if end.dialled:
            self.count_down("send")

    def datagram(self, payload: bytes) -> None:
        self.input(lambda: self._node.liveness.receive(payload, self._node.now.now_ms))

    def _send_hello(self, end: LinkEnd) -> None:
        if end.up:
            end.greet(encode(self._node.membership.handshake.hello()))
            self.later(HELLO_TIMEOUT_MS, self._check_greeted, end)
        else:
            self._link_down(end)

    def _check_greeted(self, end: LinkEnd) -> None:
        if end.up and not end.greeted:
            self._close(end)

    def _receive(self, end: LinkEnd, messages: list[Message]) -> None:
        for message in messages:
            if not end.up:
                return
            self.world.trace.message(end.other.host.name, self.name, message)
            if end.greeted:
                self._node.receive(end, message)
            else:
                self._receive_hello(end, message)

    def _receive_hello(self, end: LinkEnd, message: Message) -> None:
        assert isinstance(message, Hello), "the first frame is a Hello, even if later ones are lost or reordered"
        reason = self._node.membership.handshake.check_hello(message, end)
        if reason is not None or message.node == self._node.id:
            self.world.trace.event(self.name, f"refuses {message.name}: {reason}")
            self._close(end)
            return
        end.greeted = True
        end.peer = message.node
        if end.dialled:
            self._links[end.other.host.name] = end
            self._pauses_ms[end.other.host.name] = DIAL_PAUSE_MS_MIN
            self._node.link_up(end)

    def _close(self, end: LinkEnd) -> None:
        end.close()
        self._link_down(end)

    def _link_down(self, end: LinkEnd) -> None:
        if end.dialled:
            if end.greeted:
                self._node.link_down(end)
            self._dial_later(end.other.host.name)

    def _dial(self, name: str) -> None:
        self._links[name] = None
        self.world.network.dial(self, self.world.machine(name))

    def _dial_later(self, name: str) -> None:
        self._links[name] = None
        pause_ms = self._pauses_ms.get(name, DIAL_PAUSE_MS_MIN)
        self._pauses_ms[name] = min(DIAL_PAUSE_MS_MAX, 2 * pause_ms)
        self.later(pause_ms * self._rng.uniform(0.5, 1.0), self._dial, name)

    def _join(self) -> None:
        """Sends a request to join to the seed, at most every JOIN_PAUSE_MS, as long as the node has no topology."""
        now_ms = self.world.scheduler.now_ms
        link = self._links.get(self.seed)
        if not self._node.topology.epoch and link is not None and now_ms - self._join_ms >= JOIN_PAUSE_MS:
            self._join_ms = now_ms
            link.outbox.append(encode(Join(self._node.member)))
            link.flush()


def _never_damaged(reason: Exception) -> None:
    raise AssertionError("a file that is replaced atomically cannot be read") from reason
