"""What the programs share that qemu.py runs as root in its guests."""

from __future__ import annotations

import platform
import re
import subprocess
import time
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path

PATIENCE_S = 90


def shell(script: str, timeout_s: float = PATIENCE_S) -> str:
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def until(done: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while not done():
        assert time.monotonic() < deadline_s, f"not within {PATIENCE_S} s"
        time.sleep(1)


def blocks_of_manual(heading: str) -> list[str]:
    """Returns the blocks of code that follow this heading in the manual's page on deployment."""
    section = Path("docs/operate/deploy.md").read_text().partition(f"## {heading}")[2]
    return re.findall(r"```\w*\n(.*?)```", section, re.DOTALL)


def report(text: str) -> None:
    """Prints a line that the host shows, too."""
    print(f"check: {text}")


def run_steps(steps: Iterable[Callable[[], None]]) -> None:
    """Runs all steps, even after a failure, because a boot takes long."""
    systemd = shell("systemctl show --value -p Version")
    report(f"{platform.platform()}, Python {platform.python_version()}, systemd {systemd}")
    has_failed = False
    for step in steps:
        name = step.__name__.replace("_", " ")
        try:
            step()
        except Exception:
            has_failed = True
            report(f"FAILED {name}\n{traceback.format_exc()}")
        else:
            report(f"ok     {name}")
    print(shell("journalctl -o cat -u ringwise -u ringwise-backup"))
    if not has_failed:
        report("all steps have passed")
