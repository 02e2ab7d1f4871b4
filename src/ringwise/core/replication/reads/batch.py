"""A read batch (B2, B5): reads of one turn with the same bucket and level, which are one request to each owner that is asked."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Protocol, TypeAlias

from msgspec import field

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.peers.batch import LATER, BatchRequest, QuorumBatch
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, NodeId, ReadReply
from ringwise.core.sink import FanOut, Sink

Names: TypeAlias = Collection[bytes] | None
# The members or fields that a command is about, None for all of them. It is only called if the collection is large.
About: TypeAlias = Callable[[], Names]


class AnswerCounter(Protocol):
    """Sends read batches, and counts their answers. `ReadQuorum` in quorum.py implements this interface."""

    def receive(self, request: ReadRequest, link: Link, message: ReadReply) -> None: ...
    def receive_records(self, request: ReadRequest, link: Link, message: ReadReply) -> None: ...
    def count(self, batch: ReadBatch, ordinals: Sequence[int], peer: NodeId) -> None: ...
    def ask_more(self, batch: ReadBatch) -> None: ...


class ReadRequest(BatchRequest["ReadBatch"]):
    """The reads of a batch that one node is asked for."""

    is_fallback: bool = False  # the peer is no owner of these keys (R2)
    to_fetch: frozenset[int] = frozenset()  # ordinals whose answers count only after a fetch (V4)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, ReadReply) and self in self.batch.pending:
            self.batch.counter.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.batch.pending.pop(self, None)
        self.batch.counter.ask_more(self.batch)


class ReadBatch(QuorumBatch[ReadRequest], kw_only=True):
    """Reads that are sent and counted together. `records` has this node's own record for each, or b"".

    Several *readers*, such as the commands of different clients, may share one read (B5).
    """

    owned: bool  # whether this node is one of the serving owners, so that its own records count
    level: Level | None = None  # None: the read of a lost record (S4)
    bucket: Bucket | None = None
    slots: list[int] = field(default_factory=list)
    row_keys: list[bytes] = field(default_factory=list)
    records: list[bytes] = field(default_factory=list)
    sinks: list[Sink] = field(default_factory=list)
    indexes: list[int] = field(default_factory=list)
    about: dict[int, list[About]] = field(default_factory=dict)  # by ordinal, for reads of some members
    is_fallback: bool = False  # this node takes the place of an owner (R2)
    # By ordinal: the fallback nodes that have answered without a copy. They count only beside an owner (R2).
    without_copy: dict[int, list[NodeId]] | None = None
    asked: list[tuple[NodeId, Sequence[int]]] = field(default_factory=list)  # the nodes asked so far, with ordinals
    hedges: int = 0  # how often a further owner was asked because answers were slow
    # The *raw* reads, such as those of updates: their readers take the record of a linearizable key as it is (V10).
    raw: set[int] = field(default_factory=set)
    differing: dict[int, list[bytes]] = field(default_factory=dict)  # records of others, by ordinal
    # The stubs and excerpts for which this node fetches a collection, by ordinal and peer.
    fetching: dict[tuple[int, NodeId], bytes] | None = None
    counter: AnswerCounter = LATER  # set when the batch is sent, as are the following two
    digests: list[bytes] = LATER
    synced: bool = LATER  # owners answer only with what is on their disks (R3)
    _ordinals: dict[bytes, int] = field(default_factory=dict)  # by row key, of `_indexed_rows` reads
    _indexed_rows: int = 0

    @property
    def repair(self) -> bool:
        """Returns whether the level makes a reader wait until enough owners have stored the merged record (R3)."""
        return self.level is not None and self.level.repair

    def lacking_copy(self, ordinal: int) -> Sequence[NodeId]:
        """Returns the fallback nodes that have answered this read without a copy of its key."""
        return self.without_copy.get(ordinal, ()) if self.without_copy else ()

    def copies_read(self, ordinal: int) -> int:
        """Returns how many nodes have counted for a read, without the fallback nodes that have no copy (R2)."""
        count = self.tally.acknowledged(ordinal)
        if self.without_copy:
            count -= len(self.tally.answered(ordinal).intersection(self.lacking_copy(ordinal)))
        return count

    def join(
        self, row_key: bytes, local_record: bytes, about: About | None, sink: Sink, index: int, raw: bool = False
    ) -> bool:
        """Adds a reader to this batch's earlier read of the same key, and returns whether it could.

        It cannot if this node's record has changed since, if the readers differ in `raw`, or if this node is no owner and
        only one of them needs all members of a collection.
        """
        for ordinal in range(self._indexed_rows, len(self.row_keys)):
            self._ordinals[self.row_keys[ordinal]] = ordinal
        self._indexed_rows = len(self.row_keys)
        ordinal = self._ordinals.get(row_key, -1)
        if ordinal < 0 or self.records[ordinal] is not local_record or (ordinal in self.raw) != raw:
            return False
        if not self.owned and (about is None) == (ordinal in self.about):
            return False  # a reader of some members would have to fetch all
        if ordinal in self.about:
            if about is None:
                del self.about[ordinal]
            else:
                self.about[ordinal].append(about)
        readers = self.sinks[ordinal]
        if type(readers) is not FanOut:
            readers = self.sinks[ordinal] = FanOut(readers, self.indexes[ordinal])
        readers.add(sink, index)
        return True

    def names(self, ordinal: int) -> Names:
        """Returns the members of a collection that the readers at this ordinal ask about, or None if they need all members."""
        names: set[bytes] = set()
        for about in self.about.get(ordinal, ()):
            some = about()
            if some is None:
                del self.about[ordinal]
                return None
            names.update(some)
        return names if ordinal in self.about else None
