"""Expired keys whose records stay are marked, so that the counts of DBSIZE can leave them out (S9)."""

from __future__ import annotations

from dataclasses import replace

from tests.storage.summarized import KEYS, NOW_MS, SMALL, VALUE, Machine

from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.versions import Write, merge
from ringwise.core.hybrid_clock import stamp_at

ENDS_MS = NOW_MS + 2_000
ROOMY = replace(SMALL, memtable_bytes=1 << 20, cache_bytes=1 << 20)


def expiring(config=ROOMY) -> Machine:
    machine = Machine(config)
    for key in KEYS:
        machine.write(key, write=Write(b"v", expiry_ms=ENDS_MS))
    return machine


def marked(machine: Machine) -> int:
    machine.work()
    machine.check()
    return sum(machine.store.counts_by_slot(machine.bucket.prefix)[1].values())


def test_a_key_is_marked_once_and_until_it_is_written_also_over_restarts() -> None:
    machine = expiring()
    assert not marked(machine) and not machine.due(ENDS_MS - 1)[0] and not marked(machine)
    for until_ms in (ENDS_MS, ENDS_MS + 60_000):
        assert len(machine.due(until_ms)[0]) == marked(machine) == len(KEYS)
    machine.flush_memtable()
    machine.write(KEYS[0], write=VALUE)
    machine.write(KEYS[1], write=None)
    assert marked(machine) == len(KEYS) - 2
    machine.open()
    assert marked(machine) == len(KEYS) - 2
    machine.flush(0)
    machine.flush_memtable()
    machine.open()
    assert not machine.store._summaries.expired.count


def test_a_key_that_is_written_while_a_worker_reads_it_gets_no_mark() -> None:
    machine = expiring()
    machine.flush_memtable()
    machine.open()
    machine.ask_due(ENDS_MS, lambda *_: None, limit=len(KEYS))
    machine.worker.run()
    machine.worker.deliver()
    machine.worker.run()
    slot, row_key = machine.row(KEYS[0])
    machine.store._cache.insert(slot, row_key, machine.record_of(row_key))
    machine.write(KEYS[0], write=VALUE)
    assert marked(machine) == len(KEYS) - 1


def test_a_collection_that_goes_on_marks_only_what_is_overdue_or_lingers() -> None:
    machine = expiring()
    machine.is_held_up = False
    older = DotSource(b"node-2", b"inc1").write(b"", VALUE, stamp_at(NOW_MS - 1))
    record = merge(older, machine.dots.write(b"", Write(b"v", expiry_ms=ENDS_MS), stamp_at(NOW_MS)))
    assert lifetime(record).lingers
    machine.replace(*machine.row(b"lingers"), b"", record)
    assert not marked(machine)
    assert len(machine.due(ENDS_MS)[0]) == len(KEYS) and marked(machine) == 1
    assert len(machine.due(ENDS_MS + 60_000)[0]) == len(KEYS) and marked(machine) == len(KEYS) + 1


def test_the_marks_take_at_most_a_quarter_of_the_cache() -> None:
    machine = expiring(replace(ROOMY, cache_bytes=4 * 12 * 10))
    marked(machine)
    assert len(machine.due(ENDS_MS)[0]) == len(KEYS) and marked(machine) == 10
