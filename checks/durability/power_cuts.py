"""Cuts the power under the real store and commit log, on a simulated disk (S3).

    python -m checks.durability.power_cuts [--cuts 10000] [--seed 0]

A machine starts, writes, loses power, and starts again on the same disk. A cut comes between two turns, inside an append, or
right before or after a sync, also during a start. It leaves any prefix of the unsynced bytes of each file. Every second cut
also loses blocks in the middle of them, as a disk does that reorders writes. Sometimes only the process dies, so that the next
cut meets what it left unsynced. On Linux, three processes in four give the syncs that clients wait for to runtime/kernel_sync.py,
whose system calls reach the simulated disk. Each start checks:

* The node starts, and every key has a value that was written to it, or none.
* A value that an earlier start has found is never lost.
* `batch`, or only the process died: no acknowledged write is lost.
* No acknowledged write is lost that has asked for a sync, as the vote on a linearizable key does.
* `periodic`: the lost writes were acknowledged in the last two seconds. If syncs take longer than a second, they were
  acknowledged in two stretches of one second, because acknowledgements wait in between.
"""

from __future__ import annotations

import argparse
import random
import sys
from collections import Counter
from dataclasses import dataclass
from functools import reduce
from operator import xor

from harness.simulated_kernel import DiskWithDescriptors, SimulatedKernel
from sim.disk import Crash, PowerFailure
from sim.engine import Medium, ModelEngine
from sim.scheduler import Scheduler
from sim.worker import VirtualWorker

from ringwise.core.cluster.ring import ALL_SLOTS, slot_of
from ringwise.core.data.keys import BUCKET_BYTES, BucketIncarnation, storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.repair.merkle_tree import term
from ringwise.storage.errors import StorageError
from ringwise.storage.identity import open_identity
from ringwise.storage.log.commitlog import SyncMode, segments_of
from ringwise.storage.store import Store, StoreConfig

MODES: tuple[SyncMode, ...] = ("batch", "periodic")
CUTS_OF_A_MACHINE = 10
TURN_MS_MAX = 100.0  # between two turns; the store looks at the clock only in a turn
STRETCH_MS = 1_000.0 + TURN_MS_MAX
WINDOW_MS = 2_000.0
SLOW_MS = 3_000.0
ROWS = [(slot_of(key), BucketIncarnation(0, 1).row_key(key)) for key in (b"key:%d" % each for each in range(40))]


class Violation(Exception):
    """The store has broken a promise."""


@dataclass(slots=True)
class Write:
    record: bytes
    is_awaited: bool = False  # it asks for a sync in any mode
    log_offset: int = 0  # of the log, behind the write
    acknowledged_ms: float | None = None


