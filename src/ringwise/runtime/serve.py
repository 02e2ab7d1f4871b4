"""One node in this process: how it is built, started and stopped.

    data directory (lock, identity) ─▶ store (replays its log) ─▶ topology ─▶ node ─▶ client ports ─▶ peer port ─▶ ready
                                                                               │
    SIGTERM ─▶ no new requests, open ones answered ─▶ links closed ─▶ last flush ─▶ log synced ─▶ clean-stop note

* admission.py makes the node a member. addresses.py says where it listens, and credentials.py what it demands.
* `PING` and `INFO` are answered as soon as the log is replayed, without peers or a topology.
* Ports that the node shares with others of its host (`--processes`) open last, so that clients reach only nodes that can serve.
* A node that has handed over its data and left ends by itself, with code 0. One that was removed or replaced ends with 78.
  So does one whose directory is a copy (T9). With healing, it may set its data aside, and begin again as an empty node (T10).
* The clean-stop note is written last, when the whole log is durable. Without it, the next start has a new incarnation (V2).
"""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import os
import random
import secrets
import signal
import sys
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial

import uvloop
from prometheus_client import CollectorRegistry

from ringwise.core.cluster.document import LEFT, Document, TopologyDamaged, TopologyTooNew
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.paxos import PaxosStateDamaged, saved_document
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import Level
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.errors import ImpossibleLevel, UnknownLevel
from ringwise.core.gossip.packets import State
from ringwise.core.gossip.presets import PRESETS
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.local.interface import READS_AT_ONCE
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId
from ringwise.core.slices import Slices
from ringwise.core.status_conditions import Conditions
from ringwise.runtime import heartbeat, log, systemd
from ringwise.runtime.addresses import check_addresses, member_of, peer_address, wait_for_own_host
from ringwise.runtime.admission import Admission
from ringwise.runtime.copied_directory import check_move, refusal_of
from ringwise.runtime.credentials import Credentials
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.disk_faults import DiskWatch, check_engine_files, start_error
from ringwise.runtime.disk_reserve import ReserveWatch, compaction_room
from ringwise.runtime.files import FileLimits, divide_files, raise_file_limit
from ringwise.runtime.flushed_data import FlushedData
from ringwise.runtime.gossip import GossipSocket
from ringwise.runtime.http import LIMITS, HttpServer
from ringwise.runtime.hugepages import HugePages
from ringwise.runtime.jobs import NodeJobs
from ringwise.runtime.kernel_sync import KernelSync
from ringwise.runtime.large_values import LARGE_BYTES, HeapReserve, Pace
from ringwise.runtime.memory import keep_shrinking_pools, share_one_heap, tune_garbage_collector, usage
from ringwise.runtime.merging import Merger
from ringwise.runtime.metrics import NodeMetrics
from ringwise.runtime.overview import Gather, Overview
from ringwise.runtime.peers import Peers
from ringwise.runtime.priority import lower_compaction_priority
from ringwise.runtime.privacy import make_private
from ringwise.runtime.queued_output import queue_of_stderr, queued
from ringwise.runtime.server import ClientServer
from ringwise.runtime.set_aside_watch import watch_set_aside
from ringwise.runtime.settings import MEBIBYTE, Settings, StartError, block_cache_mb, hosts_in
from ringwise.runtime.sockets import address_text
from ringwise.runtime.turn import Turn, elapsed_ms
from ringwise.runtime.worker import ThreadWorker
from ringwise.server.commands.connection.clients import answer_member
from ringwise.server.commands.table import forwarded_commands, part_commands
from ringwise.server.connection.clients import Clients, first_id_of
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.idleness import Idleness
from ringwise.server.connection.sentinel_session import SentinelSession
from ringwise.server.http.sites import Sites
from ringwise.server.monitoring.slow_log import SlowLog
from ringwise.server.monitoring.usage import Usage
from ringwise.storage.disk import OsDisk
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import DataLost, FlushFailed, StorageError
from ringwise.storage.identity import NAMED_SLOTS_FILE, TASK_NOTES_FILE, TOPOLOGY_FILE, Identity, open_identity
from ringwise.storage.long_log import shorten_log
from ringwise.storage.set_aside import finish_setting_aside, outdated_name, set_aside
from ringwise.storage.store import Store, StoreConfig

