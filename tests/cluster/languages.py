"""Installs the Redis clients of other languages."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

CLIENTS = Path(__file__).parent.parent / "clients"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ringwise-tests"
INSTALL_TIMEOUT_S = 600


def install(language: str, tool: str, *commands: list[str]) -> Path:
    """A copy of the language's folder, with everything it needs beside it."""
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} is not on this machine")
    folder = CACHE / language
    folder.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:  # several workers may need the same language
        fcntl.flock(lock, fcntl.LOCK_EX)
        shutil.copytree(CLIENTS / language, folder, dirs_exist_ok=True)
        _run_all(folder, commands)
    return folder


def _run_all(folder: Path, commands: tuple[list[str], ...]) -> None:
    for command in commands:
        try:
            done = subprocess.run(
                command, cwd=folder, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired:
            pytest.fail(f"{' '.join(command)} did not end within {INSTALL_TIMEOUT_S} s")
        if done.returncode:
            pytest.fail(f"{' '.join(command)}: {(done.stderr or done.stdout).strip()[-500:]}")


def python_folder() -> Path:
    """Returns the folder with the Python clients that cannot be in .venv. The program that runs them is beside it."""
    requirements = (CLIENTS / "python" / "requirements.txt").read_bytes()
    target = f"packages-{sys.implementation.cache_tag}-{zlib.crc32(requirements):x}"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--requirement", "requirements.txt", "--target", target]
    is_installed = (CACHE / "python" / target).exists()
    return install("python", sys.executable, *([] if is_installed else [pip])) / target


def java_class_path() -> str:
    """Each pom.xml gets its own folder, because Maven would leave the jars of other versions in a shared one."""
    jars = f"jars-{zlib.crc32((CLIENTS / 'java' / 'pom.xml').read_bytes()):x}"
    maven = ["mvn", "-q", "-B", "dependency:copy-dependencies", f"-DoutputDirectory={jars}"]
    folder = install("java", "mvn", maven, ["javac", "--release", "25", "-cp", f"{jars}/*", "Follow.java"])
    return f"{folder}:{folder / jars}/*"


def node_folder() -> Path:
    npm = ["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--loglevel=error"]
    return install("node", "npm", npm)
