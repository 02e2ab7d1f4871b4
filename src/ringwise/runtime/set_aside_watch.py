"""Keeps a note on the old data that healing has set aside (T10), until an operator has deleted them."""

from __future__ import annotations

import asyncio
from pathlib import Path

from ringwise.core.status_conditions import Conditions
from ringwise.storage.set_aside import PREFIX, set_aside_bytes

CHECK_S = 5.0


async def watch_set_aside(directory: Path, conditions: Conditions) -> None:
    """Shows the size of the old data as a note in `ringwise status`, and returns when the data are deleted. No new data can
    appear later, because a node sets data aside only when it ends.
    """
    while (size := await asyncio.to_thread(set_aside_bytes, directory)) is not None:
        conditions.set_note(
            "set_aside",
            f"old data that healing has set aside take {size / 1e6:,.0f} MB in {directory.absolute() / PREFIX}*; "
            "delete these folders when the cluster is whole, and you no longer need them",
        )
        await asyncio.sleep(CHECK_S)
    conditions.clear_note("set_aside")
