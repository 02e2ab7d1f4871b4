"""Which owner publishes the expiry of a key or of fields, and when (R13).

    every owner finds it ─┬▶ the first live owner publishes it at once
                          └▶ the others keep it ─▶ that owner is away, or was lately ─▶ a read confirms it ─▶ they publish it, too

An owner that stops may not have come to an expiry yet. One that is back may lack the key, or a later change of its time to live,
so it confirms its own findings, too. The nodes of the subscribers drop repetitions (pubsub/delivered_expiries.py).
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable
from functools import partial
from math import inf
from operator import itemgetter
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, is_memory_row, key_of
from ringwise.core.data.merging.field_times import Expired, field_expires_between
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.events.expiry_reads import ExpiryReads
from ringwise.core.events.known_expiries import KnownExpiries
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.timers import Timer

KEPT_MS = 15_000  # longer than it takes to notice that an owner is gone
CATCH_UP_MS = 60_000  # an owner that is back has got its hints by then
FOUND_WITHIN_MS = 2_000  # by an owner that runs
# Before the read. The first owner has a head start, because only its message is in order with the other events of the key.
OWN_DELAY_MS = 200
DELAY_MS = 400
READS_MAX = 128  # under way; so many take a millisecond or two to begin


class Expiry(NamedTuple):
    row_key: bytes
    ends_ms: int
    what: Expired = Expired.KEY


Publish: TypeAlias = Callable[[Bucket, Expiry, bool], None]  # the flag says whether it was kept for a while


def bucket_of(shared: SharedState, row_key: bytes) -> Bucket | None:
    """Returns the bucket of a row key, or None if that was flushed or dropped since."""
    buckets = shared.buckets
    return (
        buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES])) if row_key[:BUCKET_BYTES] in buckets.live else None
    )


class ExpiryEvents:
    """Publishes the expiries that this node finds, or keeps them in case the responsible owner fails to publish them.

    It exists only while `expired` events are on. `restarted_ms` is the wall time at which this node started, or 0 if the
    events were switched on later. The `timer` calls `go_on`.
    """

    def __init__(
        self,
        shared: SharedState,
        reads: ExpiryReads,
        publish: Publish,
        restarted_ms: int,
        away_ms: dict[NodeId, int],
        timer: Timer,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self.known = KnownExpiries()
        self._timer = timer
        self._down: list[NodeId] = []  # the members that were down at the last run of `go_on`
        timer.wake()
        # When each member was last seen to be down, by the wall clock.
        self.away_ms = away_ms
        if restarted_ms:
            away_ms[self._peers.me] = restarted_ms
        self._reads = reads
        self._publish = publish
        self._restarted_ms = restarted_ms
        # By the owner that has to publish them, each with the monotonic time since when.
        self._kept: defaultdict[NodeId, OrderedDict[Expiry, float]] = defaultdict(OrderedDict)
        self._reading: dict[Expiry, float] = {}
        if restarted_ms:  # it may be the only owner
            self.known.begin(restarted_ms - KEPT_MS)

    def go_on(self) -> float:
        """Records which nodes are down, and starts the reads that are due. Returns when to run again."""
        were_down = self._down
        self._down = [each for each in self._topology.members if not self._peers.is_up(each)]
        self.away_ms.update(dict.fromkeys(were_down + self._down, self._now.wall_ms))
        self.known.begin(self._now.certain_ms)
        for expiry in self._take_due():
            self._confirm(expiry)
        due_ms = [next(iter(kept.values())) + self._delay_ms(owner) for owner, kept in self._kept.items() if kept]
        return min([self._now.now_ms + FOUND_WITHIN_MS if self._down else inf, *due_ms])

    def _delay_ms(self, owner: NodeId) -> float:
        """Returns how long this node keeps an expiry that `owner` should publish, before it confirms or forgets it."""
        return OWN_DELAY_MS if owner == self._peers.me else DELAY_MS if self._was_away(owner) else KEPT_MS

    def _was_away(self, member: NodeId) -> bool:
        return member not in self._topology.members or self.away_ms.get(member, 0) > self._now.wall_ms - CATCH_UP_MS

    # -- finding

    def note_all(self, expired: list[tuple[int, bytes, Expired]], done_ms: int) -> None:
        for ends_ms, row_key, what in sorted(expired, key=itemgetter(0, 1)):
            self.note(Expiry(row_key, ends_ms, what))
        self.known.forget(done_ms, self._now.wall_ms)

    def note(self, expiry: Expiry) -> None:
        """Publishes a new expiry if this node is the key's first live owner, and otherwise keeps it. The first owner keeps it,
        too, if it has lately been down, or if a running step may still extend the key's life.
        """
        me = self._peers.me
        owners = self._topology.serving[slot_of_row(expiry.row_key)]
        if not (bucket := bucket_of(self._shared, expiry.row_key)) or not self._is_news(expiry) or me not in owners:
            return
        first = next(filter(self._peers.is_up, owners))
        if first == me and not self._has_doubt(bucket, expiry):
            self._publish(bucket, expiry, False)
        else:
            may_never_have_it = is_memory_row(expiry.row_key) and not bucket.rules.log and first in self.away_ms
            self._kept[me if may_never_have_it else first][expiry] = self._now.now_ms
            self._timer.after(OWN_DELAY_MS)

    def _is_news(self, expiry: Expiry) -> bool:
        bucket = bucket_of(self._shared, expiry.row_key)
        is_heard = bucket is not None and bucket.has_events and expiry.ends_ms >= bucket.events_since_ms
        return is_heard and self.known.add(expiry.row_key, expiry.ends_ms, expiry.what is not Expired.KEY)

    def _has_doubt(self, bucket: Bucket, expiry: Expiry) -> bool:
        return self._was_away(self._peers.me) or self._reads.may_be_in_step(bucket, key_of(expiry.row_key))

    def note_before_change(self, expiry: Expiry, publish: Publish) -> None:
        """Passes an expiry to `publish` at once, unless it is old or already published. A change is about to overwrite the
        expired record, and no owner could find the expiry afterwards.
        """
        # Other owners have found an older one, unless this node has missed a change that put it off.
        is_recent = expiry.ends_ms > self._restarted_ms - FOUND_WITHIN_MS
        if is_recent and (bucket := bucket_of(self._shared, expiry.row_key)):
            was_kept = any(each.pop(expiry, None) is not None for each in (self._reading, *self._kept.values()))
            if was_kept or self._is_news(expiry):
                publish(bucket, expiry, was_kept or expiry.ends_ms < self._restarted_ms)

    # -- those that are kept

    def confirm_later(self, expiry: Expiry) -> None:
        """Schedules a read to check an expiry. This node publishes the expiry if the read confirms it."""
        self._kept[self._peers.me][expiry] = self._now.now_ms
        self._timer.after(OWN_DELAY_MS)

    def _take_due(self) -> list[Expiry]:
        """Removes the kept expiries that are due, and returns those that a read has to confirm. The others are forgotten,
        because the responsible owner has stayed up, and so has published them.
        """
        due: list[Expiry] = []
        for owner, kept in self._kept.items():
            is_needed = owner == self._peers.me or self._was_away(owner)
            until_ms = self._now.now_ms - self._delay_ms(owner)
            while kept and next(iter(kept.values())) <= until_ms:
                if is_needed and len(self._reading) >= READS_MAX:
                    break
                expiry, since_ms = kept.popitem(last=False)
                if is_needed:
                    self._reading[expiry] = since_ms
                    due.append(expiry)
        return due

    def _confirm(self, expiry: Expiry) -> None:
        if bucket := bucket_of(self._shared, expiry.row_key):
            self._reads.read(bucket, key_of(expiry.row_key), partial(self._judge, expiry))
        else:
            self._reading.pop(expiry, None)

    def _judge(self, expiry: Expiry, record: bytes | None) -> None:
        """Publishes a kept expiry if the `record` that a read has returned confirms it, or if the key has no record.

        If the read has failed, `record` is None, and the key is read again later. After KEPT_MS, the expiry is published
        anyway.
        """
        if self._reading.pop(expiry, None) is None or not (bucket := bucket_of(self._shared, expiry.row_key)):
            return
        if record is None and self._now.wall_ms < max(expiry.ends_ms, self._restarted_ms) + KEPT_MS:
            self.confirm_later(expiry)
        elif not record or _confirms(record, expiry):
            self._publish(bucket, expiry, True)


def _confirms(record: bytes, expiry: Expiry) -> bool:
    if expiry.what is Expired.FIELDS:
        return field_expires_between(record, expiry.ends_ms - 1, expiry.ends_ms)
    return lifetime(record).ends_ms == expiry.ends_ms
