"""Forks `ringwise` from a parent that has imported the code. The imports take most of the time of a start, and of a command.

    caller ── words, directory, variables, three streams ──▶ parent ── fork ──▶ a go-between, which ends ── fork ──▶ ringwise

The caller adopts the new process (PR_SET_CHILD_SUBREAPER), so signals, pipes and exit codes are those of any other child. That is
what the fork server of `multiprocessing` lacks. The nodes of a forked `ringwise dev` are forked, too.

Callers use `subprocess` or `asyncio` as ever: the import of this module replaces `Popen`, which forks within `switched(True)`.
Each interpreter and each PYTHONPATH has its own parent, so earlier releases are forked, too. A process starts anew behind other
commands than `env` and `nsenter --net`, with LD_PRELOAD, and on other systems than Linux.
"""

import atexit
import ctypes
import gc
import inspect
import json
import os
import pickle
import pkgutil
import runpy
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

RINGWISE = Path(sys.executable).with_name("ringwise")
SWITCH = "HARNESS_PRELOADED"  # a variable, so that it also holds in the programs that a test runs
READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC_")
REQUEST_BYTES_MAX = 1 << 17
PR_SET_CHILD_SUBREAPER = 36

_Popen = subprocess.Popen
_lock = threading.Lock()
_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def switched(is_on: bool, **config: int) -> Iterator[None]:
    """It is off by default: forked nodes share memory, which would falsify a benchmark.

    `config` has fields of `NodeConfig` for the forked nodes of this version.
    """
    before = os.environ.get(SWITCH, "")
    os.environ[SWITCH] = json.dumps(config) if is_on else ""
    try:
        yield
    finally:
        os.environ[SWITCH] = before


class _Request(NamedTuple):
    words: list[str]  # for sys.argv
    directory: Path
    variables: dict[str, str]
    has_own_session: bool
    network_of: str  # the id of a process; empty for the network of the parent


class _ForkingPopen(_Popen):
    own_parent: socket.socket | None = None  # of a supervisor

    def _execute_child(self, *arguments: Any) -> None:
        given = inspect.signature(super()._execute_child).bind(*arguments).arguments
        if (found := _request_for(given)) is None:
            super()._execute_child(*arguments)
            return
        python, request = found
        wanted = given["p2cread"], given["c2pwrite"], given["errwrite"]
        with _lock:
            parent = self.own_parent or _parent_for(python, _read_at_start(request.variables))
            self.pid = _adopt(parent, request, [own if stream == -1 else stream for own, stream in enumerate(wanted)])
        self._child_created = True
        self._close_pipe_fds(*(given[pipe + end] for pipe in ("p2c", "c2p", "err") for end in ("read", "write")))


def _request_for(given: dict[str, Any]) -> tuple[Path, _Request] | None:
    """The interpreter and the request for these arguments of `Popen`. None if the process has to start anew."""
    is_special = any(given[name] for name in ("shell", "executable", "preexec_fn", "pass_fds", "uid", "gid"))
    if not os.environ.get(SWITCH) or is_special or not isinstance(given["args"], list | tuple):
        return None
    words, network_of = list(map(os.fsdecode, given["args"])), ""
    variables = dict(os.environ if given["env"] is None else given["env"])
    if words[:3] == ["nsenter", "--net", "--target"]:
        network_of, *words = words[3:]
    if words[0] == "env" and len(words) > 1:
        del words[0]
        while len(words) > 1 and "=" in words[0]:
            variables.update([words.pop(0).split("=", 1)])
    program = Path(words[0])
    if words[1:3] == ["-m", "ringwise.cli"]:
        del words[:2]
    elif program.name != "ringwise":
        return None
    python = program.with_name("python")
    if not (python.is_absolute() and python.exists()) or variables.get("LD_PRELOAD"):
        return None
    directory = Path(given["cwd"] or ".").resolve(strict=True)
    request = _Request(words, directory, variables, given["start_new_session"], network_of)
    return (python, request) if len(pickle.dumps(tuple(request))) <= REQUEST_BYTES_MAX else None


