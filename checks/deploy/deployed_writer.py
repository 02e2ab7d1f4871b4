"""The client of the checks of deploy/: it writes all the time, to whichever nodes serve."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from typing import Any

import redis
from harness.clients import call, client_of
from harness.ledger import Ledger, Writer
from harness.servers import BenchmarkError, until

Address = tuple[str, int]
PAUSE_S = 0.05
PATIENCE_S = 180.0
BUSY = redis.TimeoutError, redis.exceptions.TryAgainError


class DeployedWriter(Writer):
    def __init__(self, stack: ExitStack, addresses: Callable[[], Sequence[Address]], **login: Any) -> None:
        """`addresses`: of the nodes that get writes now. `login`: arguments of `redis.Redis`."""
        self._addresses, self._login = addresses, login
        self._clients: dict[Address, redis.Redis] = {}
        super().__init__("key", PAUSE_S, self._choose)
        stack.callback(self.stop)

    def ask(self, address: Address, *words: str) -> Any:
        return call(address[1], *words, host=address[0], **self._login)

    def wait_for_writes(self, more: int = 20) -> None:
        enough = len(self.acknowledged) + more
        until(lambda: len(self.acknowledged) >= enough, f"{more} more writes are acknowledged", PATIENCE_S)

    def missing(self, address: Address, keys: Sequence[str]) -> list[str]:
        """Those writes that a node does not show."""
        with client_of(address[1], host=address[0], **self._login) as client:
            return list(Ledger.of({key: key for key in keys}).lost(client, patience_s=PATIENCE_S, passing=BUSY))

    def forget(self, keys: Collection[str]) -> None:
        for key in keys:
            self.acknowledged.remove(key)

    def verify(self) -> str:
        """Raises BenchmarkError unless writes go on, and every node shows all that were acknowledged."""
        self.wait_for_writes()
        keys = self.acknowledged.copy()
        for address in self._addresses():
            if missing := self.missing(address, keys):
                raise BenchmarkError(f"{address} lacks {len(missing)} acknowledged writes, such as {missing[:5]}")
        return f"{len(keys):,} acknowledged writes, none lost; {len(self.ledger.failed()):,} commands failed"

    def _choose(self) -> redis.Redis | None:
        if not (addresses := self._addresses()):
            return None
        host, port = address = random.choice(addresses)
        if address not in self._clients:
            self._clients[address] = client_of(port, 2, host=host, socket_connect_timeout=1, **self._login)
        return self._clients[address]
