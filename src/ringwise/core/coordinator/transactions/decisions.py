"""Has the owners of a decision agree on it (R17)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LINEARIZABLE, STRONG
from ringwise.core.coordinator.routes import Run
from ringwise.core.errors import Failure
from ringwise.core.operations.table import DECIDE, Step
from ringwise.core.sink import Sink

Decided: TypeAlias = Callable[[bool | Failure], None]  # gets whether it is a commit


@dataclass(slots=True)
class _Decision(Sink):
    _then: Decided

    def replied(self, index: int, reply: bytes) -> None:
        self._then(msgpack.decode(reply, type=bool))

    def failed(self, index: int, error: Failure) -> None:
        self._then(error)


def decide(run: Run, bucket: Bucket, key: bytes, then: Decided, *, commits: bool, is_synced: bool) -> None:
    """S7: a linearizable key is never evicted."""
    level = LINEARIZABLE if is_synced or bucket.rules.evicts else STRONG
    run(key, Step(DECIDE, (int(commits),)), level, _Decision(then), 0, bucket)
