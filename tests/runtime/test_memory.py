"""The memory of the process."""

import subprocess
import sys

THREADS_FILL_A_CACHE = """
import threading
from ringwise.runtime.memory import resident_bytes, share_one_heap

share_one_heap()
before, cache, kept, filled, end = resident_bytes(), [], [], threading.Semaphore(0), threading.Event()

def fill():
    cache.clear()
    cache.extend([b"x" * 4096 + bytes(1) for _ in range(5_000)])
    kept.append(cache[-1])  # so the heap cannot shrink
    filled.release()
    end.wait()

for _ in range(4):
    threading.Thread(target=fill).start()
    filled.acquire()
print((resident_bytes() - before) / sum(map(len, cache)))
end.set()
"""
ABSENT_KEYS = """
import sys
from ringwise.runtime.memory import resident_bytes
from ringwise.storage.engines.lsm import LsmEngine

engine, before = LsmEngine(sys.argv[1]), resident_bytes()
assert all(engine.get_now(b"absent") == b"" for _ in range(200_000))
print((resident_bytes() - before) / 200_000)
"""


def test_reads_of_absent_keys_leave_no_bytes_behind(tmp_path):
    assert float(subprocess.check_output([sys.executable, "-c", ABSENT_KEYS, tmp_path])) < 8


def test_what_one_thread_has_freed_serves_the_others():
    assert float(subprocess.check_output([sys.executable, "-c", THREADS_FILL_A_CACHE])) < 2
