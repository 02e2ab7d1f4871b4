"""Puts the notes of the members together: which flushes can be undone, and whether their copies have all writes (S13)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from math import ceil
from typing import NamedTuple

from ringwise.core.cluster.bucket_rules import find, level_of
from ringwise.core.cluster.bucket_slots import slots_of_bucket
from ringwise.core.cluster.document import BucketRules, Document, NodeId
from ringwise.core.cluster.machines import failure_domain, machine_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import EACH, QUORUM, Level
from ringwise.storage.backups.flushed import FlushedBucket, FlushNote


class KeptBucket(NamedTuple):
    """Describes one flushed incarnation of a bucket, as the members that have answered keep it."""

    prefix: bytes
    label: str
    is_dropped: bool
    keys: int | None  # This and the size are estimates for one copy. None means that no member has counted them.
    size_bytes: int
    notes: list[FlushNote]  # These notes name the incarnation. The first one has the newest topology.
    present: set[NodeId]  # These members keep all that they had of it, which is nothing if they were away all its life.

    @property
    def is_worth_undoing(self) -> bool:
        """Returns whether the bucket was dropped, or may have had keys."""
        return self.is_dropped or self.keys != 0

    def rules_in(self, document: Document) -> BucketRules:
        """Returns the rules of the bucket in the topology document from before its flush."""
        rules = find(document, self.label)
        assert rules is not None, "a note has the document from before its flush"
        return rules


class Flush(NamedTuple):
    """A FLUSHDB, a FLUSHALL or a drop of a bucket. Its number is the epoch in which it happened, as far as the notes tell."""

    number: int
    wall_ms: int
    buckets: list[KeptBucket]


def flushes_in(notes: Collection[FlushNote], members: int) -> list[Flush]:
    """Returns the flushes that the notes of all members describe, the oldest first. `members` is the size of the cluster.

    A flush is numbered by its epoch, but the note of a member that was away gives only a range of epochs. If no other note is
    exact, the flush gets the earliest epoch in that range that no exact note has. So it is not mistaken for another flush.
    """
    exact = {note.epoch for note in notes if note.before + 1 == note.epoch}
    named: defaultdict[bytes, list[tuple[FlushNote, FlushedBucket]]] = defaultdict(list)
    for note in sorted(notes, key=lambda each: (each.epoch, each.wall_ms)):
        for bucket in note.buckets:
            named[bucket.prefix].append((note, bucket))
    flushes: dict[int, Flush] = {}
    for prefix, found in sorted(named.items()):
        (first, bucket) = found[0]
        own = sorted((note for note, _ in found), key=lambda each: -each.before)
        away = (note for note in notes if note.before < own[0].before and note.epoch >= first.epoch)
        present = {note.node for note in (*own, *away)}
        share = max(1, members / len(present)) / min(bucket.copies, members)
        counts = [each.keys for _, each in found]
        keys = ceil(sum(filter(None, counts)) * share) or (None if None in counts else 0)
        size_bytes = round(sum(each.size_bytes for _, each in found) * share)
        possible = (at for at in range(own[0].before + 1, first.epoch) if at not in exact)
        number = next(possible, first.epoch)
        flush = flushes.setdefault(number, Flush(number, first.wall_ms, []))
        flush.buckets.append(KeptBucket(prefix, bucket.label, bucket.is_dropped, keys, size_bytes, own, present))
    return [flushes[number] for number in sorted(flushes)]


def may_lack_writes(
    document: Document, rules: BucketRules, present: Collection[NodeId], defaults: Iterable[str]
) -> bool:
    """Returns whether the `present` members may lack a write to the bucket, because only absent members have acknowledged it.

    That is possible if the absent members are a majority of a slot's owners in a data centre, or as many nodes as the
    bucket's level needs. `defaults` are the default levels of the nodes, which count where the bucket has no level.
    """
    members = {each.id for each in document.members} - {each.id for each in document.former}
    if not (absent := {*members.difference(present), *document.bootstrapping, *document.lost}):
        return False
    topology = Topology()
    topology.install(document)
    machines = {member.id: machine_of(member) for member in document.members}
    levels = {level_of(rules, Level.parse(each.encode()) if each else QUORUM) for each in defaults}
    for number in topology.set_sizes(slots_of_bucket(rules.number)):
        for part in topology.in_scope(number, EACH).groups:
            if part.is_majority(absent):
                return True
            for level in levels:
                counting = absent if level.sloppy else absent.intersection(part.owners)
                domains = set(map(failure_domain(machines, part.owners), counting))
                if len(domains) >= level.needed_writes(len(part.owners)):
                    return True
    return False
