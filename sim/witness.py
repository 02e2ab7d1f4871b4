"""The model of versions: every version that a node wrote, with the dots that its writer had seen.

A `Witness` observes nodes that issue dots and store records. From that, `KeyVersions.visible` computes which versions a reader
must see: those that no other known version has seen (Almeida et al. 2014, causal histories). The nodes compute the same from
clocks and merges, and the checks compare the two.

Some errors are certain as soon as they happen:

- a dot names two writes, or a counter has a gap, so that a context would cover a dot that does not exist (V2);
- the stamp of a version is not greater than all stamps that it covers (V1).
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf

from ringwise.core.data import record
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import HINTS, key_of
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.data.merging.removals import with_removed_members, without_members
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import Record
from ringwise.core.data.types.counter import YIELDS, is_session, is_value
from ringwise.core.hybrid_clock import stamp_at
from sim.history import Dot, Vector, Violation


@dataclass(slots=True)
class Version:
    """A version, as its coordinator wrote it."""

    dot: Dot
    node: str
    time_ms: float
    stamp: int
    tombstone: bool
    value: bytes
    seen: Vector  # the dots that it replaces
    cloud: frozenset[Dot] = frozenset()  # further dots that it replaces, which lie beyond a gap in `seen`
    role: str = ""  # of a version that is no value, such as an expiry or a contribution (core/data/types/counter.py)
    expiry_ms: float = inf
    yields: bool = False  # to an older value that lives longer (V6)
    collected: Vector = field(default_factory=dict)  # what tombstone collection had dropped before (V8)
    # No node has stored it, but a later write has covered its dot. A SET does that to a step that is only proposed (R12).
    is_tentative: bool = False

    def saw(self, dot: Dot) -> bool:
        return covers(self.seen, dot) or covers(self.collected, dot) or dot in self.cloud

    def __str__(self) -> str:
        content = "a tombstone" if self.tombstone else self.value.decode("ascii", "backslashreplace") or "a mark"
        stamp = f"{self.stamp >> 16}.{self.stamp & 0xFFFF}"
        dot = f"{self.time_ms:9.1f}  {self.node} writes {content} as {show_dot(self.dot)}"
        return f"{dot}, stamp {stamp}, over {show_vector(self.seen) if self.seen else 'nothing'}"


class CopyTimes:
    """Remembers, for one node and one key, when the node first stored a record that covers each dot."""

    def __init__(self) -> None:
        self._times_ms: defaultdict[bytes, list[float]] = defaultdict(list)  # by actor, for each of its counters
        self._cloud: dict[Dot, float] = {}  # for dots beyond a gap (V3)

    def add(self, state: Record, time_ms: float) -> None:
        for actor, counter in state.vector:
            times_ms = self._times_ms[actor]
            times_ms += [time_ms] * (counter - len(times_ms))
        for dot in state.cloud:
            self._cloud.setdefault(dot, time_ms)

    def first_ms(self, dot: Dot) -> float:
        """Returns the time at which the node first stored a record that covers the dot, or `inf` if it never did."""
        actor, counter = dot
        times_ms = self._times_ms[actor]
        return min(times_ms[counter - 1] if counter <= len(times_ms) else inf, self._cloud.get(dot, inf))


@dataclass(slots=True)
class KeyVersions:
    """Every version that any node wrote of one key, and when each node stored it."""

    by_dot: dict[Dot, Version] = field(default_factory=dict)
    collected: Vector = field(default_factory=dict)  # the dots of records that tombstone collection dropped (V8)
    collections: list[tuple[float, Vector]] = field(default_factory=list)  # when, and what was collected by then
    dropped_members: set[Dot] = field(default_factory=set)  # of removed members that an owner dropped (V8)
    copies: defaultdict[str, CopyTimes] = field(default_factory=lambda: defaultdict(CopyTimes))  # by node
    hosts: Mapping[str, str] = field(default_factory=dict)  # by node

    def count_copies(self, dot: Dot, time_ms: float) -> int:
        """Returns how many hosts had stored a record that covers the dot by that time."""
        return len(
            {self.hosts.get(node, node) for node, times in self.copies.items() if times.first_ms(dot) <= time_ms}
        )

    def visible(self, covered: Vector) -> list[Version]:
        """Returns the versions within the version vector `covered` that no other version within it has replaced.

        They include tombstones, and other versions that hold no value.
        """
        versions = [version for dot, version in self.by_dot.items() if covers(covered, dot)]
        return [each for each in versions if not any(other.saw(each.dot) for other in versions if other is not each)]

    def may_be_dropped(self, dot: Dot) -> bool:
        """Returns whether tombstone collection has dropped this version at some owner. Other owners may then have it or not
        (V8).
        """
        version = self.by_dot.get(dot)
        collected = version is not None and covers(self.collected, dot) and (version.tombstone or bool(version.role))
        return collected or dot in self.dropped_members

    def with_collected(self, covered: Vector, time_ms: float = inf) -> Vector:
        """Returns the version vector `covered`, extended by the dots that tombstone collection had dropped by `time_ms`.

        Those dots count as seen, because all owners had them.
        """
        collected: Vector = next((vector for at_ms, vector in reversed(self.collections) if at_ms <= time_ms), {})
        return {actor: max(covered.get(actor, 0), collected.get(actor, 0)) for actor in covered | collected}

    def of_value(self, value: bytes) -> list[Version]:
        return [each for each in self.by_dot.values() if each.value == value and not each.tombstone and not each.role]


class Witness:
    """Observes every version that simulated nodes write and store, so that checks can compute what readers must see."""

    def __init__(self, now_ms: Callable[[], float], *, collection: bool = False) -> None:
        """Starts with no versions. `collection` says whether tombstones are collected.

        Without collection, dropped records are ignored: only fallback nodes drop records then, and the owners still have
        them.
        """
        self._now_ms = now_ms
        self._collection = collection
        self.hosts: dict[str, str] = {}
        self.keys: defaultdict[bytes, KeyVersions] = defaultdict(partial(KeyVersions, hosts=self.hosts))
        self.violations: list[Violation] = []
        # By actor and counter. They count when a record that has seen them is stored, which tells their key. Their own node is
        # not always the first: another owner may store a chosen step before it (R12).
        self._issued: defaultdict[bytes, dict[int, Version]] = defaultdict(dict)
        # By row key: the records that were stored.
        self._decoded: defaultdict[bytes, dict[bytes, Record]] = defaultdict(dict)

    def dots_issued(
        self, node: str, node_id: bytes, old: bytes, new: bytes, context: Context | None, count: int = 1
    ) -> None:
        """Notes the `count` new versions with which a node has turned the record `old` into `new`.

        `context` is what the write had seen, or None if it had seen all of `old`. Raises AssertionError if the number of new
        dots is not `count`.
        """
        seen = seen_dots(old)
        added = [
            sibling
            for sibling in record.decode(new).siblings
            if sibling.actor.startswith(node_id) and not seen.has(sibling.actor, sibling.counter)
        ]
        if len(added) != count:
            raise AssertionError(f"{node} wrote {count} versions with {len(added)} new dots")
        for sibling in added:
            self._issued[sibling.actor][sibling.counter] = Version(
                (sibling.actor, sibling.counter),
                node,
                self._now_ms(),
                sibling.stamp,
                sibling.tombstone,
                sibling.value,
                seen.vector if context is None else dict(context.vector),
                frozenset() if context is None else frozenset(context.cloud),
                "" if is_value(sibling) else sibling.content_type,
                sibling.expiry_ms or inf,
                bool(sibling.flags & YIELDS) and is_value(sibling),
            )

    def record_stored(self, node: str, row_key: bytes, new: bytes) -> None:
        if row_key.startswith(HINTS.prefix):
            return
        decoded = self._decoded[row_key]
        if new not in decoded:
            decoded[new] = record.decode(new)
            self._add_versions(node, key_of(row_key), new, decoded[new])
        self.keys[key_of(row_key)].copies[node].add(decoded[new], self._now_ms())

    def _add_versions(self, node: str, key: bytes, new: bytes, state: Record) -> None:
        """Adds the issued versions that a newly stored record covers to the versions of its key.

        Reports a violation for a sibling that no node issued, or that differs from the write which got its dot.
        """
        for actor, last in (*state.vector, *state.cloud):
            issued = self._issued.get(actor, {})
            for counter in sorted(each for each in issued if each <= last):
                issued[counter].is_tentative = True
                self._add_version(key, issued.pop(counter))
        for sibling in state.siblings:
            dot = sibling.actor, sibling.counter
            if (first := self.keys[key].by_dot.get(dot)) is not None:
                first.is_tentative = False
            if is_session(sibling.actor):
                continue  # a client numbers these writes. If it repeats one, two nodes may write it at different times
            if first is None:
                self._report(key, f"{node} stores {show_dot(dot)}, which no node issued")
            elif (first.stamp, first.value, first.tombstone) != (sibling.stamp, sibling.value, sibling.tombstone):
                self._report(key, f"{show_dot(dot)} names two writes: {first.value!r} and {sibling.value!r} (V2)")

    def _add_version(self, key: bytes, version: Version) -> None:
        versions = self.keys[key]
        dot = version.dot
        version.collected = dict(versions.collected)
        first = versions.by_dot.get(dot)
        if first is not None:
            self._report(key, f"{show_dot(dot)} was issued twice, for {first.value!r} and {version.value!r} (V2)")
            return
        if dot[1] > 1 and (dot[0], dot[1] - 1) not in versions.by_dot:
            self._report(key, f"{show_dot(dot)} was issued before its predecessor (V2)")
        for other in versions.by_dot.values():
            if version.saw(other.dot) and other.stamp >= version.stamp:
                self._report(key, f"{show_dot(dot)} covers {show_dot(other.dot)}, which has no smaller stamp (V1)")
        versions.by_dot[dot] = version

    def record_dropped(self, row_key: bytes, old: bytes, wall_ms: int) -> None:
        """Notes that an owner has dropped a record. If the record was dead, its dots count as collected from now on (V8).

        A live record is not noted, so the checks will report it as missing.
        """
        if self._collection and is_dead(old, wall_ms) and not row_key.startswith(HINTS.prefix):
            versions = self.keys[key_of(row_key)]
            for actor, counter in record.unpack(old).vector:  # it may lack its values
                versions.collected[actor] = max(counter, versions.collected.get(actor, 0))
            versions.collections.append((self._now_ms(), dict(versions.collected)))

    def record_replaced(self, row_key: bytes, old: bytes, new: bytes, wall_ms: int) -> None:
        """Notes which versions of removed members an owner has dropped by replacing the record `old` with `new`.

        Tombstone collection may drop only such versions in this way (V8), so no others are noted.
        """
        if not self._collection or row_key.startswith(HINTS.prefix):
            return
        members = removed_members(old, wall_ms)
        if members:
            before, after = record.decode(old), record.decode(new)
            if (before.vector, before.cloud) == (after.vector, after.cloud):
                removable = _dots(before) - _dots(record.decode(without_members(old, members)))
                self.keys[key_of(row_key)].dropped_members |= removable - _dots(after)

    def _report(self, key: bytes, text: str) -> None:
        self.violations.append(Violation("dots", key, text))


class NoWitness(Witness):
    """A witness that notes nothing, for histories in which only the replies to clients are checked."""

    def _ignore(self, *arguments: object, **keywords: object) -> None:
        """Notes nothing."""

    dots_issued = record_stored = record_dropped = record_replaced = _ignore


def _dots(state: Record) -> set[Dot]:
    return {(sibling.actor, sibling.counter) for sibling in state.siblings}


def covers(vector: Vector, dot: Dot) -> bool:
    return vector.get(dot[0], 0) >= dot[1]


def show_dot(dot: Dot) -> str:
    """Formats a dot as `node/incarnation/key epoch:counter`, with only the first hex digits of the node and the incarnation."""
    actor = dot[0]
    return f"{actor[:2].hex()}/{actor[6:8].hex()}/{int.from_bytes(actor[10:], 'big')}:{dot[1]}"


def show_vector(vector: Vector) -> str:
    return "{" + ", ".join(show_dot(dot) for dot in sorted(vector.items())) + "}"


def removed_members(record: bytes, wall_ms: int) -> list[bytes]:
    """Returns the names of the members that were removed before `wall_ms`, and of which the record still has versions."""
    indexed = with_removed_members(record)
    removed = () if indexed is None else indexed.removal_stamps(0, indexed.removed.size)
    return [name for name, stamp in removed if stamp < stamp_at(wall_ms)]
