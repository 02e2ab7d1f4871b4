"""One node in this process: how it is built, started and stopped.

    data directory (lock, identity) ─▶ store (replays its log) ─▶ topology ─▶ node ─▶ client ports ─▶ peer port ─▶ ready
                                                                               │
    SIGTERM ─▶ no new requests, open ones answered ─▶ links closed ─▶ last flush ─▶ log synced ─▶ mark of a clean stop

* If the data directory belongs to a cluster, the node goes on there. Otherwise it founds a cluster, or joins that of `--join`
  (T3). With `--join` it never founds one, however long it is refused.
* `PING` and `INFO` are answered as soon as the log is replayed, without peers or a topology.
* Ports that the node shares with others of its host (`--processes`) open last, so that clients reach only nodes that can serve.
* A node that has handed over its data and left ends by itself, with code 0. One that was removed or replaced ends with 78.
* The mark of a clean stop is written last, when the whole log is durable. Without it, the next start has a new incarnation (V2).
"""

from __future__ import annotations

import asyncio
import faulthandler
import ipaddress
import os
import random
import secrets
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import uvloop
from prometheus_client import CollectorRegistry

from ringwise.core.cluster.copies import datacenter_named
from ringwise.core.cluster.document import LEFT, Document, Member, TopologyDamaged, TopologyTooNew
from ringwise.core.cluster.document_changes import ChangeRefused, join
from ringwise.core.cluster.paxos import PaxosStateDamaged, ProposalFailed
from ringwise.core.cluster.paxos_messages import Join
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.data.dots import DotSource
from ringwise.core.errors import ImpossibleLevel, UnknownLevel
from ringwise.core.gossip.packets import HOST_BYTES_MAX, State
from ringwise.core.gossip.presets import PRESETS
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId
from ringwise.core.status_conditions import Conditions
from ringwise.runtime import log
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.disk_faults import DiskWatch, check_engine_files, start_error
from ringwise.runtime.files import FileLimits, divide_files, raise_file_limit
from ringwise.runtime.gossip import GossipSocket
from ringwise.runtime.http import LIMITS, HttpServer
from ringwise.runtime.hugepages import HugePages
from ringwise.runtime.jobs import NodeJobs
from ringwise.runtime.memory import tune_garbage_collector, usage
from ringwise.runtime.merging import Merger
from ringwise.runtime.metrics import NodeMetrics
from ringwise.runtime.overview import Gather, Overview
from ringwise.runtime.passwords import Passwords, peer_key
from ringwise.runtime.peer_authentication import Authenticator, PasswordAuthenticator
from ringwise.runtime.peers import Dialer, Peers
from ringwise.runtime.server import ClientServer
from ringwise.runtime.settings import MEBIBYTE, Settings, StartError, block_cache_mb, password_lines
from ringwise.runtime.sockets import address_text, check_ports
from ringwise.runtime.tls import Certificates
from ringwise.runtime.turn import Turn
from ringwise.runtime.worker import ThreadWorker
from ringwise.server.clients import Clients, Usage
from ringwise.server.cluster_session import ClusterSession
from ringwise.server.commands.table import forwarded_commands
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import Engines
from ringwise.storage.errors import DataLost, StorageError
from ringwise.storage.identity import TOPOLOGY_FILE, Identity, open_identity
from ringwise.storage.store import Store, StoreConfig

EARLY_MAX = 0.4  # a flush begins at 60 to 100% of its limits (S5)
PRESSURE_MAX = 1.5  # above it, large values wait until flushes catch up; at 2 the store refuses writes
JOIN_TIMEOUT_S = 12.0  # longer than a cluster needs to decide (10 s)
JOIN_PAUSE_S = 0.3
STOP_SLICE_MS = 50.0  # of the last flush, when no client waits any more
SHARED_PORTS_TIMEOUT_S = 10.0  # the shared ports open then, although the node is not ready yet
CERTIFICATE_CHECK_S = 60.0
ADDRESS_PAUSE_MS = 1_000.0  # before this node proposes its new address again
# How long a thread that computes keeps the interpreter lock from the event loop, and the loop from a thread that has just synced
# the log. With Python's default, 5 ms, clients notice when a node plans how slots move, and linearizable writes take longer.
SWITCH_INTERVAL_S = 0.0001
EXIT_FAILED = 70  # EX_SOFTWARE: the state of the node could not be trusted, so it ended without writing to its files


