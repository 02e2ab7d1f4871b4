"""The promises of types that merge by themselves: counters, sets, hashes, sorted sets and HyperLogLogs (V9).

    counted    an acknowledged increment counts once, a refused one never, and one of unknown outcome at most once
    member     a member, field or element is shown after its addition was acknowledged, and not after its removal was

This holds for later reads, where R + W > N. Each increment adds a bit of its own, so a sum shows which increments it includes.
Each member is added once. Hashes and sorted sets also have a number, under `NUMBER`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from ringwise.core.data.types.hyperloglog import covers, from_redis, of_elements
from sim.history import Operation, Violation

NUMBER = b"n"

INCREMENTS = frozenset({"incr", "once", "hincr", "zincr"})
ADDITIONS = frozenset({"add", "hset", "zadd"})
REMOVALS = frozenset({"remove", "hdel", "zrem"})
SUM_READS = frozenset({"count", "fields", "scores"})
MEMBER_READS = frozenset({"members", "fields", "scores"})


def is_merging(operations: Iterable[Operation]) -> bool:
    """Returns whether the operations treat their key as a counter, set, hash, sorted set or HyperLogLog."""
    return any(operation.kind in INCREMENTS | ADDITIONS | {"pfadd"} for operation in operations)


def check_merging(operations: list[Operation]) -> Iterator[Violation]:
    """Yields the violations among the operations on one counter, set, hash, sorted set or HyperLogLog."""
    yield from _check_sums(operations)
    yield from _check_members(operations)
    yield from _check_elements(operations)


def must_see(reading: Operation, write: Operation) -> bool:
    return write.before(reading) and reading.meets(write)


def _check_sums(operations: list[Operation]) -> Iterator[Violation]:
    increments = [operation for operation in operations if operation.kind in INCREMENTS and operation.amount]
    possible = 0
    for increment in increments:
        possible |= increment.amount if increment.outcome != "refused" else 0
    for reading in operations if increments else ():
        if reading.outcome != "ok" or reading.kind not in INCREMENTS | SUM_READS | {"inspect"}:
            continue
        total = _sum_shown(reading, increments[0].kind)
        if total is None or total < 0 or total & ~possible:
            text = f"{reading} shows {total or 0:b}, and the increments are {possible:b}"
            yield Violation("counted", reading.key, text, (reading,))
            continue
        for increment in increments:
            earlier = increment is reading or increment.before(reading)
            if earlier and reading.meets(increment) and not total & increment.amount:
                text = f"{reading} does not include {increment}"
                yield Violation("counted", reading.key, text, (increment, reading))


def _sum_shown(reading: Operation, kind: str) -> int | None:
    """Returns the number that a reply shows, or None if it shows several siblings. `kind` is the kind of the key's increments."""
    if reading.kind == "inspect":
        if kind in ("hincr", "zincr"):
            return _decode_collection(reading)[1]
        return int(reading.siblings[0] if reading.siblings else 0) if len(reading.siblings) <= 1 else None
    return int(reading.result or 0)


def _decode_collection(reading: Operation) -> tuple[list[bytes], int]:
    """Returns the members of a collection and the number under NUMBER (or 0), from the JSON in the reply of an `RW.GET`."""
    shown: Any = msgspec.json.decode(reading.siblings[0]) if reading.siblings else []
    if isinstance(shown, list) and not all(isinstance(each, list) for each in shown):
        return [member.encode() for member in shown], 0  # a set
    fields = dict(shown)
    number = int(fields.pop(NUMBER.decode(), 0))
    return [member.encode() for member in fields], number


def _check_members(operations: list[Operation]) -> Iterator[Violation]:
    additions = {operation.value: operation for operation in operations if operation.kind in ADDITIONS}
    removals: defaultdict[bytes, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.kind in REMOVALS and operation.outcome != "refused":
            removals[operation.value].append(operation)
    for reading in operations if additions else ():
        if reading.outcome != "ok" or reading.kind not in MEMBER_READS | {"inspect"}:
            continue
        shown = set(_decode_collection(reading)[0] if reading.kind == "inspect" else reading.siblings)
        for member in sorted(shown - additions.keys()):
            yield Violation("member", reading.key, f"{reading} shows {member!r}, which no client added", (reading,))
        for member, addition in additions.items():
            if member not in shown:
                removed = any(removal.began_ms <= reading.ended_ms for removal in removals[member])
                if not removed and must_see(reading, addition):
                    yield Violation("member", reading.key, f"{reading} misses {addition}", (addition, reading))
                continue
            if addition.outcome == "refused":
                text = f"{reading} shows {addition}, which was refused"
                yield Violation("member", reading.key, text, (addition, reading))
            for removal in removals.get(member, ()):
                if removal.meets(addition) and must_see(reading, removal):
                    text = f"{reading} shows a member that {removal} removed"
                    yield Violation("member", reading.key, text, (removal, reading))


def _check_elements(operations: list[Operation]) -> Iterator[Violation]:
    """Checks that each read of a HyperLogLog has registers at least as high as the elements that it must see have set them.

    A register that is too high is no sign of an error, because other elements may have set it.
    """
    additions = [(each, of_elements([each.value])) for each in operations if each.kind == "pfadd"]
    for reading in operations if additions else ():
        if reading.outcome == "ok" and reading.kind in ("estimate", "inspect"):
            estimates = [from_redis(value) for value in reading.values]
            for addition, element in additions:
                if must_see(reading, addition) and not any(covers(estimate, element) for estimate in estimates):
                    yield Violation("member", reading.key, f"{reading} misses {addition}", (addition, reading))
