"""Forks `ringwise` from a parent that has imported the code. The imports take most of the time of a start, and of a command.

    caller ── words, directory, variables, three streams ──▶ parent ── fork ──▶ a go-between, which ends ── fork ──▶ ringwise

The caller adopts the new process (PR_SET_CHILD_SUBREAPER), so signals, pipes and exit codes are those of any other child. That is
what the fork server of `multiprocessing` lacks. The nodes of a forked `ringwise dev` are forked, too.

Callers use `subprocess` or `asyncio` as ever: the import of this module replaces `Popen`, which forks within `switched(True)`.
A process starts anew behind another command, with variables that change the interpreter, and on other systems than Linux.
"""

import atexit
import ctypes
import gc
import inspect
import os
import pickle
import runpy
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

RINGWISE = Path(sys.executable).with_name("ringwise")
SWITCH = "HARNESS_PRELOADED"  # a variable, so that it also holds in the programs that a test runs
PROGRAMS = ([str(RINGWISE)], [sys.executable, "-m", "ringwise.cli"])
READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC_")
REQUEST_BYTES_MAX = 1 << 17
PR_SET_CHILD_SUBREAPER = 36

_Popen = subprocess.Popen
_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def switched(is_on: bool) -> Iterator[None]:
    """It is off by default: forked nodes share memory, which would falsify a benchmark."""
    before = os.environ.get(SWITCH, "")
    os.environ[SWITCH] = "1" if is_on else ""
    try:
        yield
    finally:
        os.environ[SWITCH] = before


class _Parent:
    """The caller's end. The parent starts with the first request, and ends with its connection."""

    def __init__(self) -> None:
        self.connection: socket.socket | None = None
        self.variables = _read_at_start(os.environ)
        self._lock = threading.Lock()

    def fork(self, request: bytes, streams: list[int]) -> int:
        """Returns the process id of a new child of this process. Raises OSError."""
        with self._lock:
            self.connection = self.connection or self._start()
            _libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                socket.send_fds(self.connection, [request], streams)
                if not (reply := self.connection.recv(16)):
                    raise ChildProcessError("the parent of the test nodes has ended; its error is on stderr")
                return int(reply)
            finally:
                _libc.prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        variables = {name: value for name, value in os.environ.items() if not name.startswith(READ_AT_START)}
        with theirs:
            # Its stdout is a pipe, so that Python does not take the stdout of a child for a file in which it can seek.
            command = [sys.executable, "-P", __file__]
            process = _Popen(command, stdin=theirs, stdout=subprocess.PIPE, env=variables | self.variables)
        atexit.register(process.communicate)
        atexit.register(ours.close)
        atexit.register(process.kill)
        return ours


class _ForkingPopen(_Popen):
    def _execute_child(self, *arguments: Any) -> None:
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        if (request := _request(given)) is None:
            super()._execute_child(*arguments)
            return
        streams = [given["p2cread"], given["c2pwrite"], given["errwrite"]]
        self.pid = _parent.fork(request, [own if stream == -1 else stream for own, stream in enumerate(streams)])
        self._child_created = True
        self._close_pipe_fds(*(given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")))


def _read_at_start(variables: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in variables.items() if name.startswith(READ_AT_START)}


def _request(given: dict[str, Any]) -> bytes | None:
    """What the parent has to know of the arguments of `Popen`. None if the process has to start anew."""
    is_special = any(given[name] for name in ("shell", "executable", "preexec_fn", "pass_fds", "uid", "gid"))
    if not os.environ.get(SWITCH) or is_special or not isinstance(given["args"], list | tuple):
        return None
    words = list(map(os.fsdecode, given["args"]))
    variables = dict(os.environ if given["env"] is None else given["env"])
    program = next((each for each in PROGRAMS if words[: len(each)] == each), None)
    if program is None or _read_at_start(variables) != _parent.variables:
        return None
    directory = Path(given["cwd"] or ".").resolve(strict=True)
    request = pickle.dumps((words[len(program) - 1 :], directory, variables, given["start_new_session"]))
    return request if len(request) <= REQUEST_BYTES_MAX else None


def _serve(connection: socket.socket) -> None:
    """The parent's loop. It returns only in a new process, which is then ready to run its command."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the caller
    while True:
        request, streams, _, _ = socket.recv_fds(connection, REQUEST_BYTES_MAX, 3)
        if not request:
            os._exit(0)
        read_end, write_end = os.pipe()
        if not (go_between := os.fork()):
            if os.fork():
                os._exit(0)
            connection.close()
            _become(streams, *pickle.loads(request))
            os.write(write_end, b"%d" % os.getpid())
        for descriptor in (write_end, *streams):
            os.close(descriptor)
        with os.fdopen(read_end, "rb") as pid:
            if not go_between:
                return
            os.waitpid(go_between, 0)
            connection.send(pid.read())


def _become(streams: list[int], words: list[str], directory: Path, variables: dict[str, str], is_leader: bool) -> None:
    for own, stream in enumerate(streams):
        os.dup2(stream, own)
    sys.stdout.reconfigure(line_buffering=os.isatty(1))
    sys.argv = words
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(variables)
    if is_leader:
        os.setsid()
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _fork_parent_of_nodes() -> None:
    """A supervisor can only adopt its descendants, so it needs a parent of its own, made before it has threads."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork():
        theirs.close()
        _parent.connection = ours
    else:
        ours.close()
        _serve(theirs)


def _main() -> None:
    gc.disable()
    cli = import_module("ringwise.cli")
    for name in ("runtime.serve", "admin.overview", *(f"cli.{module}" for module in cli.COMMANDS.values())):
        import_module(f"ringwise.{name}")
    gc.freeze()  # or a child's collector would touch, and so copy, every page
    gc.enable()
    _serve(socket.socket(fileno=os.dup(0)))
    if sys.argv[1:2] == ["dev"] or any(word.startswith("--processes") for word in sys.argv):
        _fork_parent_of_nodes()
    if sys.argv[0] == cli.__name__:
        runpy.run_module(cli.__name__, run_name="__main__", alter_sys=True)
    else:
        cli.main()


_parent = _Parent()
if sys.platform == "linux":
    subprocess.Popen = _ForkingPopen

if __name__ == "__main__":
    _main()
