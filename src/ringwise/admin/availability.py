"""What clients can still do while members are down, in words: the first lines of the live page.

It follows from the owners of each slot, and from how each level counts them (R2). At a sloppy level, fallback nodes make up the
number. A read or an update still needs one owner.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Set
from itertools import groupby
from math import floor
from typing import NamedTuple

from ringwise.core.cluster.bucket_rules import level_of
from ringwise.core.cluster.bucket_slots import is_grouped, slots_of_bucket
from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.cluster.machines import failure_domain, machine_of
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.cluster.topology import Topology
from ringwise.core.consistency import ALL, LOCAL_QUORUM, ONE, QUORUM, STRONG, Level

BUCKETS_NAMED = 3


class Shares(NamedTuple):
    """The shares of the keys, from 0 to 1, that clients can read, update (as INCR does), and write with a plain SET."""

    read: float
    update: float
    set: float


WHOLE = Shares(1, 1, 1)
NOTHING = Shares(0, 0, 0)


class Verdict(NamedTuple):
    tone: str  # good: all works at the default levels; warn: something does; bad: nothing does
    text: str
    details: str


class Availability:
    """Works out which keys the clients of the node `me` can read and write. `up` has the members that `me` reaches, and
    `writers` those of them that take writes.
    """

    def __init__(self, document: Document, me: NodeId, up: Set[NodeId], writers: Set[NodeId]) -> None:
        self._document = document
        self._up = up
        self._writers = writers
        self._topology = Topology()
        self._topology.me = me
        self._topology.install(document)
        self._machines = {node: machine_of(member) for node, member in self._topology.members.items()}

    def shares(self, level: Level, slots: range = range(SLOTS)) -> Shares:
        counts = Counter(self._topology.owner_set[slots.start : slots.stop])
        able = [(self._can(number, level), count) for number, count in counts.items()]
        return Shares(*(sum(count for can, count in able if can[kind]) / len(slots) for kind in range(3)))

    def _can(self, number: int, level: Level) -> tuple[bool, bool, bool]:
        """Returns whether clients can read, update and SET, at this level, the keys whose owners are `Topology.sets[number]`."""
        topology = self._topology
        read, write = (
            topology.reachable(number, scope, self._up.__contains__)
            if level.sloppy
            else topology.in_scope(number, scope)
            for scope in (level.read_scope, level.write_scope)
        )
        readers = read.votes(self._up & {*read.serving}, reading=True)
        writers = write.votes(self._writers)
        reads = readers > 0 and readers + self._fallbacks(level, read, self._up) >= read.needed(level.r)
        sets = writers + self._fallbacks(level, write, self._writers) >= write.needed(level.w)
        return reads, reads and sets and writers > 0, sets

    def _fallbacks(self, level: Level, replicas: Replicas, nodes: Set[NodeId]) -> int:
        """Returns how many of `nodes` can stand in for the owners in `replicas`. Each machine counts once."""
        if not level.sloppy:
            return 0
        topology = self._topology
        near = [node for node in nodes if replicas.datacenter in (None, topology.datacenter_of.get(node))]
        domain = failure_domain(self._machines, replicas.owners)
        able = {
            domain(node)
            for node in near
            if node in topology.members and self._document.may_be_fallback(topology.members[node])
            if node not in replicas.writers and node not in topology.bootstrapping
        }
        return len(able - {domain(owner) for owner in replicas.serving if owner in nodes})

    def verdict(self, default: Level) -> Verdict:
        """Returns what clients can do now, as a headline with details. `default` is the node's default level."""
        usual = self.shares(default)
        weakest = self.shares(ONE)
        buckets = self._buckets(default, usual)
        if usual == NOTHING and weakest != NOTHING:
            text = f"Clients can {_phrase(weakest)}, but only at level one."
            details = [f"Level {default.name}, the default, is refused."]
        else:
            text = f"Clients can {_phrase(usual)}{', except in some buckets' if buckets and usual == WHOLE else ''}."
            details = [f"That is at level {default.name}, the default."]
            if weakest != usual and usual != WHOLE:
                details.append(f"At level one, they can {_phrase(weakest)}.")
        for level, name in ((STRONG, "Locks and level strong"), (ALL, "Requests at level all")):
            share = self.shares(level).update
            if share < 1 and level != default:
                details.append(f"{name} work for {_keys(share)}." if share else f"{name} are refused.")
        details += buckets[:BUCKETS_NAMED]
        if buckets[BUCKETS_NAMED:]:
            details.append(f"Further buckets that lack owners: {len(buckets) - BUCKETS_NAMED}.")
        tone = "good" if usual == WHOLE and not buckets else "bad" if usual == NOTHING else "warn"
        return Verdict(tone, text, " ".join(details))

    def _buckets(self, default: Level, usual: Shares) -> list[str]:
        """Returns a sentence on what clients can do in each bucket that is not fully available. It skips a bucket whose
        shares equal `usual`, the shares at the `default` level, which the verdict's headline states already.
        """
        of_cluster = LOCAL_QUORUM if self._topology.spans_datacenters else QUORUM
        known = {(default, range(SLOTS)): usual}
        sentences = []
        for rules in self._document.buckets:
            kind = level_of(rules, of_cluster) if rules.r or rules.w else default, slots_of_bucket(rules.number)
            shares = known[kind] = known.get(kind) or self.shares(*kind)
            if is_grouped(rules.number):  # there, a SET is an update (R12)
                shares = shares._replace(set=shares.update)
            if shares not in (WHOLE, usual):
                sentences.append(f"In bucket {rules.label}, they can {_phrase(shares)}.")
        return sentences


def _phrase(shares: Shares) -> str:
    """Returns what clients can do in words, such as "read and update 70% of the keys, and SET all keys"."""
    if shares == NOTHING:
        return "neither read nor write"
    verbs = {"write": shares.set} if shares.set == shares.update else {"update": shares.update, "SET": shares.set}
    verbs = {"read": shares.read, **verbs}
    possible = [verb for verb in verbs if verbs[verb]]
    text = ", and ".join(f"{' and '.join(same)} {_keys(share)}" for share, same in groupby(possible, verbs.__getitem__))
    refused = " or ".join(verb for verb in verbs if not verbs[verb])
    return f"{text}, but not {refused}" if refused else text


def _keys(share: float) -> str:
    """Returns a share in words, such as "70% of the keys". It rounds down, so that a few missing keys do not become 100%."""
    return "all keys" if share == 1 else f"{floor(100 * share) or 'under 1'}% of the keys"
