"""Lets requests come before RocksDB's compactions when both want the same processor (S5).

RocksDB itself offers only the lowest priority, with which a thread gets a seventieth of a busy processor. Compactions would then
fall behind a node under full load, and a process without privileges cannot raise a priority again.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from ringwise.runtime import log

NICENESS = 5  # Beside a busy event loop, such a thread still gets a quarter of the processor.
_COMPACTION_THREAD = "rocksdb:low"


def lower_compaction_priority() -> None:
    """Lowers the priority of RocksDB's compaction threads, on Linux only. Call it after the engine has started them."""
    try:
        for thread in Path("/proc/self/task").glob("*"):
            with suppress(FileNotFoundError, ProcessLookupError):  # This thread has just ended.
                if (thread / "comm").read_text().startswith(_COMPACTION_THREAD):
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), os.getpriority(os.PRIO_PROCESS, 0) + NICENESS)
    except OSError as error:
        log.warning("compaction_priority_unchanged", reason=error)
