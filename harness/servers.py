"""The systems under test: started on free ports of the loopback, measured from outside, stopped by process id.

Each server is a `Process`. A `Node` is one that runs `ringwise serve`, and dev_cluster.py has the one that runs `ringwise dev`.

Whatever serves a system's ports is looked up in /proc, so that CPU and memory are counted the same way for
every system and whoever started the processes. CPU is counted until the system is quiet again: a flush or a
replica that runs after the last answer was caused by the load, and would otherwise be paid by the system
measured next.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

import hiredis

from harness import login, tls
from harness.generator import command
from harness.ports import free_base, free_ports
from harness.preloaded import RINGWISE

START_SECONDS_MAX = 90.0  # far above what any step takes on a busy machine; it only bounds a failure
POLL_SECONDS = 0.02
STOP_SECONDS_MAX = 30.0
QUIET_SECONDS_MAX = 90.0
QUIET_WINDOW_SECONDS = 0.3
QUIET_CPU_SHARE = 0.15  # of one core, all servers of a system together: timers and heartbeats, no work
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
NODES = 3
AOF_BYTES_MAX = 1 << 30  # past this it is rewritten before the next run, so that the table fits on a disk


class BenchmarkError(Exception):
    """Something that stops the run, with a message for the person who started it."""


def ask(port: int, *words: str, timeout_seconds: float = 5.0) -> object:
    """One command on a connection of its own; an error answer comes back as an exception object."""
    with tls.connect("127.0.0.1", port, timeout_seconds) as connection:
        if (password := login.password()) and (reply := exchange(connection, b"AUTH", password.encode())) != "OK":
            return reply
        return exchange(connection, *(word.encode() for word in words))


def exchange(connection: socket.socket, *words: bytes) -> object:
    """As `ask`, on this connection. Raises OSError."""
    reader = hiredis.Reader(encoding="utf-8", errors="replace")
    connection.sendall(command(*words))
    while (answer := reader.gets()) is False:
        if not (data := connection.recv(65536)):
            raise ConnectionError("the server has closed the connection")
        reader.feed(data)
    return answer


def answers(port: int) -> bool:
    """Something that speaks Redis's protocol is there."""
    try:
        return ask(port, "PING") == "PONG"
    except OSError:
        return False


def takes_writes(port: int) -> bool:
    try:
        return ask(port, "SET", f"probe:{port}", "1") == "OK"
    except OSError:
        return False


def pids_listening(ports: Sequence[int]) -> list[int]:
    """The processes that accept connections on `ports`, from /proc alone."""
    inodes = set()
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        fields = line.split()
        if fields[3] == "0A" and int(fields[1].rpartition(":")[2], 16) in ports:
            inodes.add(f"socket:[{fields[9]}]")
    found = []
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # processes end while we look, and some are not ours to look at
            if any(str(handle.readlink()) in inodes for handle in (directory / "fd").iterdir()):
                found.append(int(directory.name))
    return sorted(found)


def processor_seconds(pid: int) -> float:
    """Of all threads. With nanoseconds, unlike /proc: this is Linux's number of the processor clock of another process."""
    return time.clock_gettime(~pid << 3 | 2)


def cpu_seconds(pids: Sequence[int]) -> float:
    return sum(map(processor_seconds, pids))


def kernel_workers() -> Counter[str]:
    """The nanoseconds of processor time of each worker thread of Linux. They run asynchronous syncs. A container shows none."""
    times = Counter[str]()
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # it has ended
            if (path / "comm").read_bytes().startswith(b"kworker/"):
                times[path.name] = int((path / "schedstat").read_text().split()[0])
    return times


def machine_cpu_seconds() -> float:
    """All processors, all processes, what a hypervisor took away included; neither idle nor waiting for a disk."""
    total = Path("/proc/stat").read_text().partition("\n")[0]
    user, nice, system, _, _, irq, softirq, steal = (int(n) for n in total.split()[1:9])
    return (user + nice + system + irq + softirq + steal) / TICKS_PER_SECOND


