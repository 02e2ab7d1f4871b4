"""One `ringwise serve`, without a supervisor."""

from __future__ import annotations

import subprocess
from pathlib import Path

from .conftest import PATIENCE_S, RINGWISE, free_base, until


def refused(*arguments: str, cwd: Path) -> str:
    """The one line of a command that must fail."""
    done = subprocess.run(
        [RINGWISE, *arguments],
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    lines = [line for line in done.stderr.splitlines() if line.startswith("ringwise: ")]
    assert done.returncode == 1, done
    assert len(lines) == 1 and lines[0] == done.stderr.splitlines()[-1], done
    assert "Traceback" not in done.stderr
    return lines[0]


def ports(base: int) -> list[str]:
    return ["--port", str(base), "--http-port", str(base + 1000), "--peer-port", str(base + 2000)]


def serve(cwd: Path, *arguments: str, base: int | None = None) -> str:
    return refused("serve", *ports(base or free_base()), *arguments, cwd=cwd)


class Served:
    """A node that runs while a test does."""

    def __init__(self, cwd: Path, base: int, *arguments: str) -> None:
        self.base = base
        self.log = cwd / f"{base}.log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen([RINGWISE, "serve", *ports(base), *arguments], cwd=cwd, stderr=log)
        until(lambda: " ready " in self.log.read_text() or self.process.poll() is not None, "a node to be ready")
        assert self.process.poll() is None, self.log.read_text()

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0, self.log.read_text()