class Replaced(StartError):
    """This node was replaced or removed (T4), so it cannot be started again."""

    code = 78  # EX_CONFIG


def run(settings: Settings, gather: Gather | None = None) -> int:
    """Runs the node until it is stopped; returns the exit code. Raises StartError if it cannot start."""
    file_limits = divide_files(raise_file_limit())
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    # If the mapped file of LMDB cannot be read, the system ends the process. The log then says where that happened.
    faulthandler.enable(all_threads=False)
    try:
        return uvloop.run(_main(settings, file_limits, gather))
    except (StorageError, OSError, TopologyTooNew, TopologyDamaged, PaxosStateDamaged) as error:
        raise start_error(error, settings.data_dir, settings.name) from error


async def _main(settings: Settings, file_limits: FileLimits, gather: Gather | None) -> int:
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    if settings.stop_with_stdin:
        loop.add_reader(sys.stdin.fileno(), _read_stdin, stop)
    loop.set_exception_handler(_handle_exception)
    _check_host(settings)
    _check_ports(settings)
    disk = OsDisk(settings.data_dir)
    identity = open_identity(disk, settings.name, secrets.token_bytes)
    settings = replace(settings, name=identity.name or settings.name)
    name = settings.name or identity.node.hex()
    log.set_up(name)
    process = Process(loop, settings, file_limits, disk, identity, stop, gather)
    try:
        await process.start()
        tune_garbage_collector()
        await stop.wait()
    finally:
        code = await process.stop()
    return code


