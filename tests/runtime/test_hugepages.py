"""Huge pages for memory that is full."""

from __future__ import annotations

import errno
import re
import subprocess
import sys
import textwrap
import threading
from types import SimpleNamespace

import pytest

from ringwise.runtime import hugepages
from ringwise.runtime.hugepages import HUGE_BYTES, available, candidates

MAPS = """\
55d000000000-55d000200000 r-xp 00000000 fe:00 1234 /usr/bin/python3
55d000400000-55d000a00000 rw-p 00000000 00:00 0 [heap]
7f0000000000-7f0000100000 rw-p 00000000 00:00 0
7f0000100000-7f0000300000 rw-p 00000000 00:00 0
7f0000300000-7f0000400000 ---p 00000000 00:00 0
7f0000400000-7f0000600000 rw-s 00000000 00:05 7 /memfd:shared
7f0000600000-7f00007ff000 rw-p 00000000 00:00 0
7ffc00000000-7ffc00400000 rw-p 00000000 00:00 0 [stack]
"""


def test_only_private_memory_without_a_file_is_a_candidate_and_neighbours_are_joined() -> None:
    heap = [0x55D000400000, 0x55D000600000, 0x55D000800000]
    assert list(candidates(MAPS)) == [*heap, 0x7F0000000000]
    assert list(candidates("")) == []


@pytest.mark.skipif(not available(), reason="this machine has no huge pages")
def test_full_memory_gets_huge_pages_and_keeps_its_content() -> None:
    program = """
        from pathlib import Path
        from ringwise.runtime.hugepages import HugePages
        values = {number: b"%0100d" % number for number in range(300_000)}
        assert HugePages(lambda: True).collapse() == 0
        huge = HugePages().collapse()
        assert all(values[number] == b"%0100d" % number for number in range(300_000))
        print(huge, Path("/proc/self/smaps_rollup").read_text())
    """
    run = subprocess.run([sys.executable, "-c", textwrap.dedent(program)], capture_output=True, text=True, check=True)
    huge, rollup = run.stdout.split(" ", 1)
    match = re.search(r"AnonHugePages: +(\d+) kB", rollup)
    assert match is not None
    if int(huge) == 0:
        pytest.skip("the kernel (before 6.1, or out of free pages) refused every huge page")
    assert int(match[1]) * 1024 >= int(huge) * HUGE_BYTES > 10_000_000


@pytest.mark.parametrize("failing", ["resident_bytes", "collapse"])
def test_the_thread_tries_again_after_a_lack_of_descriptors(monkeypatch: pytest.MonkeyPatch, failing: str) -> None:
    pages, errors, searched = hugepages.HugePages(), {failing: OSError(errno.EMFILE, "")}, threading.Event()

    def read(name: str) -> int:
        if name in errors:
            raise errors.pop(name)
        return hugepages.GROWTH_BYTES

    monkeypatch.setattr(hugepages, "CHECK_PAUSE_S", 0.001)
    monkeypatch.setattr(hugepages, "available", lambda: True)
    monkeypatch.setattr(hugepages, "resident_bytes", lambda: read("resident_bytes"))
    monkeypatch.setattr(pages, "collapse", lambda: read("collapse") and searched.set())
    pages.start()
    assert searched.wait(30) and not errors
    pages.stop()


def test_a_slow_copy_gets_a_longer_pause_and_a_page_that_is_huge_already_gets_none(monkeypatch):
    pages, copies_s, clock_s, pauses_s = hugepages.HugePages(), [0.0005, 0.000001, 0.008], [0.0], []

    def madvise(*_):
        clock_s[0] += copies_s.pop(0)
        return 0

    monkeypatch.setattr(hugepages, "candidates", lambda _: range(3))
    monkeypatch.setattr(hugepages, "time", SimpleNamespace(thread_time=lambda: clock_s[0]))
    monkeypatch.setattr(pages, "_libc", SimpleNamespace(madvise=madvise))
    monkeypatch.setattr(pages, "_resident_share", lambda _: 1.0)
    monkeypatch.setattr(pages._stopped, "wait", pauses_s.append)
    assert pages.collapse() == 3
    assert pauses_s == pytest.approx([0.01, 0.16])
