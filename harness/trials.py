"""The runner of the programs in checks/ and bench/: options, a scratch directory, the end of all servers, and the report.

    def check(trial: Trial, seconds: float) -> None:
        cluster = DevCluster.of(trial)
        …
        trial.table("What clients see", headings, rows)
        trial.expect(not lost, f"{len(lost)} writes are lost")

    if __name__ == "__main__":
        parser = Parser(__doc__)
        parser.add_argument("--seconds", type=float, default=30.0)
        parser.run(check)

A program ends with 1 if an expectation has failed, or if it raises BenchmarkError.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, NoReturn

from harness import report
from harness.servers import run_to_the_end

FAILURES_SHOWN_MAX = 20


class Trial(ExitStack):
    """Servers and their directory, which end together, and what was found meanwhile."""

    def __init__(self, logs: Path | None = None, within: Path | None = None) -> None:
        """The servers' logs are copied to `logs` at the end. `within`: where the directory is, if not in TMPDIR."""
        super().__init__()
        self.logs = logs
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-", dir=within)))
        self.failures: list[str] = []
        self.figures: dict[str, Any] = {}  # for --json; they may have dataclasses
        self.markdown: list[str] = []
        if logs is not None:
            self.callback(self._keep_logs, logs)

    @contextmanager
    def part(self, name: str) -> Iterator[Trial]:
        """A trial with servers of its own. Its failures count for this one."""
        with Trial(self.logs and self.logs / name, self.directory) as part:
            try:
                yield part
            finally:
                self.failures += [f"{name}: {text}" for text in part.failures]

    def expect(self, is_true: object, failure: str) -> None:
        if not is_true:
            self.failures.append(failure)

    def expect_none(self, found: Collection[str], what: str) -> None:
        self.expect(not found, f"{len(found):,} {what}: {'; '.join(list(found)[:3])}")

    def expect_clean_logs(self) -> None:
        text = "".join(log.read_text(errors="replace") for log in self._log_files() if log.suffix)
        self.expect_none(re.findall(r"^.* (?:error|critical) .*$", text, re.MULTILINE), "errors in the nodes' logs")

    def table(self, title: str, headings: Sequence[str], rows: Sequence[Sequence[object]], left: int = 1) -> None:
        """Prints it, as Markdown unless to a terminal. The first `left` columns are text."""
        body = [[f"{cell:,}" if isinstance(cell, int) else str(cell) for cell in row] for row in rows]
        self.markdown.append(f"{title}\n\n{report.markdown_table(headings, body)}")
        if sys.stdout.isatty():
            report.show_table(title, headings, body, left)
        else:
            print(self.markdown[-1], flush=True)

    def note(self, text: str) -> None:
        self.markdown.append(f"{text}\n")
        print(text, flush=True)

    def _log_files(self) -> list[Path]:
        """Without the commit logs and those of RocksDB, which have long numbers."""
        return sorted(
            Path(folder, name)
            for folder, _, names in os.walk(self.directory)
            for name in names
            if re.fullmatch(r"log|.*\.log", name) and not re.search(r"\d{6}", name)
        )

    def _keep_logs(self, logs: Path) -> None:
        logs.mkdir(parents=True, exist_ok=True)
        for log in self._log_files():
            shutil.copy(log, logs / "-".join(log.relative_to(self.directory).parts))


class Parser(argparse.ArgumentParser):
    """With the options that all programs have."""

    def __init__(self, description: str | None) -> None:
        super().__init__(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
        self.add_argument("--json", type=Path, help="write every figure to this file")
        self.add_argument("--markdown", type=Path, help="write the tables to this file")
        self.add_argument("--logs", type=Path, help="keep the servers' logs in this directory")
        self.add_argument("--directory", type=Path, help="for the servers' data while it runs (default: TMPDIR)")

    def add_some_of(self, flag: str, names: Collection[str]) -> None:
        """An option that takes some of the names, with commas between them. The default is all."""

        def chosen(text: str) -> list[str]:
            if unknown := [name for name in text.split(",") if name not in names]:
                raise argparse.ArgumentTypeError(f"{', '.join(unknown)} is not among {','.join(names)}")
            return text.split(",")

        self.add_argument(flag, type=chosen, default=list(names), help=f"some of {','.join(names)}")

    def run(self, work: Callable[..., None]) -> NoReturn:
        """Calls `work` with a trial and the program's own options, reports, and exits."""
        options = vars(self.parse_args())
        figures, markdown, logs, directory = map(options.pop, ("json", "markdown", "logs", "directory"))
        trial = Trial(logs, directory)

        def work_and_report() -> None:
            with trial:
                work(trial, **options)
            trial.note(report.machine_text(machine := report.machine()))
            if figures:
                figures.write_text(json.dumps({"machine": machine, **trial.figures}, indent=1, default=asdict) + "\n")
            if markdown:
                markdown.write_text("\n".join(trial.markdown))

        code = run_to_the_end(work_and_report)
        for failure in trial.failures[:FAILURES_SHOWN_MAX]:
            print(f"FAILED {failure}")
        sys.exit(code or int(bool(trial.failures)))


def numbers(text: str) -> list[int]:
    """The type of an option that takes numbers with commas between them."""
    return [int(number) for number in text.split(",")]
