"""Earlier releases documented the checks as `python -m bench.NAME`."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_check_is_found_in_bench():
    for file in (ROOT / "checks").glob("[a-z]*.py"):
        assert file.samefile(find_spec(f"bench.{file.stem}").origin)


def test_a_check_runs_by_its_earlier_command():
    assert b"--json" in subprocess.check_output([sys.executable, "-m", "bench.chaos", "--help"], cwd=ROOT)
