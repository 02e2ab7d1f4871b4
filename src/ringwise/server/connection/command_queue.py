"""The transaction that a client prepares: its keys since WATCH, and its commands since MULTI."""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.server.errors import CommandError
from ringwise.server.node_interface import Node
from ringwise.wire.resp import ARGUMENT_OVERHEAD_BYTES, Request

BYTES_MAX = 160 * 1024 * 1024  # It leaves room for 128 MiB of keys and values in 100,000 commands.


class Watch(NamedTuple):
    bucket: Bucket
    fingerprints: dict[bytes, bytes]
    since_ms: float


class CommandQueue:
    """The commands between MULTI and EXEC. `failed` says that one of them was refused, so that EXEC refuses all of them."""

    __slots__ = ("_bytes", "commands", "failed", "node")

    def __init__(self, node: Node) -> None:
        self.node = node  # It follows each queued SELECT to its bucket.
        self.commands: list[Request] = []
        self.failed = False
        self._bytes = 0

    def select(self, node: Node) -> None:
        self.node = node

    def note_refusal(self) -> None:
        self.failed = True

    def add(self, arguments: Request) -> None:
        """Queues a command for EXEC. Raises CommandError if the queue would exceed BYTES_MAX."""
        self._bytes += sum(map(len, arguments)) + ARGUMENT_OVERHEAD_BYTES * len(arguments)
        if self._bytes > BYTES_MAX:
            raise CommandError(
                f"ERR the commands since MULTI take more than {BYTES_MAX} bytes; send several batches, or pipeline without MULTI"
            )
        self.commands.append(arguments)


class Multi:
    __slots__ = ("queue", "watch")

    def __init__(self) -> None:
        self.queue: CommandQueue | None = None
        self.watch: Watch | None = None

    def begin(self, node: Node) -> None:
        self.queue = CommandQueue(node)

    def set_watch(self, watch: Watch | None) -> None:
        self.watch = watch

    def end(self) -> None:
        self.queue = self.watch = None
