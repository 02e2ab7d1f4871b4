"""The figures of earlier runs that make the next one quicker. Figures that are stale or missing only cost time."""

import json
from pathlib import Path

# The seconds of each batch of tests, by the name of the run. A file has other tests in `make test` than in `make test-slow`.
DURATIONS = Path(__file__).with_name("durations.json")
# The seed that last found the planted fault of each test.
SEEDS = Path(__file__).with_name("seeds.json")


def read(file: Path) -> dict:
    return json.loads(file.read_text())


def write(file: Path, figures: dict) -> None:
    file.write_text(json.dumps(figures, indent=1, sort_keys=True) + "\n")
