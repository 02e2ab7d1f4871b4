"""What several tests of the runtime need: a node that does nothing in its turns, free ports, and waiting."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace

from harness import ports

from ringwise.core.budget import Budget

PATIENCE_S = 30.0  # of a busy machine


class IdleNode:
    """A turn can open and end it, and it has no background work."""

    unflushed_memtables = 0.0
    has_large_records = False
    is_in_haste = False
    budget = property(lambda _: Budget())
    now = SimpleNamespace(slowness=1.0, now_ms=0.0, closes_until_ms=0.0, note_delay=lambda _delay_ms: None)
    timers = SimpleNamespace(due_ms=0.0)

    def advance(self, past_ms): ...
    def note_stopped(self, peer): ...
    def note_gap(self, end_ms, gap_ms, busy_ms): ...
    def begin(self, wall_ms: int, now_ms: float, past_ms: float = 0.0) -> None: ...
    def end_turn(self) -> None: ...
    def run_timers(self, delay_ms: float) -> None: ...

    def background(self, budget_ms: float) -> bool:
        return False


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(0.001)


def free_ports(count: int) -> list[int]:
    first = ports.free_ports(range(count))
    return list(range(first, first + count))
