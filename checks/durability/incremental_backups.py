"""Incremental backups in a real S3 server: how many bytes travel, and whether those that `--keep` leaves restore (S8).

    python -m checks.durability.incremental_backups [--mb 1000] [--backups 12] [--keep 2]

Three nodes hold values that do not compress. Before each backup, 1% of them get other values. A proxy counts the bytes that go
to the store. An archive has at least the bytes of its files, so their sum stands for the archives.

Then one run is killed during its upload, one during its pruning, and twice a run overlaps with another. After each of these,
every backup that is left is restored into a new cluster, and all its values are compared.
TMPDIR needs about 25 times `--mb`.
"""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from harness.dev_cluster import DevCluster
from harness.s3_server import BUCKET, Hold, Proxy, start_s3, variables_for
from harness.servers import RINGWISE, BenchmarkError, until
from harness.trials import Parser, Trial

from checks.durability.backup import connect
from ringwise.admin.sizes import size_text

URL = f"s3://{BUCKET}/shop"
VALUE_BYTES, KEYS_AT_ONCE = 50_000, 20
CHANGED = 0.01
RUN_SECONDS_MAX = 1_800
FILE_PART, SUMMARY = rb"PUT /\S*/files/", rb"PUT /\S*\.json "
FILE_DELETION = rb"DELETE /\S*/files/|POST /\S*\?delete|<Delete"


def value_of(key: int, version: int) -> bytes:
    return random.Random(f"{key} {version}").randbytes(VALUE_BYTES)


def pages_of(keys: list[int]) -> Iterator[list[int]]:
    return (keys[at : at + KEYS_AT_ONCE] for at in range(0, len(keys), KEYS_AT_ONCE))


class Site:
    """A cluster, its store, and the versions of the values that each backup must have."""

    def __init__(self, trial: Trial, mb: float, keep: int) -> None:
        self.trial, self.keep = trial, keep
        self.store_port, self.s3 = start_s3(trial, trial.directory / "s3")
        self.proxy = Proxy(trial, self.store_port)
        self.cluster = DevCluster(trial.directory / "cluster", "--membership", "wan")
        trial.enter_context(self.cluster)
        self.versions = [0] * round(mb * 1e6 / VALUE_BYTES)
        self.expected: dict[str, list[int]] = {}
        self.rng = random.Random(1)
        self.write(list(range(len(self.versions))))

    def write(self, keys: list[int]) -> None:
        with connect(self.cluster.port) as client:
            for page in pages_of(keys):
                batch = client.pipeline(transaction=False)
                for key in page:
                    self.versions[key] += 1
                    batch.set(f"k{key}", value_of(key, self.versions[key]))
                batch.execute()

    def start(self, port: int, *words: object) -> subprocess.Popen[str]:
        line = [RINGWISE, *map(str, words), "--json"]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = self.trial.enter_context(subprocess.Popen(line, env=variables_for(port), text=True, **streams))
        self.trial.callback(process.kill)
        return process

    def start_backup(self) -> subprocess.Popen[str]:
        """Changes some values first."""
        keys = range(len(self.versions))
        self.write(self.rng.sample(keys, max(1, round(CHANGED * len(keys)))))
        words = "backup", URL, "--incremental", "--keep", self.keep, "--port", self.cluster.port
        return self.start(self.proxy.port, *words)

    def back_up(self) -> Any:
        result = result_of(self.start_backup())
        self.listed()
        return result

    @contextmanager
    def held_backup(self, hold: Hold) -> Iterator[subprocess.Popen[str]]:
        """Yields a run that waits at a request to the store."""
        self.proxy.hold = hold
        run = self.start_backup()
        try:
            until(lambda: hold.reached.is_set() or run.poll() is not None, "the request", RUN_SECONDS_MAX)
            if not hold.reached.is_set():
                raise BenchmarkError(f"the run has sent no {hold.pattern.pattern!r}: {run.communicate()}")
            self.listed()
            yield run
        finally:
            hold.released.set()

    def kill_backup(self, hold: Hold) -> None:
        with self.held_backup(hold) as run:
            run.kill()
            run.wait()
            hold.drops = True

    def listed(self) -> list[dict[str, Any]]:
        """Returns the finished backups. One that is new must have the present values."""
        backups = result_of(self.start(self.store_port, "backups", URL))["backups"]
        for each in backups:
            self.expected.setdefault(each["name"], self.versions.copy())
            self.trial.expect(not each["fault"], f"{each['name']} cannot be read: {each['fault']}")
        return [each for each in backups if each["state"] != "unfinished"]

    def stored(self) -> dict[str, int]:
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix="shop/")
        return {each["Key"]: each["Size"] for page in pages for each in page.get("Contents", ())}

    def restore_all(self, after: str) -> tuple[str, int, int]:
        """Returns a row of the report."""
        backups, equal = self.listed(), 0
        self.trial.expect(len(backups) >= self.keep, f"after {after}, only {len(backups)} backups are left")
        for each in backups:
            versions = self.expected[each["name"]]
            with self.trial.part("restore") as part:
                new = part.enter_context(DevCluster(part.directory, nodes=1))
                result_of(self.start(self.store_port, "restore", each["backup"], "--port", new.port))
                with connect(new.port) as client:
                    is_equal = client.dbsize() == len(versions) and all(
                        client.mget([f"k{key}" for key in page]) == [value_of(key, versions[key]) for key in page]
                        for page in pages_of(list(range(len(versions))))
                    )
                part.expect(is_equal, f"after {after}, {each['name']} has other values")
                equal += is_equal
        return after, len(backups), equal