class Process:
    """The node of this process, with its ports, files and threads. It is to end when `stop` is set."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: Settings,
        file_limits: FileLimits,
        disk: OsDisk,
        identity: Identity,
        stop: asyncio.Event,
        gather: Gather | None = None,
    ) -> None:
        """Opens the store and builds the node; raises StartError or DataLost."""
        self._loop = loop
        self._settings = settings
        self._disk = disk
        self._identity = identity
        self._stop = stop
        turn: Turn | None = None

        def enter_turn() -> None:
            if turn is not None:  # the store submits work before there is a node, and the start may fail in between
                turn.enter()

        self._certificates = certificates = _certificates(settings)
        tls = certificates.clients if certificates is not None else None
        lines = password_lines(settings.password_file) if settings.password_file is not None else []
        self._passwords = Passwords(lines, ThreadWorker(loop, enter_turn, _fail, threads=1)) if lines else None
        self._merger = Merger(ThreadWorker(loop, enter_turn, _fail, threads=1))
        self._worker = ThreadWorker(loop, enter_turn, _fail)

        identity.check_log()
        if identity.incarnation:
            check_engine_files(settings.data_dir)
        config = _node_config(settings)
        engine = Engines(settings.data_dir, block_cache_mb(settings.cache_mb) * MEBIBYTE, file_limits.engine)
        conditions = Conditions()
        self._disk_watch = DiskWatch(disk, self._worker, conditions)
        self._condition_log = log.ConditionLog(conditions)
        self._store = store = Store(
            disk,
            engine,
            self._worker,
            StoreConfig(
                sync_mode=settings.sync,
                memtable_bytes=config.memtable_bytes,
                cache_bytes=settings.cache_mb * MEBIBYTE,
                cold_queue_max=config.cold_queue_max,
            ),
            early=partial(random.SystemRandom().uniform, 0.0, EARLY_MAX),
            conditions=conditions,
        )
        clean = identity.begin(store.position, secrets.token_bytes)
        log.info(
            "recovered",
            records=store.replayed,
            entries=store.recovery.entries,
            torn_bytes=store.recovery.torn_bytes,
            clean=clean,
        )

        saved_topology = disk.read(TOPOLOGY_FILE) if TOPOLOGY_FILE in disk.names() else None
        if saved_topology is None and identity.cluster:
            raise DataLost(f"{settings.data_dir} belongs to a cluster, but its file {TOPOLOGY_FILE} is missing")
        rng = random.Random(secrets.randbits(128))
        started_ms = time.time_ns() // 1_000_000
        self._node = node = Node(
            Member(
                settings.name,
                identity.node,
                settings.host,
                settings.peer_port,
                settings.port,
                settings.http_port,
                settings.weight,
                settings.rack,
                datacenter_named(settings.datacenter),
                cluster_port=settings.cluster_port,
            ),
            Topology(),
            saved_topology,
            store,
            DotSource(identity.node, identity.incarnation, identity.next_epoch),
            HybridClock(config.max_clock_offset_ms, store.stamp),
            partial(disk.replace, TOPOLOGY_FILE),
            config,
            rng,
            started_ms,
            conditions,
            self._merger,
            commands=forwarded_commands,
        )
        node.liveness.watchers.append(self._log_member_change)
        self._epoch = 0  # of the saved topology that `_apply_topology` has seen
        self._moves = 0  # of members, that the dialers have followed
        self._is_bootstrapping = False
        self._dials_members = node.topology.document is None  # a member first checks the address of --join

        self._turn = turn = Turn(loop, node, store, self._after_turn, _fail)
        authenticator = _authenticator(certificates, lines)
        cipher = DatagramCipher(identity.node) if authenticator is not None else None
        self._peers = peers = Peers(loop, node, turn, rng, authenticator, cipher, self._port_offset)
        self._gossip = GossipSocket(loop, node.liveness, turn, lambda: peers.partition, cipher, self._port_offset)
        job_worker = ThreadWorker(loop, enter_turn, _fail, threads=1)
        self._jobs = NodeJobs(node, store, engine, settings.data_dir, job_worker, enter_turn)
        clients = Clients(
            settings.port,
            os.getpid(),
            started_ms,
            settings.sync,
            partial(self._usage, engine),
            # Only for `ringwise dev`.
            partition=peers.set_partition if settings.stop_with_stdin and not settings.shares_ports else None,
            save=partial(store.checkpoint, lambda: None),
            report=lambda error, address: log.error("request_failed", error, client=address),
            multi=settings.multi,
            next_sample_ms=0.0 if settings.redirects else float("inf"),
            debug=settings.debug_commands,
            passwords=self._passwords,
            jobs=self._jobs,
            connections_max=file_limits.clients,
        )
        self._server = server = ClientServer(loop, turn, node, clients, self._is_congested, tls)
        registry = CollectorRegistry()
        limits = replace(LIMITS, connections_max=file_limits.http)
        overview = Overview(loop, node, settings.tls_ca, gather) if gather is not None else None
        self._http = http = HttpServer(
            loop, turn, node, registry, limits, self._passwords, tls, self._is_congested, overview
        )
        registry.register(NodeMetrics(node, store, engine, turn, server, http, settings.data_dir))
        self._huge_pages = HugePages()

    async def start(self) -> None:
        """Opens the ports, and becomes a member of a cluster; raises StartError."""
        settings, node = self._settings, self._node
        if node.replaced is not None:
            self._stop.set()  # `stop` says why
            return
        self._turn.enter()
        self._turn.start()
        self._huge_pages.start()
        self._disk_watch.check()
        self._refresh_certificates()
        if not settings.shares_ports:
            await self._server.listen(settings.host, settings.port)
        await self._http.listen(settings.host, settings.own_http_port or settings.http_port)
        await self._server.listen(settings.host, settings.cluster_port, kind=ClusterSession)
        await self._peers.listen((settings.host, settings.peer_port))
        await self._gossip.listen((settings.host, settings.peer_port))
        seed = self._peers.dial_seed(settings.join) if settings.join is not None else None
        if node.topology.document is not None:
            if seed is not None:
                await self._check_seed(seed)
            self._update_address(node.topology.document)
            self._dials_members = True
            self._peers.update_dialers()
        elif seed is None:
            node.paxos.create_cluster(node.member, secrets.token_bytes(16), settings.replicas)
            await self._turn.ended()
        else:
            await self._join(seed)
        if settings.shares_ports:
            await self._open_shared_ports()
        if self._stop.is_set():
            return
        document = node.topology.document
        assert document is not None
        log.info(
            "ready",
            pid=os.getpid(),
            port=settings.port,
            http_port=settings.http_port,
            peer_port=settings.peer_port,
            cluster_port=settings.cluster_port,
            cluster=document.cluster,
            epoch=document.epoch,
            data=settings.data_dir,
        )

    async def stop(self) -> int:
        """Stops cleanly; returns the exit code. Raises Replaced."""
        log.info("stopping")
        self._turn.enter()
        self._node.leave()
        drain_s = self._node.config.request_timeout_ms / 1000 + 0.1
        await asyncio.gather(self._server.drain(drain_s), self._http.drain(drain_s))
        self._server.close()
        await self._peers.close()
        self._gossip.close()
        self._huge_pages.stop()
        self._disk_watch.stop()
        if self._passwords is not None:
            await self._passwords.close()
        await self._jobs.close()
        self._turn.stop()
        await self._turn.ended()
        await self._merger.close()
        is_flushed = await self._flush_for_stop()
        await self._worker.close()
        clean = not self._store.failed
        log_end = self._store.close() if clean else 0
        # Without the mark, the next start draws a new incarnation (V2).
        if clean and is_flushed and not (self._node.loader.damaged or self._node.dots.retired):
            try:
                self._identity.stopped(log_end, self._node.dots.next_epoch)
            except OSError as error:  # the disk is full; only the mark is lost
                log.warning("unmarked", reason=error)
        former = self._node.replaced
        if former is not None:
            with suppress(OSError):  # it is noted after the next start, which ends at once
                self._identity.end_membership()
        self._disk.close()
        log.info("stopped", clean=clean)
        if former is not None:
            story = f"{former.story}; {self._settings.data_dir} can be removed"
            if former.how != LEFT:
                raise Replaced(story)
            log.info("left", reason=story)
        return 0 if clean else 1

    async def _flush_for_stop(self) -> bool:
        """Flushes the memtable if the next start needs that. False if this has failed."""
        if not self._store.needs_last_flush or self._node.replaced is not None:
            return True
        log.info("flushing", bytes=self._store.memtable_bytes)
        errors: list[BaseException | None] = []
        self._store.checkpoint(lambda: None, errors.append)
        while not errors:
            await asyncio.sleep(0 if self._store.background(STOP_SLICE_MS) else 0.005)
        if errors[0] is not None:
            log.warning("not_flushed", reason=errors[0])
        return errors[0] is None

    def _refresh_certificates(self) -> None:
        if self._certificates is not None:
            if self._certificates.refresh(self._node.conditions):
                log.info("authority_removed", action="all peers have to prove themselves again")
                assert self._peers.cipher is not None
                self._peers.cipher.renew()
                for link in list(self._peers.links):
                    link.abort()
            self._loop.call_later(CERTIFICATE_CHECK_S, self._refresh_certificates)

    async def _open_shared_ports(self) -> None:
        """Waits until this node is ready: until then, the other processes of this host serve the clients."""
        settings, deadline_s = self._settings, self._loop.time() + SHARED_PORTS_TIMEOUT_S
        while self._http.app.why_not_ready() is not None and self._loop.time() < deadline_s:
            if self._stop.is_set():
                return
            await asyncio.sleep(0.05)
        await self._server.listen(settings.host, settings.port, shared=True)
        await self._http.listen(settings.host, settings.http_port, shared=True)

    # -- becoming a member

    async def _join(self, seed: Dialer) -> None:
        """Asks the node at the address of --join, until this node is a member; raises StartError."""
        node, paxos, address = self._node, self._node.paxos, address_text(seed.address)
        deadline_s = self._loop.time() + JOIN_TIMEOUT_S
        while not self._stop.is_set() and node.id not in node.topology.members:
            self._check_refusal(seed)
            refused = paxos.refused
            if refused is not None and not refused.again:
                raise StartError(f"the cluster at {address} refuses this node: {refused.reason}")
            if self._loop.time() > deadline_s:
                reason = refused.reason if refused is not None else seed.failure or "it does not answer"
                raise StartError(f"cannot join the cluster at {address} ({JOIN_TIMEOUT_S:.0f} s tried): {reason}")
            peer = seed.peer()
            if peer:
                self._turn.enter()
                paxos.outbox.append((peer, Join(node.member)))
            await asyncio.sleep(JOIN_PAUSE_S if peer else 0.05)

    async def _check_seed(self, seed: Dialer) -> None:
        """Raises StartError if this node is a member already, and --join names another cluster."""
        while not (self._stop.is_set() or seed.peer() or seed.failure):
            await asyncio.sleep(0.01)
        self._check_refusal(seed)

    def _check_refusal(self, seed: Dialer) -> None:
        """Raises StartError if the node at the address of --join belongs to another cluster, for example."""
        if seed.refusal:
            raise StartError(f"{self._settings.data_dir} cannot join {address_text(seed.address)}: {seed.refusal}")

    def _port_offset(self, member: NodeId) -> int:
        """With `ringwise dev`, the way to other data centres leads through admin/supervision/dev_wan.py."""
        return self._settings.wan_port_offset if member in self._node.topology.distant else 0

    def _update_address(self, document: Document) -> None:
        """Proposes a topology with the new address of this node, if it has one since its last start."""
        try:
            if join(document, self._node.member) is None:
                return
        except ChangeRefused as refusal:
            raise StartError(refusal.reason) from refusal
        self._turn.enter()
        self._propose_address()

    def _propose_address(self) -> None:
        node = self._node
        node.paxos.propose(lambda document: join(document, node.member), self._finish_address, node.now.now_ms)

    def _finish_address(self, result: Document | ProposalFailed) -> None:
        if isinstance(result, ProposalFailed):
            log.warning("address_not_decided", reason=result.reason)
            self._node.after(ADDRESS_PAUSE_MS, self._propose_address)  # most other members may still be down
        else:
            log.info("address_decided", epoch=result.epoch)

    # -- after each turn

    def _after_turn(self) -> None:
        self._gossip.flush()
        self._condition_log.update()
        self._server.resume_suspended()
        topology, moves = self._node.topology, self._node.liveness.moves
        if topology.document is None or (topology.saved_epoch == self._epoch and moves == self._moves):
            return
        if self._dials_members:
            self._moves = moves
            self._peers.update_dialers()
        if topology.saved_epoch != self._epoch:
            self._epoch = topology.saved_epoch
            self._apply_topology(topology.document)

    def _apply_topology(self, document: Document) -> None:
        node = self._node
        if not self._identity.cluster:
            self._identity.joined(document.cluster, node.name)
            log.set_up(node.name)
        log.info("topology", epoch=document.epoch, formed=document.formed, members=len(document.members))
        if node.replaced is not None:  # T4
            self._stop.set()
            return
        is_bootstrapping = node.id in node.topology.bootstrapping
        if is_bootstrapping != self._is_bootstrapping:
            self._is_bootstrapping = is_bootstrapping
            if is_bootstrapping:
                log.info("filling")
            else:
                log.info("filled", keys=node.bootstrap.received)

    def _usage(self, engine: Engines) -> Usage:
        buckets = self._store.memory.buckets.values()
        return usage()._replace(
            disk_bytes=self._store.log_bytes + engine.table_bytes,
            evicted_keys=self._node.eviction.evicted,
            memory_buckets=[(each.rules, len(each.entries), each.size_bytes) for each in buckets],
            durations={kind: histogram.buckets() for kind, histogram in self._server.durations.items()},
        )

    def _is_congested(self) -> bool:
        """Whether this node gets more than its peers or its flushes can handle. It does not wait for a flush that fails:
        writes go on until the memory is full, and are then refused with the reason."""
        store = self._store
        return self._node.peers.congested() or (store.pressure > PRESSURE_MAX and not store.flush_fails)

    def _log_member_change(self, node: NodeId, before: State, after: State) -> None:
        name = self._node.topology.name_of(node)
        write = log.warning if after in (State.SUSPECT, State.DEAD) else log.info
        incarnation = self._node.liveness.incarnation(node)
        write(f"member_{after.name.lower()}", member=name, before=before.name.lower(), incarnation=incarnation)


def _node_config(settings: Settings) -> NodeConfig:
    try:
        level = Level.parse(settings.level.encode() or b"quorum")
        if not settings.datacenter:  # with several, N is greater
            level.check(settings.replicas)
    except (UnknownLevel, ImpossibleLevel) as error:
        raise StartError(str(error)) from error
    return NodeConfig(
        replicas=settings.replicas,
        default_level=level.name if settings.level else "",
        request_timeout_ms=PRESETS[settings.membership].request_timeout_ms,
        members_expected=settings.expect,
        membership=settings.membership,
        hints_max=settings.hints_max,
        repair_interval_ms=settings.repair_interval_s * 1000,
        key_bytes_max=settings.key_bytes_max,
        value_bytes_max=settings.value_bytes_max,
        collection_bytes_max=settings.collection_bytes_max,
        memtable_bytes=settings.memtable_mb * MEBIBYTE,
    )


def _certificates(settings: Settings) -> Certificates | None:
    """None without TLS; raises StartError if a file is missing or unusable."""
    certificate, key, authority = settings.tls_cert, settings.tls_key, settings.tls_ca
    if certificate is None and key is None and authority is None:
        return None
    if certificate is None or key is None or authority is None:
        raise StartError(
            "TLS needs all of --tls-cert, --tls-key and --tls-ca; 'ringwise certs DIR' makes them for a trial"
        )
    certificates = Certificates(certificate, key, authority)
    certificates.check_name(settings.host)
    return certificates


def _authenticator(certificates: Certificates | None, lines: list[str]) -> Callable[[bool], Authenticator] | None:
    """Makes the authenticator of a peer link, which gets whether this node dials. None in a cluster without credentials."""
    if certificates is not None:
        return certificates.authenticator
    keys = [peer_key(line) for line in lines]
    return (lambda dials: PasswordAuthenticator(keys, dials=dials)) if keys else None


def _check_host(settings: Settings) -> None:
    """Raises StartError if the host is invalid, or would open a node without a password to other machines."""
    host = settings.host
    if len(host) > HOST_BYTES_MAX or not host.isascii():  # gossip sends it to the other members
        raise StartError(f"--host {host[:80]!r} is no address, nor a name in ASCII")
    if settings.password_file is not None or settings.insecure:
        return
    try:
        addresses = {str(result[4][0]).partition("%")[0] for result in socket.getaddrinfo(host, None)}
    except (OSError, ValueError):
        return  # `_check_ports` fails with the reason
    if not all(ipaddress.ip_address(address).is_loopback for address in addresses):
        raise StartError(
            f"--host {host} can be reached from other machines, and anybody there could read, write and delete: "
            "set a password with --password-file FILE, and TLS with --tls-cert, --tls-key and --tls-ca "
            "(docs/operate/security.md); "
            "or, on a network where everybody is trusted, say --insecure"
        )


def _check_ports(settings: Settings) -> None:
    """Raises StartError if a port is in use, before the start changes anything."""
    ports = [
        ("peer-port", settings.peer_port, socket.SOCK_STREAM),
        ("peer-port", settings.peer_port, socket.SOCK_DGRAM),
        ("http-port", settings.own_http_port or settings.http_port, socket.SOCK_STREAM),
        ("cluster-port", settings.cluster_port, socket.SOCK_STREAM),
    ]
    if not settings.shares_ports:  # otherwise, the supervisor has checked it
        ports.insert(0, ("port", settings.port, socket.SOCK_STREAM))
    check_ports(settings.host, ports)


def _read_stdin(stop: asyncio.Event) -> None:
    if not os.read(sys.stdin.fileno(), 4096):
        asyncio.get_running_loop().remove_reader(sys.stdin.fileno())
        stop.set()


def _handle_exception(loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
    error = context.get("exception")
    if isinstance(error, OSError):
        log.warning("transport_failed", reason=error)
    elif isinstance(error, BaseException):
        _fail(error)
    else:
        loop.default_exception_handler(context)


def _fail(error: BaseException) -> None:
    """Ends the process at once after a mistake in the program, so that it acknowledges nothing from a state that may be wrong."""
    log.error("failed", error)
    os._exit(EXIT_FAILED)
