"""Writes saved keys into a bucket, each by an ordinary step at its present owners (S13).

    a string, or a small collection    one step compares and writes it
    a large collection                 a read compares it, its owners stage a copy, and one step places that (V11)
    a large collection in a merge      one step merges each of its parts

A step at the level `strong` has read a majority of the owners, so it knows every write that a majority has acknowledged since
the flush. Each step may run twice without harm, so one that fails is repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec import msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import LINEARIZABLE, STRONG, Level
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import FORM_AT, PLAIN, Sibling, size_of, state_of
from ringwise.core.data.types.or_map import LIST
from ringwise.core.errors import Busy, DisksFull, Failure, KeyTooLong, OverQuota, Refused, ValueTooLong, WrongType
from ringwise.core.jobs.job import Job
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.copy import copied_entries, copied_values
from ringwise.core.operations.internal_keys import is_temporary
from ringwise.core.operations.large_copy import content_of
from ringwise.core.operations.load import Verdict, judge
from ringwise.core.operations.saved_values import STRING, SavedPart, fingerprint, parts_of, role_of
from ringwise.core.operations.table import Step
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.sink import Collector, Sink, Then
from ringwise.core.transfer.copying import Copying
from ringwise.core.undo.order import LOW_ON_SPACE, Mode, Order, Tally, verdict_of_both

KEYS_AT_ONCE = 256  # To begin their steps takes the event loop a few milliseconds.
BYTES_AT_ONCE = 512 * 1024
STAGED_FROM_BYTES = (
    256 * 1024
)  # A smaller collection travels as the arguments of its step. The tests change this limit.
PATIENCE_MS = 60_000.0  # So long, a step is repeated. That is enough for the restart of a node.
RETRY_MS = 200.0
# These failures are about the key itself, so a repetition would fail, too. A forwarded step keeps only the code of its failure.
_LASTING_CODES = {Refused.code, WrongType.code, OverQuota.code}


class Means(NamedTuple):
    """The protocols of a node that a `KeyWriter` uses: to run steps, to read keys, and to stage large copies."""

    run: Callable[[bytes, Step, Level, Sink, int, Bucket], None]
    reads: ReadCoordinator
    copying: Copying


class Stopped(Failure):
    """The node cannot go on with its order."""


class SavedKey(NamedTuple):
    """A key to write back. It has the step that writes it, or, if it is too large for one step, its saved record."""

    key: bytes
    step: Step | None
    record: bytes = b""
    refusal: str = ""  # This is the limit of the node that the key exceeds.


class _Replies(Collector):
    def __init__(self, count: int, then: Callable[[_Replies], None]) -> None:
        super().__init__(count)
        self._then = then

    def complete(self) -> None:
        self._then(self)


class KeyWriter:
    """Writes the saved keys of a flushed bucket into the target bucket of an order. It runs on the fiber of a job."""

    def __init__(self, shared: SharedState, means: Means, job: Job, order: Order, check: Callable[[], None]) -> None:
        """Waits until this node knows the target bucket, or raises Stopped. `check` raises Stopped if the job is to end."""
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._means = means
        self._job = job
        self._order = order
        self._check_job = check
        job.wait_until(lambda: order.target in self._live, self._now.now_ms + shared.peers.timeout_ms)
        self._check()
        self._bucket = next(each for each in shared.buckets if each.prefix == order.target)
        is_linearizable = self._bucket.level is not None and self._bucket.level.linearizable
        self._level = LINEARIZABLE if is_linearizable else STRONG
        self._bytes_max = self._config.collection_limit(self._bucket.has_pages)

    def write(self, records: Iterator[tuple[bytes, bytes]]) -> Tally:
        """Writes back each saved (key, record), except deleted, expired and temporary keys, and counts the outcomes. A worker
        advances `records`. Raises Stopped, and whatever `records` raises.
        """
        tally = Tally()
        while keys := self._compute(self._next_keys, records, self._now.wall_ms):
            short = [(key, step) for key, step, _, _ in keys if step is not None]
            outcomes = self._run_all(short)
            long = [each for each in keys if each.step is None]
            outcomes += map(self._write_long, long)
            names = [key for key, _ in short] + [each.key for each in long]
            for key, outcome in zip(names, outcomes, strict=True):
                if isinstance(outcome, Failure):
                    tally.leave_out(key, str(outcome))
                else:
                    tally.note(key, outcome, self._order.mode)
        return tally

    # -- in a worker

    def _next_keys(self, records: Iterator[tuple[bytes, bytes]], wall_ms: int) -> list[SavedKey]:
        """Prepares the writes of the next few keys. Returns an empty list when `records` is exhausted."""
        keys = []
        size_bytes = 0
        for key, record in records:
            if not is_temporary(key) and (saved := self._saved_key(key, record, wall_ms)):
                keys.append(saved)
                size_bytes += size_of(record)
                if len(keys) == KEYS_AT_ONCE or size_bytes >= BYTES_AT_ONCE:
                    break
        return keys

    def _saved_key(self, key: bytes, record: bytes, wall_ms: int) -> SavedKey | None:
        """Prepares the write of a saved key. Returns None if the key was deleted or has expired."""
        is_plain = record[FORM_AT] == PLAIN
        record = record if is_plain else indexed_if_large(state_of(record))
        shown = reading.visible_version(record, wall_ms)
        if shown is None:
            return None
        if len(key) > self._config.key_bytes_max:
            return SavedKey(key, None, refusal=str(KeyTooLong(len(key), self._config.key_bytes_max)))
        if len(shown.value) > self._config.value_bytes_max:
            return SavedKey(key, None, refusal=str(ValueTooLong(len(shown.value), self._config.value_bytes_max)))
        merges = self._order.mode is Mode.MERGE
        if is_plain and not merges:
            return SavedKey(key, self._string_step(SavedPart(STRING, 0, [], [(shown.value, "", 0, 0)])))
        if merges or role_of(shown) == STRING:
            parts = parts_of(record, shown, wall_ms)
            first = next(parts)
            if next(parts, None) is None:
                return SavedKey(key, self._merge_step(first) if merges else self._string_step(first))
        elif size_of(record) < STAGED_FROM_BYTES or not self._bucket.has_pages:
            return SavedKey(key, self._collection_step(record, shown, wall_ms))
        return SavedKey(key, None, record)

    def _string_step(self, part: SavedPart) -> Step:
        replaces = self._order.mode is Mode.REPLACE
        return Step("restore_string", (int(replaces), part.sessions, msgpack.encode(part.siblings)))

    def _collection_step(self, record: bytes, shown: Sibling, wall_ms: int) -> Step:
        role = shown.content_type
        values = copied_entries(record, wall_ms) if role == LIST.entry else copied_values(record, shown, wall_ms)
        replaces = self._order.mode is Mode.REPLACE
        head = int(replaces), *fingerprint(record, shown, wall_ms), self._bytes_max, shown.expiry_ms, role.encode()
        return Step("restore_collection", (*head, *values))

    def _merge_step(self, part: SavedPart) -> Step:
        if (
            not part.members
        ):  # A string that is no number merges with nothing, so the owners need not agree on its step.
            return self._string_step(part)
        return Step("merge_part", (self._bytes_max, msgpack.encode(part)))

    # -- on the fiber

    def _run_all(self, steps: Sequence[tuple[bytes, Step]]) -> list[int | Failure]:
        """Runs the step of each key, and repeats it after a temporary failure. Returns each key's verdict, or its lasting
        failure.
        """
        outcomes: dict[int, int | Failure] = {}
        deadline_ms = self._now.now_ms + PATIENCE_MS
        while waiting := [at for at in range(len(steps)) if at not in outcomes]:
            self._check()
            replies = self._run([steps[at] for at in waiting])
            passing = None
            for index, at in enumerate(waiting):
                if (failure := replies.failures.get(index)) is None:
                    outcomes[at] = msgpack.decode(replies.records[index])
                elif self._is_lasting(failure):
                    outcomes[at] = failure
                else:
                    passing = failure
            if passing is not None:
                self._pause_after(passing, deadline_ms)
        return [outcomes[at] for at in range(len(steps))]

    def _run(self, steps: Sequence[tuple[bytes, Step]]) -> _Replies:
        def begin(then: Callable[[_Replies], None]) -> None:
            sink = _Replies(len(steps), then)
            for index, (key, step) in enumerate(steps):
                self._means.run(key, step, self._level, sink, index, self._bucket)

        replies: _Replies = self._job.wait(begin)
        return replies

    def _write_long(self, saved: SavedKey) -> int | Failure:
        """Writes a key that is too large for one step. Returns its verdict, or the failure for which the key is left out."""
        if saved.refusal:
            return Refused(saved.refusal)
        wall_ms = self._now.wall_ms
        shown = self._compute(reading.visible_version, saved.record, wall_ms)
        if shown is None:
            return Verdict.EXPIRED
        if self._order.mode is Mode.MERGE:
            return self._merge_parts(saved.key, parts_of(saved.record, shown, wall_ms))
        deadline_ms = 0.0
        while True:
            self._check()
            try:
                return self._place(saved, shown, wall_ms)
            except Failure as failure:
                if self._is_lasting(failure):
                    return failure
                deadline_ms = deadline_ms or self._now.now_ms + PATIENCE_MS
                self._pause_after(failure, deadline_ms)

    def _merge_parts(self, key: bytes, parts: Iterator[SavedPart]) -> int | Failure:
        verdict: int = Verdict.EQUAL
        steps = map(self._merge_step, parts)
        while verdict != Verdict.OTHER_TYPE and (step := self._compute(next, steps, None)):
            [outcome] = self._run_all([(key, step)])
            if isinstance(outcome, Failure):
                return outcome
            verdict = verdict_of_both(verdict, outcome)
        return verdict

    def _place(self, saved: SavedKey, shown: Sibling, wall_ms: int) -> Verdict:
        """Writes a saved large collection back, and returns the outcome. Raises Failure.

        It writes only if the key is absent, or if the key has a different value and the order's mode is REPLACE.
        """
        bucket = self._bucket
        role = shown.content_type
        replaces = self._order.mode is Mode.REPLACE
        present = self._job.wait(
            lambda then: self._means.reads.get(saved.key, self._level, Then(then, then), 0, bucket)
        )
        if self._compute(reading.shows_anything, present, wall_ms):
            count, digest = self._compute(fingerprint, saved.record, shown, wall_ms)
            verdict = self._compute(judge, present, wall_ms, role, count, digest, replaces)
            if verdict != Verdict.WRITTEN:
                return verdict
        if bucket.is_full:
            raise bucket.no_room()
        content = self._compute(content_of, role, saved.record, wall_ms)
        staged = self._job.wait(partial(self._means.copying.stage, bucket, saved.key, content, self._level))
        if staged is None:
            raise Busy("too few owners of a large collection are up")
        self._check()
        expected = b"" if replaces else versions.context_of(present).token()
        for failure in self._run(
            [(saved.key, Step("load_staged", (expected, staged.actor, shown.expiry_ms)))]
        ).failures.values():
            raise failure
        return Verdict.WRITTEN

    def _is_lasting(self, failure: Failure) -> bool:
        """Returns whether the write of this key would fail again. Raises Stopped if those of all further keys would, too."""
        self._check()
        if isinstance(failure, Stopped):
            raise failure
        # The cluster may refuse growth before this node's own disk is low. Another owner's refusal arrives with only its code.
        if isinstance(failure, DisksFull) or (failure.code == DisksFull.code and self._bucket.lacks_disk):
            raise Stopped(LOW_ON_SPACE)
        return failure.code in _LASTING_CODES

    def _pause_after(self, failure: Failure, deadline_ms: float) -> None:
        if self._now.now_ms >= deadline_ms:
            raise Stopped(str(failure).partition("; try again")[0])
        self._job.sleep(RETRY_MS)

    def _check(self) -> None:
        self._check_job()
        if self._order.target not in self._live:
            raise Stopped("the bucket was flushed or dropped during the undo")

    def _compute[T](self, work: Callable[..., T], *arguments: Any) -> T:
        result: T = self._job.wait(partial(self._store.compute, partial(work, *arguments)))
        return result
