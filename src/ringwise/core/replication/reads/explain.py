"""Shows the copy of each owner as it is, for RW.EXPLAIN and the like. Nothing is merged or repaired.

An owner is asked with an empty digest, so it sends its record in any case (`core/replication/replica.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.collections.collection_sync import summary
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure, NotReady
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, ReadReply, encode

ANSWERED = "answered"
DOWN = "down"
SILENT = "silent"
REFUSED = "refused"

OTHERS_MAX = 16  # nodes that are asked beside the owners. A fallback node is the first of them that was up


class Summary(bytes):
    """Stands for a large collection. Its context is true, but its one version is made up, so it must not be merged."""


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


@dataclass(eq=False)
class _Question(Request):
    """An explanation that waits for answers."""

    explanations: Explanations
    id: int
    started_ms: float
    key: bytes
    slot: int
    owners: tuple[NodeId, ...]
    copies: dict[NodeId, Copy | None]  # None: no answer yet
    done: Done

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ReadReply):
            self.explanations.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.explanations.add(self, Copy(peer, DOWN, b""))


class Explanations(NodeProtocol):
    """Asks all owners of a key, on any node."""

    def __init__(self, shared: SharedState, hints: HintedHandoff, fallbacks: Fallbacks) -> None:
        super().__init__(shared)
        self._hints = hints
        self._fallbacks = fallbacks
        self._open: dict[int, _Question] = {}
        self._deadlines = self._timers.watch(self._open, self._config.request_timeout_ms, self._check)

    def explain(self, key: bytes, done: Done, bucket: Bucket | None = None) -> None:
        """Calls `done` once, with the copies or with the reason why there can be none."""
        topology, me = self._topology, self._peers.me
        if not topology.epoch:
            done(NotReady("this node is in no cluster yet"))
            return
        bucket = bucket or self._buckets.home
        slot, rkey = bucket.slot_of(key), bucket.row_key(key)
        others = self._fallbacks.order(topology.sets[topology.owner_set[slot]])[:OTHERS_MAX]
        owners = topology.owners[slot]
        copies = dict.fromkeys((*owners, *filter(self._peers.is_up, others)))
        question = _Question(self, self._peers.next_id(), self._now.now_ms, key, slot, owners, copies, done)
        self._open[question.id] = question
        self._deadlines.note_new()
        frame = encode(messages.Read(question.id, topology.epoch, False, [slot], [rkey], [b""]))
        for node in question.copies:
            if node == me:
                self._add_own(question, slot, rkey)
            elif not self._peers.is_up(node) or not self._peers.ask(node, question, frame):
                self.add(question, Copy(node, DOWN, b""))

    def _add_own(self, question: _Question, slot: int, rkey: bytes) -> None:
        record, me = self._store.find(slot, rkey), self._peers.me
        if record is None:
            again = partial(self._add_own, question, slot, rkey)
            self._loader.load(slot, rkey, again, lambda _: self.add(question, Copy(me, REFUSED, b"")))
        else:
            self.add(question, Copy(me, ANSWERED, record, tuple(self._hints.hints_of(rkey))))

    def receive(self, question: _Question, link: Link, message: ReadReply) -> None:
        """A node has answered."""
        self._peers.answered(link.peer, message.id)
        record = message.differing[0][1] if message.differing else b""
        state = REFUSED if message.refused else ANSWERED
        self.add(question, Copy(link.peer, state, record, tuple(message.hinted)))

    def add(self, question: _Question, copy: Copy) -> None:
        """Adds the copy of one node. After the last one, the explanation is complete."""
        if question.copies[copy.owner] is None and question.id in self._open:
            record = summary(copy.record)
            is_whole = record[CHECKSUM] == copy.record[CHECKSUM]
            question.copies[copy.owner] = replace(copy, record=record if is_whole else Summary(record))
            if None not in question.copies.values():
                self._end(question)

    def _check(self, question: _Question) -> float:
        if (due_ms := question.started_ms + self._timeout_ms) <= self._now.now_ms:
            self._end(question)
        return due_ms

    def _end(self, question: _Question) -> None:
        del self._open[question.id]
        copies = {node: copy or Copy(node, SILENT, b"") for node, copy in question.copies.items()}
        owners = [copies.pop(owner) for owner in question.owners]
        others = [copy for copy in copies.values() if copy.state == ANSWERED and (copy.record or copy.hinted)]
        without_copy = tuple(node for node, copy in copies.items() if copy.state == ANSWERED and copy not in others)
        question.done(Explanation(question.key, question.slot, owners, others, without_copy))
