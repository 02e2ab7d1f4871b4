"""Where writes and steps go: straight to their coordinators, or the way of key events while these are on (core/events/).

Callers look the function up for each operation. So events cost no call while they are off. Only then does a plain SET
have a way of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling
from ringwise.core.operations.table import Step
from ringwise.core.replication.reads.batch import About
from ringwise.core.sink import Sink

Run: TypeAlias = Callable[[bytes, Step, Level, Sink, int, Bucket], None]  # `Updates.run`


class WriteIn(Protocol):
    """The signature of `WriteCoordinator.write`."""

    def __call__(
        self,
        key: bytes,
        write: Write,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket,
        /,
        *,
        stamp: int = 0,
        blind: bool = False,
    ) -> None: ...


@dataclass(eq=False, slots=True, init=False)
class Routes:
    """The functions that begin writes and steps. They are exchanged when key events are turned on or off."""

    # For the clients of this node.
    write: Callable[[bytes, Write, Level, Sink, int, Bucket], None]
    run: Run
    # For what other nodes have forwarded.
    write_here: WriteIn
    run_here: Run


class ByConsensus(Protocol):
    """Takes over a plain read or write that has met a linearizable key (consensus/linearizable_keys.py)."""

    run: Run

    @property
    def writing(self) -> Collection[bytes]: ...
    def write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int, bucket: Bucket | None) -> None: ...
    def write_again(self, key: bytes, version: Sibling, sink: Sink, index: int, bucket: Bucket | None) -> None: ...
    def read(
        self, key: bytes, sink: Sink, index: int, bucket: Bucket | None, about: About | None, *, ordered: bool
    ) -> None: ...
