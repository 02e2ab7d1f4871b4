"""`ringwise serve --processes K`: K members on this host, to use K cores.

    clients ─▶ --port and --http-port, shared: the system gives each connection to one of the processes
                 ├─ DIR/p1   peers 9379   cluster clients 10379   HTTP 8380   founds the cluster, or joins by --join
                 ├─ DIR/p2   peers 9380   cluster clients 10380   HTTP 8381   joins through the first one
                 └─ …

* A process that ends is started again, after a pause that grows. A member that has left or was removed is not.
  Nor is one whose directory is a copy (T9).
* A process that hangs (watchdog.py) is killed, because it would still get its share of the new connections.
* If a process cannot start and no other one runs, the supervisor ends with the same exit code, as a single node would.
* At a new address, the machine starts only with `--join`, unless it has all members of its cluster (T9).
* SIGHUP is passed on to all processes.
* At the next start, the directory of a former member is renamed, and a new member gets its number. With `--no-rejoin`, a
  machine whose members have all left stays out, because a container is started again until the autoscaler has stopped it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from ringwise.admin.supervision.supervisor import ChildProcess, Supervisor
from ringwise.admin.supervision.watchdog import until_hung
from ringwise.core.cluster.document import GIVEN_UP, LEFT, TopologyDamaged, TopologyTooNew
from ringwise.core.cluster.paxos import PaxosStateDamaged, saved_document
from ringwise.runtime import heartbeat, log, systemd
from ringwise.runtime.addresses import own_host, peer_address
from ringwise.runtime.control_groups import core_limits
from ringwise.runtime.copied_directory import CopiedDirectory, check_move
from ringwise.runtime.resolver import Resolver
from ringwise.runtime.settings import Settings, StartError, hosts_in, machine_memory_mb
from ringwise.runtime.sockets import address_text, check_ports
from ringwise.storage.errors import StorageError
from ringwise.storage.identity import TOPOLOGY_FILE, summary_of
from ringwise.storage.set_aside import last_set_aside

PROCESSES_MAX = 128
AUTO = 0  # as a number of processes, this means as many as the cores and the memory allow
PROCESS_MB_MIN = 256  # An idle process takes about 90 MB, and the memtables and caches need their share.
PAUSE_S = 0.5  # before a process starts again; twice as long each time, up to `PAUSE_MAX_S`
PAUSE_MAX_S = 30.0
STABLE_S = 60.0  # after a run of this length, the pause is short again
POLL_S = 0.05
HANG_TIMEOUT_S = 60  # The systemd unit and the liveness probe of the Helm chart wait as long.
ABORT_S = 5.0  # A hung process has so long to write its traceback, before it is killed.
KILLED = 128  # as in a shell, the exit code of a killed process is this plus the number of the signal
LOCK = "serve.lock"
SHARED_OUT = ("memtable_mb", "cache_mb", "hints_max")  # all processes together use what one node would


def usable_cores() -> int:
    """Returns how many cores this process may use, by its affinity and by the quotas of its control groups."""
    cores = os.process_cpu_count() or 1
    return max(1, int(min([cores, *core_limits()])))


def check_single(directory: Path) -> None:
    """Checks that a single node may use this data directory. Raises StartError if it was made with --processes."""
    if os.access(directory / LOCK, os.F_OK):  # `exists` would raise in the private directory of another user.
        raise StartError(f"{directory} was made with --processes: use this option again")


def _text(host: str, port: int | None) -> str:
    return address_text((host, port)) if port else host


def _how_ended(directory: Path, name: str) -> int:
    """Returns the code for how a former member has left, such as GIVEN_UP, as the topology in its directory records it.
    Returns LEFT if that is unknown.
    """
    try:
        document = saved_document((directory / TOPOLOGY_FILE).read_bytes())
    except (OSError, PaxosStateDamaged, TopologyDamaged, TopologyTooNew) as error:
        log.warning("topology_unreadable", member=name, reason=error)
        return LEFT
    return {each.name: each.how for each in (document.former if document else ())}.get(name, LEFT)


class MemberProcess(ChildProcess):
    """One of the processes of `ringwise serve --processes`, with its own data directory."""

    def __init__(self, directory: Path, arguments: list[str]) -> None:
        super().__init__(arguments)
        self.directory = directory

    @property
    def name(self) -> str:
        """Returns the name of the member, or the name of its directory until the member has a name."""
        return summary_of(self.directory).name or self.directory.name


class ProcessSupervisor(Supervisor[MemberProcess]):
    """Runs the processes of `ringwise serve --processes`, and restarts them. `values` has the options of `ringwise serve` by
    name. `command_line` turns such options into a process's arguments.
    """

    def __init__(
        self, count: int, command_line: Callable[[Mapping[str, Any]], list[str]], values: Mapping[str, Any]
    ) -> None:
        super().__init__(values["data_dir"], {})
        self._count = count
        self._command_line = command_line
        self._values = values

    async def run(self) -> int:
        """Keeps the processes running until a signal comes or none is left, and returns their highest exit code. Raises
        StartError if the directory or the ports cannot be used.
        """
        log.set_up("supervisor")
        values = self._values
        if os.access(self._directory / "identity", os.F_OK):
            raise StartError(
                f"{self._directory} is the directory of one node: to go on with its data, move all that is in it to "
                f"{self._directory / 'p1'}"
            )
        shared = (("port", values["port"], socket.SOCK_STREAM), ("http-port", values["http_port"], socket.SOCK_STREAM))
        check_ports(values["host"], shared)
        self._claim_directory("serve")
        if not self._values.get("rejoin", True) and self._has_left():
            log.info("left", reason=f"all members of this machine have left; {self._directory} can be removed")
            systemd.notify("all members of this machine have left", ready=True)
            return 0
        self._check_seeds()
        await self._check_move()
        self._add_processes()
        self._make_private()
        self._handle_signals()
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._reload)
        heartbeat.beat_for_systemd()
        stopping = asyncio.create_task(self._stop_on_signal())
        try:
            codes = await asyncio.gather(*map(self._keep_running, self._nodes.values()))
        finally:
            self._stop.set()
            await stopping
        return max(code if code >= 0 else KILLED - code for code in codes)

    def _has_left(self) -> bool:
        """Returns whether the directory has had members, and all of them have handed their data over."""
        directories = (self._directory / f"p{number}" for number in range(1, PROCESSES_MAX + 1))
        summaries = {
            each: summary for each in directories if (summary := summary_of(each)).is_member or summary.is_former
        }
        return bool(summaries) and all(
            summary.is_former and _how_ended(each, summary.name) == LEFT for each, summary in summaries.items()
        )

    def _check_seeds(self) -> None:
        """Raises StartError if healing has taken this machine out of its cluster, and without --join it would found another."""
        summaries = {each: summary_of(each) for each in self._directory.glob("p[0-9]*")}
        if self._values["join"] or any(summary.is_member for summary in summaries.values()):
            return
        for each, summary in summaries.items():
            if last_set_aside(each) or (summary.is_former and _how_ended(each, summary.name) == GIVEN_UP):
                raise StartError(f"healing has taken {self._directory} out of its cluster: start it with --join")

    async def _check_move(self) -> None:
        """Raises StartError if the members would get new addresses without --join (T9). The processes cannot check that, because
        each but the first gets a seed from the supervisor.
        """
        values = self._values
        if values["join"]:
            return
        first = Settings(
            self._directory, host=values["host"], peer_port=values["peer_port"], advertise=values["advertise"]
        )
        with closing(Resolver(asyncio.get_running_loop())) as resolver:
            host = await own_host(first, resolver)
        assert host is not None, "a node without seeds needs no route"
        port = peer_address(first, host)[1]
        addresses = {self._directory / f"p{each + 1}": (host, port + each) for each in range(PROCESSES_MAX)}
        try:
            check_move(self._directory, addresses)
        except StorageError as error:
            raise StartError(str(error)) from error

    def _add_processes(self) -> None:
        """Chooses the directory and ports of each process. Directories of members come first, and those of former members are
        renamed. Raises StartError if there are more members than processes, or if ports collide.
        """
        members: list[int] = []
        free: list[int] = []
        for number in range(1, PROCESSES_MAX + 1):
            directory = self._directory / f"p{number}"
            summary = summary_of(directory)
            if summary.is_former:
                directory.rename(self._directory / f"{summary.name}-left-{time.time_ns()}")
            (members if summary.is_member else free).append(number)
        if self._count == AUTO:  # A lower limit must not keep members from starting.
            self._count = max(
                1, len(members), min(PROCESSES_MAX, usable_cores(), machine_memory_mb() // PROCESS_MB_MIN)
            )
        surplus = [summary_of(self._directory / f"p{number}").name for number in members[self._count :]]
        if surplus:
            raise StartError(
                f"{self._directory} has {len(members)} members, so {', '.join(surplus)} must leave the cluster first: start it "
                f"with --processes {len(members)}, then run: {' && '.join(f'ringwise leave {name}' for name in surplus)}"
            )
        join = self._values["join"]
        ports = [self._values["port"], self._values["http_port"]]
        for number in [*members, *free][: self._count]:
            own = {
                "peer_port": self._values["peer_port"] + number - 1,
                "cluster_port": self._values["cluster_port"] + number - 1,
                "own_http_port": self._values["http_port"] + number,
            }
            ports += own.values()
            directory = self._directory / f"p{number}"
            arguments = self._arguments(directory, join, {**own, **self._advertised(number - 1)})
            self._nodes[number] = MemberProcess(directory, arguments)
            if len(self._nodes) == 1:
                # With the seeds, because behind a wildcard the route to them tells each process its address.
                join = (self._first_address(own["peer_port"]), *join)
        if len(set(ports)) < len(ports) or max(ports) > 65535:
            raise StartError(f"the ports of {self._count} processes must differ: {', '.join(map(str, sorted(ports)))}")

    def _advertised(self, offset: int) -> dict[str, Any]:
        """Returns the --advertise options of the process whose ports are `offset` above those of the first."""
        peers, clients, cluster_port = (self._values[f"advertise{each}"] for each in ("", "_clients", "_cluster_port"))
        return {
            "advertise": peers and _text(peers[0], peers[1] and peers[1] + offset),
            "advertise_clients": clients and _text(*clients),
            "advertise_cluster_port": cluster_port and cluster_port + offset,
        }

    def _first_address(self, peer_port: int) -> tuple[str, int]:
        """Returns the address at which the other processes reach the first one. A wildcard host becomes the loopback address."""
        host = hosts_in(self._values["host"])[0]
        return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host), peer_port

    def _reload(self) -> None:
        for process in self._nodes.values():
            process.kill(signal.SIGHUP)

    def _arguments(self, directory: Path, join: tuple[tuple[str, int], ...], own: dict[str, Any]) -> list[str]:
        values = {
            **self._values,
            **own,
            **{name: -(-self._values[name] // self._count) for name in SHARED_OUT},
            "data_dir": directory,
            "join": tuple(map(address_text, join)),
            "process_count": self._count,
            "expect": max(self._values["expect"], self._count),
            "processes": None,
            "hang_timeout_s": None,
            "rejoin": None,
        }
        return self._command_line(values)

    async def _keep_running(self, process: MemberProcess) -> int:
        """Runs a process again and again, by the rules above, and returns its last exit code. Later processes wait until the
        first is a member.
        """
        code = 0
        pause_s = PAUSE_S
        first = next(iter(self._nodes.values()))
        while not (process is first or summary_of(first.directory).is_member or self._stop.is_set()):
            await asyncio.sleep(POLL_S)
        while not self._stop.is_set():
            began_s = time.monotonic()
            pid, code = await self._run_once(process)
            if self._stop.is_set():
                return 0 if code == -signal.SIGTERM else code  # the signal came before it could handle it
            if summary_of(process.directory).is_former or code == CopiedDirectory.code:
                break
            if code == StartError.code and not any(other.pid for other in self._nodes.values()):
                self._stop.set()
                break
            if time.monotonic() - began_s > STABLE_S:
                pause_s = PAUSE_S
            log.warning("process_ended", member=process.name, pid=pid, code=code, restart_in_s=pause_s)
            with suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._stop.wait()
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
        return code

    async def _run_once(self, process: MemberProcess) -> tuple[int | None, int]:
        """Starts a process, and watches it until it ends. Returns its id and its exit code."""
        heartbeats, stdin = socket.socketpair()
        with heartbeats:
            with stdin:
                await process.start(stdin=stdin.fileno())
            pid = process.pid
            watchdog = asyncio.create_task(self._kill_if_hung(process, heartbeats))
            try:
                if self._stop.is_set():  # the stop came during the start, so the process has got no signal
                    await process.stop()
                return pid, await process.wait()
            finally:
                watchdog.cancel()

    async def _kill_if_hung(self, process: MemberProcess, heartbeats: socket.socket) -> None:
        if not (timeout_s := self._values.get("hang_timeout_s", HANG_TIMEOUT_S)):
            return
        await until_hung(heartbeats, timeout_s)
        log.warning("process_hangs", member=process.name, pid=process.pid, silent_s=timeout_s)
        process.kill(signal.SIGABRT)  # It logs where it hangs, and ends.
        process.kill(signal.SIGCONT)
        await asyncio.sleep(ABORT_S)
        process.kill()

    async def _stop_on_signal(self) -> None:
        await self._stop.wait()
        await self._stop_all()
