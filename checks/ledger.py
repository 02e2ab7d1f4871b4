"""A client that writes a new key all the time, and notes each write that was acknowledged."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from itertools import count
from typing import Any

import redis
from harness.servers import BenchmarkError, until
from redis.backoff import NoBackoff
from redis.retry import Retry

Address = tuple[str, int]
PAUSE_S = 0.05
PATIENCE_S = 180.0
READ_AT_ONCE = 200


class Ledger:
    def __init__(self, stack: ExitStack, addresses: Callable[[], Sequence[Address]], **login: Any) -> None:
        """`addresses`: of the nodes that get writes now. `login`: arguments of `redis.Redis`."""
        self.acknowledged: list[int] = []
        self.failed = 0
        self._addresses = addresses
        self._options = {"protocol": 3, "decode_responses": True, "retry": Retry(NoBackoff(), 0), **login}
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()
        stack.callback(self.stop)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def ask(self, address: Address, *words: str) -> Any:
        with redis.Redis(*address, socket_timeout=20, **self._options) as client:
            return client.execute_command(*words)

    def wait_for_writes(self, more: int = 20) -> None:
        enough = len(self.acknowledged) + more
        until(lambda: len(self.acknowledged) >= enough, f"{more} more writes are acknowledged", PATIENCE_S)

    def missing(self, address: Address, numbers: Sequence[int]) -> list[int]:
        """Those writes that a node does not show."""
        missing: list[int] = []
        for first in range(0, len(numbers), READ_AT_ONCE):
            some = numbers[first : first + READ_AT_ONCE]
            values = self.ask(address, "MGET", *(f"key:{number}" for number in some))
            missing += [number for number, value in zip(some, values, strict=True) if value != f"value:{number}"]
        return missing

    def forget(self, numbers: Collection[int]) -> None:
        for number in numbers:
            self.acknowledged.remove(number)

    def verify(self) -> str:
        """Raises BenchmarkError unless writes go on, and every node shows all that were acknowledged."""
        self.wait_for_writes()
        numbers = self.acknowledged.copy()

        def is_whole(address: Address) -> bool:
            with suppress(redis.TimeoutError, redis.exceptions.TryAgainError):  # on a busy machine
                if missing := self.missing(address, numbers):
                    raise BenchmarkError(f"{address} lacks {len(missing)} acknowledged writes, such as {missing[:5]}")
                return True
            return False

        for address in self._addresses():
            until(lambda address=address: is_whole(address), f"{address} answers", PATIENCE_S)
        return f"{len(numbers):,} acknowledged writes, none lost; {self.failed:,} failed"

    def _write(self) -> None:
        clients: dict[Address, redis.Redis] = {}
        for number in count():
            if self._stop.wait(PAUSE_S):
                break
            if addresses := self._addresses():
                address = random.choice(addresses)
                if address not in clients:
                    clients[address] = redis.Redis(
                        *address, socket_timeout=2, socket_connect_timeout=1, **self._options
                    )
                try:
                    clients[address].set(f"key:{number}", f"value:{number}")
                    self.acknowledged.append(number)
                except redis.RedisError:
                    self.failed += 1
        for client in clients.values():
            client.close()
