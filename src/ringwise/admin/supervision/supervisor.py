"""Runs nodes as child processes, one `ringwise serve` each.

The nodes do not outlive the supervisor, however that ends: each holds one end of a pipe or a socket pair as its stdin, and stops
cleanly when the other end closes.

`DevSupervisor` runs a same-machine cluster. A node that dies stays down until `dev start N` asks for it, so that a kill can be
watched. `ringwise serve --processes` starts it again (processes.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import json
import os
import re
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import IO

from ringwise.admin.node_client import CallError, Credentials, NodeClient
from ringwise.admin.supervision.dev_layout import DIRECTORY, HOST, WAN_PORT_OFFSET, Layout, NodeLayout
from ringwise.admin.supervision.dev_wan import Wan
from ringwise.runtime.privacy import make_private
from ringwise.runtime.settings import CLIENT_PORT, VARIABLE_PREFIX, StartError

# For each three nodes that start together. A node with a gigabyte of log to replay takes most of this.
READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
HEAL_TIMEOUT_S = 5.0  # several of a dialer's longest pauses
POLL_S = 0.05
LEAVE_POLL_S = 0.5
# A second Ctrl-C kills the nodes, unless it follows at once: a process group and its leader may both pass on the first.
INSIST_AFTER_S = 1.0
CUT = {"both": "", "in": " (nothing sent to it arrives)", "out": " (nothing it sends arrives)"}
# The directories and logs of present and former members, and the files of the supervisors and the autoscaler.
_OWN_ENTRY = re.compile(r"[np]\d+(\.log)?|.+-left-\d+|(dev|serve|drain)\..+|lost\+found")


class ChildProcess:
    """A child process that runs `ringwise serve`. It can be started again after it has ended."""

    def __init__(self, arguments: list[str]) -> None:
        self.arguments = arguments
        self.stopping = False
        self._process: asyncio.subprocess.Process | None = None

    @property
    def pid(self) -> int | None:
        return self._process.pid if self._process is not None and self._process.returncode is None else None

    async def start(self, log: IO[bytes] | None = None, stdin: int = asyncio.subprocess.PIPE) -> None:
        """Starts the process, whose output goes to `log`, or else to the supervisor's own output. If `stdin` is a socket, the
        process sends heartbeats there.
        """
        self.stopping = False
        self._process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "ringwise.cli",
            "serve",
            *self.arguments,
            "--stop-with-stdin",
            # The arguments say everything.
            env={name: value for name, value in os.environ.items() if not name.startswith(f"{VARIABLE_PREFIX}_")},
            stdin=stdin,
            stdout=log,
            stderr=log,
            start_new_session=True,  # Ctrl-C in the terminal is for the supervisor, which stops its nodes in order
        )

    async def wait(self) -> int:
        assert self._process is not None
        return await self._process.wait()

    async def stop(self, timeout_s: float | None = None) -> None:
        """Stops the process with SIGTERM, and waits for its end. Kills it if that takes longer than `timeout_s`."""
        process = self._process
        if process is None or process.returncode is not None:
            return
        self.stopping = True
        self.kill(signal.SIGTERM)
        try:
            async with asyncio.timeout(timeout_s):
                await process.wait()
        except TimeoutError:
            self.kill()
            await process.wait()

    def kill(self, number: signal.Signals = signal.SIGKILL) -> None:
        """Sends the process a signal, if it runs. It avoids `Process.send_signal`, which would reap a process that has just
        ended, so that asyncio would report the exit code 255.
        """
        if (pid := self.pid) is not None:
            with contextlib.suppress(ProcessLookupError):  # It has ended, and `wait` is about to say how.
                os.kill(pid, number)


class NodeProcess(ChildProcess):
    """A node of a same-machine cluster."""

    def __init__(self, layout: NodeLayout, arguments: list[str], credentials: Credentials) -> None:
        super().__init__(arguments)
        self.layout = layout
        self.client = NodeClient(HOST, layout.port, credentials)
        self.watcher: asyncio.Task[None] | None = None  # done when the end of the process was dealt with
        self._log_start = 0

    async def start(self, log: IO[bytes] | None = None, stdin: int = asyncio.subprocess.PIPE) -> None:
        with self.layout.log.open("ab") as log:
            make_private(self.layout.log)
            self._log_start = log.tell()
            await super().start(log, stdin)

    def ready(self, members: int) -> bool:
        """Returns whether the node answers, and counts at least `members` members as up. It blocks, so call it in a thread.
        Raises StartError if the node wants a password that the supervisor lacks.
        """
        try:
            info = self.client.info("ringwise")
        except CallError as error:
            if error.reason.startswith("NOAUTH"):
                raise StartError(
                    f"{self.layout.name} runs, but its default user has got a password; "
                    "save that in a file, and start the cluster with 'ringwise dev --password-file FILE'"
                ) from error
            return False
        return info.get("node") == self.layout.name and int(info["members_up"]) >= members

    def cut_off(self) -> bool:
        """Asks the node whether `ringwise dev partition` has cut it off. It blocks, and raises CallError."""
        return self.client.info("ringwise").get("cut_off") == "1"

    def last_words(self) -> str:
        """Returns why the node has ended: the last error line in the log of this run, or else the log's last line."""
        with self.layout.log.open("rb") as log:
            log.seek(self._log_start)
            lines = [line.strip() for line in log.read().decode(errors="replace").splitlines() if line.strip()]
        errors = [line.removeprefix("ringwise: ") for line in lines if line.startswith("ringwise: ")]
        return (errors or lines or ["it said nothing"])[-1]