def _read_at_start(variables: Mapping[str, str]) -> frozenset[tuple[str, str]]:
    return frozenset((name, value) for name, value in variables.items() if name.startswith(READ_AT_START))


@cache
def _parent_for(python: Path, variables: frozenset[tuple[str, str]]) -> socket.socket:
    """The connection to a parent, which ends with it."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        # Its stdout is a pipe, so that Python does not take the stdout of a child for a file in which it can seek.
        process = _Popen([python, "-P", __file__], stdin=theirs, stdout=subprocess.PIPE, env=dict(variables))
    for step in (process.communicate, ours.close, process.kill):
        atexit.register(step)
    return ours


def _adopt(parent: socket.socket, request: _Request, streams: list[int]) -> int:
    """Returns the id of a new child of this process. Raises OSError."""
    _call_libc("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        socket.send_fds(parent, [pickle.dumps(tuple(request))], streams)
        if not (reply := parent.recv(16)):
            raise ChildProcessError(f"{request.words} could not be forked; the reason is on stderr")
        return int(reply)
    finally:
        _call_libc("prctl", PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def _call_libc(name: str, *arguments: int) -> None:
    if getattr(_libc, name)(*arguments):
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")


# -- in the parent, and in its children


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
            _become(_Request(*pickle.loads(request)), streams)
            os.write(write_end, b"%d" % os.getpid())
        for descriptor in (write_end, *streams):
            os.close(descriptor)
        with os.fdopen(read_end, "rb") as pid:
            if not go_between:
                return
            os.waitpid(go_between, 0)
            connection.send(pid.read())


def _become(request: _Request, streams: list[int]) -> None:
    if request.network_of:
        with Path(f"/proc/{request.network_of}/ns/net").open("rb") as namespace:
            _call_libc("setns", namespace.fileno(), 0)
    if request.has_own_session:
        os.setsid()
    os.chdir(request.directory)
    os.environ.clear()
    os.environ.update(request.variables)
    for own, stream in enumerate(streams):
        os.dup2(stream, own)
    sys.stdout.reconfigure(line_buffering=os.isatty(1))
    sys.argv = request.words
    signal.signal(signal.SIGINT, signal.default_int_handler)


def _fork_parent_of_nodes() -> None:
    """A supervisor can only adopt its descendants, so it needs a parent of its own, made before it has threads."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork():
        theirs.close()
        _ForkingPopen.own_parent = ours
    else:
        ours.close()
        _serve(theirs)


def _import_all() -> None:
    gc.disable()
    commands = pkgutil.iter_modules(import_module("ringwise.cli").__path__, "cli.")
    for name in (*(each.name for each in commands if each.name != "cli.__main__"), "runtime.serve", "admin.overview"):
        if find_spec(f"ringwise.{name.partition('.')[0]}") and find_spec(f"ringwise.{name}"):  # in this release
            import_module(f"ringwise.{name}")
    gc.freeze()  # or a child's collector would touch, and so copy, every page
    gc.enable()


def _end(code: int) -> NoReturn:
    """After all threads have ended. To free the modules would copy their pages, and take longer than most commands."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


def _main() -> None:
    _import_all()
    _serve(socket.socket(fileno=os.dup(0)))
    if sys.argv[1:2] == ["dev"] or any(word.startswith("--processes") for word in sys.argv):
        _fork_parent_of_nodes()
    cli = import_module("ringwise.cli")
    if Path(cli.__file__).is_relative_to(Path(__file__).parents[1] / "src"):
        serve = import_module("ringwise.runtime.serve")
        serve.NodeConfig = partial(serve.NodeConfig, **json.loads(os.environ.get(SWITCH, "{}")))
    codes: list[int] = []
    atexit.register(lambda: codes and _end(*codes))  # It comes first, so that it runs after those of the command.
    try:
        if sys.argv[0] == cli.__name__:
            runpy.run_module(cli.__name__, run_name="__main__", alter_sys=True)
        else:
            cli.main()
    except SystemExit as end:
        if isinstance(end.code, int):
            codes.append(end.code)
        raise


if sys.platform == "linux":
    subprocess.Popen = _ForkingPopen
if __name__ == "__main__":
    _main()
