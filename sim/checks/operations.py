"""The promises of reads and writes, checked key by key. `checks/__init__.py` says what each check finds.

They compare the replies that clients got with the versions that the witness saw, and with the records of the owners at the end.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from math import inf

from ringwise.core.cluster.bucket_catalog import context_key
from ringwise.core.data import record
from ringwise.core.data.causal_context import Context
from ringwise.core.data.types.counter import EXPIRY, is_session
from sim.checks.bucket_rules import check_bucket_rules, expected_values, may_have_expired
from sim.checks.merging_types import check_merging, is_merging
from sim.history import (
    BUCKETS,
    LAST_WINS,
    MERGED,
    READS,
    Flushes,
    History,
    N,
    Operation,
    Vector,
    Violation,
    bucket_of,
)
from sim.witness import KeyVersions, Version, Witness, covers, show_dot, show_vector


@dataclass(frozen=True)
class Ending:
    """A key after all faults are over: a read at `all`, and then the record of each owner."""

    reading: Operation
    replicas: dict[str, bytes]


@dataclass(frozen=True)
class KeyHistory:
    """The operations on a key, and its versions."""

    key: bytes
    operations: list[Operation]
    versions: KeyVersions
    flushes: Flushes
    history: History

    def violation(self, check: str, text: str, *operations: Operation) -> Violation:
        return Violation(check, self.key, text, operations)

    def versions_of(self, operation: Operation) -> list[Version]:
        """Returns the versions that an operation wrote. There are several if its coordinator wrote the value again (V5)."""
        if operation.kind in READS:
            return []
        if operation.kind == "delete":
            return [self.versions.by_dot[operation.dot]] if operation.dot is not None else []
        return self.versions.of_value(operation.value)

    def misses(self, covered: Vector, write: Operation) -> bool:
        """Returns whether the write created versions, and the version vector `covered` includes none of them."""
        versions = self.versions_of(write)
        return bool(versions) and not any(covers(covered, version.dot) for version in versions)

    def context_of(self, reading: Operation) -> Vector:
        """Returns the version vector of the causal context in a read's reply. It is empty if the reply has no context."""
        return self.parse_context(reading.new_context) if reading.new_context else {}

    def parse_context(self, context: bytes) -> Vector:
        return dict(Context.parse(context, context_key(bucket_of(self.key), self.key)).vector)

    def covered_by(self, reading: Operation) -> Vector:
        """Returns the version vector of a read's context, extended by the dots that tombstone collection had dropped by its
        end (V8).
        """
        return self.versions.with_collected(self.context_of(reading), reading.ended_ms)


def histories_by_key(history: History, witness: Witness) -> dict[bytes, KeyHistory]:
    operations: defaultdict[bytes, list[Operation]] = defaultdict(list)
    for operation in history.operations:
        operations[operation.key].append(operation)
    flushes = {bucket: Flushes(history, bucket) for bucket in (0, *BUCKETS.values())}
    return {
        key: KeyHistory(key, operations[key], witness.keys[key], flushes[bucket_of(key)], history) for key in operations
    }


def check(history: History, witness: Witness, endings: list[Ending]) -> list[Violation]:
    """Runs the checks of reads and writes on all keys of a history, and returns the violations.

    The violations that the witness noticed come first, and then those in the final state of the keys (`endings`).
    """
    keys = histories_by_key(history, witness)
    violations = list(witness.violations)
    for ending in endings:
        violations += _check_ending(keys[ending.reading.key], ending)
    for key in keys.values():
        violations += _check_order(key)
        violations += _check_flushes(key)
        violations += _check_pipelines(key)
        violations += _check_scans(key)
        violations += check_merging(key.operations)
        violations += check_bucket_rules(key.operations, key.versions, history)
    return violations


def stale_reads(history: History, witness: Witness) -> list[Operation]:
    """Returns the successful RW.GETs, at any level, that miss a write which was acknowledged before they began."""
    return [
        reading
        for key in histories_by_key(history, witness).values()
        for reading in key.operations
        if reading.kind == "inspect" and reading.outcome == "ok" and _is_stale(key, reading)
    ]