class Supervisor[Child: ChildProcess]:
    """Child processes that run on one directory until a signal."""

    def __init__(self, directory: Path, nodes: dict[int, Child]) -> None:
        self._directory = directory
        self._nodes = nodes
        self._stop = asyncio.Event()
        self._stop_asked_s = 0.0
        self._lock: IO[bytes] | None = None

    def _claim_directory(self, command: str) -> None:
        """Creates the data directory, and locks it against a second `ringwise COMMAND`. Raises StartError."""
        try:
            self._directory.mkdir(parents=True, exist_ok=True)
            self._lock = (self._directory / f"{command}.lock").open("ab")
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise StartError(f"another 'ringwise {command}' is running on {self._directory}") from error
        except OSError as error:
            raise StartError(f"cannot write to {self._directory}: {error.strerror}") from error

    def _make_private(self) -> None:
        """Closes the directory to other users, unless it also has files of other programs. Each node closes its own anyway."""
        if all(_OWN_ENTRY.fullmatch(entry.name) for entry in self._directory.iterdir()):
            make_private(self._directory)

    def _handle_signals(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._on_signal)

    def _on_signal(self) -> None:
        now = time.monotonic()
        if not self._stop.is_set():
            self._stop.set()
            self._stop_asked_s = now
        elif now - self._stop_asked_s > INSIST_AFTER_S:
            for node in self._nodes.values():
                node.kill()

    async def _stop_all(self, timeout_s: float | None = None) -> None:
        self._stop.set()
        await asyncio.gather(*(node.stop(timeout_s) for node in self._nodes.values()))


