"""Long steps in simulated time (B6): any step may turn out to be long, and pause wherever a real one could.

Only the seed says when, so a history can be repeated.
"""

import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate, count
from typing import Any
from unittest.mock import patch

from ringwise.core import slices
from ringwise.core.fibers import Work
from ringwise.core.slices import SLICE_MS, Slices
from ringwise.server.scripting.lua.interpreter import Interpreter, RunCommand
from ringwise.wire.resp import Request

SLOW_SHARE = 0.1  # At this share of the clock's readings, a whole slice has passed since the previous reading.
PACED_AT_ONCE = 2  # the steps of a history have few keys


def simulated_slices(rng: random.Random) -> Slices:
    """Returns the `Slices` for one simulated process. Its clock jumps ahead by a whole time slice at random readings."""
    return Slices(accumulate(SLICE_MS * (rng.random() < SLOW_SHARE) for _ in count()).__next__)


@contextmanager
def frequent_pauses() -> Iterator[None]:
    """Makes steps pause more often within the `with` block, so that a step on a few keys behaves like a long step.

    A script may then pause before each of its commands, instead of when a real timer says so.
    """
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
