"""The commands that a client has sent since MULTI."""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.server.errors import CommandError
from ringwise.server.node_interface import Node
from ringwise.wire.resp import ARGUMENT_OVERHEAD_BYTES, DEFAULT_LIMITS, Request

BYTES_MAX = DEFAULT_LIMITS.request_bytes_max  # of memory, as for one request


class Watch(NamedTuple):
    """Keys as they were at WATCH."""

    bucket: Bucket
    fingerprints: dict[bytes, bytes]
    since_ms: float


class CommandQueue:
    """`failed`: one of the commands was refused, so EXEC refuses all of them."""

    __slots__ = ("_bytes", "commands", "failed", "node")

    def __init__(self, node: Node) -> None:
        self.node = node  # with the bucket of the next command, if the connection is screened
        self.commands: list[Request] = []
        self.failed = False
        self._bytes = 0

    def add(self, arguments: Request) -> None:
        """Raises CommandError if there is no room."""
        self._bytes += sum(map(len, arguments)) + ARGUMENT_OVERHEAD_BYTES * len(arguments)
        if self._bytes > BYTES_MAX:
            raise CommandError(
                f"ERR the commands since MULTI take more than {BYTES_MAX} bytes; send several batches, or pipeline without MULTI"
            )
        self.commands.append(arguments)
