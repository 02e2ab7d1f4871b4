"""Works on the records that runs of the tests have left in build/test-runs."""

import argparse
from collections import Counter
from math import ceil
from pathlib import Path

from tests.running import stored
from tests.running.order import batch_of
from tests.running.records import FOLDER, Record

ROOT = Path(__file__).parents[2]


def close(root: Path, names: list[str]) -> str:
    """Ends a run of several phases, and returns the line that sums it up."""
    outcomes = Counter[str]()
    for record in (Record(root, name) for name in names):
        outcomes.update(result.outcome for result in record.results())
        record.close()
    return ", ".join(f"{outcomes[outcome]} {outcome}" for outcome in ("passed", "failed", "skipped"))


def refresh(root: Path) -> str:
    """Stores the durations and seeds of the records in this clone. Those of tests that did not run stay."""
    files = sorted((root / FOLDER).glob("*.jsonl"), key=lambda file: file.stat().st_mtime)
    if not files:
        raise SystemExit(f"{root / FOLDER} has no records. `make test` and `make test-slow` leave them there.")
    durations, seeds = stored.read(stored.DURATIONS), stored.read(stored.SEEDS)
    for name in (file.stem for file in files):
        seconds = Counter[str]()
        for result in Record(root, name).results():
            seconds[batch_of(result.test)] += result.seconds
            if result.outcome == "passed" and result.seed is not None:
                seeds[result.test] = result.seed
        measured = {batch: max(1, ceil(total)) for batch, total in seconds.items()}
        durations[name] = _of_present_files(root, durations.get(name, {}) | measured)
    stored.write(stored.DURATIONS, durations)
    stored.write(stored.SEEDS, _of_present_files(root, seeds))
    return f"Stored the durations and seeds of these runs: {', '.join(file.stem for file in files)}"


def _of_present_files(root: Path, figures: dict[str, int]) -> dict[str, int]:
    return {test: figure for test, figure in figures.items() if (root / test.partition("::")[0]).exists()}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m tests.running", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("close", help="end a run of several phases, and sum it up").add_argument("names", nargs="+")
    commands.add_parser("refresh", help="store durations and seeds").add_argument("clone", type=Path)
    options = parser.parse_args()
    print(close(ROOT, options.names) if options.command == "close" else refresh(options.clone))
