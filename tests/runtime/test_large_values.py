"""Values of many megabytes."""

import subprocess
import sys

import pytest

from ringwise.runtime.large_values import REST_MS_MAX, Pace

LARGE_VALUES = """
import resource, sys, threading
from ringwise.runtime.large_values import HeapReserve
from ringwise.runtime.memory import share_one_heap

share_one_heap()
if sys.argv[1] == "reserve":
    reserve, filled = HeapReserve(), threading.Event()
    reserve.fill = lambda fill=reserve.fill: (fill(), filled.set())
    reserve.want()
    filled.wait()
before = resource.getrusage(resource.RUSAGE_THREAD).ru_minflt
values = [b"%d" % number * (16 << 20) for number in range(3)]
print(resource.getrusage(resource.RUSAGE_THREAD).ru_minflt - before)
"""


def test_large_values_find_their_pages_in_memory():
    without, with_ = (
        int(subprocess.check_output([sys.executable, "-c", LARGE_VALUES, how])) for how in ("", "reserve")
    )
    assert with_ < without / 10


@pytest.mark.parametrize(("busy_ms", "rest_ms"), [(100, 100), (60_000, REST_MS_MAX)])
def test_the_next_large_write_waits_as_long_as_the_last_one_took(busy_ms, rest_ms):
    pace = Pace()
    assert not pace.holds_back(False, 0)
    pace.note_write(0)
    assert pace.holds_back(True, busy_ms - 1) and pace.holds_back(False, busy_ms)
    assert pace.holds_back(False, busy_ms + rest_ms - 1) and not pace.holds_back(False, busy_ms + rest_ms)
