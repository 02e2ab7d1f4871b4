"""Decides a transaction, and recovers one whose coordinator has failed (R17).

The decision is written once, by consensus. The coordinator proposes a commit. A node that finds an intent without its holder
proposes an abort, and then finishes or drops the intent as the decision says. A fiber waits for that, or gets a Failure.
"""

from __future__ import annotations

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.intents import Intent
from ringwise.core.consistency import LINEARIZABLE, STRONG, Level
from ringwise.core.data.keys import key_of
from ringwise.core.errors import Failure
from ringwise.core.fibers import Future
from ringwise.core.operations.table import DECIDE, HAS_PLACED, Step
from ringwise.core.replication.routes import Run
from ringwise.core.sink import Sink


class _Verdict(Future, Sink):
    def replied(self, index: int, reply: bytes) -> None:
        self.set(msgpack.decode(reply, type=bool))

    def failed(self, index: int, error: Failure) -> None:
        self.set(error)


def _verdict(run: Run, bucket: Bucket, key: bytes, step: Step, level: Level) -> bool:
    run(key, step, level, verdict := _Verdict(), 0, bucket)
    return bool(verdict.get())


def decide(run: Run, bucket: Bucket, key: bytes, *, commits: bool, is_synced: bool) -> bool:
    """Proposes a decision, and returns whether the agreed one is a commit. S7: a linearizable key is never evicted."""
    level = LINEARIZABLE if is_synced or bucket.rules.evicts else STRONG
    return _verdict(run, bucket, key, Step(DECIDE, (int(commits),)), level)


def resolve(run: Run, bucket: Bucket, intent: Intent) -> bool:
    """Finds out the decision, and proposes an abort if there is none. If the step has a placement, it first asks for that, by a
    step whose ballot keeps it from happening later. One that has happened makes it propose a commit."""
    placement = intent.placement
    commits = placement is not None and _verdict(
        run, bucket, placement.key, Step(HAS_PLACED, (placement.actor,)), STRONG
    )
    return decide(run, bucket, key_of(intent.rkey), commits=commits, is_synced=intent.is_synced)
