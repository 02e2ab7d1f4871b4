"""The short form of checks/durability/power_cuts.py, and the proof that it finds faults."""

from __future__ import annotations

import inspect
import sys
import textwrap
from typing import Any

import pytest
from checks.durability import power_cuts

from ringwise.runtime.kernel_sync import KernelSync, _Context
from ringwise.storage.log import commitlog, entries
from ringwise.storage.log.commitlog import CommitLog, SyncMode
from ringwise.storage.store import Store

# The sync mode, a function, a part of its source, and the replacement.
FAULTS: dict[str, tuple[SyncMode, Any, str, str, str]] = {
    "a sync covers later writes": ("batch", CommitLog, "_sync_done", "= offset", "= self.offset"),
    "a full segment is not synced": ("batch", CommitLog, "sync", "[*full_files, self._file]", "[self._file]"),
    "the log is cut too far": ("batch", CommitLog, "cut", "[1][1] <= flushed", "[0][1] <= flushed"),
    "a start does not sync": ("batch", commitlog, "read_log", "file.sync()", "pass"),
    "a lost block counts as damage": ("batch", commitlog, "read_log", "entry.synced > gap[2]", "name == gap[0]"),
    "checksums are not compared": ("batch", entries, "_entry_at", "if checksum.digest()", "if False and b''"),
    "syncs are rare": ("periodic", Store, "_sync_if_due", "SYNC_EVERY_MS", "3_000"),
    "nobody waits for a slow sync": ("periodic", Store, "_sync_if_due", "= now_ms >= self._sync_due_ms", "= False"),
}
if sys.platform == "linux":
    FAULTS |= {
        "the kernel gets no sync": ("periodic", _Context, "submit", "_IOCB_CMD_FDSYNC", "1"),
        "the kernel syncs another file": (
            "batch",
            KernelSync,
            "start",
            "submit(file.descriptor)",
            "submit(max(file._table))",
        ),
        "nobody waits for the kernel": (
            "batch",
            KernelSync,
            "start",
            "= file, done",
            "= file, done; done.func.__self__.synced = done.args[0]",
        ),
        "a process leaves one sync out": (
            "batch",
            KernelSync,
            "start",
            "self._context)",
            "self._context); done(None); return True",
        ),
    }


@pytest.mark.parametrize("mode", power_cuts.MODES)
def test_s3_power_cuts_lose_no_more_than_the_sync_mode_allows(mode: SyncMode) -> None:
    counts = power_cuts.run(mode, 50)
    assert counts["cuts"] == 50 and counts["torn ends"] and counts["flushes"]
    assert counts["cuts during a sync by the kernel"] or sys.platform != "linux"
    assert bool(counts["acknowledged writes lost"]) == (mode == "periodic")


@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_found(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mode, owner, name, right, wrong = FAULTS[fault]
    function = getattr(owner, name)
    source = textwrap.dedent(inspect.getsource(function))
    assert right in source
    names = dict(vars(sys.modules[function.__module__]))
    exec(source.replace(right, wrong), names)
    monkeypatch.setattr(owner, name, names[name])
    with pytest.raises(power_cuts.Violation):
        power_cuts.run(mode, 1_000)
