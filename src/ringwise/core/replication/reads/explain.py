"""Shows the copy of each owner as it is, for RW.EXPLAIN and the like. Nothing is merged or repaired.

An owner is asked with an empty digest, so it sends its record in any case (`core/replication/replica.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.collections.collection_sync import summary
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure, NotReady
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.jobs.job import Job, never
from ringwise.core.jobs.question import Question
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId, Read, ReadReply
from ringwise.core.peers.refusals import DAMAGED

ANSWERED = "answered"
DOWN = "down"
SILENT = "silent"
REFUSED = "refused"

OTHERS_MAX = 16  # nodes that are asked beside the owners. A fallback node is the first of them that was up


class Summary(bytes):
    """A record that is shown in place of a large collection. Its context is true, but its version is made up: never merge it."""


@dataclass(frozen=True)
class Copy:
    """The copy of one node. `record` is b"" if it has none, and has no meaning unless `state` is ANSWERED."""

    owner: NodeId
    state: str
    record: bytes
    hinted: tuple[NodeId, ...] = ()  # owners for which this node keeps a hint on the key (R4)


@dataclass(frozen=True)
class Explanation:
    """The copies of a key."""

    key: bytes
    slot: int
    copies: list[Copy]  # of the owners, in order of preference
    fallbacks: list[Copy]  # of other nodes, in their order on the ring (R2)
    without_copy: tuple[NodeId, ...] = ()  # the other nodes that have answered


Done = Callable[[Explanation | Failure], None]


class Explanations:
    """Collects each node's copy of a key. Its jobs write nothing, so tombstone collection need not wait for them (V8)."""

    def __init__(self, shared: SharedState, hints: HintedHandoff, fallbacks: Fallbacks) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._store = shared.store
        self._now = shared.now
        self._loader = shared.loader
        self._hints = hints
        self._fallbacks = fallbacks

    def explain(self, key: bytes, done: Done, bucket: Bucket | None = None) -> None:
        """Calls `done` with the copies of the owners and of the possible fallback nodes, or with a Failure outside a cluster."""
        if not self._topology.epoch:
            done(NotReady("this node is in no cluster yet"))
            return
        bucket = bucket or self._buckets.home
        self._shared.jobs.start(lambda job: done(self._explain(job, key, bucket)), holds_records=never)

    def _explain(self, job: Job, key: bytes, bucket: Bucket) -> Explanation:
        topology = self._topology
        slot = bucket.slot_of(key)
        owners = topology.owners[slot]
        others = self._fallbacks.order(topology.sets[topology.owner_set[slot]])[:OTHERS_MAX]
        nodes = [*owners, *others]
        copies = self._collect(job, self._ask(job, nodes, slot, bucket.row_key(key)))
        of_owners = [copies.pop(owner, Copy(owner, DOWN, b"")) for owner in owners]
        answered = [copy for copy in copies.values() if copy.state == ANSWERED]
        fallbacks = [copy for copy in answered if copy.record or copy.hinted]
        without_copy = tuple(copy.owner for copy in answered if copy not in fallbacks)
        return Explanation(key, slot, of_owners, fallbacks, without_copy)

    def _ask(self, job: Job, nodes: list[NodeId], slot: int, row_key: bytes) -> dict[NodeId, Question[ReadReply]]:
        message = Read(self._peers.next_id(), self._topology.epoch, False, [slot], [row_key], [b""])
        questions: dict[NodeId, Question[ReadReply]] = {}
        for node in filter(self._peers.is_up, nodes):
            if node == self._peers.me:
                questions[node] = job.expect(node)
                self._read_own(slot, row_key, questions[node].take)
            else:
                questions[node] = job.ask(node, message, ReadReply)
        return questions

    def _read_own(self, slot: int, row_key: bytes, then: Callable[[ReadReply], None]) -> None:
        """Reads this node's own copy of a key, from disk if necessary, and calls `then` with the reply that a peer would get."""
        record = self._store.find(slot, row_key)
        if record is None:
            again = partial(self._read_own, slot, row_key, then)
            self._loader.load(slot, row_key, again, lambda _failure: then(ReadReply(0, [], [], [(0, DAMAGED)])))
        else:
            then(ReadReply(0, [0], [(0, record)], [], [*self._hints.hints_of(row_key)]))

    def _collect(self, job: Job, questions: dict[NodeId, Question[ReadReply]]) -> dict[NodeId, Copy]:
        """Waits for the answers, for one request timeout at most, and returns each node's copy in the order of `questions`."""
        copies = {node: Copy(node, SILENT, b"") for node in questions}
        began_ms = self._now.now_ms
        while questions:
            if (question := job.next_ended(questions, began_ms + self._peers.timeout_ms)) is not None:
                copies[question.peer] = _copy_in(question)
            elif self._now.now_ms >= began_ms + self._peers.timeout_ms:
                break
        return copies


def _copy_in(question: Question[ReadReply]) -> Copy:
    if (reply := question.reply) is None:
        return Copy(question.peer, DOWN, b"")
    record = reply.differing[0][1] if reply.differing else b""
    shown = summary(record)
    if shown[CHECKSUM] != record[CHECKSUM]:
        shown = Summary(shown)
    return Copy(question.peer, REFUSED if reply.refused else ANSWERED, shown, tuple(reply.hinted))