def result_of(process: subprocess.Popen[str]) -> Any:
    output, errors = process.communicate(timeout=RUN_SECONDS_MAX)
    if process.returncode:
        raise BenchmarkError(f"ringwise {process.args[1]} has ended with {process.returncode}: {errors}")
    return json.loads(output)


def measure(site: Site, backups: int) -> None:
    trial, rows = site.trial, []
    for _ in range(backups):
        before = site.proxy.sent_bytes
        size = sum(each["bytes"] for each in site.back_up()["members"].values())
        rows.append((size, site.proxy.sent_bytes - before, sum(site.stored().values())))
    archives, sent = (sum(row[column] for row in rows) for column in (0, 1))
    trial.figures |= {"archive_bytes": archives, "sent_bytes": sent, "backups": rows}
    table = [(str(number), *map(size_text, row)) for number, row in enumerate(rows, 1)]
    trial.table("Bytes of each backup", ("backup", "as an archive", "sent", "in the store afterwards"), table)
    trial.note(f"{sent:,} bytes were sent, which is {sent / archives:.1%} of the {archives:,} of {backups} archives.")
    trial.expect(len(site.listed()) == min(backups, site.keep), "--keep has left another number of backups")


def break_runs(site: Site) -> None:
    trial = site.trial
    site.kill_backup(Hold(FILE_PART, passed=2))
    rows = [site.restore_all("a kill during an upload")]
    site.kill_backup(Hold(FILE_DELETION, passed=2))
    rows.append(site.restore_all("a kill during a pruning"))
    # The nodes give up the snapshots of an earlier run. So it fails if it still needs them, and otherwise it counts.
    with site.held_backup(Hold(FILE_PART)) as overtaken:
        site.back_up()
    errors = overtaken.communicate(timeout=RUN_SECONDS_MAX)[1]
    trial.expect(overtaken.returncode == 1 and "is not complete" in errors, f"the overtaken run says: {errors}")
    with site.held_backup(Hold(SUMMARY)) as slow:
        site.back_up()
    place = result_of(slow)["backup"]
    trial.expect(place in [each["backup"] for each in site.listed()], "the slow run is not among the backups")
    rows.append(site.restore_all("runs that overlap"))
    trial.table("Backups that are left", ("after", "backups", "restored and equal"), rows)
    trial.figures["restores"] = rows
    site.keep = 1
    size = sum(each["bytes"] for each in site.back_up()["members"].values())
    files = sum(size for key, size in site.stored().items() if "/files/" in key)
    trial.expect(files <= size, f"with --keep 1, the store has {files:,} bytes of files for a backup of {size:,}")


def check(trial: Trial, mb: float, backups: int, keep: int) -> None:
    if not 2 <= keep <= backups:
        raise BenchmarkError("--keep must be at least 2, and at most --backups")
    site = Site(trial, mb, keep)
    measure(site, backups)
    break_runs(site)
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--mb", type=float, default=1_000, help="the size of one copy of all values")
    parser.add_argument("--backups", type=int, default=12)
    parser.add_argument("--keep", type=int, default=2)
    parser.run(check)
