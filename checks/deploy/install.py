"""Ringwise installs without a compiler, and runs, on the Python of .python-version.

    python -m checks.deploy.install            needs micromamba, which gets Python from conda-forge

1. It builds the wheel, and installs it outside the checkout as a user would: with the newest dependencies, and from wheels alone.
   It also installs the last commit from a git URL.
2. Three nodes of that installation serve each kind of value, and have it after a restart. They run without the calls
   that only Linux has, and with 4 GiB of addresses.
3. It installs the client alone, from the clone, a wheel and a git URL, also on the next Python. Each installation uses a node.
4. pip finds wheels of all dependencies for the other systems. Nothing runs there.
5. It says what keeps the server from the next Python.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from email import message_from_bytes
from itertools import product
from pathlib import Path

import redis
from harness import servers
from harness.dev_cluster import DevCluster
from harness.report import say
from harness.servers import BenchmarkError
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
VERSION = (ROOT / ".python-version").read_text().strip()
NEXT = f"3.{int(VERSION.removeprefix('3.')) + 1}"
PYTHONS = ROOT / "build" / "pythons"
GLIBC_MINOR = 28  # Debian 10, Ubuntu 20.04, RHEL 8
SYSTEMS = {  # pip's tags. It derives the older versions of macOS by itself
    "Linux, x86-64": [f"manylinux_2_{minor}_x86_64" for minor in range(17, GLIBC_MINOR + 1)] + ["manylinux2014_x86_64"],
    "Linux, arm64": [f"manylinux_2_{minor}_aarch64" for minor in range(17, GLIBC_MINOR + 1)] + ["manylinux2014_aarch64"],
    "macOS, arm64": ["macosx_14_0_arm64"],
}  # fmt: skip
# The nodes import this first, as sitecustomize.
LIKE_MACOS = """
import os, resource, select, socket, time
for module, names in (
    (os, "fdatasync posix_fallocate posix_fadvise"), (time, "CLOCK_BOOTTIME"), (select, "POLLRDHUP"),
    (socket, "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CONGESTION"), (resource, "RUSAGE_THREAD"),
):
    for name in names.split():
        vars(module).pop(name, None)
resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))
"""
# An application. Its argument is the address of a node.
APPLICATION = """
import asyncio, importlib.metadata, sys
from ringwise import AsyncClient, Client

async def read():
    async with AsyncClient(sys.argv[1], timeout=60) as kv:
        return await kv.get(sys.prefix)

with Client(sys.argv[1], timeout=60) as kv:
    kv.put(sys.prefix, "apples")
