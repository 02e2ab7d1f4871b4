"""`make` chooses a supported Python. The interpreters here pretend a version, and note who makes the environment."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PYTHON = """#!/bin/sh
case $1 in
  -c) exec "{real}" -S -c "import sys; sys.version_info = (3, {minor}, 0); $2" ;;
  -m) echo made by {minor} ;;
  *) echo Python 3.{minor}.0 ;;
esac
"""


@pytest.mark.parametrize(
    ("default", "others", "named", "chosen"),
    [
        (14, [], "", 14),
        (15, [13, 14], "", 14),
        (11, [14], "", 14),
        (15, [13], "", None),
        (15, [14], "python3", None),
        (15, [14], "python3.14", 14),
        (13, [14], "python3", None),
    ],
)
def test_it_takes_a_supported_python_or_stops_with_advice(tmp_path, default, others, named, chosen):
    for name, minor in {"python3": default, **{f"python3.{minor}": minor for minor in others}}.items():
        (tmp_path / name).write_text(PYTHON.format(real=sys.executable, minor=minor))
        (tmp_path / name).chmod(0o755)
    words = shutil.which("make"), f"{tmp_path}/venv/bin/python", f"VENV={tmp_path}/venv", f"PYTHON={named}"
    done = subprocess.run(words, cwd=ROOT, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == ((0, f"made by {chosen}\n") if chosen else (2, ""))
    assert chosen or f"is Python 3.{default}.0.\nInstall one" in done.stderr
