"""The buckets that exist, as one node uses them (T2, T5).

    document ─▶ apply_document() ─▶ live: the six bytes with which the row keys of each bucket begin
                                    │ removed by a flush: these rows are void, and operations on them end
                                    └ added: no rows yet, because this node refused frames of newer epochs so far

A row key begins with the number and the incarnation of its bucket, so one look-up in `live` tells whether a row is void. A frame
has rows of one incarnation only, so its first row answers for all.

`live` is changed in place, so references to it stay valid. A `Bucket` is the same object as long as the bucket exists, even after
a flush or a change of its rules. A dropped bucket never comes back, because numbers are not used again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from itertools import count as count_from

from ringwise.core.cluster.bucket_rules import LWW, MERGE, level_of
from ringwise.core.cluster.bucket_slots import (
    GROUPED,
    OWN_NUMBERS,
    OWN_NUMBERS_EACH,
    is_grouped,
    slot_in,
    slots_of_bucket,
)
from ringwise.core.cluster.document import NUMBERED_BUCKETS, BucketRules
from ringwise.core.cluster.hash_tags import tag_of
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import LINEARIZABLE, LOCAL_BY_DEFAULT, QUORUM, RAISED_DEFAULT, RAISED_QUORUM, Level
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.keys import (
    BUCKET_NUMBER_BYTES,
    ENGINES,
    HINTS,
    BucketIncarnation,
    first_incarnation,
    position_of,
)
from ringwise.core.data.merging import reading
from ringwise.core.data.record import Sibling
from ringwise.core.errors import DisksFull, NoSuchBucket, OverQuota

CODE_SHIFT = 48  # operations are grouped by bucket, owners and level; the bits below are for the last two


class _Heads(dict[int, bytes]):
    """The bytes that precede the key in a bucket's row keys, for each length of key."""

    def __init__(self, incarnation: BucketIncarnation) -> None:
        self._incarnation = incarnation

    def __missing__(self, size: int) -> bytes:
        head = self[size] = self._incarnation.row_key(bytes(size))[: -size or None]
        return head


class Bucket:
    """A bucket as this node uses it: its rules, its slots, and the prefix of its row keys."""

    def __init__(self, rules: BucketRules, default: Level = QUORUM) -> None:
        self.number = rules.number
        self.code = rules.number << CODE_SHIFT
        self.slots = slots_of_bucket(rules.number)
        self.slot_of = slot_of if self.slots.start == 0 else partial(slot_in, rules.number)
        self.grouped = is_grouped(rules.number)
        if self.grouped:
            self.slot_of = lambda _key, slot=self.slots.start: slot
        self.dropped = False
        # R13: somebody may hear its key events, so the first live owner of a key coordinates all its changes.
        self.has_events = False
        self.events_since_ms = 0
        self.copies = 1  # of each key, in all data centres together
        self.has_pages = False  # its large collections are stored in pages (S10)
        self.outlasts_flushes = False  # Nodes keep its rows for a while after a flush (S13).
        # The bodies of large copies, by the row key of their actor (V11).
        self.staged: dict[bytes, IndexedCollection] = {}
        # They are called when `level`, `default` or `dropped` changes, and by `tell_watchers`.
        self.watchers: set[Callable[[], None]] = set()
        self.is_full = False  # It refuses growth, because of its quota (S11) or for lack of disk space.
        self.lacks_disk = False  # The disks of its owners are down to their reserve (S12).
        self.requests = 0  # the number of requests from this node's clients
        self.level: Level | None = None  # of operations without a level; None: the default of the node
        self.merge_failure = ""  # why the merge function failed the last time
        self.default = default  # of the cluster, if the node has none either
        self.apply_rules(rules, default)

    def apply_rules(self, rules: BucketRules, default: Level = QUORUM) -> None:
        """Takes over new rules and the cluster's `default` level. Calls `watchers` if that default or the bucket's level
        changes.
        """
        incarnation = BucketIncarnation(rules.number, rules.incarnation)
        self.rules = rules
        self.label = rules.label
        self.evicts = rules.evicts
        self.merge = rules.policy.removeprefix(MERGE) if rules.policy.startswith(MERGE) else ""  # its merge function
        self.prefix = incarnation.prefix  # of its row keys
        self.row_key = incarnation.row_key
        self.heads = _Heads(incarnation)  # `heads[len(key)] + key` is the same without a call
        level = level_of(rules, default) if rules.r or rules.w else None
        if (level, default) != (self.level, self.default):
            self.level = level
            self.default = default
            for watcher in list(self.watchers):
                watcher()

    def group_of(self, key: bytes) -> bytes:
        """Returns the name of the key's group (R12): its hash tag, or else the key itself. In a grouped bucket, it is b""."""
        return b"" if self.grouped else tag_of(key)

    def cursor_of(self, key: bytes) -> int:
        """Returns the cursor at which a scan finds the key (R9)."""
        return position_of(self.slot_of(key) - self.slots.start, key)

    def context_key(self, key: bytes) -> bytes:
        return context_key(self.number, key)

    def visible_siblings(self, record: bytes, wall_ms: int) -> list[Sibling]:
        """Returns the versions that `RW.GET` shows: all siblings, or only the newest if the policy is `lww`."""
        return (reading.latest if self.last_wins else reading.siblings)(record, wall_ms)

    @property
    def last_wins(self) -> bool:
        return self.rules.policy == LWW

    def prefers_availability(self, level: Level) -> bool:
        """Returns whether availability was chosen over agreement (R23): by the bucket's rules, or by a
        level without a majority.
        """
        if self.evicts or self.rules.conditions == "ordered":
            return True
        return not (level is QUORUM or level.is_default or level.has_majority(self.copies))

    def agreed(self, level: Level) -> Level:
        """Returns the consistency level for a step whose changes cannot merge. A sloppy `level` is raised to a majority
        without fallback nodes, unless availability was chosen (R23).
        """
        if not level.sloppy or self.prefers_availability(level):
            return level
        return RAISED_DEFAULT if level.is_default else RAISED_QUORUM

    def conditional(self, level: Level) -> Level:
        """Returns the consistency level for a conditional command such as SET NX: `level` if the bucket has ordered
        conditions, and otherwise the linearizable level.
        """
        return level if self.rules.conditions == "ordered" else LINEARIZABLE

    def check(self) -> None:
        if self.dropped:
            raise NoSuchBucket(self.label)

    def no_room(self) -> OverQuota | DisksFull:
        """Returns the error for a write that would add data to this bucket while it is full."""
        quota_mb = self.rules.quota_mb
        return OverQuota(self.label, quota_mb) if quota_mb and not self.lacks_disk else DisksFull(self.label)