class DevSupervisor(Supervisor[NodeProcess]):
    """Runs the nodes of `ringwise dev`, and serves the socket through which commands such as `dev stop` control them."""

    def __init__(
        self, layout: Layout, options: list[str], credentials: Credentials, print_line: Callable[[str], None], wan: Wan
    ) -> None:
        self._wan = wan
        self._layout = layout
        self._print_line = print_line
        self._options = options
        self._credentials = credentials
        nodes = {node.number: NodeProcess(node, self._arguments(node, options), credentials) for node in layout.nodes()}
        super().__init__(layout.directory, nodes)

    async def run(self, welcome: Callable[[list[tuple[NodeLayout, int]], float], None]) -> None:
        """Starts all nodes, calls `welcome` when they are ready, and runs until a signal.

        `welcome` gets each running node with its process id, and the seconds that the start took. If the start fails, all
        nodes are stopped, and StartError is raised.
        """
        self._claim_directory("dev")
        _check_ports(self._layout.nodes())
        self._handle_signals()
        server = await self._listen()
        try:
            began = time.monotonic()
            # Once formed, a cluster serves without some of its members; before, a missing one is a mistake in the set-up.
            formed = self._layout.state.formed
            await self._until_ready(await self._start_all(), all_needed=not formed)
            if not self._stop.is_set():
                self._layout.state.formed = True
                self._layout.save()
                running = [(node.layout, node.pid) for node in self._nodes.values() if node.pid is not None]
                welcome(running, time.monotonic() - began)
                await self._stop.wait()
        finally:
            self._stop.set()
            server.close()
            (self._layout.directory / "dev.sock").unlink(missing_ok=True)
            await self._stop_all(STOP_TIMEOUT_S)
            self._wan.close()

    def _arguments(self, node: NodeLayout, options: list[str], join: str | None = None) -> list[str]:
        join = join or self._layout.join_address(node)
        return [
            *("--name", node.name, "--data-dir", str(node.data_dir), "--host", HOST),
            *("--port", str(node.port), "--http-port", str(node.http_port), "--peer-port", str(node.peer_port)),
            *("--cluster-port", str(node.cluster_port)),
            *(("--join", join) if join is not None else ()),
            *("--expect", str(len(self._layout.state.numbers))),
            *(("--datacenter", node.datacenter, "--wan-port-offset", str(WAN_PORT_OFFSET)) if node.datacenter else ()),
            *options,
        ]

    def _claim_directory(self, command: str) -> None:
        super()._claim_directory(command)
        self._make_private()
        try:
            self._layout.save()
        except OSError as error:
            raise StartError(f"cannot write to {self._directory}: {error.strerror}") from error

    async def _start_all(self) -> list[NodeProcess]:
        """Starts and returns all nodes that have not lost their directories. Raises StartError if no node can start."""
        # Whether a lost node is to be replaced is known to running nodes only, so `dev start` asks them later.
        losses = {number: self._loss(node.layout) for number, node in self._nodes.items()}
        startable = [node for number, node in self._nodes.items() if losses[number] is None]
        for loss in losses.values():
            if loss is not None and not startable:
                raise StartError(loss)
            if loss is not None:
                self._print_line(f"{loss}. The others go on.")
        for node in startable:
            await self._start(node)
        return startable

    def _loss(self, node: NodeLayout) -> str | None:
        """Returns a message for the user if a node must not start because its directory is gone, and None if it may start.

        The other nodes would refuse it with an empty directory, unless `ringwise replace` has given up the lost one. The
        directory is not created either, so that the lost one can be put back.
        """
        if not self._layout.state.formed or (node.data_dir / "identity").exists():
            return None
        return (
            f"{node.name} cannot start: {node.data_dir}, which made it a member of this cluster, is gone; "
            f"put it back, or give it up: {replace_command(self._layout, node)}; then: {start_command(self._layout, node)}"
        )

    def _find_seed(self, node: NodeLayout) -> NodeLayout | None:
        """Returns a running node that lists `node` as a lost member, so that `node` can rejoin through it, or None. It
        blocks.
        """
        for other in self._nodes.values():
            if other.pid is not None:
                with contextlib.suppress(CallError):
                    if node.name in other.client.info("ringwise").get("lost_members", "").split(","):
                        return other.layout
        return None

    async def _start(self, node: NodeProcess) -> None:
        await self._wan.listen(node.layout)
        await node.start()
        node.watcher = asyncio.create_task(self._watch(node))

    async def _watch(self, node: NodeProcess) -> None:
        pid = node.pid
        code = await node.wait()
        if node.stopping or self._stop.is_set() or not self._layout.state.formed:
            return
        if code >= 0 and not await self._is_member(node):
            self._print_line(self._forget(node))
        else:
            how = f"was killed by signal {-code}" if code < 0 else f"ended with code {code}: {node.last_words()}"
            self._print_line(
                f"{node.layout.name} (pid {pid}) {how}. Start it again: {start_command(self._layout, node.layout)}"
            )

    async def _until_ready(self, nodes: list[NodeProcess], *, all_needed: bool = True) -> None:
        """Waits until each node answers, and has links to all running nodes. Raises StartError if that takes too long, or if a
        node ends. Without `all_needed`, nodes that end are left out, as long as one remains.
        """
        timeout_s = READY_TIMEOUT_S * max(1, len(nodes) / 3)
        deadline = time.monotonic() + timeout_s
        waiting = list(nodes)
        while waiting and not self._stop.is_set():
            ended = [node for node in nodes if node.pid is None]
            if ended and (all_needed or len(ended) == len(nodes)):
                raise StartError(f"{ended[0].layout.name} did not start: {ended[0].last_words()}")
            waiting = [node for node in waiting if node not in ended]  # its watcher says why
            if time.monotonic() > deadline:
                names = ", ".join(node.layout.name for node in waiting)
                raise StartError(f"{names} not ready after {timeout_s:.0f} s; see {waiting[0].layout.log}")
            # A node is ready with links to all running nodes: others may have been killed, and stay down.
            running = sum(node.pid is not None for node in self._nodes.values())
            # One after another, because the questions take processor time from nodes that are starting.
            is_ready = bool(waiting) and await asyncio.to_thread(waiting[0].ready, running)
            if is_ready:
                waiting.pop(0)
            else:
                await asyncio.sleep(POLL_S)

    async def _listen(self) -> asyncio.Server:
        # Bound by its name alone: the path of a socket may not exceed 107 bytes, that of a directory may.
        listener = socket.socket(socket.AF_UNIX)
        with contextlib.chdir(self._layout.directory):
            Path("dev.sock").unlink(missing_ok=True)
            listener.bind("dev.sock")
        (self._layout.directory / "dev.sock").chmod(0o600)
        return await asyncio.start_unix_server(self._answer, sock=listener)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = json.loads(await reader.readline())
            try:
                reply: dict[str, object]
                if request["command"] == "wan":
                    reply = self._wan.change(request["cut"], request["latency_ms"])
                else:
                    text = await self._do(request["command"], request["node"], request["direction"])
                    reply = {"text": text, "nodes": self.described()}
            except StartError as error:
                reply = {"error": str(error)}
            writer.write(json.dumps(reply).encode() + b"\n")
            await writer.drain()
        except ConnectionError:
            self._print_line("a 'ringwise dev' command went away before its answer")
        finally:
            writer.close()

    def described(self) -> list[dict[str, object]]:
        """Returns the name, process id, ports and paths of each node, for JSON. `pid` is None if the node does not run."""
        return [
            {
                "name": node.layout.name,
                "pid": node.pid,
                "port": node.layout.port,
                "http_port": node.layout.http_port,
                "peer_port": node.layout.peer_port,
                "cluster_port": node.layout.cluster_port,
                "data_dir": str(node.layout.data_dir),
                "log": str(node.layout.log),
            }
            for node in self._nodes.values()
        ]

    async def _do(self, command: str, number: int | None, direction: str) -> str:
        """Runs a `ringwise dev` command for the node with this number, and returns the text to print, or raises StartError.
        Without a number, the command is `add`, or `heal` for all nodes.
        """
        if number is None:
            return await (self._add() if command == "add" else self._heal_all())
        node = self._nodes.get(number)
        if node is None:
            names = ", ".join(each.layout.name for each in self._nodes.values())
            raise StartError(f"there is no n{number}; the nodes are {names}")
        name = node.layout.name
        if command == "stop":
            if node.pid is None:
                raise StartError(f"{name} is not running")
            await node.stop(STOP_TIMEOUT_S)
            return f"{name} is stopped; start it again: {start_command(self._layout, node.layout)}"
        if command == "remove":
            return await self._remove(node)
        if command in ("partition", "heal"):
            return await self._cut(node, command, direction)
        if node.pid is not None:
            raise StartError(f"{name} is running already (pid {node.pid})")
        loss = self._loss(node.layout)
        if loss is not None:
            seed = await asyncio.to_thread(self._find_seed, node.layout)
            if seed is None:
                raise StartError(loss)
            node.arguments = self._arguments(node.layout, self._options, f"{HOST}:{seed.peer_port}")
        _check_ports([node.layout])
        await self._start(node)
        await self._until_ready([node])
        if loss is not None:
            return (
                f"{name} is up, with an empty directory, and is being filled: pid {node.pid}, port {node.layout.port}"
            )
        return f"{name} is up: pid {node.pid}, port {node.layout.port}"

    async def _add(self) -> str:
        seed = next((node.layout for node in self._nodes.values() if node.pid is not None), None)
        layout = next(filter(_has_free_ports, self._layout.free_nodes()), None)
        if seed is None or layout is None:
            raise StartError("no node is running that a new one could join" if seed is None else "no ports are free")
        await self._wan.listen(layout)
        arguments = self._arguments(layout, self._options, f"{HOST}:{seed.peer_port}")
        node = self._nodes[layout.number] = NodeProcess(layout, arguments, self._credentials)
        self._layout.add(layout.number)
        await node.start()
        try:
            await self._until_ready([node])
        except StartError:
            if node.pid is None and not (layout.data_dir / "topology").exists():  # it has not become a member
                self._forget(node)
            raise
        finally:
            if node.pid is not None:
                node.watcher = asyncio.create_task(self._watch(node))
        progress = f"{program()} status --watch{port_option(seed)}"
        return f"{layout.name} has joined, and gets its share of the data: pid {node.pid}, port {layout.port}; see: {progress}"

    async def _remove(self, node: NodeProcess) -> str:
        """Waits until a node has handed over its data and left, and returns the text to print. Raises StartError."""
        name = node.layout.name
        if node.pid is None:
            if not await self._is_member(node):
                return self._forget(node)
            start = start_command(self._layout, node.layout)
            port = port_option(self._layout.other(node.layout) or node.layout)
            raise StartError(
                f"{name} is not running, so it cannot hand over its data: {start}; or, if they are lost: "
                f"{program()} remove {name}{port}, and then this command again"
            )
        try:
            await asyncio.to_thread(node.client.call, "RW.MEMBERS", "LEAVE", name)
        except CallError as error:
            raise StartError(f"{name} cannot leave: {error.reason}") from error
        while node.pid is not None:
            await asyncio.sleep(LEAVE_POLL_S)
            with contextlib.suppress(CallError):
                status = await asyncio.to_thread(node.client.json, "RW.MEMBERS", "STATUS")
                if name in (member["node"] for member in status["members"]) and name not in status["leaving"]:
                    raise StartError(f"{name} stays: somebody has taken back that it leaves")
        if node.watcher is not None:
            await node.watcher
        if node.layout.number in self._nodes:
            raise StartError(f"{name} has ended before it had handed over its data: {node.last_words()}")
        return _farewell(node.layout)

    async def _is_member(self, node: NodeProcess) -> bool:
        """Returns whether a node is still a member. It counts as one unless another running node says that it is not."""
        for other in [other for other in self._nodes.values() if other is not node and other.pid is not None]:
            with contextlib.suppress(CallError):
                info = await asyncio.to_thread(other.client.info, "ringwise")
                names = [value for field, value in info.items() if field.startswith("member_")]
                if names and node.layout.name not in names:
                    return False
        return True

    def _forget(self, node: NodeProcess) -> str:
        """Removes a node from the layout, so that it is never started again. Returns the message that it has left."""
        del self._nodes[node.layout.number]
        self._layout.remove(node.layout.number)
        return _farewell(node.layout)

    async def _cut(self, node: NodeProcess, command: str, direction: str) -> str:
        """Runs the command "partition" or "heal" for one node, and returns the text to print."""
        name = node.layout.name
        port = node.layout.port
        if command == "partition":
            await self._switch(node, command, direction)
            healing = f"{program()} dev heal {node.layout.number}{data_dir_option(self._layout)}"
            return f"{name} is cut off from the others{CUT[direction]}, and answers clients on port {port}; heal it: {healing}"
        was_cut_off = await self._is_cut_off(node)
        await self._switch(node, command)
        if not was_cut_off:
            others = [other for other in self._nodes.values() if other is not node and await self._is_cut_off(other)]
            named = ", ".join(other.layout.name for other in others)
            return f"{name} was not cut off" + (
                f", but {named} {'is' if len(others) == 1 else 'are'}" if others else ""
            )
        if await self._linked():
            return f"{name} is joined to the others again"
        return f"{name} is no longer cut off, but has not reached all others yet"

    async def _is_cut_off(self, node: NodeProcess) -> bool:
        """Returns whether `ringwise dev partition` has cut the node off. It is False if the node does not run or answer."""
        try:
            return node.pid is not None and await asyncio.to_thread(node.cut_off)
        except CallError:
            return False

    async def _heal_all(self) -> str:
        self._wan.heal()
        running = [node for node in self._nodes.values() if node.pid is not None]
        for node in running:
            await self._switch(node, "heal")
        if await self._linked():
            return "no node is cut off"
        return "no node is cut off any longer, but not all have reached one another yet"

    async def _switch(self, node: NodeProcess, command: str, *arguments: str) -> None:
        name = node.layout.name
        if node.pid is None:
            raise StartError(f"{name} is not running")
        try:
            await asyncio.to_thread(node.client.call, "RW.DEV", command.upper(), *arguments)
        except CallError as error:
            raise StartError(f"{name} cannot {command}: {error.reason}") from error

    async def _linked(self) -> bool:
        """Returns whether all running nodes count each other as up within HEAL_TIMEOUT_S. Each is asked, because one end of a
        link may notice it before the other.
        """
        running = [node for node in self._nodes.values() if node.pid is not None]
        deadline = time.monotonic() + HEAL_TIMEOUT_S
        for node in running:
            while not await asyncio.to_thread(node.ready, len(running)):
                if time.monotonic() > deadline:
                    return False
                await asyncio.sleep(POLL_S)
        return True