def _is_stale(key: KeyHistory, reading: Operation) -> bool:
    covered = key.context_of(reading)
    return any(write.writes and write.before(reading) and key.misses(covered, write) for write in key.operations)


def _check_ending(key: KeyHistory, ending: Ending) -> Iterator[Violation]:
    """Checks the final read of a key and the records of its owners against all writes of the key.

    No acknowledged write may be lost, and no write applied twice or although it was refused. The owners must agree, and have
    exactly the concurrent versions.
    """
    reading = ending.reading
    if reading.outcome != "ok":
        yield key.violation("lost", f"{reading} fails at `all`, although all faults are over", reading)
        return
    covered = key.versions.with_collected(key.context_of(reading))
    yield from _check_converged(key, ending)
    for operation in key.operations:
        written = key.versions_of(operation)
        applied = any(covers(covered, version.dot) for version in written)
        acknowledged = operation.writes and operation.outcome == "ok"
        if acknowledged and operation.kind == "delete" and not written:
            # The reply does not tell which tombstone this DEL wrote.
            since_ms = operation.began_ms - key.history.clock_difference_ms
            later = [each for each in key.versions.by_dot.values() if each.time_ms >= since_ms]
            applied = any(each.tombstone and covers(covered, each.dot) for each in later)
        if acknowledged and not applied and not key.flushes.may_remove(operation, reading):
            yield key.violation("lost", f"{operation} was acknowledged, and is lost", operation)
        if operation.outcome == "refused" and applied:
            yield key.violation("ghost", f"{operation} was refused, but applied", operation)
        yield from _check_coordinators(key, operation, written)
        if operation.kind == "put" and operation.context and written and bucket_of(key.key) != LAST_WINS:
            yield from _check_context(key, operation, written[0])
    yield from _check_siblings(key, ending, key.versions.visible(covered))


def _check_converged(key: KeyHistory, ending: Ending) -> Iterator[Violation]:
    reading = ending.reading
    # The checksum leaves out which changes an owner believes to miss, since equal states may come about in several ways (V3).
    if len({each[: record.CHECKSUM_BYTES] for each in ending.replicas.values()}) > 1:
        states = ", ".join(f"{name} has {show_record(each)}" for name, each in sorted(ending.replicas.items()))
        yield key.violation("converged", f"the owners differ after {reading}: {states}", reading)
    context = key.context_of(reading)
    for name, each in ending.replicas.items():
        if each and dict(record.decode(each).vector) != context:
            text = f"{name} has {show_record(each)}, and {reading} covers {show_vector(context)}"
            yield key.violation("converged", text, reading)


def _check_siblings(key: KeyHistory, ending: Ending, visible: list[Version]) -> Iterator[Violation]:
    reading = ending.reading
    versions = key.versions
    required, allowed = expected_values(visible, reading, key.history)
    if not required <= set(reading.siblings) <= allowed and not is_merging(key.operations):
        text = f"{reading} shows {sorted(reading.siblings)}, and the concurrent values are {sorted(allowed)}"
        yield key.violation("siblings", text, reading)
    concurrent = {version.dot for version in visible}
    for name, each in ending.replicas.items():
        siblings = record.decode(each).siblings
        dots = {(one.actor, one.counter) for one in siblings if not is_session(one.actor)}  # clients number those
        replaced = [show_dot(dot) for dot in sorted(dots - concurrent) if not versions.may_be_dropped(dot)]
        missing = [show_dot(dot) for dot in sorted(concurrent - dots) if not versions.may_be_dropped(dot)]
        if replaced or missing:
            text = f"{name} still has the replaced versions {replaced}, and misses {missing}"
            yield key.violation("siblings", text, reading)


def _check_context(key: KeyHistory, put: Operation, version: Version) -> Iterator[Violation]:
    """Checks that the version of an RW.PUT replaces exactly what the context of its client had seen.

    The witness alone cannot tell, since it knows only the context that reached the record.
    """
    sent = key.parse_context(put.context)
    if version.seen != sent:
        text = f"{put} had seen {show_vector(sent)}, and replaces {show_vector(version.seen)}"
        yield key.violation("siblings", text, put)