class Machine:
    """A disk, and the processes that run on it one after another."""

    def __init__(self, seed: int, mode: SyncMode, counts: Counter[str]) -> None:
        self._rng = rng = random.Random(seed)
        self._counts = counts
        self._config = StoreConfig(mode, rng.choice((8_000, 1 << 20)), segment_bytes=rng.choice((600, 5_000, 1 << 20)))
        self._work_ms = rng.choice((2.0, 50.0, 300.0, SLOW_MS))
        self._awaited_share = rng.choice((0.0, 0.2))
        self._disk = DiskWithDescriptors(rng, self._at_step)
        self._medium = Medium()
        self._writes = {row: [Write(b"")] for row in ROWS}  # the first one is what the last start has found
        self._steps_left = 0
        self._stamp = 0
        self._last_turn_ms = 0.0
        self._lost_power = False  # since the last check

    def run(self, cuts: int) -> None:
        rng, disk = self._rng, self._disk
        while cuts:
            self._steps_left = rng.choice((0, 0, rng.randint(1, 60)))
            disk.crash_at_append = rng.choice((0, 0, rng.randint(1, 60)))
            place = "during a start"
            try:
                self._start()
                place = "in an append or at a sync"
                for _ in range(rng.randint(1, rng.choice((5, 100)))):
                    self._turn()
                place = "between turns"
            except Crash:
                pass  # the planned end of this process
            finally:
                self._kernel.close()
            self._counts["syncs by the kernel"] += self._kernel.submitted
            if rng.random() < 0.15:
                disk.process_died()
                continue
            if cuts % 2:
                disk.lose_blocks(rng.choice((16, 128, 512)))
            disk.power_lost()
            self._lost_power = True
            self._counts.update(["cuts", f"cuts {place}"])
            self._counts["cuts during a sync by the kernel"] += self._kernel.under_way
            cuts -= 1
        self._steps_left = 0
        self._start()
        self._counts["flushes"] += self._medium.flushes

    def _at_step(self) -> None:
        self._steps_left -= 1
        if not self._steps_left:
            raise PowerFailure

    def _start(self) -> None:
        rng, work_ms = self._rng, self._work_ms
        self._scheduler = scheduler = Scheduler()
        worker, of_kernel = (
            VirtualWorker(scheduler.after, rng, lambda: rng.uniform(0, work_ms), lambda: None) for _ in range(2)
        )
        self._kernel = SimulatedKernel(self._disk, of_kernel)
        start_sync = self._kernel.start_sync if rng.random() < 0.75 else None
        try:
            identity = open_identity(self._disk, "n1", rng.randbytes)
            identity.check_log()
            self._store = Store(
                self._disk,
                ModelEngine(self._medium),
                worker,
                self._config,
                lambda: scheduler.now_ms,
                start_sync=start_sync,
            )
            identity.begin(self._store.log_offset, rng.randbytes)
        except StorageError as error:
            raise Violation(f"the node does not start: {error}") from error
        self._store.set_live_buckets({row_key[:BUCKET_BYTES] for _, row_key in ROWS}, (), [])
        self._dots = DotSource(identity.node, identity.incarnation)
        self._waiting: list[Write] = []
        self._counts["torn ends"] += self._store.recovery.torn_bytes > 0
        self._check()

    def _turn(self) -> None:
        rng, store, scheduler = self._rng, self._store, self._scheduler
        scheduler.run(scheduler.now_ms + rng.uniform(0, TURN_MS_MAX))
        if store.failed:
            raise Violation(store.failure)
        self._check_summaries()
        self._last_turn_ms = scheduler.now_ms
        chunks, writes = [], []
        for slot, row_key in rng.sample(ROWS, rng.randint(0, 2)):
            self._stamp += 1
            old = self._writes[slot, row_key][-1].record
            write = Write(self._dots.put(old, self._value(), self._stamp), rng.random() < self._awaited_share)
            self._writes[slot, row_key].append(write)
            writes.append(write)
            store.put(slot, row_key, old[:8], write.record)
            chunks.append(encode_chunk([slot], [row_key], [old[:8]], [write.record]))
        log_offset = store.append(chunks)
        # The rule of core/turn_end.py, which the simulator tests with whole nodes.
        for write in writes:
            write.log_offset = log_offset if store.awaited >= log_offset or write.is_awaited else 0
            if write.is_awaited:
                store.sync_soon()
        self._waiting += writes
        for write in self._waiting:
            if write.log_offset <= store.synced:
                write.acknowledged_ms = scheduler.now_ms
                self._counts["acknowledged writes"] += 1
        self._waiting = [write for write in self._waiting if write.acknowledged_ms is None]
        store.end_turn()
        store.background(1.0)

    def _value(self) -> bytes:
        """Some values hold entries of a commit log, which a start must not take for its own."""
        if self._rng.random() < 0.05:
            return self._disk.read(segments_of(self._disk)[0])[:400]
        return self._rng.randbytes(self._rng.randint(0, 100))

    def _check(self) -> None:
        lost_ms: list[float] = []
        for row, writes in self._writes.items():
            record = self._store.find(*row)
            if record is None:
                record = self._medium.records.get(storage_key(*row), b"")
            records = [write.record for write in writes]
            if record not in records:
                raise Violation(f"{row[1]!r} has a wrong value, or an older one than at the last start")
            later = writes[records.index(record) + 1 :]
            if any(write.is_awaited and write.acknowledged_ms is not None for write in later):
                raise Violation(f"a write of {row[1]!r} is lost that was acknowledged after its sync")
            lost_ms += [write.acknowledged_ms for write in later if write.acknowledged_ms is not None]
            writes[:] = [Write(record)]
        self._counts["acknowledged writes lost"] += len(lost_ms)
        if lost_ms:
            self._check_window(lost_ms)
        self._lost_power = False

    def _check_summaries(self) -> None:
        """S9: the tree and the counts of a slot that is ready are those of its records."""
        store, slot = self._store, self._rng.choice(ROWS)[0]
        if store.tree.ready[slot]:
            store.settle(len(ROWS))
            records = {row[1]: writes[-1].record for row, writes in self._writes.items() if row[0] == slot}
            root = reduce(xor, [term(row_key, record[:8]) for row_key, record in records.items()])
            counts = store.counts(min(records)[:BUCKET_BYTES], bytes(slot) + b"\1" + bytes(ALL_SLOTS - slot - 1))
            if store.tree.roots[slot] != root or counts is None or counts.keys != sum(map(bool, records.values())):
                raise Violation(f"the summary of slot {slot} is not that of its records")
            self._counts["summaries checked"] += 1

    def _check_window(self, lost_ms: list[float]) -> None:
        if self._config.sync_mode == "batch" or not self._lost_power:
            raise Violation(f"{len(lost_ms)} acknowledged writes are lost")
        first_ms, last_ms = min(lost_ms), max(lost_ms)
        if any(first_ms + STRETCH_MS < each < last_ms - STRETCH_MS for each in lost_ms):
            raise Violation("more than two seconds of acknowledged writes are lost")
        if self._work_ms < SLOW_MS:
            age_ms, name = round(self._last_turn_ms - first_ms), "oldest lost write, ms (syncs below 1 s)"
            self._counts[name] = max(self._counts[name], age_ms)
            if age_ms > WINDOW_MS:
                raise Violation(f"a write is lost that was acknowledged {age_ms} ms before the cut")


def run(mode: SyncMode, cuts: int, first_seed: int = 0) -> Counter[str]:
    """Returns counts of what happened. Raises Violation."""
    counts: Counter[str] = Counter()
    for seed, done in enumerate(range(0, cuts, CUTS_OF_A_MACHINE), first_seed):
        try:
            Machine(seed, mode, counts).run(min(CUTS_OF_A_MACHINE, cuts - done))
        except Violation as violation:
            raise Violation(f"{mode}, --seed {seed}: {violation}") from violation
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cuts", type=int, default=10_000, help="half of them in each sync mode")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    try:
        columns = [run(mode, options.cuts // len(MODES), options.seed) for mode in MODES]
    except Violation as violation:
        sys.exit(str(violation))
    print(f"{'':40}", *(f"{mode:>10}" for mode in MODES))
    for name in sorted(set().union(*columns)):
        print(f"{name:40}", *(f"{counts[name]:10,}" for counts in columns))
    print("Every start succeeded, no value was wrong, and no write outside the window was lost.")


if __name__ == "__main__":
    main()
