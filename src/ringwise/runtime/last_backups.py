"""The file in which a node notes when the last good backups began, as `ringwise backup` has told it (S8).

Only `status` and the metrics read these times. Each member that was in a backup notes it, so the latest time of all counts.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from ringwise.core.data.record import UNDECODABLE
from ringwise.runtime import log
from ringwise.server.jobs import LastBackups
from ringwise.storage.disk import sync_path

FILE = "last-backups"


def read_last_backups(data_dir: Path) -> LastBackups:
    """Returns the times of the last backups. A missing or unreadable file counts as no backup, so that the node can start."""
    try:
        return msgspec.json.decode((data_dir / FILE).read_bytes(), type=LastBackups)
    except FileNotFoundError:
        return LastBackups()
    except (OSError, *UNDECODABLE) as error:
        log.warning("last_backups_unreadable", reason=error)
        return LastBackups()


def write_last_backups(data_dir: Path, times: LastBackups) -> None:
    """Replaces the file atomically and durably. Raises OSError."""
    temporary = data_dir / f"{FILE}.tmp"
    temporary.write_bytes(msgspec.json.encode(times))
    sync_path(temporary)
    temporary.rename(data_dir / FILE)
    sync_path(data_dir)
