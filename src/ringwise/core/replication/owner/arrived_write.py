"""One record of a write message, on its way into an owner's store."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from msgspec import Struct

from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.page_faults import without_waiting
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import may_replace_base
from ringwise.core.data.merging.long_join import may_read_all
from ringwise.core.data.record import CHECKSUM
from ringwise.core.peers.chunks import Chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Write, WriteReply

PATCH_FETCHES = 2  # A string is fetched so often for a patch. The first fetch may be older than the patch.


class TriedMerge(Struct):
    """A merge that a worker thread runs. Its result counts only if this node's record has not changed since."""

    local: bytes
    record: bytes
    merged: bytes = b""

    def run(self) -> None:
        self.merged = versions.merge(self.local, self.record)

    def has_result(self, local: bytes, record: bytes) -> bool:
        return bool(self.merged) and self.local is local and self.record is record


class ArrivedWrite(Struct, eq=False):
    link: Link
    message: Write
    ordinal: int
    slot: int
    row_key: bytes
    base: bytes  # the checksum of the record from which the coordinator has made this one
    record: bytes
    reply: WriteReply  # It gets the outcome. After a wait, it is the late reply.
    fetches: int = PATCH_FETCHES
    # Set while the write goes on after a wait for pages. It waits only once, because the cache may be too small for them.
    tried: TriedMerge | None = None

    @classmethod
    def of(cls, link: Link, message: Write, chunk: Chunk, at: int, reply: WriteReply) -> ArrivedWrite:
        return cls(link, message, at, chunk.slots[at], chunk.row_keys[at], chunk.bases[at], chunk.records[at], reply)

    def refuse(self, reason: int) -> bool:
        """Puts a refusal into the reply. Returns False, which tells the caller not to acknowledge the write."""
        self.reply.refused.append((self.ordinal, reason))
        return False

    def follows(self, local: bytes) -> bool:
        """Returns whether the write was made from the record `local`, and so may replace it without a merge (V1).

        The result is always False if the write's record is empty, or has the sender's own Paxos promise (`may_replace_base`).
        """
        return bool(self.record) and local[CHECKSUM] == self.base and may_replace_base(self.record)

    def merge_large(self, local: bytes, record: bytes) -> bytes:
        """Returns the merge of a record into a large value. Raises PageCold if that needs a page from the disk, unless the write
        has waited for its pages already.
        """
        if self.tried is not None:
            return self.tried.merged if self.tried.has_result(local, record) else versions.merge(local, record)
        if deltas.is_delta(record) or may_read_all(local, record):
            return without_waiting(versions.merge, local, record)
        return versions.merge(local, record)


# `Replica._merge`. It gets this node's record, and the one to merge into it.
MergeWrite: TypeAlias = Callable[[ArrivedWrite, bytes, bytes], None]