def start_command(layout: Layout, node: NodeLayout) -> str:
    return f"{program()} dev start {node.number}{data_dir_option(layout)}"


def replace_command(layout: Layout, node: NodeLayout) -> str:
    return f"{program()} replace {node.name}{port_option(layout.other(node) or node)}"


def port_option(node: NodeLayout) -> str:
    """Returns the text " --port N" with which a command asks this node, or "" if the node has the default port."""
    return "" if node.port == CLIENT_PORT else f" --port {node.port}"


def _farewell(node: NodeLayout) -> str:
    return f"{node.name} has left the cluster; its directory {node.data_dir} can be removed"


def program() -> str:
    """Returns the name of the `ringwise` program as the user typed it, with its path, for command lines in messages."""
    name = sys.argv[0]
    return name if name.endswith("ringwise") else "ringwise"


def data_dir_option(layout: Layout) -> str:
    return "" if layout.directory == DIRECTORY else f" --data-dir {layout.directory}"


def ask(directory: Path, command: str, node: int | None, direction: str = "both", **more: object) -> dict[str, object]:
    """Sends a command to the `ringwise dev` on a directory. The answer's field "text" is for the user. Raises StartError."""
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            with contextlib.chdir(directory):
                connection.connect("dev.sock")
        except OSError as error:
            where = "" if directory == DIRECTORY else f" --data-dir {directory}"
            raise StartError(f"no cluster is running on {directory}; start one with: {program()} dev{where}") from error
        if command != "remove":  # a node may have much data to hand over
            connection.settimeout(READY_TIMEOUT_S + STOP_TIMEOUT_S)
        try:
            connection.sendall(
                json.dumps({"command": command, "node": node, "direction": direction, **more}).encode() + b"\n"
            )
            line = connection.makefile("rb").readline()
        except OSError as error:
            raise StartError(f"the cluster on {directory} does not answer: {error}") from error
    if not line:
        raise StartError(f"the cluster on {directory} stopped")
    reply: dict[str, object] = json.loads(line)
    if "error" in reply:
        raise StartError(str(reply["error"]))
    return reply


def _has_free_ports(node: NodeLayout) -> bool:
    try:
        _check_ports([node])
    except StartError:
        return False
    return True


def _check_ports(nodes: list[NodeLayout]) -> None:
    for node in nodes:
        for port in (node.port, node.http_port, node.peer_port, node.cluster_port):
            with socket.socket() as listener, socket.socket(type=socket.SOCK_DGRAM) as datagrams:
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                try:
                    listener.bind((HOST, port))
                    listener.listen(1)
                    if port == node.peer_port:
                        datagrams.bind((HOST, port))
                except OSError as error:
                    raise StartError(
                        f"port {port}, for {node.name}, cannot be used: {error.strerror}; choose others with --port"
                    ) from error
