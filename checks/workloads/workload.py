"""What the bank, the lock and the queue share: each notes what its clients were told, and knows what must not be."""

from collections.abc import Callable
from typing import Any

import redis
from harness.ledger import code_of
from harness.load import Role


class Workload:
    """`connect` gives a client of any node."""

    roles: list[Role]

    def __init__(self, title: str, connect: Callable[[], redis.Redis]) -> None:
        self.title, self.connect = title, connect
        self.outcomes: list[str] = []  # of requests: the code of the error, or ""
        self.wrong: list[str] = []

    def send(self, request: Callable[[redis.Redis], Any]) -> tuple[Any, str]:
        """The reply, and the code of the error."""
        reply, code = None, ""
        try:
            reply = request(self.connect())
        except redis.WatchError as error:  # redis-py raises it for a broken connection, too
            code = "changed" if str(error) == "Watched variable changed." else "ConnectionError"
        except redis.RedisError as error:
            # In a transaction, redis-py writes the number of the command before its error.
            code = code_of(error) if " caused error: " not in str(error) else "UNKNOWN"
        self.outcomes.append(code)
        return reply, code

    def finish(self) -> None:
        """After the faults and the threads. Raises RedisError."""
