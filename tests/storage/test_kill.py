"""A short form of `python -m checks.durability.killloop`: no appended write is missing after kill -9 (S2, S3, S6)."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest


def kill_loop(fault: str = "") -> subprocess.CompletedProcess[str]:
    program = f"from checks.durability import killloop\n{fault}\nkillloop.main()"
    arguments = [sys.executable, "-c", program, "--rounds", "12"]
    return subprocess.run(arguments, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)


@pytest.mark.cluster
def test_nothing_appended_is_missing_after_kill_9() -> None:
    done = kill_loop()
    assert done.stdout.count("12 kills, nothing missing, nothing wrong") == 3, done.stderr


@pytest.mark.cluster
def test_the_loop_notices_a_start_that_ignores_the_journal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    done = kill_loop("killloop.ENGINES = ['btree']; killloop.Engines.unfinished = lambda _: []")
    assert done.returncode and "in place of" in done.stderr
