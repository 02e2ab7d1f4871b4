"""Fails each sync, write, link and rename of a store in turn (S3).

    python -m checks.durability.failing_calls [--moments flush,compaction] [--errors EIO] [--share 3]

The real store has buckets of `lsm` and of `btree`, and no peers. For each moment of its life and each error, the first call
fails, in the next case the second, and so on. It fails once, or together with all later calls until the disk is mended. Then:

* the store flushes again by itself, unless a condition asks for a restart;
* a copy of the directory from just after the failure, and one from the end, open with each acknowledged write and deletion.
"""

from __future__ import annotations

import argparse
import errno
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from itertools import count, product
from pathlib import Path
from typing import Any
from unittest.mock import patch

from harness.failing_disk import VARIABLE, FailingDisk

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import BTREE, LSM, BucketIncarnation, first_incarnation, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.chunks import encode_rows
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import lsm_writers
from ringwise.storage.engines.engines import Engines
from ringwise.storage.engines.levels import COMPACTION_FILES
from ringwise.storage.errors import StorageError, WritingEnded
from ringwise.storage.memtable.purge import range_of
from ringwise.storage.store import Store, StoreConfig

ERRORS = "EIO", "ENOSPC", "EDQUOT"
CONFIG = StoreConfig(sync_mode="batch")
BUCKETS = [BucketIncarnation(number, first_incarnation(engine)) for number, engine in enumerate([LSM, BTREE] * 2, 20)]
KEYS = 12  # in each bucket
TRIES = 4  # of a flush, after the disk is mended
RESTART = "start this node again"

Row = tuple[int, bytes]  # slot and row key
Records = dict[Row, set[bytes]]  # A row may have any of these records. A write that was refused adds one.


class Machine:
    """A store on a real directory. Its jobs run in this thread, and its clock moves only between the tries of a job."""

    def __init__(self, path: Path, records: Records) -> None:
        self.path = path
        self.records = dict(records)
        self._jobs: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()
        self._now_ms = 0.0
        self._dots = DotSource(b"node01", os.urandom(4))
        self._buckets = BUCKETS
        self._opened = ExitStack()
        self.is_open = False

    def open(self) -> None:
        disk = self._opened.enter_context(closing(OsDisk(self.path)))
        self.engine = Engines(self.path, 1 << 20)
        self._opened.callback(self._close_engines)
        self.store = Store(disk, self.engine, self, CONFIG, lambda: self._now_ms)
        self.is_open = True
        self.work()

    def close(self) -> None:
        self._jobs.clear()
        with self._opened, suppress(StorageError, OSError):  # A node exits with this error.
            if self.is_open:
                self.is_open = False
                self.store.close()

    def _close_engines(self) -> None:
        for engine in filter(None, (self.engine.btree, self.engine.lsm)):
            with suppress(StorageError):  # It repeats an earlier error, or is closed already.
                engine.close()

    def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._jobs.append((work, done))

    def work(self) -> None:
        self.store.end_turn()
        while self.store.background(1.0) or self._jobs:
            while self._jobs:
                work, done = self._jobs.popleft()
                try:
                    result = work()
                except Exception as error:  # A worker hands each error to the callback.
                    result = error
                done(result)

    def write(self, turn: int) -> None:
        """Writes a third of the keys, and deletes another third."""
        rows = []
        for bucket, number in product(self._buckets, range(KEYS)):
            row = slot_of(b"%d" % number), bucket.row_key(b"%d" % number)
            if (kind := (number + turn) % 3) < 2 and not self.store.failed:
                old = self.read(row)
                rows.append((*row, old[:8], self._dots.put(old, os.urandom(20), turn + 1) if kind else b""))
        for slot, row_key, checksum, record in rows:
            self.store.put(slot, row_key, checksum, record)
            self.records[slot, row_key] = self.records.get((slot, row_key), {b""}) | {record}
        with suppress(WritingEnded):
            log_offset = self.store.append([encode_rows(rows)])
            self.work()
            if self.store.synced >= log_offset:
                self.records |= {(slot, row_key): {record} for slot, row_key, _, record in rows}

    def read(self, row: Row) -> bytes:
        record = self.store.find(*row)
        return self.engine.get_many([storage_key(*row)])[0] if record is None else record

    def flush(self, job: Callable[[], None] = lambda: None) -> bool:
        """Tries once to flush, and then runs the job. Returns whether both have succeeded."""
        results = list[BaseException | None]()
        self._now_ms += 3_000
        self.store.end_segment()
        self.store.checkpoint(job, results.append)
        self.work()
        self.engine.lsm.wait_for_compactions()
        return results == [None]

    def purge(self) -> None:
        """Drops two buckets."""
        self._buckets, void = BUCKETS[:2], [each.prefix for each in BUCKETS[2:]]
        self.records = {row: records for row, records in self.records.items() if not row[1].startswith(tuple(void))}
        self.store.set_live_buckets([each.prefix for each in self._buckets], (), sorted(map(range_of, void)))
        self.work()

    def salvage(self) -> None:
        self.engine.damage.tables = frozenset([int(max(self.path.glob("engine/*.sst")).stem)])
        self._now_ms += 3_000
        self.work()

    def check(self) -> None:
        for row, records in self.records.items():
            assert self.read(row) in records, f"the row {row} has a wrong record"

    @property
    def asks_for_restart(self) -> bool:
        return any(RESTART in each.remedy for each in self.store.conditions.all())


