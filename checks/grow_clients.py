"""Clients that are started once, with one address, and used while the members of a cluster change.

Each writes a key and reads it back, twenty times a second. After the changes it reads all its keys once more.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

import redis

PAUSE_S = 0.05
TIMEOUT_S = 5.0


@dataclass
class Story:
    """What one client has seen."""

    client: str
    operations: int = 0
    errors: list[str] = field(default_factory=list)
    longest_s: float = 0.0  # of a write and a read together
    wrong: list[str] = field(default_factory=list)  # reads of something else than what was written

    @property
    def failed(self) -> bool:
        return bool(self.errors or self.wrong)


class SteadyClient:
    """A client in a thread of its own."""

    def __init__(self, name: str, connect: Callable[[], redis.Redis | redis.RedisCluster]) -> None:
        self.story = Story(name)
        self._connect = connect
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> Story:
        self._over.set()
        self._thread.join()
        return self.story

    def _run(self) -> None:
        story, written = self.story, dict[str, str]()
        with self._connect() as client:
            while not self._over.wait(PAUSE_S):
                key, value = f"{story.client}:{story.operations}", str(story.operations)
                began_s = time.monotonic()
                with self._noting_errors():
                    client.set(key, value)
                    written[key] = value
                    self._check(client, key, value)
                story.operations += 1
                story.longest_s = max(story.longest_s, time.monotonic() - began_s)
            for key, value in written.items():
                with self._noting_errors():
                    self._check(client, key, value)

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except redis.RedisError as error:
            self.story.errors.append(f"{type(error).__name__}: {error}")

    def _check(self, client: redis.Redis | redis.RedisCluster, key: str, value: str) -> None:
        found = client.get(key)
        if found != value:
            self.story.wrong.append(f"{key}: {found!r}")


def steady_clients(port: int) -> list[SteadyClient]:
    """An ordinary client and a cluster client of redis-py, which know this node alone."""
    return [
        SteadyClient(kind.__name__, partial(kind, "127.0.0.1", port, socket_timeout=TIMEOUT_S, decode_responses=True))
        for kind in (redis.Redis, redis.RedisCluster)
    ]
