"""Counts the instructions of operations, and fails if one is over 5% dearer than in the last release.

Both sides are measured alike: today's benchmark runs on today's source and on that of the release, with the same Python and
libraries. cost_release.toml saves the second run. It holds only for the conditions that it names, which include a hash of the
benchmark. Under any others, the release is measured anew. cost.toml names the release, and the rows that may be dearer.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import site
import subprocess
import sys
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from hashlib import sha256
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import Annotated

import msgspec

from bench.cost_rows import ROWS

ROOT = Path(__file__).parent.parent
LIMITS, RELEASED = ROOT / "bench/cost.toml", ROOT / "bench/cost_release.toml"
PERCENT_MAX = 5
# The files of the benchmark. They replace those of the release.
BENCHMARK = (
    *(f"bench/{name}.py" for name in ("cost", "cost_rows", "cost_cluster")),
    *(f"sim/{name}.py" for name in ("nodes", "link", "lockstep")),
)
MODEL_ENGINE = "sim/engine.py"
PROGRAM = "import gc, sys; gc.disable(); from bench.cost import count_rows; count_rows(*sys.argv[1:])"
CACHEGRIND = "valgrind", "--quiet", "--tool=cachegrind", "--cache-sim=no"

Figures = dict[str, int]  # instructions of one operation, by row


class Allowance(msgspec.Struct, forbid_unknown_fields=True):
    percent: Annotated[int, msgspec.Meta(gt=PERCENT_MAX)]
    reason: Annotated[str, msgspec.Meta(pattern=r"\S")]


class Limits(msgspec.Struct, forbid_unknown_fields=True):
    release: str
    new: list[str]
    allowed: dict[str, Allowance]

    def __post_init__(self) -> None:
        if unknown := {*self.new, *self.allowed} - ROWS.keys():
            raise ValueError(f"these are no rows: {sorted(unknown)}")

    def permit(self, name: str, now: int, released: int) -> bool:
        percent = self.allowed[name].percent if name in self.allowed else PERCENT_MAX
        return 100 * now <= (100 + percent) * released


def read_limits() -> Limits:
    try:
        return msgspec.toml.decode(LIMITS.read_bytes(), type=Limits)
    except msgspec.DecodeError as error:
        raise SystemExit(f"{LIMITS}: {error}") from error


def choose_rows(patterns: Sequence[str]) -> list[str]:
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in ROWS):
            raise SystemExit(f"No row matches '{pattern}'. The rows are: {'; '.join(ROWS)}")
    return [name for name in ROWS if any(fnmatchcase(name, pattern) for pattern in patterns or ["*"])]


def run_rows(
    root: Path, names: Sequence[str], python: str, directory: str, behind: Sequence[str] = ()
) -> Iterator[str]:
    """The lines of `count_rows` as they come, with the source in `root`. Without `site`, Python finds no other source."""
    paths = os.pathsep.join([str(root / "src"), *site.getsitepackages()])
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": paths, "PYTHONHASHSEED": "0"}
    command, left = [*behind, python, "-S", "-c", PROGRAM, directory, *names], list(names)
    with (
        TemporaryFile("w+") as errors,
        subprocess.Popen(command, cwd=root, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True) as run,
    ):
        for line in run.stdout:
            del left[:1]
            yield line
        if run.wait():
            errors.seek(0)
            raise SystemExit(f"The benchmark fails in {root}, at {left[:1]}:\n{errors.read()[-3000:]}")


def measure(root: Path, names: Sequence[str], python: str) -> Figures:
    """Reads each count at once. On a busy machine, a later child may get the same process id, and overwrite the file."""
    figures = {}
    with TemporaryDirectory() as directory:
        list(run_rows(root, ["script"], python, directory))  # compiles the modules, which would be slow under valgrind
        lines = run_rows(root, names, python, directory, [*CACHEGRIND, f"--cachegrind-out-file={directory}/%p"])
        for name, line in zip(names, lines, strict=True):
            operations, *marks = line.split()
            before, after = (int(Path(directory, mark).read_text().rpartition("summary:")[2]) for mark in marks)
            figures[name] = round((after - before) / int(operations))
    return figures


def check_out(release: str, root: Path) -> Path:
    """Writes the source of the release there, with today's benchmark. The release keeps its own model engine, which
    fits its store.
    """
    command = ["git", "archive", release, "src", f"*{MODEL_ENGINE}"]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        raise SystemExit(f"Commit {release} is not in this clone. If it is a shallow one: git fetch --unshallow")
    for folder in ("bench", "sim"):
        (root / folder).mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", root], input=archive.stdout, check=True)
    next(root.rglob(MODEL_ENGINE)).replace(root / MODEL_ENGINE)
    for file in BENCHMARK:
        shutil.copy(ROOT / file, root / file)
    return root


def conditions(release: str, python: str) -> dict[str, str]:
    """All that the figures of a release depend on."""

    def output(*command: str) -> str:
        return subprocess.check_output(command, stderr=subprocess.STDOUT, text=True).strip()

    requirements = [each for each in metadata.requires("ringwise") if ";" not in each]
    libraries = sorted(re.match(r"[\w.-]+", each)[0] for each in requirements)
    benchmark = [PROGRAM, *CACHEGRIND, *((ROOT / file).read_text() for file in BENCHMARK)]
    return {
        "release": release,
        "benchmark": sha256("".join(benchmark).encode()).hexdigest()[:16],
        "python": output(python, "-c", "import platform, sys; print(sys.version, *platform.libc_ver())"),
        "libraries": ", ".join(f"{name} {metadata.version(name)}" for name in libraries),
        "valgrind": output("valgrind", "--version"),
        # Libraries choose their code by the processor that valgrind shows them.
        "processor": re.search("hwcaps: (.*)", output("valgrind", "-v", "--tool=none", "true"))[1],
    }


def released_figures(release: str, names: Sequence[str], python: str, write: bool) -> Figures:
    """Measures those that are not stored for the present conditions."""
    stored, present = msgspec.toml.decode(RELEASED.read_bytes()), conditions(release, python)
    changed = [name for name, value in present.items() if stored["conditions"].get(name) != value]
    figures = {} if changed else stored["instructions"]
    if missing := [name for name in names if name not in figures]:
        cause = f"differs in: {', '.join(changed)}" if changed else "lacks rows"
        print(f"Measuring {release}, too, because {RELEASED.name} {cause}. `--write` stores the result.", flush=True)
        with TemporaryDirectory() as directory:
            figures |= measure(check_out(release, Path(directory, release)), missing, python)
    if write:
        lines = ["# The figures of the last release. `python -m bench.cost --write` writes this file."]
        for title, table in (("conditions", present), ("instructions", figures)):
            lines += ["", f"[{title}]", *(f'"{name}" = {json.dumps(value)}' for name, value in table.items())]
        RELEASED.write_text("\n".join(lines) + "\n")
    return figures


def compare(found: Figures, released: Figures, limits: Limits) -> list[str]:
    """Prints the table, and returns the rows that are too dear."""
    print(f"{'instructions':<20}{'now':>11}{limits.release:>11}")
    too_dear = []
    for name, now in found.items():
        line = f"{name:<20}{now:>11,}"
        if name not in limits.new:
            line += f"{released[name]:>11,}{now / released[name] - 1:>+8.1%}"
            if not limits.permit(name, now, released[name]):
                too_dear.append(name)
                line += "  TOO DEAR"
        if allowance := limits.allowed.get(name):
            line += f"  ({allowance.percent}% allowed: {allowance.reason})"
        print(line)
    return too_dear


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.cost", description=__doc__.partition("\n")[0])
    parser.add_argument("rows", nargs="*", help="only these rows: names, or patterns such as '*alone'")
    parser.add_argument("--python", default=sys.executable, help="another build of this version of Python")
    parser.add_argument("--write", action="store_true", help=f"store the figures of the release in {RELEASED.name}")
    options = parser.parse_args(arguments)
    names, limits = choose_rows(options.rows), read_limits()
    for needed in ("valgrind", options.python):
        if shutil.which(needed) is None:
            raise SystemExit(f"{needed} is missing; on Debian and Ubuntu: apt-get install valgrind python3")
    python = str(Path(shutil.which(options.python)).absolute())
    old = [name for name in names if name not in limits.new]
    released = released_figures(limits.release, old, python, options.write)
    too_dear = compare(measure(ROOT, names, python), released, limits)
    if too_dear:
        print(f"Too dear: {'; '.join(too_dear)}. A rise of over {PERCENT_MAX}% needs an allowance in {LIMITS.name}.")
    return 1 if too_dear else 0
