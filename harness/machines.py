"""Machines on one private network, on which an installed Ringwise runs as an unprivileged user. It needs Linux, `ip` and root.

    machine (10.0.0.1, fd00::1) ─ veth ─┐
    machine (10.0.0.2, fd00::2) ─ veth ─┼─ bridge (10.0.0.254, fd00::254): this process
    …                                  ─┘

A machine is a network namespace. Each program on it also gets mounts of its own, as in a container: the installation at
/opt/ringwise, its volumes, and no checkout. This process's own network and mounts are private, too, so nothing is left behind.
"""

from __future__ import annotations

import ctypes
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from harness.network import CLONE_NEWNET
from harness.servers import BenchmarkError, Process

CLONE_NEWNS = 0x20000
ROOT = Path(__file__).parent.parent
INSTALLATION = ROOT / "build" / "deploy-image"
TOOLS = ROOT / "build" / "deploy-tools" / "bin"  # scripts/deploy-tools
CONTAINERFILE = (ROOT / "deploy" / "Containerfile").read_text().replace("\\\n", " ")
# The installation of this Python is mounted there, because it may lie where the nodes' user cannot see it.
PYTHON = "/opt/ringwise/python/bin/python{}.{}".format(*sys.version_info)
USER = 10001
PATH = "/opt/ringwise/bin:/usr/sbin:/usr/bin:/sbin:/bin"
BRIDGE = "10.0.0.254"
COMMAND_TIMEOUT_S = 300


def run(*command: str | Path, codes: Sequence[int] = (0,), **options: object) -> str:
    """The output of a command; raises BenchmarkError if it fails."""
    words = list(map(str, command))
    done = subprocess.run(words, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False, **options)
    if done.returncode not in codes:
        raise BenchmarkError(f"{shlex.join(words)} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def check(is_true: object, what: str) -> None:
    if not is_true:
        raise BenchmarkError(f"it is not true that {what}")


def mounted(mounts: Mapping[str, Path], *, hides_checkout: bool = True) -> list[str]:
    """The words before a command that is to see the installation, and these directories by their mount points."""
    points: dict[str, Path | None] = dict.fromkeys(["/opt", "/var/lib", *(["/run"] if mounts else [])])  # None: empty
    points |= {"/opt/ringwise": INSTALLATION, **mounts, **({str(ROOT): None} if hides_checkout else {})}
    script = [shlex.join(["mount", "--mkdir", "--bind", sys.base_prefix, str(INSTALLATION / "python")])]
    script += [
        shlex.join(["mount", "--mkdir", *(["--rbind", str(source)] if source else ["-t", "tmpfs", "none"]), point])
        for point, source in sorted(points.items(), key=lambda each: each[0] == "/tmp")  # last: it has the sources
    ]
    return ["unshare", "--mount", "sh", "-ec", "; ".join([*script, "cd /", 'exec "$@"']), "-"]


def install() -> None:
    """Builds a wheel from the files that deploy/Containerfile copies, and installs it. Libraries stay for the next run."""
    if os.geteuid():
        raise BenchmarkError("this check needs root, to make namespaces and to run the nodes as another user")
    INSTALLATION.mkdir(parents=True, exist_ok=True)
    inside = mounted({}, hides_checkout=False)
    with tempfile.TemporaryDirectory() as source:
        for line in re.findall(r"^COPY ([^-].*) \S+$", CONTAINERFILE, re.MULTILINE):
            for name in line.split():
                (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, Path(source, name))
        if not (INSTALLATION / "bin" / "pip").exists():
            run(*inside, PYTHON, "-m", "venv", "/opt/ringwise")
        pip = ["/opt/ringwise/bin/pip", "install", "--no-compile", "-c", f"{source}/constraints.txt"]
        run(*inside, *pip, f"{source}[kubernetes]")
    # The user cannot keep what Python compiles.
    modules = ["runtime.serve", "admin.overview", "admin.autoscaling.stateful_set"]
    modules += [f"cli.{name}" for name in ("serve", "status", "backup", "restore", "recover", "autoscale")]
    imports = "; ".join(f"import ringwise.{name}" for name in modules)
    run(*inside, "env", "-u", "PYTHONDONTWRITEBYTECODE", "/opt/ringwise/bin/python", "-c", imports)


def image_variables() -> dict[str, str]:
    """Those that deploy/Containerfile sets."""
    (line,) = re.findall(r"^ENV (.*)$", CONTAINERFILE, re.MULTILINE)
    return {**dict(each.split("=", 1) for each in line.split()), "PATH": PATH}


class Site:
    """Moves this process into a new network for good. The process must not have started a thread yet."""

    def __init__(self, stack: ExitStack, logs: Path | None = None, *, ipv6: bool = False) -> None:
        """With `ipv6`, names and `Machine.address` are IPv6 only."""
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET | CLONE_NEWNS):
            raise BenchmarkError(f"cannot create namespaces: {os.strerror(ctypes.get_errno())}")
        self.stack, self.ipv6 = stack, ipv6
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-site-")))
        self.logs = logs or self.directory
        self.logs.mkdir(parents=True, exist_ok=True)
        self.machines: list[Machine] = []
        self._numbers = count()
        run("mount", "--make-rprivate", "/")
        self._hosts, resolver = self.directory / "hosts", self.directory / "resolv.conf"
        resolver.write_text("nameserver 127.0.0.1\n")
        self._hosts.touch()
        self.set_names({})
        for file in (self._hosts, resolver):
            file.chmod(0o644)
            run("mount", "--bind", file, f"/etc/{file.name}")
            stack.callback(run, "umount", "--lazy", f"/etc/{file.name}")
        addresses = [f"addr add {BRIDGE}/24 dev bridge", "addr add fd00::254/64 dev bridge nodad"]
        ip(["link set lo up", "link add name bridge address 02:00:00:00:00:fe up type bridge", *addresses])

    def address_of(self, number: int) -> str:
        return f"fd00::{number}" if self.ipv6 else f"10.0.0.{number}"

    def set_names(self, addresses: Mapping[str, str]) -> None:
        """The only names that machines can look up from now on."""
        lines = ["127.0.0.1 localhost", *(f"{address} {name}" for name, address in addresses.items())]
        with self._hosts.open("r+") as file:  # never empty in between
            file.write("\n".join(lines).ljust(4095) + "\n")

    def volume(self, files: Mapping[str, bytes] | None = None) -> Path:
        """A new file system, which belongs to the user."""
        path = self.directory / f"volume{next(self._numbers)}"
        run("mount", "--mkdir", "-t", "tmpfs", "-o", f"mode=700,uid={USER},gid={USER}", "none", path)
        self.stack.callback(run, "umount", "--lazy", path)
        for name, content in (files or {}).items():
            (path / name).write_bytes(content)
            os.chown(path / name, USER, USER)
        return path

    def as_user(self, command: Sequence[str], variables: Mapping[str, str], mounts: Mapping[str, Path]) -> list[str]:
        """The words that run a command as the user, with only these variables."""
        user = [
            "setpriv",
            f"--reuid={USER}",
            f"--regid={USER}",
            "--clear-groups",
            "--no-new-privs",
            "--bounding-set=-all",
        ]
        settings = [f"{name}={value}" for name, value in {"PATH": PATH, **variables}.items()]
        return [*mounted(mounts), *user, "env", "-i", *settings, *command]