def rss_bytes(pids: Sequence[int]) -> int:
    return sum(int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids) * PAGE_BYTES


def disk_bytes(directory: Path) -> int:
    blocks = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):  # servers delete files while we look
                blocks += Path(folder, name).stat().st_blocks
    return blocks * 512


@dataclass
class System:
    key: str
    title: str
    ports: list[int]
    pids: list[int] = field(default_factory=list)
    # Before a run, unmeasured; raises when the title no longer tells the truth.
    prepare: Callable[[], None] = lambda: None
    # False: work is left that begins only when it has been quiet for some seconds.
    done: Callable[[], bool] = lambda: True

    def refresh(self) -> None:
        self.pids = pids_listening(self.ports)
        if len(self.pids) != len(self.ports):
            raise BenchmarkError(f"{self.title}: {len(self.ports)} ports, but served by processes {self.pids}")

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.pids)

    def others_cpu_seconds(self) -> float:
        """What is neither the servers', nor ours, nor a load generator's that we have waited for."""
        return machine_cpu_seconds() - self.cpu_seconds() - sum(os.times()[:4])

    def rss_bytes(self) -> int:
        return rss_bytes(self.pids)

    def settle(self) -> None:
        """Wait until the work the last load left behind is done.

        One that never rests (a compaction, say) must not stop the table.
        """
        deadline = time.monotonic() + QUIET_SECONDS_MAX
        while time.monotonic() < deadline:
            before = self.cpu_seconds()
            time.sleep(QUIET_WINDOW_SECONDS)
            if self.cpu_seconds() - before <= QUIET_CPU_SHARE * QUIET_WINDOW_SECONDS and self.done():
                return
        print(f"warning: {self.title} was still busy after {QUIET_SECONDS_MAX:.0f} s", file=sys.stderr)


def running(key: str, title: str, ports: list[int]) -> System:
    """Servers that somebody else started and will stop."""
    system = System(key, title, ports)
    system.refresh()
    return system


