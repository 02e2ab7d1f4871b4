"""`status` says how many dead records wait for a member that is down, and how fast they grow."""

from types import SimpleNamespace

from sim.small_ring import small_ring
from tests.sim.day import Day

from ringwise.cli.status import _dead_records


def member_of(info):
    fields = (line.split(":") for line in info.decode().splitlines() if line.startswith("reap_"))
    return SimpleNamespace(**{name: text if name == "reap_waits_for" else int(text) for name, text in fields})


def test_each_record_is_counted_once():
    with small_ring():
        day = Day(5, collection=True, hints=True)
        *survivors, dead = day.machines
        day.call(survivors[0], "SET", "older", "v" * 50_000, "PX", 1_000)
        day.lose(dead)
        for number in range(30):
            day.call(survivors[number % 4], "SET", f"session:{number}", "v" * 1_000, "PX", 100)
            day.call(survivors[number % 4], "DEL", f"k{number}")
        day.wait(6_000)
        count, growth, values = _dead_records([member_of(day.call(each, "INFO", "ringwise")) for each in survivors])
    assert count == "deleted or expired, and not gone yet: 61 records, waiting for n5"
    assert 500 < int(growth.split()[3]) < 700 and "MB a day" in growth
    assert values.startswith("  expired values still take 50.1 kB for each copy")
