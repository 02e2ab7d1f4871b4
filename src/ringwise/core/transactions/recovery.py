"""Decides a transaction, and recovers one whose coordinator has failed (R17).

The decision is written once, by consensus. The coordinator proposes a commit. A node that finds an intent without its leaseholder
proposes an abort, and then finishes or drops the intent as the decision says. A fiber waits for that, or gets a Failure.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.intents import Intent
from ringwise.core.consistency import LINEARIZABLE, STRONG, Level
from ringwise.core.data.keys import BUCKET_BYTES, key_of
from ringwise.core.errors import WHOLE_OR_NOT, Failure, UnknownOutcome
from ringwise.core.fibers import Future, wait_for_each
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import DECIDE, HAS_PLACED, READ_LATEST, Step
from ringwise.core.replication.receipts import asks_later
from ringwise.core.replication.routes import Run
from ringwise.core.sink import Sink, Then

OLD_SHARE = 0.5  # After this share of a tombstone's least time, a transaction holds up the collection (V8).
STEPS_AT_ONCE = 64  # So many take a few milliseconds of a turn.


class _Verdict(Future, Sink):
    def replied(self, index: int, reply: bytes) -> None:
        self.set(msgpack.decode(reply, type=bool))

    def failed(self, index: int, error: Failure) -> None:
        self.set(error)


def _verdict(run: Run, bucket: Bucket, key: bytes, step: Step, level: Level) -> bool:
    run(key, step, level, verdict := _Verdict(), 0, bucket)
    return bool(verdict.get())


def decide(run: Run, bucket: Bucket, intent: Intent, *, commits: bool) -> bool:
    """Proposes to commit or to abort the transaction of `intent`, and returns whether the chosen decision is a commit. In a
    bucket that evicts, the decision is made linearizable, because such keys are never evicted (S7).
    """
    level = LINEARIZABLE if intent.is_synced or bucket.rules.evicts else STRONG
    arguments = (int(commits), intent.row_key[:BUCKET_BYTES]) if bucket.outlasts_flushes else (int(commits),)
    return _verdict(run, bucket, key_of(intent.row_key), Step(DECIDE, arguments), level)


def resolve(run: Run, bucket: Bucket, intent: Intent) -> bool:
    """Returns whether the transaction of `intent` has committed, and proposes an abort if it is undecided.

    A transaction with a large copy commits if and only if that copy is stored (V11). So this first asks by Paxos whether it was,
    and proposes a commit if so. The ballot of that question keeps the copy from being stored later.
    """
    placement = intent.placement
    commits = placement is not None and _verdict(
        run, bucket, placement.key, Step(HAS_PLACED, (placement.actor,)), STRONG
    )
    return decide(run, bucket, intent, commits=commits)


def find_out(shared: SharedState, run: Run, bucket: Bucket, intent: Intent) -> bool:
    """Does what `resolve` does, but tries again after failures, because a client waits. The second try follows at once, as the
    first may have gone to an owner that has just died. Raises UnknownOutcome if time runs out or the bucket is flushed.
    """
    began_ms = shared.now.now_ms
    has_failed = False
    while True:
        try:
            return resolve(run, bucket, intent)
        except Failure:
            if intent.row_key[:BUCKET_BYTES] not in shared.buckets.live:  # T5: nobody can find out any more.
                raise UnknownOutcome(2, 1, WHOLE_OR_NOT) from None
            if has_failed:
                _wait_for_majority(shared, intent.slot, began_ms)
            has_failed = True


def finish(shared: SharedState, run: Run, bucket: Bucket, keys: list[bytes]) -> None:
    """Stores what a committed transaction has left pending in the groups of these keys, by a reading step on each key. Failed
    steps are repeated. Raises UnknownOutcome if no majority answers in time.
    """

    def read(key: bytes, then: Callable[[object], None]) -> None:
        run(key, Step(READ_LATEST), STRONG, Then(then, then), 0, bucket)

    began_ms = shared.now.now_ms
    while keys := [key for key, each in wait_for_each(read, keys, STEPS_AT_ONCE).items() if isinstance(each, Failure)]:
        _wait_for_majority(shared, bucket.slot_of(keys[0]), began_ms)


def _wait_for_majority(shared: SharedState, slot: int, began_ms: float) -> None:
    if not asks_later(shared, slot, STRONG, began_ms, (pause := Future()).set):
        raise UnknownOutcome(2, 1, WHOLE_OR_NOT)
    pause.get()
