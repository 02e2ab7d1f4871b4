"""Ringwise installs without a compiler, and runs, on the Python of .python-version.

    python -m checks.deploy.install            needs micromamba, which gets Python from conda-forge

1. It builds the wheel, and installs it outside the checkout as a user would: with the newest dependencies, and from wheels alone.
   It also installs the last commit from a git URL.
2. Three nodes of that installation serve each kind of value, and have it after a restart. They run without the calls
   that only Linux has, and with 4 GiB of addresses.
3. pip finds wheels of all dependencies for the other systems. Nothing runs there.
4. It says what keeps the next Python out.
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


def installed(version: str, source: Path | str, directory: Path) -> Path:
    """The `ringwise` of a new environment."""
    python = PYTHONS / version / "bin" / "python"
    if not python.exists():
        from_conda_forge(PYTHONS / version, f"python={version}")
    run(python, "-m", "venv", "--without-pip", directory)
    pip(python, "--python", directory / "bin" / "python", "install", "--no-compile", "--only-binary", ":all:", source)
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
        pip(sys.executable, "wheel", "--no-deps", "--wheel-dir", directory, ROOT)
        wheel = next(directory.glob("*.whl"))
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
            say(f"Python {NEXT} cannot be supported yet: {str(error).splitlines()[-1]}")
        else:
            say(f"Python {NEXT} has all wheels by now: run this check with it, and put it into .python-version")


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("pythons", nargs="*", default=[VERSION], help="versions of Python")
    parser.add_argument("--only", choices=("nodes", "wheels"))
    options = parser.parse_args()
    return servers.run_to_the_end(lambda: check(options))


if __name__ == "__main__":
    sys.exit(main())
