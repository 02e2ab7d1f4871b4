"""Redis's own tests of streams and messages, unmodified, against one of three nodes.

    python -m checks.redis_suite FOLDER [--only stream,stream-cgroups,pubsub]

FOLDER has the source of Redis 7.2.6, which need not be built. The tests need `tclsh`. Those that need DEBUG, replicas or a server
of their own are left out. Ends with 1 if a test fails that `EXPECTED_FAILURES` does not list, or if a listed one
does not fail in the listed way.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from harness import servers
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

FILES = {"stream": "unit/type/stream", "stream-cgroups": "unit/type/stream-cgroups", "pubsub": "unit/pubsub"}
SILENT_S_MAX = 200  # some tests send 10,000 commands one by one


class Expected(NamedTuple):
    message: str  # a part of what the test prints
    reason: str


_BLOCKS = "`~` trims in blocks of 100 entries, whatever `stream-node-max-entries` is set to"
_NO_RESTORE = Expected("Redis's own format for values", "DUMP and RESTORE are not served")
# By file and title.
EXPECTED_FAILURES = {
    "stream": {
        "XADD with LIMIT consecutive calls": Expected("[r xlen mystream] == 71", _BLOCKS),
        "XTRIM with LIMIT delete entries no more than limit": Expected("MAXLEN ~ 0 LIMIT 2] == 2", _BLOCKS),
    },
    "stream-cgroups": {
        "Consumer seen-time and active-time": _NO_RESTORE,
        "Loading from legacy (Redis <= v6.2.x, rdb_ver < 10) persistence": _NO_RESTORE,
        "Loading from legacy (Redis <= v7.0.x, rdb_ver < 11) persistence": _NO_RESTORE,
    },
    "pubsub": {
        "Keyspace notifications: evicted events": Expected(
            "maxmemory-policy", "eviction is a rule of a bucket, which CONFIG SET does not change"
        ),
    },
}


def results_in(output: str) -> tuple[int, list[tuple[str, str]]]:
    """How many tests have passed, and the title and message of each failure. Titles may repeat."""
    failures = re.findall(r"^\[(?:err|exception)\]: (.*?)(?: in tests/\S+)?$(?=\n?(.*))", output, re.MULTILINE)
    return len(re.findall(r"^\[ok\]", output, re.MULTILINE)), failures


def surprises(failures: list[tuple[str, str]], expected: dict[str, Expected]) -> list[str]:
    """A line for each failure that is not expected, and for each expected one that is missing."""
    unexpected = [
        f"{title}: {message[:200]}"
        for title, message in failures
        if title not in expected or expected[title].message not in message
    ]
    missing = sorted(expected.keys() - dict(failures).keys())
    return unexpected + [f"{title}: it is listed as a failure, but has passed or has not run" for title in missing]


def output_of(source: Path, file: str, port: int) -> str:
    """Raises BenchmarkError if the file has not run to its end."""
    words = f"tclsh tests/test_helper.tcl --host 127.0.0.1 --port {port} --single {file} --durable".split()
    words += ["--timeout", str(SILENT_S_MAX), "--baseport", str(servers.free_ports([0]) + 100)]
    words += ["--tags", "-needs:debug -needs:repl"]
    done = subprocess.run(
        words, cwd=source, env=os.environ | {"TERM": "dumb"}, capture_output=True, text=True, check=False
    )
    if "[1/1 done]" not in done.stdout:
        raise BenchmarkError(f"{file} has not run to its end:\n{done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout


def check(trial: Trial, source: Path, only: list[str]) -> None:
    if not (source / "tests" / "test_helper.tcl").exists():
        raise BenchmarkError(f"{source} is no source of Redis: it lacks tests/test_helper.tcl")
    port, rows = servers.serve(trial, trial.directory, "--membership", "lan")[0].port, []
    for name in only:
        passed, failed = results_in(output_of(source, FILES[name], port))
        for title, expected in EXPECTED_FAILURES[name].items():
            trial.note(f"{name}: expected to fail: {title}: {expected.reason}")
        trial.expect(passed > 0, f"{name}: no test passes")
        for surprise in surprises(failed, EXPECTED_FAILURES[name]):
            trial.expect(False, f"{name}: {surprise}")
        rows.append([name, passed, len(failed)])
    trial.table("Redis's own tests", ("file", "passed", "failed"), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("source", type=Path, metavar="FOLDER")
    parser.add_some_of("--only", FILES)
    parser.run(check)
