"""Writes a SET again if an owner knows a version with a greater stamp, which would hide it (V5).

    SET k 1 ─▶ W owners; one of them knows a greater stamp ─▶ SET k 1 again, above that stamp ─▶ W owners ─▶ OK

If the coordinator has replaced the SET meanwhile, the replacement keeps its place. It is raised above the greater stamp only if
that stamp can hide it. Other replacements must stay as they are, because a later write may be above them already. So the
coordinator remembers the writes that a greater stamp can hide: those that are under way, and for a while those that ended before
more than half of the owners had answered.

A replacement may be *narrower* than the SET: it has needed only one data centre, or only a few owners. Once it has ended, the
greater stamp may be that of a later write, or of an earlier one that it has missed. A stamp does not tell which, so the SET gets
UNKNOWN. So does a SET whose narrower replacement has another coordinator, which may have answered already.

An update may have found the SET before W owners have acknowledged it. A second write would then take effect again, so the
coordinator first waits for the updates that are under way (objections.py).

An abandoned SET is never raised (R22), because the greater stamp may be that of its client's next write.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf

from ringwise.core.consistency import LOCAL_QUORUM, STRONG
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections.collection_sync import head_of_change
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.merging import contexts, increments, shadowing, versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.validation import is_state_or_delta
from ringwise.core.data.record import Dot, Sibling, head_of
from ringwise.core.errors import Failure, Flushed, UnknownOutcome, as_unknown
from ringwise.core.hybrid_clock import stamp_above
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.peers.messages import SPANS
from ringwise.core.replication.routes import ByConsensus
from ringwise.core.replication.writes.batch import IssuedWrite, WriteBatch, WriteBatches, WriteId
from ringwise.core.sink import Then


class ShadowedWrites:
    """Delays the answers to SETs that a greater stamp hides, and writes them again above it."""

    def __init__(self, shared: SharedState, batches: WriteBatches, linearizable: ByConsensus) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._loader = shared.loader
        self._batches = batches
        self._linearizable = linearizable
        self._loading = 0  # SETs that wait for their record, for updates, or for the close of their client
        # Ended writes that a greater stamp can hide, in two generations.
        self._ended: dict[WriteId, IssuedWrite] = {}
        self._ended_before: dict[WriteId, IssuedWrite] = {}
        # By row key and span: the dots that narrow writes have seen, in the same generations.
        self._seen: dict[tuple[bytes, int], DotSet] = {}
        self._seen_before: dict[tuple[bytes, int], DotSet] = {}
        self._next_generation_ms = 0.0
        self._timer = shared.timers.add(self._forget_old)

    def complete(self, batch: WriteBatch, reached: Sequence[int]) -> Sequence[int]:
        """Returns the ordinals in `reached` whose clients can be answered now.

        These writes have enough acknowledgements. But a hidden SET is written again first, and a SET that has met a
        transaction waits for its end.
        """
        if batch.replicas.distant:
            self.note_narrow(((batch.row_keys[i], batch.records[i]) for i in reached), batch.span)
        if batch.below_majority or batch.greater_stamps:
            reached = self._without_hidden(batch, reached)
        if batch.behind_pending and not (batch.below_majority or batch.replicas.distant):
            reached = [i for i in reached if not (i in batch.behind_pending and self._answers_later(batch, i))]
        return reached

    def _answers_later(self, batch: WriteBatch, ordinal: int) -> bool:
        """Answers a SET once the transaction that is changing its key has ended (R21). Returns False if the bucket is gone.

        The SET is ordered after the transaction, so its client must then be able to read all changes of the transaction.
        """
        row_key = batch.row_keys[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        if (bucket := self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES]))) is None:
            return False
        then = Then(
            lambda _: sink.stored(index, batch.records[ordinal]), lambda error: sink.failed(index, as_unknown(error))
        )
        self._linearizable.run(key_of(row_key), Step(READ_LATEST), STRONG, then, 0, bucket)
        return True

    def _without_hidden(self, batch: WriteBatch, reached: Sequence[int]) -> Sequence[int]:
        shadowed = [i for i in reached if i in batch.greater_stamps]
        if batch.below_majority or not batch.blind:
            self.remember(batch, reached if batch.below_majority else shadowed)
        if not (shadowed and batch.blind):
            return reached
        contested = dict(reversed(batch.contested))  # only the first count of an ordinal has no objection in it
        # Of two SETs of a key, the later one first, so that the earlier one finds it raised.
        for i in reversed(shadowed):
            if i in contested and i not in batch.by_fallback and self._has_value_to_raise(batch, i):
                self._wait_for_updates(batch, i, contested[i])
            else:
                self._write_again(batch, i)
        return [i for i in reached if i not in batch.greater_stamps]

    def _is_replaced(self, batch: WriteBatch, ordinal: int) -> bool:
        """Returns whether a later write has replaced this one in this node's record."""
        local = self._store.find(batch.slots[ordinal], batch.row_keys[ordinal])
        return bool(local and shadowing.is_replaced(batch.records[ordinal], local))

    def _has_value_to_raise(self, batch: WriteBatch, ordinal: int) -> bool:
        """Returns whether the SET, or a write that has replaced it, may have to be written again above the greater stamp."""
        row_key = batch.row_keys[ordinal]
        version = versions.newest(batch.records[ordinal])
        local = self._store.find(batch.slots[ordinal], row_key)
        if not (local and version and self._is_replaced(batch, ordinal)):
            return True
        find_write = partial(self._find_write, row_key)
        replacement = find_replacement(head_of(local), version, find_write)
        if replacement is None:
            return False
        issued = find_write(replacement.dot)
        # The SET takes its place right before a later SET that the greater stamp cannot hide, whatever updates have read.
        return not (issued is not None and issued.blind and replacement.stamp > batch.greater_stamps[ordinal])

    def _wait_for_updates(self, batch: WriteBatch, ordinal: int, may_be_earlier: bool) -> None:
        """Waits for the running updates of the key, for a request timeout at most, and then writes the hidden SET again.

        `may_be_earlier` says that a majority may have had the greater stamp before the SET began. Then the SET fails if an
        update has replaced both writes, because nobody can tell which value it has read.
        """
        row_key = batch.row_keys[ordinal]
        greater_stamp = batch.greater_stamps[ordinal]
        if (bucket := self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES]))) is None:
            self._fail(batch, ordinal, Flushed())
            return

        def go_on(latest: bytes) -> None:
            # An update that has replaced both may have found either one.
            is_alive = any(each.stamp == greater_stamp for each in versions.values(head_of(latest)))
            if may_be_earlier and not is_alive and self._is_replaced(batch, ordinal):
                self._lost(batch, ordinal, Failure("an update has replaced it, together with a write that hid it"))
            elif self._now.now_ms > batch.started_ms + self._peers.timeout_ms:
                self._lost(batch, ordinal, Failure("another write hides it, and updates have held the key too long"))
            else:
                self._loaded(batch, ordinal)

        self._loading += 1
        self.remember(batch, [ordinal])
        level = LOCAL_QUORUM if batch.replicas.distant else STRONG
        sink = Then(go_on, partial(self._lost, batch, ordinal))
        self._linearizable.run(key_of(row_key), Step(READ_LATEST), level, sink, 0, bucket)

    def _write_again(self, batch: WriteBatch, ordinal: int) -> None:
        try:
            self._write_above(batch, ordinal)
        except PageUnreadable as fault:
            self._fail(batch, ordinal, fault.failure)

    def _write_above(self, batch: WriteBatch, ordinal: int) -> None:
        """Writes a hidden SET again, with a stamp above the one that hides it.

        If another write has replaced the SET meanwhile, that write is raised instead, provided that the stamp can hide it.
        The outcome is unknown if a second write is not safe, as when the client has given up or the key has become
        linearizable.
        """
        slot = batch.slots[ordinal]
        row_key = batch.row_keys[ordinal]
        record = batch.records[ordinal]
        sink = batch.sinks[ordinal]
        index = batch.indexes[ordinal]
        greater_stamp = batch.greater_stamps[ordinal]
        if row_key[:BUCKET_BYTES] not in self._live:
            self._fail(batch, ordinal, Flushed())
            return
        local_record = self._store.find(slot, row_key)
        if local_record is None:
            self._loading += 1
            self._loader.load(slot, row_key, partial(self._loaded, batch, ordinal), partial(self._lost, batch, ordinal))
            return
        if is_linearizable(local_record):  # V10: the first write is a late one now
            self._fail(batch, ordinal, Failure("the key has become linearizable"))
            return
        version = versions.newest(record)
        assert version is not None
        context = contexts.context_of_version(record, version)
        is_abandoned = sink.is_abandoned(index)
        # A fallback node may have handed its copy over, and have no record any more.
        if local_record and versions.version_at(local_record, version.actor, version.counter) is None:
            find_write = partial(self._find_write, row_key)
            replacement = find_replacement(local_record, version, find_write)
            if replacement is None and self._may_hide_narrow_replacement(batch, ordinal, version, local_record):
                self._fail(
                    batch, ordinal, Failure("a write at a weaker level has replaced it, and is hidden by another")
                )
                return
            if replacement is None or replacement.stamp > greater_stamp:
                same = self._batches.open_again(batch, ordinal, blind=False, is_repair=True)
                self._batches.add(same, slot, row_key, local_record, local_record, sink, index)
                return
            issued = find_write(replacement.dot)
            version = replacement
            is_abandoned = issued is not None and issued.is_abandoned()
            context = contexts.context_with_version(context, version, local_record)
        if is_abandoned and self._shared.abandoned.holds(sink, partial(self._loaded, batch, ordinal)):
            self._loading += 1
            self.remember(batch, [ordinal])
            return
        if is_abandoned:
            self._fail(batch, ordinal, Failure("another write hides it, and may have come later"))
            return
        self._clock.follow(greater_stamp, self._now.wall_ms)
        if local_record:
            version, contributions = increments.with_contributions(version, local_record)
            context = contexts.context_with_versions(context, contributions)
        write = versions.repetition_of(version, context)
        stamp = self._clock.issue()
        again = self._batches.open_again(batch, ordinal, blind=True, is_repair=False)
        self._batches.avoid_proposed(row_key)
        record = self._dots.write(local_record, write, stamp_above(greater_stamp, stamp))
        self._batches.add(again, slot, row_key, local_record, record, sink, index)

    def _loaded(self, batch: WriteBatch, ordinal: int) -> None:
        self._loading -= 1
        assert self._loading >= 0, "each wait ends once"
        self._write_again(batch, ordinal)

    def _lost(self, batch: WriteBatch, ordinal: int, error: Failure) -> None:
        self._loading -= 1
        self._fail(batch, ordinal, error)

    def _find_write(self, row_key: bytes, dot: Dot) -> IssuedWrite | None:
        """Returns the write that has made the version `dot` of the key, if it is under way or remembered."""
        write_id = row_key, dot
        return self._batches.find_write(row_key, dot) or self._ended.get(write_id) or self._ended_before.get(write_id)

    def note_narrow(self, writes: Iterable[tuple[bytes, bytes]], span: int) -> None:
        """Remembers which versions these writes have replaced, if they are narrower than a SET that is under way.

        Each write is a row key and a record, and has ended on this node or has come from another coordinator. `span` says
        which owners they have needed (`WriteBatch.span`).
        """
        if self._loading or any(sent.blind and sent.span < span for sent in self._batches.sent.values()):
            for row_key, record in writes:
                if record and is_state_or_delta(head := head_of_change(record)):
                    self._seen.setdefault((row_key, span), DotSet()).update(versions.seen_dots(head))
            self._timer.at(self._next_generation_ms)

    def _may_hide_narrow_replacement(self, batch: WriteBatch, ordinal: int, replaced: Sibling, local: bytes) -> bool:
        """Returns whether a narrower write may have replaced the SET's version `replaced`, and be hidden by the greater
        stamp.
        """
        greater_stamp = batch.greater_stamps[ordinal]
        stamps = [each.stamp for each in versions.living_versions(head_of(local))]
        if max(stamps, default=0) > greater_stamp or not any(replaced.stamp < each < greater_stamp for each in stamps):
            return False
        narrower = [(batch.row_keys[ordinal], span) for span in SPANS[batch.span + 1 :]]
        return any(
            seen[each].has(*replaced.dot)
            for seen in (self._seen, self._seen_before)
            for each in narrower
            if each in seen
        )

    def remember(self, batch: WriteBatch, ordinals: Sequence[int]) -> None:
        """Remembers these ended writes for a while, if a SET is under way that they may have replaced."""
        if self._loading or any(sent.blind and not sent.below_majority for sent in self._batches.sent.values()):
            for ordinal in ordinals:
                self._ended.update(batch.writes_at(ordinal, self._dots.prefix))
                self._timer.at(self._next_generation_ms)

    def _fail(self, batch: WriteBatch, ordinal: int, error: Failure) -> None:
        """Fails a SET that cannot be written again. Its outcome is unknown, because W owners have its first write."""
        self._ended.update(batch.writes_at(ordinal, self._dots.prefix))
        self._timer.at(self._next_generation_ms)
        unknown = UnknownOutcome(needed=batch.need, acknowledged=batch.need, detail=str(error))
        batch.sinks[ordinal].failed(batch.indexes[ordinal], unknown)

    def _forget_old(self) -> float:
        """Forgets the remembered writes that finished two to four request timeouts ago. Returns when to call it again."""
        if self._now.now_ms >= self._next_generation_ms:
            self._ended_before = self._ended
            self._ended = {}
            self._seen_before = self._seen
            self._seen = {}
            self._next_generation_ms = self._now.now_ms + 2 * self._peers.timeout_ms
        has_any = self._ended or self._ended_before or self._seen or self._seen_before
        return self._next_generation_ms if has_any else inf


def find_replacement(
    record: bytes, replaced: Sibling, find_write: Callable[[Dot], IssuedWrite | None]
) -> Sibling | None:
    """Returns the version in `record` that has overwritten `replaced` and may have to be written again, or None.

    Only versions whose writes `find_write` knows qualify. The latest SET among them is preferred, because it replaces all
    versions. Without a SET, the result is the latest version whose write has removed `replaced`.
    """
    sets: list[Sibling] = []
    others: list[Sibling] = []
    for version in versions.values(record):
        write = find_write((version.actor, version.counter))
        if write is None:
            if version.actor == replaced.actor and version.counter > replaced.counter:
                return None
        elif version.stamp > replaced.stamp:
            if write.blind:
                sets.append(version)
            elif versions.version_at(write.record, replaced.actor, replaced.counter) is None:
                others.append(version)
    return max(sets or others, key=lambda version: version.stamp, default=None)
