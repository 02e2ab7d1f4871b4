"""Lets a node go on from its engines, if its commit log is lost or damaged (T8, `ringwise recover --data-dir`).

The log is kept up to its first gap. What follows may rest on the lost part (V3), so it is cut off. The next start is not proven
complete, and draws a new incarnation (V2).
"""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.hybrid_clock import wall_of
from ringwise.storage.disk import Disk
from ringwise.storage.engine import Engine
from ringwise.storage.errors import LogDamaged, LogMissing
from ringwise.storage.identity import Identity
from ringwise.storage.log.commitlog import cut_at_gap, read_log, segments_of
from ringwise.storage.log.replay import Replay
from ringwise.storage.memtable.records import empty_tables


class LostLog(NamedTuple):
    reason: str
    newest_ms: int  # the time of the newest write that is left; 0 if there is none


def find_lost_log(disk: Disk, identity: Identity, engine: Engine) -> LostLog | None:
    """Returns what is wrong with the commit log, or None if a node can start from it. It changes no file."""
    replay = Replay(engine, empty_tables())
    try:
        log = read_log(disk, segments_of(disk), engine.log_offset, replay.apply, repair=False)[0]
        identity.check_log()
        identity.check_log_end(log.end)
    except (LogMissing, LogDamaged) as error:
        return LostLog(str(error), wall_of(replay.stamp))
    return None


def give_up_log(disk: Disk, identity: Identity, engine: Engine) -> None:
    """Cuts the log off at its first gap, and makes the next start accept that. After a crash, it can be called again."""
    identity.forget_log()
    cut_at_gap(disk, engine.log_offset)