EARLY_MAX = 0.4  # a flush begins at 60 to 100% of its limits (S5)
PRESSURE_MAX = 1.5  # above it, large values wait until flushes catch up; at 2 the store refuses writes
STOP_SLICE_MS = 50.0  # of the last flush, when no client waits any more
SHARED_PORTS_TIMEOUT_S = 10.0  # the shared ports open then, although the node is not ready yet
# How long a thread that computes keeps the interpreter lock from the event loop, and the loop from a thread that has just synced
# the log. With Python's default, 5 ms, clients notice when a node plans how slots move, and linearizable writes take longer.
SWITCH_INTERVAL_S = 0.0001
EXIT_FAILED = 70  # EX_SOFTWARE: the state of the node could not be trusted, so it ended without writing to its files


class Replaced(StartError):
    """This node was replaced or removed (T4), so it cannot be started again."""

    code = 78  # EX_CONFIG


def run(settings: Settings, gather: Gather | None = None) -> int:
    """Runs a node in this process until it is stopped, and returns the exit code. Raises StartError if it cannot start."""
    file_limits = divide_files(raise_file_limit())
    share_one_heap()
    sys.stderr = queued(sys.stderr)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    # If the mapped file of LMDB cannot be read, the system ends the process. The log then says where that happened.
    faulthandler.enable(all_threads=False)
    try:
        while (code := uvloop.run(_main(settings, file_limits, gather))) is None:
            gc.unfreeze()  # The next start collects the old node.
    except (StorageError, OSError, TopologyTooNew, TopologyDamaged, PaxosStateDamaged) as error:
        raise start_error(error, settings.data_dir, settings.name) from error
    return code


async def _main(settings: Settings, file_limits: FileLimits, gather: Gather | None) -> int | None:
    """Runs the node until it is stopped. Returns the exit code, or None if healing has emptied its directory for a new start."""
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    signalled = asyncio.Event()

    def on_signal() -> None:
        stop.set()
        signalled.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, on_signal)
    if settings.stop_with_stdin:
        loop.add_reader(sys.stdin.fileno(), _read_stdin, stop)
    loop.set_exception_handler(_handle_exception)
    loop.add_signal_handler(signal.SIGHUP, lambda: None)  # the files are not read yet
    check_addresses(settings)
    log.set_up(settings.name or "-")
    host = await wait_for_own_host(settings, stop)
    if host is None:
        return 0
    if not (settings.seeds or settings.shares_ports):  # A supervisor checks that for all its processes.
        check_move(settings.data_dir, {settings.data_dir: peer_address(settings, host)})
    disk = OsDisk(settings.data_dir)
    finish_setting_aside(disk)
    # An outdated directory may be a clone. Under its old name, it gets in only in the place of that member (T10).
    old_name = "" if disk.names() else outdated_name(settings.data_dir)
    identity = open_identity(disk, settings.name or old_name, random_id)
    settings = replace(settings, name=identity.name or settings.name)
    name = settings.name or identity.node.hex()
    log.set_up(name)
    make_private(settings.data_dir)  # Only now is it known to be no other program's directory.
    process = Process(loop, settings, host, file_limits, disk, identity, stop, gather)
    loop.add_signal_handler(signal.SIGHUP, process.reload)
    heartbeat.beat_for_systemd()  # The replay of the log, which holds the event loop, is over.
    if settings.stop_with_stdin:
        heartbeat.beat_for_supervisor()
    try:
        await process.start()
        tune_garbage_collector()
        lower_compaction_priority()
        keep_shrinking_pools()
        await process.check_versions()
        await stop.wait()
    finally:
        code = await process.stop(signalled if settings.idle_at_end and not settings.stop_with_stdin else None)
    return None if process.begins_again and not signalled.is_set() else code


