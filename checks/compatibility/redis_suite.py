"""Redis's own tests of streams, messages, users, tracking, transactions, scripts, places, SORT and DUMP, against real nodes.

    python -m checks.compatibility.redis_suite FOLDER
        [--only stream,stream-cgroups,pubsub,acl,acl-v2,tracking,multi,scripting,geo,sort,dump]

FOLDER has the source of Redis 7.2.6, which need not be built. The tests need `tclsh`. Those that need DEBUG, replicas or a server
of their own are left out. Redis does not run its tests of users against an external server, so a copy of them loses that tag.
Ends with 1 if a test fails that `EXPECTED_FAILURES` does not list, or if a listed one
does not fail in the listed way. The tests of transactions and scripts run twice on five nodes instead: one may fail in
database 0 only if it fails in a grouped bucket, too.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from harness import servers
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

FILES = {"stream": "unit/type/stream", "stream-cgroups": "unit/type/stream-cgroups"}
FILES |= {name: f"unit/{name}" for name in ("pubsub", "acl", "acl-v2", "tracking", "multi", "scripting", "geo", "sort")}
FILES["dump"] = "unit/dump"
OPTIONS = {"sort": ["--ignore-encoding"]}  # it checks OBJECT ENCODING outside its tests, which would end the file
IN_BOTH_BUCKETS = {"multi", "scripting"}
USUAL_DATABASE = "9"  # of the tests, unless they get --singledb
ONLY_OWN_SERVER, ANY_SERVER = 'start_server {tags {"acl external:skip"}}', 'start_server {tags {"acl"}}'
SILENT_S_MAX = 200  # some tests send 10,000 commands one by one


class Expected(NamedTuple):
    message: str  # a part of what the test prints
    reason: str


_BLOCKS = "`~` trims in blocks of 100 entries, whatever `stream-node-max-entries` is set to"
_NO_DOCTOR = Expected("DOCTOR is not served", "MEMORY DOCTOR is not served")
_EVICTION = "eviction is a rule of a bucket, which CONFIG SET does not change"
_NOT_BUSY = "a long script does not make its node reply BUSY"
# By file and title.
EXPECTED_FAILURES = {
    "stream": {
        "XADD with LIMIT consecutive calls": Expected("[r xlen mystream] == 71", _BLOCKS),
        "XTRIM with LIMIT delete entries no more than limit": Expected("MAXLEN ~ 0 LIMIT 2] == 2", _BLOCKS),
    },
    "stream-cgroups": {},
    "dump": {
        "RESTORE can set LRU": Expected("maxmemory-policy", _EVICTION),
        "RESTORE can set LFU": Expected("maxmemory-policy", _EVICTION),
    },
    "geo": {
        "GEORADIUSBYMEMBER crossing pole search": Expected("'n2 n1'", "an unsorted result is in the order of scores"),
    },
    "sort": {},
    "pubsub": {
        "Keyspace notifications: evicted events": Expected("maxmemory-policy", _EVICTION),
    },
    "acl": {
        "blocked command gets rejected when reprocessed after permission change": Expected(
            "rejected_calls=1", "the command is rejected, but INFO commandstats counts it as failed"
        ),
        "ACLs can block all DEBUG subcommands except one": Expected("debug|help", "DEBUG OBJECT is not served"),
        "ACLs set can include subcommands, if already full command exists": _NO_DOCTOR,
        "ACLs set can exclude subcommands, if already full command exists": _NO_DOCTOR,
        "ACL can log errors in the context of Lua scripting": Expected(
            "context multi", "a script runs at an owner, and ACL LOG lacks what was denied there"
        ),
    },
    "acl-v2": {
        "Test various odd commands for key permissions": Expected("'MIGRATE' not found", "MIGRATE is not served"),
        "Test sort with ACL permissions": Expected("NOPERM", "a pattern is denied with NOPERM, as any key is"),
    },
    "tracking": {
        "Unblocked BLMOVE gets notification after response": Expected(
            "invalidate list2", "invalidations do not wait for a blocked command, which may take for ever"
        ),
    },
}
# These fail, too. But they would leave unread messages or an open MULTI, on which the later tests of their file fail.
# A title that begins with / is a pattern.
SKIPPED = {
    "acl": {"/When default user": "without a password file, the default user cannot be restricted"},
    "dump": {"/MIGRATE": "MIGRATE is not served"},
    "multi": {
        "/OOM|use-memory|queueing commands #2": _EVICTION,
        "/script timeout": _NOT_BUSY,
        "WATCH is able to remember the DB a key belongs to": "a watched transaction can use only one bucket",
    },
    "scripting": {
        "/OOM": _EVICTION,
        "/Timedout|SHUTDOWN": _NOT_BUSY,
        "Script return recursive object": "a reply that is nested too deep is refused as a whole",
    },
    "tracking": {
        "Invalid keys should not be tracked for scripts in NOLOOP mode": "NOLOOP hides only SET and DEL",
        "Tracking only occurs for scripts when a command calls a read-only command": "a script tracks the keys that it declares",
        "Tracking invalidation message of eviction keys should be before response": _EVICTION,
    },
}
# Its tests count the invalidations, and expect them before the next reply. With replicas they may come later, and more often.
ON_ONE_NODE = {"tracking"}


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


def output_of(source: Path, file: str, port: int, skipped: Iterable[str] = (), options: Iterable[str] = ()) -> str:
    """Raises BenchmarkError if the file has not run to its end."""
    words = f"tclsh tests/test_helper.tcl --host 127.0.0.1 --port {port} --single {file} --durable".split()
    words += ["--timeout", str(SILENT_S_MAX), "--baseport", str(servers.free_ports([0]) + 100), *options]
    words += ["--tags", "-needs:debug -needs:repl", *(word for title in skipped for word in ("--skiptest", title))]
    done = subprocess.run(
        words, cwd=source, env=os.environ | {"TERM": "dumb"}, capture_output=True, text=True, check=False
    )
    if "[1/1 done]" not in done.stdout:
        raise BenchmarkError(f"{file} has not run to its end:\n{done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout


def compare_buckets(trial: Trial, source: Path, name: str) -> list[list[object]]:
    """Returns a row for each kind of bucket."""
    rows, failures = [], []
    for bucket, options in ("database 0", ["--singledb"]), ("grouped", []):
        with ExitStack() as stack:
            port = servers.serve(stack, trial.directory / name / bucket, "--membership", "lan", count=5)[0].port
            subprocess.check_output([servers.RINGWISE, "bucket", "set", USUAL_DATABASE, "--grouped", f"--port={port}"])
            passed, failed = results_in(output_of(source, FILES[name], port, SKIPPED[name], options))
        trial.expect(passed > 0, f"{name}, {bucket}: no test passes")
        rows.append([f"{name}, {bucket}", passed, len(failed), "by pattern"])
        failures.append(dict(failed))
    for title, message in failures[0].items():
        if title in failures[1]:
            trial.note(f"{name}: fails in both buckets: {title}: {message[:200]}")
        else:
            trial.expect(False, f"{name}: fails only in database 0: {title}: {message[:200]}")
    return rows


def check(trial: Trial, source: Path, only: list[str]) -> None:
    if not (source / "tests" / "test_helper.tcl").exists():
        raise BenchmarkError(f"{source} is no source of Redis: it lacks tests/test_helper.tcl")
    copy, rows = trial.directory / "redis", []
    shutil.copytree(source / "tests", copy / "tests")
    for name in only:
        file = copy / "tests" / f"{FILES[name]}.tcl"
        file.write_text(file.read_text().replace(ONLY_OWN_SERVER, ANY_SERVER, 1))
        count, skipped = 1 if name in ON_ONE_NODE else 3, SKIPPED.get(name, {})
        for title, reason in skipped.items():
            trial.note(f"{name}: left out: {title}: {reason}")
        if name in IN_BOTH_BUCKETS:
            rows += compare_buckets(trial, copy, name)
            continue
        with ExitStack() as stack:  # users and settings would stay for the next file
            nodes = servers.serve(stack, trial.directory / name, "--membership", "lan", count=count)
            passed, failed = results_in(output_of(copy, FILES[name], nodes[0].port, skipped, OPTIONS.get(name, ())))
        for title, expected in EXPECTED_FAILURES[name].items():
            trial.note(f"{name}: expected to fail: {title}: {expected.reason}")
        trial.expect(passed > 0, f"{name}: no test passes")
        for surprise in surprises(failed, EXPECTED_FAILURES[name]):
            trial.expect(False, f"{name}: {surprise}")
        rows.append([name, passed, len(failed), len(skipped)])
    trial.table("Redis's own tests", ("file", "passed", "failed", "left out"), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("source", type=Path, metavar="FOLDER")
    parser.add_some_of("--only", FILES)
    parser.run(check)
