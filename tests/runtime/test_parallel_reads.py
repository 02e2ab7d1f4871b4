"""B4 with real threads: a disk gets many reads at once, of records and of pages."""

import asyncio
from functools import partial
from threading import Barrier

import pytest
from sim.engine import Medium, ModelEngine
from tests.storage.fakes import ManualWorker, MemoryDisk

from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.local.interface import READS_AT_ONCE
from ringwise.runtime.worker import ThreadWorker
from ringwise.storage.store import Store


class DeepQueue(ModelEngine):
    """Answers only when it has that many reads."""

    barrier = Barrier(READS_AT_ONCE, timeout=30)

    def get_many(self, keys):
        self.barrier.wait()
        return super().get_many(keys)


@pytest.mark.parametrize("kind", ["records", "pages"])
def test_reads_wait_for_the_disk_side_by_side(kind):
    engine, results = DeepQueue(Medium()), []

    async def scene():
        readers = ThreadWorker(asyncio.get_running_loop(), lambda: None, results.append, READS_AT_ONCE)
        store = Store(MemoryDisk(), engine, ManualWorker(), readers=readers)
        for row_key in (BucketIncarnation(0, 1).row_key(b"%d" % number) for number in range(READS_AT_ONCE)):
            if kind == "records":
                store.load(1, row_key, partial(results.append, b""))
            else:
                store.read_pages(partial(engine.pages.row, row_key), results.append)
        store.end_turn()
        await readers.close()

    asyncio.run(scene())
    assert results == [b""] * READS_AT_ONCE