class Machine:
    """A network namespace with the addresses of a number, and at most one long-running program."""

    def __init__(self, site: Site, name: str, number: int) -> None:
        self.name, self.number, self._site = name, number, site
        self.process: Process | None = None
        self.variables: Mapping[str, str] = {}
        self.mounts: dict[str, Path] = {}
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = site.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        if not holder.stdout or not holder.stdout.readline():
            raise BenchmarkError(f"cannot create the network namespace of {name}")
        self._inside = ["nsenter", "--net", "--target", str(holder.pid)]
        ip([f"link add name veth{len(site.machines)} master bridge up type veth peer name eth0 netns {holder.pid}"])
        ip(["link set lo up", "link set eth0 up"], self._inside)
        site.machines.append(self)
        self.move(number)

    @property
    def address(self) -> str:
        return self._site.address_of(self.number)

    def move(self, number: int) -> None:
        """Gives it the addresses of another number."""
        self.number = number
        addresses = [f"addr add 10.0.0.{number}/24 dev eth0", f"addr add fd00::{number}/64 dev eth0 nodad"]
        ip(["addr flush dev eth0 scope global", *addresses], self._inside)
        ip(["neigh flush dev bridge"])
        for machine in self._site.machines:
            ip(["neigh flush dev eth0"], machine._inside)

    def start(self, command: Sequence[str]) -> Process:
        log = self._site.logs / f"{self.name}.log"
        self._log_start = log.stat().st_size if log.exists() else 0
        self.process = Process(self._words(command), log)
        self._site.stack.callback(self.kill, self.process)
        return self.process

    def run(self, *command: str, codes: Sequence[int] = (0,)) -> str:
        """Beside its program, with the same variables and mounts."""
        return run(*self._words(command), codes=codes)

    def log(self) -> str:
        """Since the last start. Raises BenchmarkError if the program has ended."""
        assert self.process is not None
        if self.process.popen.poll() is not None:
            raise BenchmarkError(f"{self.name} ended with {self.process.popen.returncode}:\n{self.process.tail()}")
        return self.process.log.read_bytes()[self._log_start :].decode(errors="replace")

    def kill(self, process: Process | None = None) -> None:
        process = process or self.process
        assert process is not None
        process.popen.kill()
        process.popen.wait()

    def _words(self, command: Sequence[str]) -> list[str]:
        return [*self._inside, *self._site.as_user(command, self.variables, self.mounts)]


def ip(commands: Sequence[str], behind: Sequence[str] = ()) -> None:
    run(*behind, "ip", "-batch", "-", input="".join(f"{command}\n" for command in commands))