def _check_coordinators(key: KeyHistory, operation: Operation, written: list[Version]) -> Iterator[Violation]:
    """Checks that an operation was applied only once: of any two versions that it wrote, one must replace the other."""
    for first, second in combinations((each for each in written if not each.is_tentative), 2):
        if not first.saw(second.dot) and not second.saw(first.dot):
            text = f"{operation} was written as {show_dot(first.dot)} and as {show_dot(second.dot)}"
            yield key.violation("twice", text, operation)


def _check_order(key: KeyHistory) -> Iterator[Violation]:
    """Checks that each acknowledged write had enough copies, and that later operations on the key saw it where their quorums
    overlap.

    These are the checks `copies`, `shadowed`, `blind`, `stale`, `value` and `backwards`.
    """
    acknowledged = [operation for operation in key.operations if operation.outcome == "ok"]
    writes = [(each, versions) for each in acknowledged if each.writes and (versions := key.versions_of(each))]
    strong: list[tuple[Operation, Vector]] = []
    for write, versions in writes:
        copies = max(key.versions.count_copies(version.dot, write.ended_ms) for version in versions)
        if copies < (write.w or write.sloppy_w):
            yield key.violation("copies", f"{copies} machines had stored {write} when it was acknowledged", write)
    for operation in acknowledged:
        earlier = [
            (write, versions)
            for write, versions in writes
            if write.before(operation) and not key.flushes.may_remove(write, operation)
        ]
        if operation.kind == "set":
            yield from _check_shadowed(key, operation, earlier)
        elif operation.kind in ("update", "delete"):
            for version in key.versions_of(operation):
                for write, versions in earlier:
                    if operation.meets(write) and not any(version.saw(each.dot) for each in versions):
                        yield key.violation("blind", f"{operation} did not see {write}", write, operation)
        elif operation.kind == "inspect":
            covered = key.covered_by(operation)
            for write, _ in earlier:
                if operation.meets(write) and key.misses(covered, write):
                    yield key.violation("stale", f"{operation} misses {write}", write, operation)
            if operation.level in ("strong", "local_strong"):
                for other, before in strong:
                    later = other.before(operation) and not key.flushes.may_remove(other, operation)
                    must_cover = later and other.shares_owners(operation)
                    if must_cover and any(covered.get(actor, 0) < counter for actor, counter in before.items()):
                        text = f"{operation} covers {show_vector(covered)}, and {other} covered {show_vector(before)}"
                        yield key.violation("backwards", text, other, operation)
                strong.append((operation, covered))
        if operation.kind == "get" or (operation.kind == "update" and operation.result is not None):
            yield from _check_value(key, operation, earlier)


def _check_shadowed(
    key: KeyHistory, operation: Operation, earlier: list[tuple[Operation, list[Version]]]
) -> Iterator[Violation]:
    """Checks that a SET is newer than each earlier acknowledged write whose write quorum overlaps with its own (V5)."""
    written = key.versions_of(operation)
    # A version that replaced the write before it was acknowledged counts in its place.
    written += [
        version
        for version in key.versions.by_dot.values()
        if version.time_ms <= operation.ended_ms and any(version.saw(each.dot) for each in written)
    ]
    if not written:
        return
    newest = max((version.stamp, version.dot) for version in written)
    for write, versions in earlier:
        overlaps = write.w + operation.w > N and write.shares_owners(operation)
        if overlaps and min((version.stamp, version.dot) for version in versions) >= newest:
            yield key.violation("shadowed", f"{operation} is hidden by {write}", write, operation)


def _check_value(
    key: KeyHistory, reading: Operation, earlier: list[tuple[Operation, list[Version]]]
) -> Iterator[Violation]:
    """Checks that a read shows the newest earlier write whose quorum overlaps with its own, or a version with a later stamp,
    or one to which that write yields (V6).
    """
    shown = [] if reading.result is None else key.versions.of_value(reading.result)
    stamps = [
        # A version with a greater stamp that was written after the acknowledgement (V5) need not be known yet.
        (max((version.stamp for version in versions if version.time_ms <= write.ended_ms), default=0), write)
        for write, versions in earlier
        if reading.meets(write) and not may_have_expired(write, reading.ended_ms, key.history)
        if not any(_yields_to(each, older, key) for each in versions for older in shown)
    ]
    if not stamps:
        return
    stamp, newest = max(stamps, key=lambda pair: pair[0])
    if reading.result is None:
        deleted = any(version.tombstone and version.stamp >= stamp for version in key.versions.by_dot.values())
        if not deleted and newest.kind != "delete":
            yield key.violation("value", f"{reading} shows no value after {newest}", newest, reading)
    elif not shown:
        yield key.violation("value", f"{reading} shows a value that no client wrote", reading)
    elif max(version.stamp for version in shown) < stamp:
        yield key.violation("value", f"{reading} shows an older value than that of {newest}", newest, reading)


