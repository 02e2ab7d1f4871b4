"""The way of writes and steps while key events are on (R13).

    any node ─▶ the first live owner of the key ─▶ the usual coordinator, with an announcement as its sink (publisher.py)

One node coordinates all changes of a key, so it knows their order and what each has found, and its messages stay in that order.
A plain write whose events nobody hears needs no such order, so any owner coordinates it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.linearizable_keys import LinearizableKeys
from ringwise.core.consistency import Level
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.context_writes import survivor
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.reading import visible_version
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling, head_of
from ringwise.core.events.audience import Audience
from ringwise.core.events.kinds import DEL, EXPIRE, KINDS, NEW, OF_OPERATIONS, Look
from ringwise.core.events.publisher import Announcement, KeyEvents
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.receipt import StepWithReceipt
from ringwise.core.operations.table import COMMANDS, Step, step_of
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers.messages import ForwardedWrite
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.routes import Routes
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.sink import Sink
from ringwise.core.updates.updates import Updates


class _AnnouncedOperation(Step, kw_only=True):
    kind: str  # type: ignore[misc]
    key: bytes
    announcement: Announcement
    step: Step

    def run(self, working_copy: WorkingCopy) -> bytes | None:
        kind = KINDS[self.kind]
        announcement = self.announcement
        announcement.begin()
        if (before := kind.look(record := working_copy.record, working_copy.wall_ms)) is None:
            announcement.finds_absent(self.key, record)
        else:
            announcement.finds_present(self.key, record, working_copy.wall_ms)
        outcome = self.step.run(working_copy)
        after = kind.look_after(record, working_copy.record, working_copy.wall_ms)
        announcement.add(self.key, kind.events(before, after))
        announcement.leaves(self.key, after, working_copy.wall_ms)
        return outcome


class EventRoutes:
    """Provides `routes`, the functions through which this node runs writes and steps so that their key events are published."""

    def __init__(
        self,
        shared: SharedState,
        events: KeyEvents,
        audience: Audience,
        forwarding: Forwarding,
        writes: WriteCoordinator,
        updates: Updates,
        linearizable: LinearizableKeys,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._loader = shared.loader
        self._locked = shared.locked
        self._events = events
        self._audience = audience
        self._forwarding = forwarding
        self._order = forwarding.order
        self._writes = writes
        self._updates = updates
        self._linearizable = linearizable
        self.routes = Routes()
        self.choose()

    def choose(self) -> None:
        self._forwarding.follow_key_events()
        routes = self.routes
        if self._events.letters:
            routes.write = self._write
            routes.write_here = self._write_here
            routes.run = self._run
            routes.run_here = self._run_here
        else:
            routes.write = routes.write_here = self._writes.write
            routes.run = routes.run_here = self._updates.run

    # -- at the node of the client

    def _is_for_another(self, key: bytes, bucket: Bucket, is_wide: bool = False) -> bool:
        """Returns whether a change should be forwarded, because another node is the key's first live owner.

        While the bucket's events are being switched off, a change is forwarded only if earlier forwarded changes of its key
        are still under way. With `is_wide`, those of the key's whole group count.
        """
        if bucket in self._audience.ending:
            is_busy = self._order.is_group_busy if is_wide else self._order.is_busy
            if not is_busy(key, bucket):
                return False
        topology = self._topology
        slot = bucket.slot_of(key)
        last = self._audience.last_load
        is_loading = self._loader.has_pending(last) and bucket.row_key(key) in self._loader.rows(last)
        if is_loading or (self._locked.may_delay_sets and self._locked.has_waiting_set(bucket.row_key(key))):
            return False  # B1: it must not overtake a change from before the events
        owners = topology.local[slot] if topology.spans_datacenters else topology.serving[slot]
        return next(filter(self._peers.is_up, owners), None) not in (None, self._peers.me)

    def _write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        if not bucket.has_events:
            self._writes.write(key, write, level, sink, index, bucket)
            return
        slot = bucket.slot_of(key)
        blind = write.context is None and not write.tombstone
        again = partial(self._shared.abandoned.resume, sink, index, self._write, key, write, level, sink, index, bucket)
        if self._order.held_back and self._order.follows_held(key, bucket, again):
            return
        if not self._is_for_another(key, bucket):
            if not self._follows_forwarded(key, bucket, again):
                self._write_here(key, write, level, sink, index, bucket, blind=blind)
        elif self._is_unheard(key, write, bucket):
            if (in_order := self._order.read(key, bucket, sink, again)) is not None:
                self._write_here(key, write, level, in_order, index, bucket, blind=blind)
        elif self._writes.batch_for(slot, bucket.row_key(key), level, blind, again, sink, index, bucket) is not None:
            forwarded = ForwardedWrite(
                key, level.name.encode(), self._clock.issue(), write, blind, False, bucket.number
            )
            self._forwarding.send(forwarded, slot, sink, index)

    def _is_unheard(self, key: bytes, write: Write, bucket: Bucket) -> bool:
        """Returns whether this node owns the key, and nobody would hear the write's events, so that it need not be forwarded. A
        record that has expired or is not in memory may cause an `expired` event, too.
        """
        slot = bucket.slot_of(key)
        if bucket.grouped or self._peers.me not in self._topology.serving[slot]:
            return False
        record = self._store.find(slot, bucket.row_key(key))
        if record is None or (record and 0 < lifetime(record).ends_ms <= self._now.wall_ms):
            return False
        left = _left_by(write, record, bucket, self._now.wall_ms)
        events = [DEL] if left is None else [NEW, KINDS["set"].event, *[EXPIRE] * bool(left.expiry_ms)]
        return not self._events.is_heard(bucket, key, events)

    def _run(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        if not bucket.has_events or step.is_check:
            self._updates.run(key, step, level, sink, index, bucket)
            return
        if level.is_default and step.needs_majority:  # The owner could not tell it from a chosen one.
            level = bucket.agreed(level)
        again = partial(self._run, key, step, level, sink, index, bucket)
        if self._order.held_back and self._order.follows_held(key, bucket, again):
            return
        if (is_wide := isinstance(step, WideStep)) and (row_key := self._earlier_load_in_group(key, bucket)):
            self._loader.load(bucket.slot_of(key), row_key, again, partial(sink.failed, index))
        elif self._is_for_another(key, bucket, is_wide):
            self._forwarding.send_step(key, step, level, sink, index, bucket)
        elif not self._follows_forwarded(key, bucket, again):
            self._run_here(key, step, level, sink, index, bucket)

    def _follows_forwarded(self, key: bytes, bucket: Bucket, again: Callable[[], None]) -> bool:
        """Returns whether a change has to wait for earlier changes that were forwarded to a first owner that is now down.

        If so, `again` is called when the wait is over. In a grouped bucket, the client's connection keeps the order instead
        (R19).
        """
        owners = self._topology.local[bucket.slot_of(key)]
        has_taken_over = bool(owners) and not self._peers.is_up(owners[0])
        return has_taken_over and not bucket.grouped and self._order.holds_back(key, bucket, again)

    def _earlier_load_in_group(self, key: bytes, bucket: Bucket) -> bytes:
        """Returns a row key of the key's group that has been loading from disk since before events were on, or b"" if none
        is. An earlier change may be waiting for that load, and must not be overtaken (B1).
        """
        if not self._loader.has_pending(last := self._audience.last_load):
            return b""
        row_keys = (each for each in self._loader.rows(last) if each.startswith(bucket.prefix))
        return next((each for each in row_keys if bucket.group_of(key_of(each)) == bucket.group_of(key)), b"")

    # -- at the coordinator

    def _write_here(
        self,
        key: bytes,
        write: Write,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket,
        *,
        stamp: int = 0,
        blind: bool = False,
        has_waited: bool = False,
    ) -> None:
        if not bucket.has_events:
            self._writes.write(key, write, level, sink, index, bucket, stamp=stamp, blind=blind)
            return
        slot = bucket.slot_of(key)
        row_key = bucket.row_key(key)
        is_owner = self._peers.me in self._topology.serving[slot]
        record = self._store.find(slot, row_key) if is_owner else b""
        announcement = Announcement(self._events, bucket, sink, is_write=True)
        given = key, write, level, sink, index, bucket
        again = partial(
            self._shared.abandoned.resume,
            sink,
            index,
            self._write_here,
            *given,
            stamp=stamp,
            blind=blind,
            has_waited=True,
        )
        may_wait = self._locked.may_delay_sets and not (has_waited or write.derived)
        if may_wait and self._locked.delays_set(slot, row_key, again):  # R20: its events are those of when it runs.
            return
        if record is None:
            self._loader.load(slot, row_key, again, partial(sink.failed, index))
        elif level.linearizable or is_linearizable(record) or (row_key in self._shared.guarded and not write.derived):
            step = _announced(key, step_of(write, bucket.last_wins), announcement)
            self._linearizable.write_as(key, step, level, announcement, index, bucket)
        elif is_owner:
            wall_ms = self._now.wall_ms
            left = _left_by(write, record, bucket, wall_ms)
            kind = KINDS["del" if left is None else "set"]
            announcement.begin()
            if (before := kind.look(record, wall_ms)) is None:
                announcement.finds_absent(key, record)
            after = None if left is None else Look(None, left.expiry_ms)
            if not (isinstance(left, Sibling) and _is_shown(left, record, wall_ms)):
                announcement.add(key, kind.events(before, after))
                announcement.leaves(key, after, wall_ms)
            self._writes.write(
                key, write, level, announcement, index, bucket, stamp=stamp, blind=blind, has_waited=True
            )
        else:  # no owner is up
            self._writes.write(key, write, level, sink, index, bucket, stamp=stamp, blind=blind)

    def _run_here(self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        if bucket.has_events:
            step = _announced(key, step, sink := Announcement(self._events, bucket, sink))
        self._updates.run(key, step, level, sink, index, bucket)


def _announced(key: bytes, step: Step, announcement: Announcement) -> Step:
    """Returns a copy of `step` that records its key events in `announcement` when it runs. A step of a kind that has no
    events is returned unchanged.
    """
    if step.name == COMMANDS:
        return structs.replace(step, announcement=announcement)
    if isinstance(step, StepWithReceipt):
        return structs.replace(step, step=_announced(key, step.step, announcement), forget_events=announcement.begin)
    kind = step.kind or OF_OPERATIONS.get(step.name, "")
    if kind not in KINDS:
        return step
    return _AnnouncedOperation(step.name, step.arguments(), kind=kind, key=key, announcement=announcement, step=step)


def _left_by(write: Write, record: bytes, bucket: Bucket, wall_ms: int) -> Write | Sibling | None:
    """Returns the value that the key has after a write, or None if the write deletes the key."""
    if not write.tombstone:
        return write
    return None if write.context is None or bucket.last_wins else survivor(write.context, record, wall_ms)


def _is_shown(version: Sibling, record: bytes, wall_ms: int) -> bool:
    shown = visible_version(head_of(record), wall_ms)
    return shown is not None and shown.dot == version.dot