def flush(machine: Machine, job: Callable[[], None] = lambda: None) -> None:
    machine.write(10)
    machine.flush(job)


def flush_slowly(machine: Machine) -> None:
    with patch.object(lsm_writers, "_SLOW_SYNC_S", 0), patch.object(lsm_writers, "_BATCH_ROWS_PER_S", float("inf")):
        flush(machine)


# Each moment has the number of flushes before it, and its work. The store is open, unless the moment opens it.
MOMENTS: dict[str, tuple[int, Callable[[Machine], object]]] = {
    "open": (1, Machine.open),
    "first-flush": (0, flush),
    "flush": (1, flush),
    "slow-flush": (1, flush_slowly),
    "compaction": (COMPACTION_FILES, flush),
    "manual-compaction": (2, lambda machine: flush(machine, machine.engine.reclaim)),
    "snapshot": (1, lambda machine: flush(machine, lambda: machine.engine.begin_snapshot(machine.path / "saved")())),
    "purge": (2, Machine.purge),
    "salvage": (2, Machine.salvage),
    "close": (1, Machine.close),
}


def prepare(path: Path, flushes: int) -> Records:
    """Makes a directory whose log has further writes, but no longer those that were flushed."""
    with closing(Machine(path, {})) as machine:
        machine.open()
        for turn in range(flushes):
            machine.write(turn)
            assert machine.flush()
        machine.write(flushes)
    return machine.records


def copy_as_killed(path: Path, copy: Path) -> None:
    """Copies a directory, and repeats that if a thread of RocksDB has changed it meanwhile."""

    def files() -> dict[Path, int]:
        return {file: file.stat().st_size for file in path.rglob("*") if not file.name.startswith("LOG")}

    while True:
        shutil.rmtree(copy, ignore_errors=True)
        with suppress(FileNotFoundError, shutil.Error):
            before = files()
            shutil.copytree(path, copy)
            if files() == before:
                return


def check_restart(path: Path, records: Records) -> None:
    Engines(path, 1 << 20, read_only=True).close()  # as `ringwise check` does
    with closing(Machine(path, records)) as machine:
        machine.open()
        machine.check()


def run_case(machine: Machine, moment: str, disk: FailingDisk, error: int, number: int, lasts: bool) -> str:
    """Returns how the store has come through, or "" if the moment has fewer calls than `number`."""
    killed = machine.path.with_name("killed")
    if moment != "open":
        machine.open()
    # A lasting fault of the engines alone lets the store try again and again.
    disk.fail(f"* {machine.path}{'/[eb]*' if lasts else '*'}", error, number, lasts=lasts)
    try:
        MOMENTS[moment][1](machine)
    except (StorageError, OSError) as refusal:
        assert moment == "open" and os.strerror(error) in str(refusal), refusal
    if not disk.failed_call:
        return ""
    copy_as_killed(machine.path, killed)
    check_restart(killed, machine.records)
    if machine.is_open and lasts and not machine.asks_for_restart:
        machine.flush()
        machine.check()
    disk.mend()
    outcome = "restarted"
    if machine.is_open:
        for turn in range(2):  # The second flush meets what the first one has left.
            if not machine.asks_for_restart:
                machine.write(11 + turn)
                assert any(machine.flush() or machine.asks_for_restart for _ in range(TRIES)), "no flush succeeds"
        if not machine.asks_for_restart:
            outcome = "went on"
            machine.check()
            assert not machine.store.conditions.all(), machine.store.conditions.all()
            assert not list(machine.path.glob("engine/staging/*")), "staged files are left"
    copy_as_killed(machine.path, killed)
    check_restart(killed, machine.records)
    return outcome


def sweep(directory: Path, disk: FailingDisk, moment: str, errors: list[str], share: int) -> Counter[str]:
    """Returns the number of cases with each outcome. With a `share`, the errors and durations take turns."""
    outcomes: Counter[str] = Counter()
    prepared, path = directory / moment, directory / "data"
    records = prepare(prepared, MOMENTS[moment][0])
    for turn, (lasts, error) in enumerate(product((False, True), errors)):
        for number in count(1 + turn % share, share):
            shutil.rmtree(path, ignore_errors=True)
            shutil.copytree(prepared, path)
            with closing(Machine(path, records)) as machine:
                try:
                    outcome = run_case(machine, moment, disk, getattr(errno, error), number, lasts)
                except (AssertionError, StorageError) as failure:
                    outcome = "FAILED"
                    print(f"{moment}, {error}, call {number}, {lasts=}: {disk.failed_call}: {failure}", flush=True)
                finally:
                    disk.mend()
            if not outcome:
                break
            outcomes[outcome] += 1
    return outcomes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--moments", default=",".join(MOMENTS))
    parser.add_argument("--errors", default=",".join(ERRORS))
    parser.add_argument("--share", type=int, default=1, help="each error and duration gets one of so many calls")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="failing-calls-") as name:
        directory = Path(name).resolve()
        if VARIABLE not in os.environ:
            program = [sys.executable, "-m", "checks.durability.failing_calls", *sys.argv[1:]]
            sys.exit(subprocess.run([*FailingDisk.build(directory).prefix, *program], check=False).returncode)
        disk, failures = FailingDisk(Path(os.environ[VARIABLE])), 0
        for moment in options.moments.split(","):
            outcomes = sweep(directory, disk, moment, options.errors.split(","), options.share)
            failures += outcomes["FAILED"] + (not outcomes)
            print(f"{moment}: {dict(outcomes)}", flush=True)
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
