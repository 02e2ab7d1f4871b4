"""Turns the counts of several owners into one, without those of an owner that lags (S9).

Slots with the same owners are counted together. Each owner gives a *sample* of them: its counts, and its Merkle root.
Owners agree if their samples are equal. Under writes they never are, since each owner counts at another moment. So the owners are
asked again, and also agree on a number of keys that each of them has passed meanwhile.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import reduce
from operator import xor
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.local.counts import SIZE_AT, Counts, total, unpack
from ringwise.core.peers.messages import NodeId


class Sample(NamedTuple):
    """One owner's counts of a bucket's keys, and its Merkle root, over all slots that have the same owners."""

    counts: Counts = Counts()
    expired: int = 0  # of these keys. Each owner notes them in its own time, so they are not compared
    root: int = 0

    @property
    def state(self) -> tuple[int, int]:
        return self.root, self.counts.keys

    @property
    def live(self) -> Counts:
        counts = self.counts
        if not (expired := min(counts.expiring, self.expired)):
            return counts
        return counts._replace(keys=counts.keys - expired, expiring=counts.expiring - expired)


EMPTY = Sample()
Samples: TypeAlias = Mapping[NodeId, Sequence[Sample]]  # by owner: one or more


def samples_of(
    packed: Mapping[int, int],
    expired: Mapping[int, int],
    expired_bytes: Mapping[int, int],
    roots: Mapping[int, int],
    owner_set: Sequence[int],
) -> dict[int, Sample]:
    """Returns this node's sample of one bucket for each set of owners that has records, by summing the figures of its slots.

    `packed` has each slot's counts of records, keys and bytes as bit fields. `roots` may be empty for a `memory` bucket.
    """
    expired_keys, bytes_of_expired, hashes = (_by_set(each, owner_set) for each in (expired, expired_bytes, roots))
    return {
        number: Sample(
            unpack(sum(counted) - (sum(bytes_of_expired[number]) << SIZE_AT)),
            sum(expired_keys[number]),
            reduce(xor, hashes[number], 0),
        )
        for number, counted in _by_set(packed, owner_set).items()
    }


def _by_set(by_slot: Mapping[int, int], owner_set: Sequence[int]) -> defaultdict[int, list[int]]:
    values: defaultdict[int, list[int]] = defaultdict(list)
    for slot, value in zip(by_slot, by_slot.values(), strict=True):
        values[owner_set[slot]].append(value)
    return values


def supporters(sample: Sample, samples: Samples) -> list[NodeId]:
    """Returns the owners that agree with `sample`: they have given an equal sample, or its number of keys lies between two
    numbers that they have reported.
    """

    def agrees(own: Sequence[Sample]) -> bool:
        states = {each.state for each in own}
        if sample.state in states:
            return True
        numbers = [keys for _, keys in states]
        return len(states) > 1 and min(numbers) <= sample.counts.keys <= max(numbers)

    return [owner for owner, own in samples.items() if agrees(own)]


def best_of(samples: Samples) -> Sample:
    """Returns the sample with which the most owners agree. In a tie, more records win, because an owner that has missed writes
    lacks some. Then fewer live keys win, because one that has missed deletions still counts their keys.
    """

    def rank(sample: Sample) -> tuple[int, int, int]:
        return len(supporters(sample, samples)), sample.counts.records, -sample.live.keys

    distinct = dict.fromkeys(each for own in samples.values() for each in own)
    return max(distinct, key=rank) if len(distinct) > 1 else next(iter(distinct))


class Report(NamedTuple):
    """One owner's answer to a request to count its keys."""

    sets: Collection[int]  # the numbers of the sets of owners that it has counted
    samples: Mapping[int, Mapping[int, Sample]]  # by the numbers of bucket and set, without empty ones


class Census:
    """Collects the owners' reports for one count of keys. A set of owners is *settled* when `need` of its owners have
    reported, and their samples agree for the buckets in `exact`.
    """

    def __init__(self, sets: dict[int, Replicas], need: int, exact: Collection[int]) -> None:
        self.unsettled = sets
        self._need = need
        self._exact = exact
        self._reports: dict[int, dict[NodeId, list[Report]]] = {}  # by set and owner
        self._occupied = defaultdict[int, set[int]](set)  # by bucket: the sets in which some owner has records

    @property
    def is_covered(self) -> bool:
        """Returns whether at least one owner of each set has reported."""
        return all(map(self.is_reported, self.unsettled))

    @property
    def may_settle(self) -> bool:
        """Returns whether enough owners of each unsettled set have reported, whether or not their samples agree."""
        return all(self._are_enough(number, self._reports.get(number, ())) for number in self.unsettled)

    def is_reported(self, number: int) -> bool:
        return number in self._reports

    def add(self, owner: NodeId, report: Report) -> None:
        for bucket, samples in report.samples.items():
            self._occupied[bucket].update(samples)
        for number in report.sets:
            replicas = self.unsettled.get(number)
            if replicas is not None and owner in replicas.serving:
                self._reports.setdefault(number, {}).setdefault(owner, []).append(report)
                if self._is_settled(number):
                    del self.unsettled[number]

    def total(self, bucket: int) -> Counts:
        """Returns a bucket's counts without expired keys: the sum of the best sample of each set that has a report."""
        return total(
            best_of(self._samples(bucket, number)).live for number in self._occupied[bucket] & self._reports.keys()
        )

    def _are_enough(self, number: int, owners: Collection[NodeId]) -> bool:
        replicas = self.unsettled[number]
        return replicas.votes(owners, reading=True) >= replicas.needed(self._need)

    def _is_settled(self, number: int) -> bool:
        if not self._are_enough(number, self._reports[number]):
            return False
        compared = (self._samples(bucket, number) for bucket in self._exact)
        return all(self._are_enough(number, supporters(best_of(each), each)) for each in compared)

    def _samples(self, bucket: int, number: int) -> Samples:
        return {
            owner: [report.samples.get(bucket, {}).get(number, EMPTY) for report in reports]
            for owner, reports in self._reports[number].items()
        }
