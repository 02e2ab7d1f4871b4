"""msgspec 0.22 crashes if one thread decodes a Struct while another one is still analysing its type."""

import subprocess
import sys

PROGRAM = """
import os, sys, threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from ringwise.admin.incremental import read_summary

store = SimpleNamespace(read=lambda _: b'{"state": "complete", "ended_ms": 1, "size": 2, "snapshots": []}')
for _ in range(60):
    if not (child := os.fork()):
        sys.setswitchinterval(1e-6)
        together = threading.Barrier(8)
        with ThreadPoolExecutor(8) as pool:
            summaries = list(pool.map(lambda _: read_summary(store, together.wait()), range(8)))
        os._exit(any(each.size != 2 for each in summaries))
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
"""


def test_threads_can_read_the_first_summaries_of_a_process_at_once():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True)
    assert set(done.stdout.split()) == {"0"}, done.stderr
