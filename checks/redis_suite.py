"""Redis's own tests of streams and messages, unmodified, against one of three nodes.

    python -m checks.redis_suite FOLDER [--only stream,stream-cgroups,pubsub]

FOLDER has the source of Redis 7.2, which need not be built. The tests need `tclsh`. Those that need DEBUG, replicas or a server
of their own are left out. Ends with 1 unless nine in ten of each file pass.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from harness import servers
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

FILES = {"stream": "unit/type/stream", "stream-cgroups": "unit/type/stream-cgroups", "pubsub": "unit/pubsub"}
PASSED_SHARE_MIN = 0.9
SILENT_S_MAX = 200  # some tests send 10,000 commands one by one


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
        output = output_of(source, FILES[name], port)
        passed = len(re.findall(r"^\[ok\]", output, re.MULTILINE))
        failed = dict(re.findall(r"^\[err\]: (.*) in tests/.*\n(.*)", output, re.MULTILINE))
        for title, reason in failed.items():
            trial.note(f"{name}: {title}: {reason[:200]}")
        is_enough = passed > 0 and passed >= PASSED_SHARE_MIN * (passed + len(failed))
        trial.expect(is_enough, f"{name}: {passed} tests pass, and {len(failed)} fail")
        rows.append([name, passed, len(failed)])
    trial.table("Redis's own tests", ("file", "passed", "failed"), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("source", type=Path, metavar="FOLDER")
    parser.add_some_of("--only", FILES)
    parser.run(check)
