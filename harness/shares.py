"""Gives processes at most a share of a core, with a control group of Linux (version 1 or 2). It needs root."""

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from harness.servers import BenchmarkError

ROOT = Path("/sys/fs/cgroup")
SHORT_PERIOD_MS = 20  # so that a node is slow, and does not stand still
PRECEDENCE = 50  # times the weight of an ordinary group


def cap_each(stack: ExitStack, pids: Sequence[int], share: float) -> None:
    """A share of 0 is no cap."""
    for pid in pids if share else ():
        stack.enter_context(capped([pid], share, SHORT_PERIOD_MS))


@contextmanager
def capped(pids: Sequence[int], share: float, period_ms: int = 100) -> Iterator[None]:
    """These processes together run for `share` of each period, and stand still for the rest of it.

    Up to their share they come before other processes, so that they really get it on a machine that has more to do.
    """
    is_first_version = (ROOT / "cpu" / "cpu.cfs_quota_us").exists()
    parent = ROOT / "cpu" if is_first_version else ROOT
    period_us, quota_us = period_ms * 1000, round(share * period_ms * 1000)
    try:
        group = Path(tempfile.mkdtemp(prefix=f"ringwise-{os.getpid()}-", dir=parent))
    except OSError as error:
        raise BenchmarkError(f"cannot make a control group in {parent}; run this as root: {error}") from error
    members = group / "cgroup.procs"
    try:
        if is_first_version:
            (group / "cpu.cfs_period_us").write_text(str(period_us))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
            (group / "cpu.shares").write_text(str(PRECEDENCE * 1024))
        else:
            (group / "cpu.weight").write_text(str(PRECEDENCE * 100))
            (group / "cpu.max").write_text(f"{quota_us} {period_us}")
        for pid in pids:
            members.write_text(str(pid))
        yield
    finally:
        for member in members.read_text().split():
            with suppress(ProcessLookupError):
                (parent / "cgroup.procs").write_text(member)
        group.rmdir()