class Process:
    """A server of ours, in a session of its own: Ctrl-C reaches us, and we stop it."""

    def __init__(self, arguments: Sequence[object], log: Path, cwd: Path | None = None) -> None:
        self.log = log
        with log.open("ab") as output:
            self._log_start = output.tell()
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            self.popen = subprocess.Popen(list(map(str, arguments)), cwd=cwd, start_new_session=True, **streams)

    def said(self) -> str:
        """Without what earlier processes have written to the same log."""
        return self.log.read_bytes()[self._log_start :].decode(errors="replace")

    def wait_for(self, text: str, times: int = 1, seconds_max: float = START_SECONDS_MAX) -> None:
        """Raises BenchmarkError if the process ends, or the time is over, before it has said this."""
        with suppress(BenchmarkError):  # the one below has the log
            until(lambda: self.popen.poll() is not None or self.said().count(text) >= times, text, seconds_max)
        if self.said().count(text) < times:
            raise BenchmarkError(
                f"{self.log.name} lacks {text!r}; the exit code is {self.popen.poll()}:\n{self.tail()}"
            )

    def end(self, how: int, seconds_max: float = START_SECONDS_MAX) -> int:
        """Sends a signal, and returns the exit code. Raises TimeoutExpired."""
        self.popen.send_signal(how)
        return self.popen.wait(seconds_max)

    def tail(self) -> str:
        return self.log.read_text(errors="replace")[-1500:]

    def stop(self) -> None:
        try:
            self.end(signal.SIGTERM, STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.end(signal.SIGKILL)


def wait_until_ready(
    ready: Callable[[], bool], process: Process, what: str, seconds_max: float = START_SECONDS_MAX
) -> None:
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        if process.popen.poll() is not None:
            raise BenchmarkError(f"{what} ended with status {process.popen.returncode}:\n{process.tail()}")
        with suppress(OSError):
            if ready():
                return
        time.sleep(0.05)
    raise BenchmarkError(f"{what} was not ready after {seconds_max:.0f} s:\n{process.tail()}")


def _info(port: int, section: str, name: str) -> int:
    lines = str(ask(port, "INFO", section)).splitlines()
    return int(next(line.partition(":")[2] for line in lines if line.startswith(f"{name}:")))


def _redis_server(stack: ExitStack, directory: Path, port: int, options: Sequence[str]) -> None:
    directory.mkdir(parents=True)
    binary = shutil.which("redis-server")
    if binary is None:
        raise BenchmarkError("redis-server is not installed; the table stands beside Redis, so it is needed")
    fixed = ["--port", str(port), "--bind", "127.0.0.1", "--dir", str(directory), "--save", "", "--daemonize", "no"]
    process = Process([binary, *fixed, *options], directory / "log")
    stack.callback(process.stop)
    wait_until_ready(lambda: ask(port, "PING") == "PONG", process, f"redis-server on port {port}")


def redis_alone(stack: ExitStack, directory: Path) -> System:
    port = free_ports([0])
    _redis_server(stack, directory, port, ["--appendonly", "no"])
    return running("redis", "Redis alone", [port])


def redis_replicated(stack: ExitStack, directory: Path) -> System:
    """One primary and two replicas, the same number of copies as Ringwise; the append-only file is synced every second.

    The file is rewritten only between runs (a fork would land in somebody's figures), and a replica may fall
    behind without limit: both favour Redis.
    """
    first = free_ports([0, 1, 2])
    ports = [first, first + 1, first + 2]
    durable = ["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"]
    durable += ["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"]
    for port in ports:
        role = ["--replicaof", "127.0.0.1", str(first)] if port != first else []
        _redis_server(stack, directory / str(port), port, durable + role)

    def prepare() -> None:
        state = str(ask(first, "INFO", "replication"))
        if state.count("state=online") != 2:
            raise BenchmarkError(f"Redis lost a replica:\n{state}")
        for port in ports:
            if _info(port, "persistence", "aof_current_size") > AOF_BYTES_MAX:
                ask(port, "BGREWRITEAOF")
                while _info(port, "persistence", "aof_rewrite_in_progress"):
                    time.sleep(0.05)

    deadline = time.monotonic() + START_SECONDS_MAX
    while str(ask(first, "INFO", "replication")).count("state=online") != 2:
        if time.monotonic() > deadline:
            raise BenchmarkError("the Redis replicas did not attach")
        time.sleep(0.05)
    system = running("redis_replicas", "Redis, 2 replicas", ports)
    system.prepare = prepare
    return system


def port_options(port: int) -> list[str]:
    """Of `ringwise serve`, for a port of `free_base`. The cluster port follows by itself."""
    return ["--port", str(port), "--http-port", str(port + 1000), "--peer-port", str(port + 2000)]


def _ports_of_a_kind(processes: int) -> int:
    """Returns how many ports in a row one `ringwise serve` needs. Each process has an HTTP port after the shared one."""
    return 1 + processes


class Node:
    """One `ringwise serve`, which can be started behind another command: `prlimit --nofile=…`, `env NAME=VALUE`."""

    def __init__(self, name: str, port: int, data: Path, log: Path, options: Sequence[str]) -> None:
        self.name = name
        self.port = port
        self.data = data
        self.log = log
        self.options = list(options)
        self.process: Process | None = None

    @classmethod
    def at(
        cls, directory: Path, name: str, *options: str, port: int = 0, data: Path | None = None, processes: int = 0
    ) -> Self:
        """Returns a node with its log in this directory. By default, it has its data there, too, and free ports.

        With `processes`, it is a machine of so many members, which the cluster names. `name` is then its rack, because only
        racks tell machines apart that have the same address.
        """
        port, data = port or free_base(_ports_of_a_kind(processes)), data or directory / name
        identity = ["--processes", str(processes), "--rack", name] if processes else ["--name", name]
        given = [*identity, "--data-dir", str(data), *port_options(port), *options]
        return cls(name, port, data, directory / f"{name}.log", given)

    @property
    def seed(self) -> str:
        """For the `--join` of others."""
        return f"127.0.0.1:{self.port + 2000}"

    def start(self, behind: Sequence[str] = (), more: Sequence[object] = (), cwd: Path | None = None) -> None:
        """`more` options hold for this start only."""
        self.process = Process([*behind, RINGWISE, "serve", *self.options, *more], self.log, cwd)

    def send_signal(self, number: int) -> None:
        assert self.process is not None
        self.process.popen.send_signal(number)

    def end(self, how: int = signal.SIGTERM) -> int:
        """Returns the exit code; 0 if it was not started."""
        return 0 if self.process is None else self.process.end(how)

    def answers(self) -> bool:
        """Whether it answers clients; raises BenchmarkError where it has ended."""
        if (code := self.ended()) is not None:
            raise BenchmarkError(
                f"{self.name} ended with status {code}:\n{self.log.read_text(errors='replace')[-1500:]}"
            )
        return answers(self.port)

    def takes_writes(self) -> bool:
        """Like `answers`, for a node that also reaches a quorum."""
        return self.answers() and takes_writes(self.port)

    def ended(self) -> int | None:
        """The exit code of a process that has ended by itself."""
        return None if self.process is None else self.process.popen.poll()

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.popen.pid

    def kill(self) -> None:
        """As `kill -9`."""
        self.end(signal.SIGKILL)
        self.stop()

    def stop(self) -> None:
        if self.process is not None:
            self.process.stop()
            self.process = None


def serve(
    stack: ExitStack,
    directory: Path,
    *options: str,
    behind: Sequence[str] = (),
    data: dict[int, Path] | None = None,
    count: int = NODES,
    form: bool = True,
    processes: int = 0,
) -> list[Node]:
    """Starts nodes, each a `ringwise serve` of its own, and returns them.

    `data` says where some of them keep theirs. `form`: with a first write. With `processes`, each runs so many members.
    """
    spacing, members = _ports_of_a_kind(processes), count * (processes or 1)
    first = free_base(count * spacing)
    directory.mkdir(parents=True, exist_ok=True)
    nodes = []
    for number in range(count):
        name, join = f"n{number + 1}", ["--join", nodes[0].seed] if number else []
        given = [*join, "--expect", str(members), "--membership", "local", *options]
        port = first + number * spacing
        nodes.append(Node.at(directory, name, *given, port=port, data=(data or {}).get(number), processes=processes))
        stack.callback(nodes[-1].stop)
        nodes[-1].start(behind)
        until(nodes[-1].answers, f"{name} answers")  # so they mostly join in the order of their names
    for node in nodes if form else ():
        until(node.takes_writes, f"{node.name} takes writes")
    return nodes


def until(done: Callable[[], bool], what: str, seconds_max: float = START_SECONDS_MAX) -> float:
    """Seconds until then; raises BenchmarkError where it does not come."""
    began = time.monotonic()
    while not done():
        if time.monotonic() - began > seconds_max:
            raise BenchmarkError(f"{what}: not within {seconds_max:.0f} s")
        time.sleep(POLL_SECONDS if time.monotonic() - began < 1 else 3 * POLL_SECONDS)  # questions are a load, too
    return time.monotonic() - began


def run_to_the_end(work: Callable[[], None]) -> int:
    """Exit status of `work`. SIGTERM unwinds the stack as Ctrl-C does, so that the servers are stopped either way."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        work()
    except (BenchmarkError, OSError, RuntimeError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("stopped", file=sys.stderr)
        return 130
    return 0


def faketime_library() -> Path | None:
    return next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
