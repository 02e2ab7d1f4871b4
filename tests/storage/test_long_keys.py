"""A page of a walk ends early if its keys are long."""

from __future__ import annotations

import pytest
from tests.storage.fakes import BUCKET
from tests.storage.machine import Machine

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.chunks import encode_rows
from ringwise.storage.walks.walk import PAGE_KEYS_BYTES


@pytest.mark.parametrize("tag", [b"", b"{one slot}"])
@pytest.mark.parametrize("is_flushed", [False, True])
def test_pages_are_short_and_have_each_key_once(tag, is_flushed):
    machine, keys = Machine(), [(b"%b%d" % (tag, number)).ljust(16 * 1024) for number in range(100)]
    record = DotSource(b"node01", b"inc1").put(b"", b"v", 1)
    rows = [(slot_of(key), BUCKET.row_key(key), b"", record) for key in keys]
    for row in rows:
        machine.store.put(*row)
    machine.store.append([encode_rows(rows)])
    if is_flushed:
        machine.flush()
    pages, end = [([], 0)], SLOTS << POSITION_BITS
    while pages[-1][1] < end:
        machine.store.names(BUCKET.prefix, pages[-1][1], end, 1_000, lambda *page: pages.append(page))
        machine.worker.drain()
    assert sorted(key for names, _ in pages for _, key in names) == sorted(keys)
    assert max(len(names) for names, _ in pages) == PAGE_KEYS_BYTES // len(keys[0])
