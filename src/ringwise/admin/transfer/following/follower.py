"""Keeps the cluster up to date with a Redis that is being written to.

    open the change feed ─▶ compare and copy all keys ─▶ round ─▶ round ─▶ …
             ▲───────────── the feed has lost changes ─────┘

Invariants:
* A key leaves the queue before it is read. So if it changes during that read, it is read again.
* When a round ends, the importer has seen each write that Redis has acknowledged before the round began.
* A replica counts as quiet only if it has heard from its primary since the last change, because a broken link is quiet, too.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ringwise.admin.transfer.cluster import BucketClient, Cluster
from ringwise.admin.transfer.entry import PAGE_KEYS, Entry
from ringwise.admin.transfer.fingerprint import ABSENT
from ringwise.admin.transfer.following.change_feed import ChangeFeed, ChangesLost
from ringwise.admin.transfer.following.key_table import KeyTable
from ringwise.admin.transfer.importer import Importer, Outcome, Verdict
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.redis_router import PATIENCE_S
from ringwise.admin.transfer.redis_server import PAUSE_S, NotReady, Unavailable
from ringwise.admin.transfer.redis_source import RedisSource

QUIET_S = 1.0  # so long without a change counts as caught up; a mere gap between two writes should not
STALE_S = 3.0  # an older round says nothing about the present
STILL_WRITTEN = "it has just changed in Redis; stop all writers, and import again"


class Status(NamedTuple):
    behind_s: float | None  # the age of the oldest write that may be missing; None while all keys are compared
    is_caught_up: bool
    compared: int
    total: int  # about how many keys the source has
    waiting: int
    different: int  # keys and libraries
    left_out: int
    source_problem: str = ""  # why the source may lack writes of its primary
    refusal: str = ""  # the error with which Redis refuses to serve, while the follower waits for it


class Follower:
    """Keeps copying the keys that change in a Redis into the cluster. Other threads may ask for its `status`.

    `all_buckets` returns the buckets for a comparison of all keys. `import_libraries` imports the libraries of functions, and
    returns its finished importer; `of_libraries` is the latest such importer. The methods raise TransferError and
    sqlite3.Error.
    """

    def __init__(
        self,
        source: RedisSource,
        cluster: Cluster,
        journal: Journal,
        importer: Importer,
        of_libraries: Importer,
        *,
        all_buckets: Callable[[], Iterable[str]],
        import_libraries: Callable[[], Importer],
        warn: Callable[[str], None],
    ) -> None:
        self.of_libraries = of_libraries
        self._source = source
        self._cluster = cluster
        self._journal = journal
        self._importer = importer
        self._all_buckets = all_buckets
        self._import_libraries = import_libraries
        self._warn = warn
        self._targets: dict[str, BucketClient] = {}
        self._feed: ChangeFeed | None = None
        self._keys = KeyTable()
        self._total = 0
        self._complete_s: float | None = None  # the writes before this moment are copied
        self._changed_s = 0.0  # when something last had to be copied
        self._heard_s = 0.0  # a replica has heard from its primary since this moment
        self._source_problem = self._refusal = ""
        self._is_last_round = False

    def close(self) -> None:
        self._close_feed()
        self._keys.close()
        for target in self._targets.values():
            target.close()

    def status(self) -> Status:
        complete_s = self._complete_s
        counts = self._keys.counts
        now_s = time.monotonic()
        is_quiet = complete_s is not None and complete_s >= max(self._changed_s + QUIET_S, now_s - STALE_S)
        return Status(
            behind_s=None if complete_s is None else now_s - complete_s,
            is_caught_up=is_quiet and self._heard_s >= self._changed_s,
            compared=counts[Verdict.EQUAL] + counts[Verdict.DIFFERENT] + counts[Verdict.LEFT_OUT],
            total=self._total,
            waiting=self._keys.waiting,
            different=counts[Verdict.DIFFERENT] + self.of_libraries.differing.count,
            left_out=counts[Verdict.LEFT_OUT] + self.of_libraries.left_out.count,
            source_problem=self._source_problem,
            refusal=self._refusal,
        )

    def catch_up(self) -> None:
        """Copies all that was written to Redis before this call. It waits without a limit for a Redis that is not ready."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            try:
                if self._feed is None:
                    self._feed = ChangeFeed(self._source.router)
                    self._refusal = ""
                    self._copy_all(self._feed)
                self._round(self._feed)
                return
            except (ChangesLost, Unavailable) as error:
                if self._feed is not None:
                    self._close_feed()
                    self._warn(f"{str(error).partition(';')[0]}; comparing all keys again")
                    deadline_s = time.monotonic() + PATIENCE_S
                elif isinstance(error, NotReady):
                    self._refusal = str(error)
                    deadline_s = time.monotonic() + PATIENCE_S
                elif time.monotonic() > deadline_s:
                    raise
                time.sleep(PAUSE_S)

    def finish(self) -> None:
        """Copies the last changes, and gives the importer the keys that still differ, for its report. A key that is still
        being written in Redis counts as different.
        """
        self.catch_up()
        time.sleep(max(0.0, self._changed_s + QUIET_S - time.monotonic()))
        self._is_last_round = True
        changed_s = self._changed_s
        self.catch_up()
        while self._heard_s < changed_s and not self._source_problem:
            time.sleep(PAUSE_S)
            self.catch_up()
        self._importer.equal = self._keys.counts[Verdict.EQUAL]
        for bucket, outcome in self._keys.findings():
            self._importer.note(bucket, outcome)

    def _close_feed(self) -> None:
        if self._feed is not None:
            self._feed.close()
        self._feed = self._complete_s = None

    def _copy_all(self, feed: ChangeFeed) -> None:
        began_s = time.monotonic()
        self._keys.close()
        self._total = self._source.count()
        self._keys = KeyTable()
        self._source.router.may_have_missed_keys = False
        self._open(self._all_buckets())
        self._copy_libraries()
        for target in self._targets.values():
            target.renew_incarnation()
            for keys in target.pages():
                self._record(feed, target, map(self._importer.not_imported, self._unknown(target, keys)))
            for outcomes in self._importer.copy_all(target):
                self._record(feed, target, outcomes)
        if self._source.router.may_have_missed_keys:
            raise ChangesLost("slots of Redis kept moving or had no primary")
        self._complete_s = began_s

    def _round(self, feed: ChangeFeed) -> None:
        began_s = time.monotonic()
        untracked = feed.synchronize()
        silence_s, problem = self._source.replication()
        if problem or self._source_problem:  # after the return of a link, the missed writes are still on their way
            self._changed_s = time.monotonic()
        else:
            self._heard_s = max(self._heard_s, began_s - silence_s)
        self._source_problem = problem
        self._keys.enqueue(feed.take_keys())
        if untracked.libraries:
            self._copy_libraries()
        for bucket, target in self._targets.items():
            if target.renew_incarnation():
                raise ChangesLost(f"bucket {bucket} was flushed in the cluster")
            if untracked.streams:
                self._enqueue_changed_streams(bucket)
        for left in range(self._keys.waiting, 0, -PAGE_KEYS):  # later keys wait for the next round
            self._copy(feed, self._keys.dequeue(min(left, PAGE_KEYS)))
        self._complete_s = began_s

    def _enqueue_changed_streams(self, bucket: str) -> None:
        for copied in self._keys.stream_states(bucket):
            present = self._source.stream_states(bucket, list(copied))
            self._keys.enqueue(key for key, state in copied.items() if present.get(key) != state)

    def _copy(self, feed: ChangeFeed, keys: list[bytes]) -> None:
        """Copies these keys in every database of Redis, because the feed does not tell in which one a key has changed."""
        self._open(self._source.survey())
        for bucket, target in self._targets.items():
            unknown = self._unknown(target, keys)
            gone = [key for key in unknown if self._keys.verdict(bucket, key) in (Verdict.DIFFERENT, Verdict.LEFT_OUT)]
            self._record(feed, target, self._never_copied(target, gone))
            for outcomes in self._importer.copy_pages(target, [[key for key in keys if key not in unknown]]):
                self._record(feed, target, outcomes)

    def _never_copied(self, target: BucketClient, keys: list[bytes]) -> list[Outcome]:
        """Returns the outcomes of keys that Redis has deleted before they could be imported: equal if the cluster lacks the
        key too, and otherwise that only the cluster has it.
        """
        possible = [key for key in keys if not self._cluster.limits.checked(Entry(key)).refusal]
        present = {entry.key for entry in target.read(possible) if entry.versions}
        return [
            self._importer.not_imported(key) if key in present else Outcome(Entry(key), Verdict.EQUAL) for key in keys
        ]

    def _unknown(self, target: BucketClient, keys: list[bytes]) -> set[bytes]:
        """Returns those of the keys that neither the journal nor the source has in the target's bucket."""
        self._journal.select(target.label, target.incarnation)
        return set(self._source.missing(target.label, [key for key in keys if self._journal.get(key) == ABSENT]))

    def _record(self, feed: ChangeFeed, target: BucketClient, outcomes: Iterable[Outcome]) -> None:
        """Stores the outcomes of copied keys in the key table, and queues a key again if it changed in the cluster during its
        copy. It also moves the newly changed keys from the feed's memory into the queue.
        """
        for entry, verdict, reason in outcomes:
            if verdict in (Verdict.COPIED, Verdict.OVERTAKEN):
                self._changed_s = time.monotonic()
            if verdict is Verdict.OVERTAKEN:
                self._keys.enqueue([entry.key])
            if verdict is Verdict.COPIED and self._is_last_round:
                self._keys.record(target.label, Outcome(entry, Verdict.DIFFERENT, STILL_WRITTEN))
            else:
                self._keys.record(target.label, Outcome(entry, verdict, reason))
        self._keys.enqueue(feed.take_keys())

    def _copy_libraries(self) -> None:
        run = self._import_libraries()
        if run.written or run.deleted:
            self._changed_s = time.monotonic()
        run.written += self.of_libraries.written
        run.deleted += self.of_libraries.deleted
        self.of_libraries = run

    def _open(self, buckets: Iterable[str]) -> None:
        for bucket in buckets:
            if bucket not in self._targets:
                self._cluster.ensure_bucket(bucket, {})
                self._targets[bucket] = self._cluster.open(bucket)
