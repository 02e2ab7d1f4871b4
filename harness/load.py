"""The load of all checks and tests: clients that go on while the caller disturbs a cluster.

A *role* is a function that sends one request, or a few, and notes the outcome. checks/workloads/ has the usual ones.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable
from typing import Self

BEHIND_S_MAX = 0.5  # a thread that is further behind its rate does not catch up

Role = Callable[[], object]


class Load:
    """From now until `stop`, or the end of a `with` block, a thread for each role calls it again and again."""

    def __init__(self, roles: Iterable[Role], *, pause_s: float = 0.0, rate: float = 0.0) -> None:
        """Each role pauses for `pause_s` on average between two calls. With a `rate`, it gets so many calls a second."""
        self._pause_s, self._rate = pause_s, rate
        self._over = threading.Event()
        self._errors: list[BaseException] = []
        self._calls = [(role, threading.Lock()) for role in roles]
        self._threads = [threading.Thread(target=self._repeat, args=each, daemon=True) for each in self._calls]
        for thread in self._threads:
            thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def drain(self) -> None:
        """Returns when the calls that are under way have ended."""
        for _, under_way in self._calls:
            with under_way:
                pass

    def stop(self) -> None:
        """Waits for the last calls. Raises the first exception of any role, which has also ended that role."""
        self._over.set()
        for thread in self._threads:
            thread.join()
        errors, self._errors = self._errors, []
        if errors:
            raise errors[0]

    def _repeat(self, role: Role, under_way: threading.Lock) -> None:
        due_s = time.monotonic()
        try:
            while not self._over.wait(max(due_s - time.monotonic(), random.uniform(0, 2 * self._pause_s))):
                with under_way:
                    role()
                if self._rate:
                    due_s = max(due_s + 1 / self._rate, time.monotonic() - BEHIND_S_MAX)
        except BaseException as error:
            self._errors.append(error)
