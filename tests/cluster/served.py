"""One `ringwise serve`, without a supervisor."""

from __future__ import annotations

import subprocess
from pathlib import Path

from harness.servers import Node
from harness.servers import port_options as ports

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


def serve(cwd: Path, *arguments: str, base: int | None = None) -> str:
    return refused("serve", *ports(base or free_base()), *arguments, cwd=cwd)


class Machine(Node):
    """A node whose starts may fail. It runs in `directory`, and its log has only the last start."""

    def __init__(self, directory, name, *options, port=0):
        super().__init__(name, port or free_base(), directory / name, directory / f"{name}.log", options)

    def launch(self, *options, prefix=()):
        self.log.unlink(missing_ok=True)
        data = ["--data-dir", self.data] if self.data else []
        super().start(prefix, [*data, *ports(self.port), *options], self.log.parent)

    def wait_for(self, text, times=1):
        self.process.wait_for(text, times)

    def start(self, *options, prefix=()):
        self.launch(*options, prefix=prefix)
        self.wait_for(" ready ")

    def refusal(self, *options, prefix=(), code=1):
        """The last line of a start that must fail."""
        self.launch(*options, prefix=prefix)
        assert self.process.popen.wait(PATIENCE_S) == code, self.log.read_text()
        assert "Traceback" not in self.log.read_text(), self.log.read_text()
        return self.log.read_text().splitlines()[-1]


class Served(Machine):
    """A node that starts at once, on its default data directory."""

    def __init__(self, cwd: Path, base: int, *options: str) -> None:
        super().__init__(cwd, str(base), port=base)
        self.data = None
        self.start(*options)

    def stop(self) -> None:
        assert self.end() == 0, self.log.read_text()


def attention_in(status, text):
    """Calls `status` until a line with this text needs attention. Returns that line, and the next step."""
    screens = []

    def is_shown():
        told = status()
        step = told.get("next_step") or {"text": ""}
        screens.extend(f"{line}\n{step['text']}" for line in told["attention"] if text in line)
        return screens

    until(is_shown, text)
    return screens[0]