class BucketCatalog:
    """The buckets of the present topology document."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self.live: set[bytes] = set()
        self._buckets: dict[int, Bucket] = {}
        self._of_dropped: set[Callable[[], None]] = (
            set()
        )  # Watchers of dropped buckets wait for a bucket of the same name.
        self.apply_document()
        self.void_count = 0  # how often incarnations became void since the start
        self.home = self._buckets[0]  # the default bucket

    def apply_document(self) -> tuple[frozenset[bytes], frozenset[bytes]]:
        """Brings the buckets up to date. Returns the prefixes of row keys that have just become void, and those that are new."""
        document = self._topology.document
        rules = document.all_buckets() if document else [BucketRules(number) for number in range(NUMBERED_BUCKETS)]
        default = LOCAL_BY_DEFAULT if self._topology.spans_datacenters else QUORUM
        for each in rules:
            bucket = self._buckets.get(each.number)
            if bucket is None:
                bucket = self._buckets[each.number] = Bucket(each, default)
            elif bucket.rules != each or bucket.default is not default:
                bucket.apply_rules(each, default)
            bucket.copies = len(self._topology.owners[bucket.slots.start])
            bucket.has_pages = not each.evicts
            bucket.outlasts_flushes = not each.evicts
        for number in self._buckets.keys() - {each.number for each in rules}:
            bucket = self._buckets.pop(number)
            bucket.dropped = True
            self._of_dropped |= bucket.watchers
            bucket.watchers = self._of_dropped
        for watcher in list(self._of_dropped):
            watcher()
        prefixes = {bucket.prefix for bucket in self._buckets.values()}
        void = frozenset(self.live - prefixes)
        new = frozenset(prefixes - self.live)
        self.live -= void
        self.live |= new
        if void:
            self.void_count += 1
        return void, new

    def tell_watchers(self) -> None:
        """Calls the `watchers` callbacks of all buckets, even of dropped ones. Call it when the rights of a user change, or
        when a bucket becomes full or has room again.
        """
        for watcher in list(chain(self._of_dropped, *(bucket.watchers for bucket in self))):
            watcher()

    def void_ranges(self) -> list[tuple[bytes, bytes]]:
        """Returns the ranges of prefixes (low <= prefix < high) of flushed or dropped data, in order.
        No bucket writes there again.
        """
        document = self._topology.document
        # Numbers that buckets have had: the first of each range, and the one behind the last.
        created = [(0, NUMBERED_BUCKETS + (document.named if document else 0))]
        for first, count in zip(count_from(OWN_NUMBERS, OWN_NUMBERS_EACH), document.own_named if document else ()):
            created += [(first, first + count), (first + GROUPED, min(first + GROUPED + count, HINTS.number))]
        ranges: list[tuple[bytes, bytes]] = []
        for next_number, end in sorted(created):
            for number in [*filter(range(next_number, end).__contains__, sorted(self._buckets)), end]:
                if next_number < number:
                    ranges.append((BucketIncarnation(next_number, 0).prefix, BucketIncarnation(number, 0).prefix))
                bucket = self._buckets.get(number)
                if bucket is not None and bucket.rules.flushes:
                    for first in map(first_incarnation, ENGINES if bucket.rules.remade else [bucket.rules.engine]):
                        low = BucketIncarnation(number, first - 1)
                        high = BucketIncarnation(number, first + bucket.rules.flushes)
                        ranges.append((low.prefix, high.prefix))
                next_number = number + 1
        return ranges

    def memory_rules(self) -> dict[bytes, BucketRules]:
        return {bucket.prefix: bucket.rules for bucket in self._buckets.values() if bucket.rules.evicts}

    def __iter__(self) -> Iterator[Bucket]:
        return iter(self._buckets.values())

    def get(self, number: int) -> Bucket | None:
        return self._buckets.get(number)

    def find(self, label: str) -> Bucket | None:
        """Returns the bucket with this name, or with this number as text if it has no name."""
        return next((bucket for bucket in self._buckets.values() if bucket.label == label), None)


def context_key(number: int, key: bytes) -> bytes:
    """Returns the bytes to which a key's causal contexts are tied, so that no other key or bucket accepts them."""
    return number.to_bytes(BUCKET_NUMBER_BYTES, "big") + key if number else key


def code_of(row_key: bytes) -> int:
    """Returns the `Bucket.code` of a row key's bucket: the bucket's number, shifted left by CODE_SHIFT bits."""
    return int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big") << CODE_SHIFT
