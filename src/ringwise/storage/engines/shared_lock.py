"""A lock that many threads hold together, or one alone. Python's library has none."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

WAIT_S = 0.5  # for the holders to leave; reads of clients wait meanwhile


class SharedLock:
    """A readers-writer lock. A plain `with` holds it shared, and `exclusive` holds it alone."""

    def __init__(self) -> None:
        self._mutex = threading.RLock()
        self._changed = threading.Condition(self._mutex)
        self._holders = 0
        self._is_wanted = self._is_exclusive = False

    def __enter__(self) -> None:
        with self._mutex:
            while self._is_wanted:
                self._changed.wait()
            self._holders += 1

    def __exit__(self, *_: object) -> None:
        with self._mutex:
            self._holders -= 1
            if self._is_wanted:
                self._changed.notify_all()

    @contextmanager
    def unless_exclusive(self) -> Iterator[bool]:
        """Holds the lock shared for a `with` block, and yields True. Yields False at once if a thread holds the lock alone."""
        with self._mutex:
            is_held = not self._is_exclusive
            self._holders += is_held
        try:
            yield is_held
        finally:
            if is_held:
                self.__exit__()

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        """Holds the lock alone for a `with` block. Raises TimeoutError if the other holders do not leave within WAIT_S."""
        with self._changed:
            self._changed.wait_for(lambda: not self._is_wanted)
            self._is_wanted = True
            self._is_exclusive = self._changed.wait_for(lambda: not self._holders, WAIT_S)
        try:
            if not self._is_exclusive:
                raise TimeoutError("the storage engine is busy")
            yield
        finally:
            with self._changed:
                self._is_wanted = self._is_exclusive = False
                self._changed.notify_all()