class Process:
    """The node of this process, with its ports, files and threads. Setting the event `stop` asks it to end."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: Settings,
        host: str,
        file_limits: FileLimits,
        disk: OsDisk,
        identity: Identity,
        stop: asyncio.Event,
        gather: Gather | None = None,
    ) -> None:
        """Opens the store, which replays its log, and builds the node and its servers, without opening a port. `host` is where
        peers reach the node. Raises StartError for unusable settings, and DataLost for a damaged directory.
        """
        self._loop = loop
        self._settings = settings
        self._disk = disk
        self._identity = identity
        self._stop = stop
        turn: Turn | None = None

        def enter_turn() -> None:
            if turn is not None:  # the store submits work before there is a node, and the start may fail in between
                turn.enter()

        member = member_of(settings, identity.node, host)
        one_thread = partial(ThreadWorker, loop, enter_turn, _fail, threads=1)
        self._credentials = credentials = Credentials(settings, member.public_host, one_thread)
        tls = credentials.tls
        passwords = None if credentials.admits_all else credentials.passwords
        self._merger = Merger(ThreadWorker(loop, enter_turn, _fail, threads=1))
        self._worker = ThreadWorker(loop, enter_turn, _fail)
        self._readers = ThreadWorker(loop, enter_turn, _fail, threads=2 * READS_AT_ONCE)
        self._kernel_sync = KernelSync(loop, enter_turn, _fail)

        identity.check_log()
        disk_mark_file = DiskMarkFile(disk)
        if identity.incarnation:
            check_engine_files(settings.data_dir)
        config = _node_config(settings)
        block_cache_bytes = block_cache_mb(settings.cache_mb) * MEBIBYTE
        open_engine = partial(
            Engines,
            settings.data_dir,
            block_cache_bytes,
            file_limits.engine,
            memtable_bytes=config.memtable_bytes,
            room_bytes=compaction_room(settings),
        )
        saved_topology = disk.read(TOPOLOGY_FILE) if TOPOLOGY_FILE in disk.names() else None
        try:
            shorten_log(disk, open_engine, _allows_pages(saved_topology))
        except FlushFailed as error:  # The node can still serve what its log has.
            log.warning("not_flushed", reason=error)
        engine = open_engine()
        conditions = Conditions()
        self._disk_watch = DiskWatch(disk, self._worker, conditions)
        self._condition_log = log.ConditionLog(conditions)
        self._store = store = Store(
            disk,
            engine,
            self._worker,
            StoreConfig(
                sync_mode=settings.sync or "batch",
                syncs_caches=settings.sync is not None,
                memtable_bytes=config.memtable_bytes,
                cache_bytes=settings.cache_mb * MEBIBYTE,
                cold_queue_max=config.cold_queue_max,
            ),
            early=partial(random.SystemRandom().uniform, 0.0, EARLY_MAX),
            readers=self._readers,
            start_sync=self._kernel_sync.start,
            conditions=conditions,
        )
        clean = identity.begin(store.log_offset, secrets.token_bytes)
        log.info(
            "recovered",
            records=store.replayed,
            entries=store.recovery.entries,
            torn_bytes=store.recovery.torn_bytes,
            clean=clean,
        )

        if saved_topology is None and identity.cluster:
            raise DataLost(f"{settings.data_dir} belongs to a cluster, but its file {TOPOLOGY_FILE} is missing")
        self._flushed = flushed = FlushedData(settings, identity.node, store, engine, one_thread(), enter_turn)
        rng = random.Random(secrets.randbits(128))
        started_ms = time.time_ns() // 1_000_000
        self._node = node = Node(
            member,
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
            part_commands=part_commands,
            slices=Slices(lambda: 1000 * time.perf_counter()),
            on_flush=flushed.hold,
            kept_snapshot=flushed.opened,
        )
        node.membership.copy_guard.start(disk_mark_file, secrets.token_bytes)
        flushed.resume(node.topology.epoch)
        node.transfer.restore.notes.start(
            disk.read(TASK_NOTES_FILE) if TASK_NOTES_FILE in disk.names() else None,
            partial(disk.replace, TASK_NOTES_FILE),
            partial(log.warning, "task_notes_unreadable"),
        )
        node.keyspace.named_slots.start(
            disk.read(NAMED_SLOTS_FILE) if NAMED_SLOTS_FILE in disk.names() else None,
            partial(disk.replace, NAMED_SLOTS_FILE),
            log.LimitedWarning("slots_file_failed").log,
        )
        node.liveness.watchers.append(self._log_member_change)
        self._epoch = 0  # of the saved topology that `_apply_topology` has seen
        self._moves = 0  # how many changes of members' addresses the dialers have followed
        self._is_bootstrapping = False

        self._turn = turn = Turn(loop, node, store, self._after_turn, _fail)
        authenticator = credentials.authenticator
        cipher = DatagramCipher(identity.node) if authenticator is not None else None
        trust = credentials.trust_of(node)
        self._peers = peers = Peers(loop, node, turn, rng, authenticator, cipher, self._port_offset, trust)
        self._gossip = GossipSocket(
            loop, node.liveness, turn, peers.resolver, lambda: peers.partition, cipher, self._port_offset
        )
        self._admission = Admission(node, peers, turn, settings, stop)
        self.check_versions = self._admission.check_versions
        self._reserve_watch = ReserveWatch(disk, store, engine, node.keyspace.disks, flushed, one_thread(), settings)
        job_worker = ThreadWorker(loop, enter_turn, _fail, threads=1)
        self._jobs = NodeJobs(node, store, engine, settings.data_dir, job_worker, enter_turn, flushed)
        is_dev = settings.stop_with_stdin and not settings.shares_ports  # `ringwise dev` has started it
        clients = Clients(
            settings.port,
            os.getpid(),
            started_ms,
            store.sync_mode,
            partial(self._usage, engine),
            partition=peers.set_partition if is_dev else None,
            dev_directory=os.path.relpath(settings.data_dir.parent) if is_dev else "",
            save=partial(store.checkpoint, lambda: None),
            report=lambda error, address: log.error("request_failed", error, client=address),
            warn_of_parts=log.LimitedWarning("transactions_in_parts").log,
            warn_of_protocol=log.LimitedWarning("wrong_protocol").log,
            warn_of_password=log.LimitedWarning("wrong_password").log,
            audit=log.audit,
            slow_log=SlowLog(elapsed_ms),
            idleness=Idleness(settings.tcp_keepalive_s, settings.idle_timeout_s),
            multi=settings.multi,
            standalone=settings.standalone,
            hide_cluster=settings.hide_cluster,
            next_sample_ms=0.0 if settings.redirects else float("inf"),
            debug=settings.debug_commands,
            passwords=credentials.passwords,
            admits_all=credentials.admits_all,
            is_admin_password=credentials.is_admin_password,
            guards_peer_port=trust.guards_peer_port,
            jobs=self._jobs,
            connections_max=file_limits.clients,
            first_id=first_id_of(node.id),
        )
        node.maintenance.healer.audit = log.audit
        node.services.member_clients.serve(partial(answer_member, clients))
        self._server = server = ClientServer(loop, turn, node, clients, self._holds_back, tls)
        registry = CollectorRegistry()
        limits = replace(LIMITS, connections_max=file_limits.http)
        overview = Overview(loop, node, settings.tls_ca, gather) if gather is not None else None
        names = (*hosts_in(settings.host), member.host, member.public_host, *settings.allow_host)
        sites = Sites(names, insecure=settings.insecure) if passwords is None else None
        self._http = http = HttpServer(
            loop, turn, node, registry, limits, clients, tls, self._is_congested, overview, sites
        )
        registry.register(NodeMetrics(node, store, engine, turn, server, http, settings.data_dir))
        self._heap = HeapReserve()
        self._pace = Pace()
        self._logged = store.log_offset
        self._set_aside_watch: asyncio.Task[None] | None = None
        self._huge_pages = HugePages(lambda: store.has_large_records)

    async def start(self) -> None:
        """Starts the timers, opens the ports, and waits until the node is a member. Raises StartError if it cannot become one."""
        settings = self._settings
        node = self._node
        if node.replaced is not None:
            self._stop.set()  # `stop` says why
            return
        self._turn.enter()
        self._turn.start()
        node.services.ready_probes.start(self._peers)
        self._huge_pages.start()
        self._disk_watch.check()
        self._reserve_watch.start()
        self._set_aside_watch = self._loop.create_task(watch_set_aside(settings.data_dir, node.conditions))
        self._credentials.watch(self._peers, node.conditions)
        if not settings.shares_ports:
            await self._server.listen(settings.host, settings.port)
        await self._http.listen(settings.host, settings.own_http_port or settings.http_port)
        await self._server.listen(settings.host, settings.cluster_port, kind=ClusterSession)
        if settings.sentinel_port:
            shared = settings.shares_ports
            await self._server.listen(settings.host, settings.sentinel_port, kind=SentinelSession, shared=shared)
        await self._peers.listen((settings.host, settings.peer_port), settings.shares_ports)
        await self._gossip.listen((settings.host, settings.peer_port))
        await self._admission.run()
        if settings.shares_ports:
            await self._open_shared_ports()
        if self._stop.is_set() or node.replaced is not None:
            return
        document = node.topology.document
        assert document is not None
        systemd.notify(f"{node.name} is a member of cluster {document.cluster.hex()}", ready=True)
        log.info(
            "ready",
            pid=os.getpid(),
            host=node.member.host,
            port=settings.port,
            http_port=settings.http_port,
            peer_port=settings.peer_port,
            cluster_port=settings.cluster_port,
            cluster=document.cluster,
            epoch=document.epoch,
            data=settings.data_dir,
        )

    @property
    def begins_again(self) -> bool:
        """Returns whether the node is to set its data aside, and rejoin as an empty node (T10). That needs a seed."""
        return self._node.begins_again and bool(self._settings.seeds)

    def reload(self) -> None:
        """Reads passwords and certificates again."""
        if not self._stop.is_set():
            self._credentials.reload(self._peers, self._node.conditions)

    async def stop(self, idle_until: asyncio.Event | None = None) -> int:
        """Shuts the node down cleanly, and returns the exit code. Raises Replaced if the node was replaced or removed, and
        CopiedDirectory if its directory is a copy. A node that is no member any more first waits for `idle_until`, if given.
        """
        log.info("stopping")
        self._stop.set()
        self._turn.enter()
        guard = self._node.membership.copy_guard
        if guard.verdict is None:  # A copy must not say that its member leaves.
            self._node.leave()
        drain_s = self._node.config.request_timeout_ms / 1000 + 0.1
        await asyncio.gather(self._server.drain(drain_s), self._http.drain(drain_s), self._drain_forwarded(drain_s))
        self._server.close()
        await self._peers.close()
        self._gossip.close()
        self._huge_pages.stop()
        self._disk_watch.stop()
        if self._set_aside_watch is not None:
            self._set_aside_watch.cancel()
        await self._reserve_watch.close()
        await self._credentials.close()
        await self._jobs.close()
        await self._flushed.close()
        self._turn.stop()
        await self._turn.ended()
        await self._merger.close()
        is_flushed = await self._flush_for_stop()
        await self._kernel_sync.close()
        await self._worker.close(self._readers)
        self._node.fibers.cancel_all()
        clean = not self._store.failed
        log_end = self._store.close() if clean else 0
        # Without the clean-stop note, the next start draws a new incarnation (V2).
        if clean and is_flushed and not (self._node.shared.loader.damaged or self._node.shared.dots.retired):
            try:
                self._identity.stopped(log_end, self._node.shared.dots.incarnation, self._node.shared.dots.next_epoch)
            except OSError as error:  # the disk is full; only the clean-stop note is lost
                log.warning("unmarked", reason=error)
        former = self._node.replaced
        if former is not None:
            with suppress(OSError):  # it is noted after the next start, which ends at once
                self._identity.end_membership()
        if self.begins_again:
            reason = former.story if former is not None else guard.verdict
            if guard.rival_address is not None:
                reason = f"{reason}, because another one has run at {address_text(guard.rival_address)}"
            log.info("audit", by="healing", command="set aside", reason=reason)
            log.warning(
                "set_aside", folder=set_aside(self._disk), remedy="delete it when you no longer need the old data"
            )
            self._disk.close()
            return 0
        self._disk.close()
        log.info("stopped", clean=clean)
        if guard.verdict is not None and former is None:
            document = self._node.topology.document
            raise refusal_of(guard.verdict, guard.witness, self._settings, document, guard.rival_address)
        if former is not None:
            story = f"{former.story}; {self._settings.data_dir} can be removed"
            if idle_until is not None:
                log.info("idle", reason=story)
                await idle_until.wait()
            if former.how != LEFT:
                raise Replaced(story)
            log.info("left", reason=story)
            # systemd takes an end before READY=1 for a failure, whatever the code, and would start the node again.
            systemd.notify(story, ready=True)
        return 0 if clean else 1

    async def _drain_forwarded(self, timeout_s: float) -> None:
        """Waits at most `timeout_s` for the commands that other nodes have forwarded, which would fail when the links close."""
        left_ms = self._node.now.now_ms
        deadline_s = self._loop.time() + timeout_s
        while self._loop.time() < deadline_s and not self._node.routing.forward_receiver.is_drained(left_ms):
            await asyncio.sleep(0.01)

    async def _flush_for_stop(self) -> bool:
        """Flushes the memtable before a stop if needed, as when the log would take long to replay. Returns False if that
        fails.
        """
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

    async def _open_shared_ports(self) -> None:
        """Opens the client ports that the processes of this host share, once this node is ready or a timeout has passed."""
        settings = self._settings
        deadline_s = self._loop.time() + SHARED_PORTS_TIMEOUT_S
        while self._http.app.why_not_ready() is not None and self._loop.time() < deadline_s:
            if self._stop.is_set():
                return
            await asyncio.sleep(0.05)
        await self._server.listen(settings.host, settings.port, shared=True)
        await self._http.listen(settings.host, settings.http_port, shared=True)

    def _port_offset(self, member: NodeId) -> int:
        """Returns what to add to a member's peer port when dialling it. That is 0, except that `ringwise dev` routes the
        links to other data centres through the ports of its simulated network (admin/supervision/dev_wan.py).
        """
        return self._settings.wan_port_offset if member in self._node.topology.distant else 0

    # -- after each turn

    def _after_turn(self) -> None:
        """Runs after each turn: sends gossip, logs conditions, resumes suspended clients, and applies any new topology."""
        if self._node.membership.copy_guard.verdict is not None:
            self._stop.set()
            self._node.liveness.datagrams.clear()
        self._gossip.flush()
        self._condition_log.update()
        self._server.resume_suspended()
        self._server.clients.slow_log.next_turn(self._node.now.now_ms)
        logged = self._logged
        self._logged = self._store.log_offset
        if self._logged - logged + self._server.unfinished_bytes >= LARGE_BYTES or self._pace.is_timing:
            self._watch_large_values(self._logged - logged)
        topology = self._node.topology
        moves = self._node.liveness.moves
        if topology.document is None or (topology.saved_epoch == self._epoch and moves == self._moves):
            return
        if self._admission.dials_members:
            self._moves = moves
            self._peers.update_dialers()
        if topology.saved_epoch != self._epoch:
            self._epoch = topology.saved_epoch
            self._apply_topology(topology.document)

    def _watch_large_values(self, logged_bytes: int) -> None:
        if logged_bytes + self._server.unfinished_bytes >= LARGE_BYTES:
            self._server.unfinished_bytes = 0
            self._heap.want()
        if logged_bytes >= LARGE_BYTES:
            self._pace.note_write(self._node.now.now_ms)
        self._holds_back()

    def _holds_back(self) -> bool:
        return self._pace.holds_back(self._is_congested(), elapsed_ms())

    def _apply_topology(self, document: Document) -> None:
        node = self._node
        if not self._identity.cluster:
            self._identity.joined(document.cluster, node.name)
            log.set_up(node.name)
        log.info("topology", epoch=document.epoch, formed=document.formed, members=len(document.members))
        self._peers.review(self._peers.links)
        if node.replaced is not None:  # T4
            self._stop.set()
            return
        is_bootstrapping = node.id in node.topology.bootstrapping
        if is_bootstrapping != self._is_bootstrapping:
            self._is_bootstrapping = is_bootstrapping
            if is_bootstrapping:
                log.info("filling")
            else:
                log.info("filled", keys=node.maintenance.bootstrap.received)

    def _usage(self, engine: Engines) -> Usage:
        buckets = self._store.memory.buckets.values()
        return usage()._replace(
            disk_bytes=self._store.log_bytes + engine.table_bytes,
            evicted_keys=self._node.eviction.evicted,
            memory_buckets=[(each.rules, len(each.entries), each.size_bytes) for each in buckets],
            durations={kind: histogram.buckets() for kind, histogram in self._server.durations.items()},
        )

    def _is_congested(self) -> bool:
        """Returns whether this node gets more data than its peers or its flushes can take.

        A flush that fails does not count: writes then go on until the memory is full, and are refused with the reason.
        """
        node = self._node
        store = self._store
        return node.peers.congested(node.topology.slow) or (store.pressure > PRESSURE_MAX and not store.flush_fails)

    def _log_member_change(self, node: NodeId, before: State, after: State) -> None:
        name = self._node.topology.name_of(node)
        write = log.warning if after in (State.SUSPECT, State.DEAD) else log.info
        incarnation = self._node.liveness.incarnation(node)
        write(f"member_{after.name.lower()}", member=name, before=before.name.lower(), incarnation=incarnation)


def random_id(size: int) -> bytes:
    """Returns random bytes whose hexadecimal digits do not read as a number, as 123456 or 1234e5 would.

    Telegraf guesses the type of each field of INFO, and InfluxDB drops the points of a node whose `node_id` is no text.
    """
    while True:
        drawn = secrets.token_bytes(size)
        if not drawn.hex().replace("e", "").isdecimal():
            return drawn


def _allows_pages(saved_topology: bytes | None) -> bool:
    """Returns whether the format of the saved topology lets flushes store large collections as pages (S10)."""
    document = None if saved_topology is None else saved_document(saved_topology)
    return document is not None and document.allows(Format.COLLECTION_PAGES)


def _node_config(settings: Settings) -> NodeConfig:
    try:
        level = Level.parse(settings.level.encode() or b"quorum")
        if not settings.datacenter:  # with several, N is greater
            level.check(settings.replicas)
    except (UnknownLevel, ImpossibleLevel) as error:
        raise StartError(str(error)) from error
    usual = NodeConfig()
    return NodeConfig(
        replicas=settings.replicas,
        default_level=level.name if settings.level else "",
        request_timeout_ms=PRESETS[settings.membership].request_timeout_ms,
        members_expected=settings.expect,
        shares_ports=settings.shares_ports,
        expects_rack=settings.expects_rack,
        heal_after_s=settings.heal_after_s,
        membership=settings.membership,
        hints_max=settings.hints_max,
        repair_interval_ms=settings.repair_interval_s * 1000,
        key_bytes_max=settings.key_bytes_max or usual.key_bytes_max,
        value_bytes_max=settings.value_bytes_max or usual.value_bytes_max,
        collection_bytes_max=settings.collection_bytes_max,
        script_ms_max=settings.script_ms_max,
        memtable_bytes=settings.memtable_mb * MEBIBYTE,
    )


def _read_stdin(stop: asyncio.Event) -> None:
    with suppress(ConnectionResetError):  # The supervisor has ended, and left heartbeats unread.
        if os.read(sys.stdin.fileno(), 4096):
            return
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
    """Logs an unexpected error and exits at once, so that the node acknowledges nothing from a state that may be wrong."""
    log.error("failed", error)
    if (queue := queue_of_stderr()) is not None:
        queue.drain()
    os._exit(EXIT_FAILED)
