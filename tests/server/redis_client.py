"""A client of the Redis protocol on a fake node."""

from __future__ import annotations

from typing import Any

import hiredis
from tests.server.fake import Connection, FakeNode


class Client:
    """Commands as words, replies as Python values; RESP3 unless told."""

    def __init__(self, node: FakeNode | None = None, protocol: int = 3) -> None:
        self.node = node or FakeNode()
        self.connection = Connection(self.node)
        if protocol == 3:
            self.connection.run("HELLO", "3")

    def __call__(self, line: str, *more: bytes | str) -> Any:
        return self.parse(self.connection.run(*line.split(), *more))

    def parse(self, data: bytes) -> Any:
        reader = hiredis.Reader(replyError=str)  # type: ignore[arg-type]  # an error is just its text
        reader.feed(data)
        reply = reader.gets()
        assert reader.gets() is False
        return reply
