"""A disk whose reads of SSTables take as long as a test wants. slow_disk.c is the part inside the process."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

needs_compiler = pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")


def build(directory: Path) -> Path:
    """The library for LD_PRELOAD."""
    library = directory / "slow_disk.so"
    subprocess.run(
        ["gcc", "-std=gnu23", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c"), "-ldl"], check=True
    )
    return library