def _yields_to(version: Version, older: Version, key: KeyHistory) -> bool:
    """Returns whether `version` was written with a context that lacks `older`, which lives longer (V6)."""
    if not version.yields or version.saw(older.dot):
        return False
    between = [each for each in key.versions.by_dot.values() if older.stamp < each.stamp <= version.stamp]
    return any(each.expiry_ms > version.expiry_ms for each in (older, *(one for one in between if one.role == EXPIRY)))


def _check_flushes(key: KeyHistory) -> Iterator[Violation]:
    """Checks that no read of a majority shows a value which an acknowledged FLUSHDB or FLUSHALL must have removed."""
    writes = {write.value: write for write in key.operations if write.value and write.outcome == "ok"}
    for reading in key.operations if key.flushes.all else ():
        if reading.outcome == "ok" and reading.r > N // 2:
            for write in (writes[value] for value in reading.values if value in writes):
                if key.flushes.must_remove(write, reading):
                    yield key.violation("flushed", f"{reading} shows {write}, which was flushed", write, reading)


def _check_pipelines(key: KeyHistory) -> Iterator[Violation]:
    """Checks that an RW.GET sees the writes that came before it in its pipeline, and none that came after it."""
    history = key.history
    for reading in key.operations:
        in_order = reading.began_ms >= history.pipelines_from_ms and history.in_order(
            reading.began_ms, reading.ended_ms
        )
        if reading.kind != "inspect" or reading.outcome != "ok" or not in_order:
            continue
        covered = key.covered_by(reading)
        for write in key.operations:
            if write.client != reading.client or write.began_ms != reading.began_ms or not write.writes:
                continue
            if write.number < reading.number:
                expected = write.outcome == "ok" and reading.meets(write) and key.misses(covered, write)
                if expected and not key.flushes.may_remove(write, reading):
                    yield key.violation("order", f"{reading} misses {write}, which was sent before it", write, reading)
            # In this bucket, a read writes the merged value, and shows the state after that, which later writes may be in.
            elif write.value in reading.siblings and bucket_of(key.key) != MERGED:
                yield key.violation("order", f"{reading} shows {write}, which was sent after it", write, reading)


def _check_scans(key: KeyHistory) -> Iterator[Violation]:
    """Checks that each complete scan shows the key, if the key existed throughout and the quorums of write and scan overlap."""
    tombstones = [version for version in key.versions.by_dot.values() if version.tombstone]
    for scan in key.history.scans if bucket_of(key.key) == 0 else ():  # scans are of the default bucket
        if key.key in scan.keys or scan.ended_ms == inf:
            continue
        for write in key.operations:
            is_met = all(page.shares_owners(write) for page in scan.pages)
            lasting = write.writes and write.kind != "delete" and write.outcome == "ok"
            must_be_seen = write.ended_ms < scan.began_ms and scan.r + write.w > N and is_met
            if lasting and must_be_seen:
                stamp = min((version.stamp for version in key.versions_of(write)), default=inf)
                deleted = any(each.stamp >= stamp and each.time_ms <= scan.ended_ms for each in tombstones)
                if stamp < inf and not deleted:
                    yield key.violation("missed", f"{scan} does not show {write}", write)
                    break


def show_record(replica: bytes) -> str:
    if not replica:
        return "nothing"
    state = record.decode(replica)
    dots = ", ".join(show_dot((sibling.actor, sibling.counter)) for sibling in state.siblings)
    return f"{show_vector(dict(state.vector))} with [{dots}]"
