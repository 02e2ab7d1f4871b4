"""Long steps in simulated time (B6): any step may turn out to be long, and pause wherever a real one could.

The steps run on real threads, which take turns with the simulator. Only the seed says when, so a history can be repeated.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any
from unittest.mock import patch

from ringwise.core import slices
from ringwise.core.slices import SLICE_MS, Work
from ringwise.server.execute.threaded_slices import ThreadedSlices
from ringwise.server.scripting.lua.interpreter import Interpreter, RunCommand
from ringwise.sim.disk import Crash
from ringwise.wire.resp import Request

SLOW_SHARE = 0.1  # of the readings of the clock: a whole slice has passed since the one before
PACED_AT_ONCE = 2  # the steps of a history have few keys


class SimulatedSlices(ThreadedSlices):
    """Those of one process."""

    read_s = None

    def __init__(self, rng: random.Random) -> None:
        super().__init__()
        self._rng, self._spent_ms, self._is_killed = rng, 0.0, False

    def clock_ms(self) -> float:
        self._spent_ms += SLICE_MS * (self._rng.random() < SLOW_SHARE)
        return self._spent_ms

    def kill(self) -> None:
        """Ends the threads of the steps that have paused, and frees their interpreters."""
        self._is_killed = True
        while self._under_way:
            with suppress(Crash):
                self._under_way.popleft().run_slice()

    def _on_own_stack(self, work: Callable[[Work], None]) -> Callable[[], bool]:
        def until_killed(stop: Work) -> None:
            def stop_and_check() -> None:
                stop()
                self._check_alive()

            self._check_alive()
            work(stop_and_check)

        return super()._on_own_stack(until_killed)

    def _check_alive(self) -> None:
        if self._is_killed:
            raise Crash


@contextmanager
def frequent_pauses() -> Iterator[None]:
    """Meanwhile, a few keys are many. A script may pause before each of its commands, and not when a real timer says so."""
    run = Interpreter.run

    def run_script(
        lua: Interpreter,
        text: bytes,
        arguments: Sequence[bytes],
        key_count: int,
        call: RunCommand | None,
        protocol: int,
        seed: int,
        check: Work | None = None,
        *more: Any,
    ) -> bytes:
        def checked_call(line: Request, protocol: int) -> bytes:
            assert call is not None and check is not None
            check()
            return call(line, protocol)

        return run(lua, text, arguments, key_count, checked_call if call else None, protocol, seed, None, *more)

    with patch.object(Interpreter, "run", run_script), patch.object(slices, "PACED_AT_ONCE", PACED_AT_ONCE):
        yield
