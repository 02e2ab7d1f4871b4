"""Has the owners of a decision agree on it (R17)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeAlias

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LINEARIZABLE, STRONG
from ringwise.core.coordinator.routes import Run
from ringwise.core.data.keys import key_of
from ringwise.core.errors import Failure
from ringwise.core.operations.table import DECIDE, HAS_PLACED, Step
from ringwise.core.replica.intents import Intent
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


def resolve(run: Run, bucket: Bucket, intent: Intent, then: Decided) -> None:
    """Finds out the decision, and proposes an abort if there is none. If the step has a placement, it first asks for that, by a
    step whose ballot keeps it from happening later. One that has happened makes it propose a commit."""

    def propose(commits: bool | Failure) -> None:
        if isinstance(commits, Failure):
            then(commits)
        else:
            decide(run, bucket, key_of(intent.rkey), then, commits=commits, is_synced=intent.is_synced)

    if (placement := intent.placement) is None:
        propose(False)
    else:
        run(placement.key, Step(HAS_PLACED, (placement.actor,)), STRONG, _Decision(propose), 0, bucket)
