"""Progress, tables and the description of the machine, for the terminal and as Markdown."""

import platform
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

Say = Callable[[str], None]
_progress = Console(stderr=True, highlight=False, markup=False)


def say(text: str) -> None:
    _progress.print(text, style="dim")


def machine() -> dict[str, str]:
    cpu = next(
        (line.partition(":")[2].strip() for line in _lines("/proc/cpuinfo") if line.startswith("model name")), "?"
    )
    cores = sum(line.startswith("processor") for line in _lines("/proc/cpuinfo"))
    memory = next((int(line.split()[1]) for line in _lines("/proc/meminfo") if line.startswith("MemTotal")), 0)
    return {
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "cpu": f"{cores} × {cpu}",
        "memory": f"{memory / 2**20:.0f} GiB",
        "kernel": platform.release(),
        "python": platform.python_version(),
        "redis": _first_line("redis-server", "--version").partition(" sha")[0].rpartition("v=")[2],
        "commit": _first_line("git", "rev-parse", "--short", "HEAD"),
    }


def machine_text(machine: dict[str, str]) -> str:
    return ", ".join(f"{name} {value}" for name, value in machine.items())


def _lines(path: str) -> list[str]:
    return Path(path).read_text().splitlines()


def _first_line(*arguments: str) -> str:
    try:
        return subprocess.run(arguments, capture_output=True, text=True, check=True).stdout.partition("\n")[0]
    except OSError, subprocess.CalledProcessError:
        return "unknown"  # an installed package has no commit


def show_table(title: str, headings: Sequence[str], body: list[list[str]], left: int = 1) -> None:
    """A row with an empty first cell continues the one above; the first `left` columns are text."""
    table = Table(title=title, min_width=len(title))
    for number, heading in enumerate(headings):
        table.add_column(heading, justify="left" if number < left else "right")
    for row in body:
        if row[0] and left > 1 and table.row_count:
            table.add_section()
        table.add_row(*row)
    _output().print(table)


def _output() -> Console:
    return Console(width=None if sys.stdout.isatty() else 150)


def markdown_table(headings: Sequence[str], body: list[list[str]]) -> str:
    lines: list[Sequence[str]] = [headings, ["---"] * len(headings), *body]
    return "".join("| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |\n" for line in lines)
