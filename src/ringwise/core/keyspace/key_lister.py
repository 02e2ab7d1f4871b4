"""An owner lists the names of its keys for the page of a scan (R9). The coordinator's part begins in scan.py."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from heapq import nsmallest
from itertools import compress, islice

from msgspec import structs

from ringwise.core.data.keys import KEY_AT, POSITION_BITS, USUAL_KEY_BYTES
from ringwise.core.glob import EVERY_KEY, matcher
from ringwise.core.keyspace.verdicts import Names, verdict_on
from ringwise.core.local.pending_rows import keys_in
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import ScanReply, encode
from ringwise.core.slices import paced


class KeyLister:
    """Lists the keys of this node, for its own scans and for those that other nodes coordinate."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._store = shared.store
        self._now = shared.now
        self._pending_groups = shared.pending_rows.groups
        # As many names as fit into a frame. The store ends a page of long ones earlier.
        self.count_max = max(1, shared.config.frame_bytes_max // (USUAL_KEY_BYTES + 8))

    def name_keys(self, link: Link, message: messages.Scan) -> None:
        """Answers another node's Scan, or refuses it if the topologies differ too much, or the store is overloaded or damaged."""
        self._shared.pending_rows.after_loading(partial(self._name_keys, link, message))

    def _name_keys(self, link: Link, message: messages.Scan) -> None:
        topology = self._topology
        reply = partial(self._reply, link, message.id)
        refused = 0
        if message.epoch > topology.epoch:
            refused = refusals.BEHIND
        elif message.bucket not in self._buckets.live or self._has_moved(message):
            refused = refusals.STALE
        elif not self.list_keys(message, reply):
            refused = refusals.OVERLOADED
        if refused:
            self._peers.post(link, encode(ScanReply(message.id, 0, [], refused)))

    def _has_moved(self, message: messages.Scan) -> bool:
        """Returns whether a slot in the range of the message has changed owners since the message's epoch."""
        if message.epoch >= self._topology.changed_max:
            return False
        first = message.start >> POSITION_BITS
        last = (message.end - 1) >> POSITION_BITS
        return message.epoch < max(islice(self._topology.changed, first, last + 1), default=0)

    def _reply(self, link: Link, request_id: int, listed: ScanReply) -> None:
        self._peers.post(link, encode(structs.replace(listed, id=request_id)))

    def list_keys(self, question: messages.Scan, then: Callable[[ScanReply], None]) -> bool:
        """Lists this node's keys for the scan request `question`, and calls `then` with the reply, whose id is left 0.
        Returns False, without calling `then`, if the store is too busy.
        """
        prefix = question.bucket
        start = question.start
        end = question.end
        count = min(question.limit, self.count_max)
        matches = None if question.pattern == EVERY_KEY else matcher(question.pattern)
        damaged = ScanReply(0, 0, [], refusals.DAMAGED)
        wanted = bytearray()
        roots = dict[int, int]()
        if self._pending_groups:  # They are noted before the walk, which may miss what is stored meanwhile.
            then = partial(self._add_pending, question, self._shared.pending_rows.snapshot(), then)

        def named(names: Names | None, upto: int) -> None:
            keys = [key for _, key in names or () if matches is None or matches(key)]
            then(damaged if names is None else ScanReply(0, upto, keys, 0))

        def with_verdicts(rows: list[tuple[bytes, bytes]] | None, upto: int) -> None:
            if rows and matches is not None:
                rows = [row for row in rows if matches(row[0][KEY_AT:])]
            keys = [row_key[KEY_AT:] for row_key, _ in rows or ()]
            verdicts = [verdict for _, verdict in rows or ()]
            then(damaged if rows is None else ScanReply(0, upto, keys, 0, verdicts, roots))

        if not question.judge:
            return self._store.names(prefix, start, end, count, named)
        if question.unskipped is not None:
            wanted, end, roots = self._store.with_keys(prefix, start, end, count)
            for slot in question.unskipped:
                if roots.pop(slot, 0):
                    wanted[slot] = 1
        verdict = partial(verdict_on, self._now.wall_ms)
        return self._store.judge(prefix, start, end, count, verdict, with_verdicts, bytes(wanted), matches)

    def _add_pending(
        self,
        question: messages.Scan,
        groups: Iterable[tuple[bytes, bytes]],
        then: Callable[[ScanReply], None],
        listed: ScanReply,
    ) -> None:
        if listed.refused:
            then(listed)
        else:
            shared = self._shared
            shared.fibers.start(lambda: then(shared.slices.run(self._with_pending, question, groups, listed)))

    def _with_pending(
        self, question: messages.Scan, groups: Iterable[tuple[bytes, bytes]], listed: ScanReply
    ) -> ScanReply:
        """Returns the reply `listed`, extended by the keys that pending transactions are about to change (R21).

        The coordinator has to read these keys, and so waits for the transactions. If they overflow a page, the reply's range
        shrinks.
        """
        end = listed.end
        count = max(1, min(question.limit, self.count_max))
        pending = keys_in(groups, question.bucket, question.start, end)
        if len(pending) > count:
            end = nsmallest(count, paced(pending.values()))[-1] + 1
        added = [key for key, position in paced(pending.items()) if position < end]
        stays = [key not in pending for key in listed.keys]
        keys = [*compress(listed.keys, stays), *added]
        verdicts = [*compress(listed.verdicts, stays)]
        return structs.replace(listed, end=end, keys=keys, verdicts=verdicts, pending=len(added))
