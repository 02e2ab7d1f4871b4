"""What anti-entropy costs: to find and mend one key among many, and to learn that nothing differs (R5).

    .venv/bin/python -m bench.antientropy [--keys 10000,100000,1000000]

Two nodes in one process, with stores in memory and lists for sockets: what is counted are frames and their bytes, in both
directions, and the time that the processor has for both nodes and their timers.
"""

from __future__ import annotations

import argparse
import random
import time
from collections.abc import Callable, Sequence

from sim.disk import TornDisk
from sim.engine import Medium, ModelEngine
from sim.link import MemoryLink
from sim.lockstep import LockstepCluster
from sim.nodes import document_of

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.messages import Gossip, decode
from ringwise.storage.store import Store, StoreConfig

BUCKET = BucketIncarnation(0, 1)
TICK_MS = 10.0
FRAME_HEADER_BYTES = 8
VALUE = 100


class NoWorker:
    """Nothing is on disk."""

    def submit(self, work: Callable[[], object], done: Callable[[object], None]) -> None:
        done(work())


class Pair(LockstepCluster[Store]):
    """Two nodes that own everything, and hold the same keys but one."""

    def __init__(self, count: int) -> None:
        super().__init__(document_of(2), NodeConfig(repair_interval_ms=0))
        self._frames: list[bytes] = []
        for store in self.stores:
            store.set_live_buckets([BUCKET.prefix], [BUCKET.prefix], [])
        self._fill(count)
        self.pass_time(TICK_MS)  # new links compare their clocks

    def new_store(self, member: Member) -> Store:
        disk, config = TornDisk(random.Random(member.name)), StoreConfig(sync_mode="off", memtable_bytes=1 << 40)
        return Store(disk, ModelEngine(Medium()), NoWorker(), config, lambda: self.now_ms)  # type: ignore[arg-type]

    def _fill(self, count: int) -> None:
        dots, value = DotSource(b"\x01" * 6, b"load"), b"x" * VALUE
        for number in range(count):
            key = b"key:%012d" % number
            slot, row_key, record = slot_of(key), BUCKET.row_key(key), dots.put(b"", value, number + 1)
            for store in self.stores:
                if number != count // 2 or store is self.stores[0]:
                    store.put(slot, row_key, b"", record)
        for store in self.stores:
            store.fold(count)

    def carry(self, link: MemoryLink) -> None:
        self._frames += link.wire
        super().carry(link)

    def round(self) -> tuple[int, int, float]:
        """Frames, bytes, and seconds of the processor. Gossip does not count, because it goes on all the time."""
        self._frames.clear()
        began_s = time.process_time()
        self.nodes[0].maintenance.repair.begin()
        while self.nodes[0].maintenance.repair.running:
            self.pass_time(TICK_MS)
        took_s = time.process_time() - began_s
        counted = [frame for frame in self._frames if not isinstance(decode(frame[FRAME_HEADER_BYTES:]), Gossip)]
        return len(counted), sum(map(len, counted)), took_s


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.antientropy", description=__doc__.partition("\n")[0])
    parser.add_argument("--keys", default="10000,100000,1000000")
    counts = [int(count) for count in parser.parse_args(arguments).keys.split(",")]
    print("| keys | one differs: messages | bytes | equal: messages | bytes | ms |")
    print("| --- | --- | --- | --- | --- | --- |")
    for count in counts:
        pair = Pair(count)
        frames, size, _ = pair.round()
        assert all(store.fold(count) for store in pair.stores)
        one, two = (store.tree.roots for store in pair.stores)
        assert one == two and pair.nodes[0].maintenance.repair.tally.sent == 1, "it was not repaired"
        equal_frames, equal_size, equal_s = min((pair.round() for _ in range(5)), key=lambda each: each[2])
        print(f"| {count:,} | {frames} | {size:,} | {equal_frames} | {equal_size} | {equal_s * 1000:.1f} |", flush=True)


if __name__ == "__main__":
    main()
