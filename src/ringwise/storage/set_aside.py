"""Empties a data directory without deleting anything, so that its node can begin again (T10).

    identity, log, engines, … ─▶ set-aside-TIME.moving/ ─▶ set-aside-TIME/

The old data stay inside, because the directory is often a volume of its own. The next start ends a move that a crash has
cut short.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from ringwise.storage.disk import LOCK, OsDisk, sync_path
from ringwise.storage.identity import summary_of
from ringwise.storage.volume import free_bytes

PREFIX, _MOVING = "set-aside-", ".moving"
_STAYING = LOCK, "lost+found"


def set_aside(disk: OsDisk) -> Path:
    """Moves the content of the data directory into a new folder inside it, and returns that folder. Raises OSError."""
    folder = disk.path / f"{PREFIX}{datetime.now(UTC):%Y%m%dT%H%M%S.%fZ}{_MOVING}"
    folder.mkdir()
    sync_path(disk.path)
    return _fill(folder)


def finish_setting_aside(disk: OsDisk) -> None:
    """Completes a `set_aside` that a crash has interrupted. Call it before the directory is read. Raises OSError."""
    for folder in disk.path.glob(f"{PREFIX}*{_MOVING}"):
        _fill(folder)


def last_set_aside(directory: Path) -> Path | None:
    """Returns the newest folder of old data, or None."""
    return max(directory.glob(f"{PREFIX}*"), default=None)


def set_aside_bytes(directory: Path) -> int | None:
    """Returns the size of all folders of old data, or None if there is none. It reads the size of each file."""
    folders = list(directory.glob(f"{PREFIX}*"))
    return sum(map(_size_bytes, folders)) if folders else None


def outdated_name(directory: Path) -> str:
    """Returns the name of the node whose data were last set aside, or "" unless that node was a member of a cluster."""
    folder = last_set_aside(directory)
    return summary.name if folder is not None and (summary := summary_of(folder)).is_member else ""


def lacking_bytes(directories: Sequence[Path]) -> int:
    """Returns how many more free bytes these directories need to grow back to the size of their last set-aside data.

    The directories must be on one file system.
    """
    missing = 0
    for directory in directories:
        if (folder := last_set_aside(directory)) is not None:
            present = (each for each in directory.iterdir() if not each.name.startswith(PREFIX))
            missing += max(0, _size_bytes(folder) - sum(map(_size_bytes, present)))
    return max(0, missing - free_bytes(directories[0]))


def _size_bytes(path: Path) -> int:
    size = 0
    for file in (path, *(Path(parent, name) for parent, _, names in os.walk(path) for name in names)):
        with suppress(FileNotFoundError):  # A node or the operator is deleting it.
            size += file.stat().st_blocks * 512
    return size


def _fill(folder: Path) -> Path:
    """Moves the data directory's content into the folder, durably, and returns the folder's final path."""
    directory = folder.parent
    for entry in sorted(directory.iterdir()):
        if entry.name not in _STAYING and not entry.name.startswith(PREFIX):
            entry.rename(folder / entry.name)
    sync_path(folder)
    sync_path(directory)
    folder = folder.rename(folder.with_name(folder.name.removesuffix(_MOVING)))
    sync_path(directory)
    return folder
