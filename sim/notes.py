"""Notes of a long run: a file with one JSON object in each line, so that the run can go on where it stopped."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, Any


def read_notes(path: Path) -> Iterator[dict[str, Any]]:
    """Yields the JSON object on each line of the file, if the file exists. Skips a line that a stopped run has cut short."""
    if path.exists():
        for line in path.read_text().splitlines():
            with suppress(json.JSONDecodeError):
                yield json.loads(line)


def add_note(file: IO[str], note: dict[str, Any]) -> None:
    file.write(f"\n{json.dumps(note)}")  # The previous note may have been cut short.
    file.flush()