print(asyncio.run(read()).text, *sorted(each.name for each in importlib.metadata.distributions()))
"""
MEMBERS = [f"member {number}" for number in range(1_000)]  # a large collection


def run(*words: str | Path) -> str:
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"{' '.join(map(str, words)):.200} has failed:\n{done.stderr[-1500:]}")
    return done.stdout


def pip(python: str | Path, *words: str | Path) -> str:
    return run(python, "-m", "pip", "--disable-pip-version-check", "--quiet", *words)


def from_conda_forge(prefix: Path, *words: str) -> None:
    """Installs packages there. `words` are their names, and further options of micromamba."""
    if shutil.which("micromamba") is None:
        raise BenchmarkError("micromamba is missing: https://mamba.readthedocs.io")
    run("micromamba", "create", "-qy", "--prefix", prefix, "--override-channels", "--channel=conda-forge", *words)


def python_of(version: str) -> Path:
    python = PYTHONS / version / "bin" / "python"
    if not python.exists():
        from_conda_forge(PYTHONS / version, f"python={version}")
    return python


def wheel_of(project: Path, directory: Path) -> Path:
    pip(sys.executable, "wheel", "--no-deps", "--wheel-dir", directory, project)
    return next(directory.glob("*.whl"))


def new_environment(python: Path | str, source: Path | str, directory: Path) -> Path:
    """The Python of a new environment, which has only the source and its dependencies."""
    run(python, "-m", "venv", "--without-pip", directory)
    own = directory / "bin" / "python"
    pip(sys.executable, "--python", own, "install", "--no-compile", "--only-binary", ":all:", source)
    return own


def installed(version: str, source: Path | str, directory: Path) -> Path:
    """The `ringwise` of a new environment."""
    new_environment(python_of(version), source, directory)
    (next(directory.glob("lib/python*/site-packages")) / "sitecustomize.py").write_text(LIKE_MACOS)
    return directory / "bin" / "ringwise"


def serve(program: Path, directory: Path) -> None:
    with DevCluster(directory, "--level=strong", program=program) as cluster:
        servers.until(lambda: servers.takes_writes(cluster.port), "the first write")
        servers.ask(cluster.port, "RW.BUCKET", "SET", "1", "ENGINE", "btree")
        for bucket in (0, 1):
            with redis.Redis(port=cluster.port, db=bucket) as client:
                client.set("text", "grün")
                client.set("lock", "mine", nx=True)
                client.sadd("set", *MEMBERS)
                client.srem("set", MEMBERS[0])
                client.zadd("board", dict.fromkeys(MEMBERS, 1))
                client.eval("return redis.call('INCRBY', KEYS[1], ARGV[1])", 1, "counter", 5)
                client.save()
        if not list(directory.glob("data/*/btree/data.mdb")):
            raise BenchmarkError("no node has written a B-tree")
        cluster.stop()
        cluster.start()
        for bucket in (0, 1):
            with redis.Redis(port=cluster.ports[3], db=bucket, decode_responses=True) as client:
                found = client.mget("text", "lock", "counter"), client.smembers("set"), client.zrange("board", 0, -1)
            if found != (["grün", "mine", "5"], set(MEMBERS[1:]), sorted(MEMBERS)):
                raise BenchmarkError(f"after a restart, bucket {bucket} has {found!s:.300}")
    if errors := [line for log in directory.rglob("*log") if log.is_file() for line in _complaints(log)]:
        raise BenchmarkError(f"the nodes have logged: {errors[:3]}")


def _complaints(log: Path) -> list[str]:
    return re.findall(r".*(?:Traceback|Warning: | error ).*", log.read_text(errors="replace"))


def use_client(python: Path, port: int) -> None:
    """Raises BenchmarkError unless this Python can write and read at that node, and has only the client and hiredis."""
    said = run(python, "-I", "-W", "error", "-c", APPLICATION, f"127.0.0.1:{port}")
    if said.split() != ["apples", "hiredis", "ringwise-client"]:
        raise BenchmarkError(f"the application has printed {said!r}")


def check_client(versions: list[str], directory: Path) -> None:
    sources = {
        "the clone": ROOT / "client",
        "a wheel": wheel_of(ROOT / "client", directory / "wheel"),
        "a git URL": f"git+{ROOT.as_uri()}#subdirectory=client",
    }
    with DevCluster(directory / "cluster", nodes=1) as cluster:
        servers.until(lambda: servers.takes_writes(cluster.port), "the first write")
        for number, (version, origin) in enumerate(product(versions, sources)):
            home = directory / f"environment-{number}"
            use_client(new_environment(python_of(version), sources[origin], home), cluster.port)
            size = sum(file.stat().st_size for file in home.glob("lib/*/site-packages/**/*") if file.is_file())
            say(f"Python {version}: the client alone, installed from {origin}, has {size / 1e6:.1f} MB and works")


def requirements(wheel: Path, version: str) -> list[str]:
    """Those of this Python. pip would choose by the Python that runs it."""
    with zipfile.ZipFile(wheel) as archive:
        metadata = message_from_bytes(
            archive.read(next(name for name in archive.namelist() if name.endswith("/METADATA")))
        )
    needed = map(Requirement, metadata.get_all("Requires-Dist", []))
    environment = {"python_version": version, "extra": ""}
    return [f"{each.name}{each.specifier}" for each in needed if not each.marker or each.marker.evaluate(environment)]


def wheels(needed: list[str], version: str, system: str, directory: Path) -> int:
    """How many wheels pip would install there. Raises BenchmarkError if one is missing."""
    options = [
        "--dry-run",
        "--ignore-installed",
        "--report",
        "-",
        "--only-binary",
        ":all:",
        "--python-version",
        version,
    ]
    tags = [f"--platform={tag}" for tag in SYSTEMS[system]]
    return len(json.loads(pip(sys.executable, "install", *options, *tags, "--target", directory, *needed))["install"])


def check(options: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        if options.only in (None, "client"):
            check_client([*options.pythons, NEXT], directory / "client")
        if options.only == "client":
            return
        wheel = wheel_of(ROOT, directory)
        sources = [*((version, wheel) for version in options.pythons), (options.pythons[0], f"git+{ROOT.as_uri()}")]
        for number, (version, source) in enumerate(sources if options.only != "wheels" else ()):
            program = installed(version, source, directory / f"environment-{number}")
            serve(program, directory / f"cluster-{number}")
            say(f"Python {version}: installed from {'wheels' if source is wheel else 'a git URL'}; three nodes serve")
        if options.only == "nodes":
            return
        for version in options.pythons:
            for system in SYSTEMS:
                say(
                    f"Python {version} on {system}: {wheels(requirements(wheel, version), version, system, directory)} wheels"
                )
        try:
            wheels(["--no-deps", *requirements(wheel, NEXT)], NEXT, "Linux, x86-64", directory)
        except BenchmarkError as error:
            say(f"The server cannot run on Python {NEXT} yet: {str(error).splitlines()[-1]}")
        else:
            say(
                f"Python {NEXT} has all wheels by now: put it into .python-version and pyproject.toml, and run this check"
            )


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("pythons", nargs="*", default=[VERSION], help="versions of Python")
    parser.add_argument("--only", choices=("client", "nodes", "wheels"))
    options = parser.parse_args()
    return servers.run_to_the_end(lambda: check(options))


if __name__ == "__main__":
    sys.exit(main())
