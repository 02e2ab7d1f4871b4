"""`kill -9` at named points of flush, ingest, checkpoint, snapshot and compaction.

    python -m checks.durability.killloop --rounds 500

For each engine, a process writes known keys through the real store, to a bucket of this engine and to one of `lsm`. It flushes,
makes snapshots and compacts all the time, and tells its parent each logged write. It is killed before, within or after
a function that the round names. The next process opens the directory and the last complete snapshot, and checks all keys.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import count, cycle, islice, product
from pathlib import Path
from typing import Any

from harness.threads import Worker

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import BTREE, ENGINES, LSM, MEMORY, BucketIncarnation, first_incarnation, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.reading import value_of
from ringwise.core.peers.chunks import Row, encode_rows
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import btree
from ringwise.storage.engines.btree import BtreeEngine
from ringwise.storage.engines.engines import Engines
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.engines.lsm_writers import LsmWriter
from ringwise.storage.log import commitlog
from ringwise.storage.memtable.cache import RecordCache
from ringwise.storage.store import Store, StoreConfig

KEYS = 600
CHUNK = 20  # writes in a turn
CONFIG = StoreConfig(cache_bytes=50_000, segment_bytes=5_000)
MOMENTS = ("before", "within", "after")
WITHIN_S = 0.002  # the kill comes up to so long after the function has begun
POINTS: dict[str, tuple[object, str]] = {
    "log: append": (commitlog.CommitLog, "append"),
    "flush: write": (LsmWriter, "add"),
    "flush: sync": (LsmWriter, "finish"),
    "ingest": (LsmEngine, "ingest"),
    "flush: move to the cache": (RecordCache, "insert_flushed"),
    "checkpoint: cut the log": (commitlog, "_remove_all"),
    "snapshot: link": (LsmEngine, "snapshot"),
    "compaction": (LsmEngine, "reclaim"),
}
BTREE_POINTS: dict[str, tuple[object, str]] = {
    "checkpoint: journal": (Engines, "_write_journal"),
    "checkpoint: one transaction": (BtreeEngine, "_commit"),
    "checkpoint: all transactions": (BtreeEngine, "write"),
    "snapshot: copy": (BtreeEngine, "_copy"),
}


@dataclass
class Logged:
    """What the processes have told so far. Values are numbers that only grow."""

    values: dict[int, int] = field(default_factory=dict)  # by the number of the key
    at_snapshots: dict[str, dict[int, int]] = field(default_factory=dict)  # when each was asked for
    snapshot: str = ""  # the last complete one


class Writer:
    """The process that is killed."""

    def __init__(self, directory: Path, engine: str, pipe: int, rng: random.Random) -> None:
        self._directory, self._pipe, self._rng = directory, pipe, rng
        buckets = [BucketIncarnation(20, first_incarnation(engine)), BucketIncarnation(21, first_incarnation(LSM))]
        self._rows = [(slot_of(b"%d" % n), buckets[n % 4 == 0].row_key(b"%d" % n)) for n in range(KEYS)]
        self._worker = Worker()
        self._engines = Engines(directory / "data", 1 << 20)
        self._store = Store(OsDisk(directory / "data"), self._engines, self._worker, CONFIG)
        if engine == MEMORY:
            self._store.set_memory_buckets({buckets[0].prefix: BucketRules(max_mb=1)}, ())
        self._dots = DotSource(b"node01", rng.randbytes(4))
        self._value = 0

    def tell(self, *words: object) -> None:
        os.write(self._pipe, " ".join(map(str, words)).encode() + b"\n")

    def check(self, logged: Logged) -> None:
        """Each key has the value that was told last, or one of the turn that was under way."""
        last = max(logged.values.values(), default=0)

        def compare(number: int, record: bytes) -> None:
            value, expected = _number_in(record), logged.values.get(number, 0)
            if value != expected:
                assert last < value <= last + CHUNK, f"key {number} has {value} in place of {expected}"
                self.tell("wrote", number, value)
            self._value = max(self._value, value)

        self._with_each(range(KEYS), compare)
        if logged.snapshot:
            with closing(Engines(self._directory / logged.snapshot, 1 << 20, read_only=True)) as snapshot:
                records = snapshot.get_many([storage_key(*row) for row in self._rows])
            for number, value in logged.at_snapshots[logged.snapshot].items():
                assert _number_in(records[number]) >= value, f"the snapshot lacks {value} of key {number}"

    def die_at(self, owner: object, name: str, moment: str) -> None:
        function, calls, fatal_call = getattr(owner, name), count(), self._rng.randrange(2)

        def watched(*arguments: Any, **options: Any) -> Any:
            if next(calls) != fatal_call:
                return function(*arguments, **options)
            if moment == "within":
                self.tell("kill")
            if moment != "before":
                function(*arguments, **options)
            return os.kill(os.getpid(), signal.SIGKILL)

        setattr(owner, name, watched)

    def run(self) -> None:
        """Writes until it is killed."""
        for _ in range(100):
            for _ in range(4):
                self._turn()
            name, results = f"snapshot-{self._rng.randbytes(6).hex()}", list[BaseException | None]()
            self.tell("asked", name)
            self._store.checkpoint(partial(self._snapshot_and_compact, name), results.append)
            while not results:
                self._turn()
                self._store.background(5.0)
                time.sleep(0.002)
            assert results == [None], results
        raise AssertionError("the point was never reached")

    def _snapshot_and_compact(self, name: str) -> None:
        finish = self._engines.begin_snapshot(self._directory / name)
        finish()
        self.tell("complete", name)
        self._engines.reclaim()

    def _turn(self) -> None:
        rows: list[Row] = []
        written: list[int] = []

        def write(number: int, old: bytes) -> None:
            self._value += 1
            record = self._dots.put(old, b"%d " % self._value + b"x" * self._rng.randrange(700), self._value)
            rows.append((*self._rows[number], old[:8], record))
            self._store.put(*rows[-1])
            written.extend((number, self._value))

        self._with_each(self._rng.sample(range(KEYS), CHUNK), write)
        self._store.append([encode_rows(rows)])
        self.tell("wrote", *written)
        self._worker.pump()

    def _with_each(self, numbers: Sequence[int], then: Callable[[int, bytes], None]) -> None:
        """Calls `then` with the record of each key, from memory or from disk."""
        left = set(numbers)

        def found(number: int) -> None:
            record = self._store.find(*self._rows[number])
            assert record is not None, "a record cannot be read"
            left.remove(number)
            then(number, record)

        for number in numbers:
            if self._store.find(*self._rows[number]) is not None:
                found(number)
            else:
                assert self._store.load(*self._rows[number], partial(found, number))
        while left:
            self._store.end_turn()
            time.sleep(0.001)
            self._worker.pump()


def _number_in(record: bytes) -> int:
    return int((value_of(record, 0) or b"0").split()[0])


def kill_one(directory: Path, engine: str, point: str, moment: str, logged: Logged, rng: random.Random) -> None:
    """One process checks the directory, writes, and is killed. This process never opens an engine, so it may fork."""
    reading, writing = os.pipe()
    seed = rng.random()
    if not (child := os.fork()):
        try:
            btree.TRANSACTION_ROWS = 40
            writer = Writer(directory, engine, writing, random.Random(seed))
            writer.check(logged)
            writer.die_at(*(POINTS | BTREE_POINTS)[point], moment)
            writer.run()
        except BaseException:
            traceback.print_exc()
        os._exit(1)
    os.close(writing)
    with os.fdopen(reading) as lines:
        for line in lines:
            match line.split():
                case ["wrote", *words]:
                    logged.values.update(zip(map(int, words[::2]), map(int, words[1::2]), strict=True))
                case ["asked", name]:
                    logged.at_snapshots[name] = dict(logged.values)
                case ["complete", name]:
                    logged.snapshot = name
                case ["kill"]:
                    time.sleep(rng.uniform(0, WITHIN_S))
                    os.kill(child, signal.SIGKILL)
    if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) != -signal.SIGKILL:
        raise SystemExit(f"{engine}: the process has ended by itself; {directory} is kept")
    for name in logged.at_snapshots.keys() - {logged.snapshot}:
        del logged.at_snapshots[name]
        shutil.rmtree(directory / name, ignore_errors=True)


def run(directory: Path, engine: str, rounds: int, seed: int) -> Counter[str]:
    """Returns the number of kills at each point."""
    rng, logged = random.Random(seed), Logged()
    points = [*POINTS, *(BTREE_POINTS if engine == BTREE else ())]
    kills = list(islice(cycle(product(reversed(MOMENTS), points)), rounds))
    rng.shuffle(kills)
    for moment, point in [*kills, ("before", points[0])]:  # the last one only checks
        kill_one(directory, engine, point, moment, logged, rng)
    return Counter(point for _, point in kills)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=500, help="for each engine")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    for engine in ENGINES:
        directory = Path(tempfile.mkdtemp(prefix="killloop-"))
        kills = run(directory, engine, options.rounds, options.seed)
        shutil.rmtree(directory)
        print(f"{engine}: {kills.total()} kills, nothing missing, nothing wrong", flush=True)
        for point, times in sorted(kills.items()):
            print(f"  {times:4}  {point}", flush=True)


if __name__ == "__main__":
    main()
