"""An owner's part in the writes of large strings and collections, of which only the changes travel (V3, V4).

Such a write may have to wait: for changes that this node has missed, for pages on the disk (B4), or for a long merge (B6).
Nothing changes meanwhile, so the effect is the same as if the message had come later.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from ringwise.core.data.collections import collection_sync, deltas
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import shadowing
from ringwise.core.data.merging.long_join import may_read_all
from ringwise.core.data.record import CHECKSUM
from ringwise.core.data.strings import patches
from ringwise.core.local.incoming import successor
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.rate_limit import KeyRateLimit
from ringwise.core.replication.owner.arrived_write import ArrivedWrite, MergeWrite, TriedMerge
from ringwise.core.replication.owner.leased_keys import LeasedWrites
from ringwise.core.replication.owner.linearizable_keys import is_unagreed
from ringwise.core.replication.owner.replies import OwnerReplies
from ringwise.core.transfer.catch_up import BACKLOG_BYTES_MAX, CatchUp

GAP_DOTS = 64  # changes beyond a gap; fewer are probably on their way, and each of them makes every write slower


class LargeValues:
    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        leased: LeasedWrites,
        replies: OwnerReplies,
        write_again: Callable[[ArrivedWrite], None],
    ) -> None:
        self._shared = shared
        self._store = shared.store
        self._loader = shared.loader
        self._catch_up = catch_up
        self._leased = leased
        self._replies = replies
        self._write_again = write_again
        self._waiting: Counter[bytes] = Counter()  # by row key: the number of writes that wait for pages
        self._gap_limit = KeyRateLimit()

    def patch(self, write: ArrivedWrite, local: bytes) -> bool:
        """Applies a patch to this node's string, and returns whether the string has it now. If this node has missed an earlier
        patch, it fetches the string and tries again.
        """
        is_stored = True
        if (state := patches.applied(local, write.record)) is not None:
            self._shared.incoming.store(write.slot, write.row_key, local, state, successor)
        elif not patches.is_in(local, write.record):
            is_stored = False
        elif stamp := shadowing.shadowing_stamp(local, patches.head_in(write.record)):
            write.reply.higher.append((write.ordinal, stamp))
        if local[CHECKSUM] != write.base[CHECKSUM]:
            self._leased.meet_set(write, local, is_stored)
        if is_stored:
            return True
        if not (write.fetches and (local or self._is_owner(write))):
            return write.refuse(refusals.LACKING)  # The coordinator then sends the whole string.

        def fetched(state: bytes | None) -> None:
            write.fetches = write.fetches - 1 if state else 0
            self._write_again(write)

        self._catch_up.bring(write.link.peer, write.slot, write.row_key, fetched, is_string=True)
        return False

    def fetch(self, write: ArrivedWrite, local: bytes, merge: MergeWrite) -> bool:
        """Fetches the changes that the write's stub lists and this node lacks, answers in a late reply, and returns False.

        If the stub names a large copy that is staged here, it stores that copy at once instead, and returns True.
        """
        stub = write.record
        if (staged := self._catch_up.staged.resolve(write.row_key, stub)) is not None:
            merge(write, local, staged)
            return True

        def fetched(state: bytes | None) -> None:
            write.reply = self._replies.late_for(write)
            # V10: This node may have voted meanwhile, without this write.
            if is_unagreed(write, self._store.find(write.slot, write.row_key) or b""):
                write.refuse(refusals.LINEARIZABLE)
            elif state is not None and collection_sync.has_all(state, stub):
                write.reply.ordinals.append(write.ordinal)
                self._leased.meet_set(write, local)
            else:
                write.refuse(refusals.LACKING)

        if collection_sync.has_all(local, stub):
            fetched(local)
        else:
            self._catch_up.bring(write.link.peer, write.slot, write.row_key, fetched, peer_waits=True)
        return False

    def is_backlogged(self, write: ArrivedWrite, local: bytes) -> bool:
        return self._catch_up.is_backlogged(write.row_key, local) and deltas.is_delta(write.record)

    def delays_merge(self, write: ArrivedWrite, local: bytes) -> bool:
        """Begins the merge away from the event loop if it would take long, and returns whether it has."""
        is_joined = write.tried is not None and write.tried.has_result(local, write.record)
        if not is_joined and self._catch_up.is_long_join(write.row_key, local, write.record):
            self._join(write)
            return True
        if write.tried is None and _is_long_delta(write.record):
            self.read_pages(write)
            return True
        return False

    def _join(self, write: ArrivedWrite) -> None:
        """Merges the write's record into this node's large collection in the background, and then resumes the write.

        By then the store has the result, so the resumed write only has to send its late reply.
        """

        def joined(state: bytes | None) -> None:
            if state is None:
                self._replies.refuse_late(write, refusals.LACKING)
                return
            # A join that only fills missing changes has the same checksum, and is not stored. So it would look necessary again.
            local = self._store.find(write.slot, write.row_key)
            self._go_on(write, TriedMerge(local, write.record, local) if local and local == state else None)

        self._catch_up.join(write.slot, write.row_key, write.record, joined)

    def has_earlier(self, write: ArrivedWrite) -> bool:
        """Returns whether the write has to queue behind one of its key that waits for pages (B1)."""
        return write.row_key in self._waiting and write.tried is None

    def read_pages(self, write: ArrivedWrite) -> None:
        """Has a worker read the pages that a write's merge needs, and then resumes the write. Refuses it if too many loads
        wait.
        """
        if not self._loader.has_room_for_pages:
            self._replies.refuse_late(write, refusals.OVERLOADED)
            return
        row_key = write.row_key
        record = write.record
        local = self._store.find(write.slot, row_key) or b""
        is_long = may_read_all(local, record) and not self._catch_up.is_long_join(row_key, local, record)
        tried = TriedMerge(local, record if is_long or deltas.is_delta(record) else b"")
        end_busy = self._shared.long_steps.keep_busy(write.slot) if _is_long_delta(record) else None

        def go_on(_fault: PageUnreadable | None) -> None:
            self._waiting[row_key] -= 1
            if not self._waiting[row_key]:
                del self._waiting[row_key]
            if end_busy is not None:
                end_busy()
            self._go_on(write, tried)

        self._waiting[row_key] += 1
        self._loader.read_pages(tried.run, go_on, is_long=is_long)

    def _go_on(self, write: ArrivedWrite, tried: TriedMerge | None) -> None:
        write.tried = tried
        self._write_again(write)
        write.tried = None

    def fill_gaps(self, write: ArrivedWrite, state: bytes) -> None:
        """Asks the sender for the changes that the merged collection lacks, if these are many and it has not asked recently.
        Otherwise hints and anti-entropy bring them.
        """
        if isinstance(state, IndexedCollection):
            lacks_many = len(state.cloud) + len(state.progress.missing) > GAP_DOTS
        else:  # A new owner has only the changes, until its copy of the slot comes to this key.
            lacks_many = len(state) > BACKLOG_BYTES_MAX and deltas.is_delta(state) and self._is_owner(write)
        if lacks_many and self._gap_limit.allows(write.row_key, self._shared.now.now_ms):
            self._catch_up.bring(write.link.peer, write.slot, write.row_key, lambda _state: None)

    def _is_owner(self, write: ArrivedWrite) -> bool:
        return self._shared.topology.stores(self._shared.peers.me, write.slot)


def _is_long_delta(record: bytes) -> bool:
    return len(record) > deltas.LONG_BYTES and deltas.is_delta(record)
