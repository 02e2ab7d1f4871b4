"""Buckets that have rules of their own, and what readers must see there.

    LAST_WINS  lww          the newest of conflicting versions is shown
    EXPIRING   ttl          a value without an expiry lives for `TTL_S` seconds
    MERGED     merge:union  a function makes one value out of siblings. It sometimes fails

The checks are

    policy     reads show versions as the policy says, and a merged value comes from exactly the versions that it replaces
    expired    no value is shown after its time to live, as far as the clocks agree
"""

from collections.abc import Iterable, Iterator, Sequence
from math import inf

from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.replication.merge_functions import RETRY_MS
from sim.history import EXPIRING, LAST_WINS, MERGED, READS, History, Operation, Violation, bucket_of
from sim.witness import KeyVersions, Version, show_dot

TTL_S = 3
FUNCTION = "union"
SETTINGS = {
    LAST_WINS: Settings(policy="lww"),
    EXPIRING: Settings(ttl_s=TTL_S),
    MERGED: Settings(policy=f"merge:{FUNCTION}"),
}
FAILURES = 0.1  # how often the function fails


def union(values: Iterable[bytes]) -> bytes:
    """Merges comma-separated lists into one sorted list without duplicates. It is the merge function of simulated buckets."""
    return b",".join(sorted({part for value in values for part in value.split(b",")}))


def expected_values(visible: Sequence[Version], reading: Operation, history: History) -> tuple[set[bytes], set[bytes]]:
    """Returns the values that a read must show and the values that it may show, given the visible versions and the bucket's
    rules.
    """
    values = {version.value for version in visible if not (version.tombstone or version.role)}
    bucket = bucket_of(reading.key)
    if bucket == LAST_WINS and visible:
        newest = max(visible, key=lambda version: (version.stamp, version.dot))
        values = set() if newest.tombstone else {newest.value}
    elif bucket == EXPIRING:
        latest_ms = reading.began_ms - 1000 * TTL_S - history.clock_difference_ms
        return set(), values & {version.value for version in visible if version.time_ms >= latest_ms}
    elif bucket == MERGED and len(values) > 1:
        # A function that failed is not called again for a while.
        from_ms = reading.began_ms - 2 * RETRY_MS
        if not any(from_ms <= time_ms <= reading.ended_ms for time_ms in history.merge_failures_ms):
            values = {union(values)}
    return values, values


def may_have_expired(write: Operation, time_ms: float, history: History) -> bool:
    """Returns whether the bucket's time to live may have removed the written value by `time_ms`, allowing for clock skew."""
    expiry_ms = write.began_ms + 1000 * TTL_S - history.clock_difference_ms
    return bucket_of(write.key) == EXPIRING and expiry_ms <= time_ms


def check_bucket_rules(operations: Sequence[Operation], versions: KeyVersions, history: History) -> Iterator[Violation]:
    """Yields the violations of the bucket's conflict policy or time to live among the operations on one key."""
    bucket = bucket_of(operations[0].key)
    if bucket == LAST_WINS:
        for reading in operations:
            if reading.kind == "inspect" and len(reading.siblings) > 1:
                yield Violation("policy", reading.key, f"{reading} shows more than the newest version", (reading,))
    elif bucket == EXPIRING:
        for reading in operations:
            if reading.kind in READS and reading.outcome == "ok":
                for value in reading.values:
                    written_ms = max((version.time_ms for version in versions.of_value(value)), default=inf)
                    if written_ms + 1000 * TTL_S + history.clock_difference_ms < reading.began_ms:
                        text = f"{reading} shows a value that was written at {written_ms:.1f} ms"
                        yield Violation("expired", reading.key, text, (reading,))
    elif bucket == MERGED:
        yield from _check_merged(operations, versions)


def _check_merged(operations: Sequence[Operation], versions: KeyVersions) -> Iterator[Violation]:
    """Checks that each value which no client wrote is the result of the merge function for the versions that it replaces."""
    written = {operation.value for operation in operations}
    for version in versions.by_dot.values():
        if not version.tombstone and version.value not in written:
            seen = [other for dot, other in versions.by_dot.items() if other is not version and version.saw(dot)]
            replaced = [one for one in seen if not any(other.saw(one.dot) for other in seen if other is not one)]
            values = {one.dot: one.value for one in replaced if not one.tombstone}
            if version.value == union(values.values()):
                continue
            # A merged value that is written again (V5) also covers what a version beside it has replaced meanwhile.
            earlier = [other for other in versions.by_dot.values() if other.time_ms < version.time_ms]
            beside = [other for other in earlier if not version.saw(other.dot)]
            remaining = [value for dot, value in values.items() if not any(other.saw(dot) for other in beside)]
            if version.value != union(remaining):
                expected = union(values.values())
                text = f"{show_dot(version.dot)} is {version.value!r}, and the versions before it merge to {expected!r}"
                yield Violation("policy", operations[0].key, text)
