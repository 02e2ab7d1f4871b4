"""Gives each write its unique name, the dot, and makes the record with it (V1, V2).

A dot names a write: the actor that made it, and its number among the actor's writes. *A dot is never issued twice* (V2). Its
actor is (node, incarnation, key epoch). The caller renews the incarnation if the end of the log may be missing. `DotSource`
begins a new key epoch if

* the record does not show a counter of this incarnation;
* a client has seen a greater counter than the record shows, so the record is not complete; or
* the counter is at its maximum.

**The caller stores each record before it asks for the next dot of the same key.**

The hot function `put` works on slices of plain records. It gives exactly the bytes that the decoded state would give:
tests/core/data/test_versions.py compares them.
"""

import struct
from bisect import insort
from collections.abc import Sequence
from typing import TypeAlias

from xxhash import xxh3_64_digest

from ringwise.core.data import indexed_collection, versions
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.indexed_collection import Covered, IndexedCollection, as_indexed
from ringwise.core.data.record import (
    COUNT_AT,
    COUNTER_AT,
    COUNTER_MAX,
    DOT_AT,
    ENTRY_BYTES,
    FORM_AT,
    OTHERS_AT,
    PLAIN,
    PLAIN_ACTORS_MAX,
    STAMP_AT,
    Dot,
    Record,
    Sibling,
)
from ringwise.core.data.versions import Write
from ringwise.core.hybrid_clock import stamp_above

_COUNTER_END = COUNTER_MAX.to_bytes(4, "big")
_FIRST = b"\0\0\0\1"
_pack_lone = struct.Struct(">BBQ16sI").pack  # the head of a plain record whose vector has only its own dot
_pack_first = struct.Struct(">BBQ10s6sI").pack  # the same, for the first dot of a key epoch
_unpack_lone = struct.Struct(">Q16sI").unpack_from

_Version: TypeAlias = tuple[int, int, str, bool, bytes]  # expiry, flags, content type, whether it is a tombstone, value


class DotSource:
    """Issues the dots of one node. After a clean stop, the next start continues with `prefix` and `next_epoch`."""

    __slots__ = ("next_epoch", "prefix", "retired")

    def __init__(self, node_id: bytes, incarnation: bytes, next_epoch: int = 1) -> None:
        assert len(node_id) == 6 and len(incarnation) == 4
        self.prefix = node_id + incarnation
        self.next_epoch = next_epoch
        self.retired = bytearray()  # a bit for each key epoch that was in a dropped record

    def retire(self, record: bytes) -> None:
        """Stops the use of this node's actors in a record that it drops.

        A client may later return an old context with a smaller counter of such an actor. If the node counted on from there, it
        would issue a dot twice (V2).
        """
        if type(record) is bytes and self.prefix not in record:  # as in most records
            return
        for actor in versions.seen_dots(record).last_counters(self.prefix):
            epoch = _epoch_of(actor)
            self.retired.extend(bytes(max(0, (epoch >> 3) + 1 - len(self.retired))))
            self.retired[epoch >> 3] |= 1 << (epoch & 7)

    def may_use(self, actor: bytes) -> bool:
        """Whether this node may issue further dots of the actor."""
        return actor.startswith(self.prefix) and not self._is_retired(actor)

    def _is_retired(self, actor: bytes) -> bool:
        epoch = _epoch_of(actor)
        return epoch >> 3 < len(self.retired) and bool(self.retired[epoch >> 3] >> (epoch & 7) & 1)

    def renew(self, incarnation: bytes) -> None:
        """Begins another incarnation. A record was lost, so nothing proves which dots of this one were issued (V2)."""
        assert len(incarnation) == 4
        self.prefix = self.prefix[:6] + incarnation
        self.next_epoch = 1
        self.retired.clear()

    def put(self, old: bytes, value: bytes, stamp: int) -> bytes:
        """The record after a plain value has replaced everything in `old`. HOT."""
        if not old:
            epoch = self.next_epoch
            self.next_epoch = epoch + 1
            body = _pack_first(PLAIN, 1, stamp, self.prefix, epoch.to_bytes(6, "big"), 1) + value
            return xxh3_64_digest(body) + body
        if old[FORM_AT] != PLAIN:
            return self.write(old, Write(value), stamp)
        # The usual case: only this actor has written the key.
        if old[COUNT_AT] == 1 and old.startswith(self.prefix, DOT_AT):
            was, actor, last = _unpack_lone(old, STAMP_AT)
            if last < COUNTER_MAX and not (self.retired and self._is_retired(actor)):
                body = _pack_lone(PLAIN, 1, stamp if stamp > was else stamp_above(was, stamp), actor, last + 1) + value
                return xxh3_64_digest(body) + body
        stamp8 = stamp.to_bytes(8, "big")
        if stamp8 <= old[STAMP_AT:DOT_AT]:
            stamp8 = stamp_above(int.from_bytes(old[STAMP_AT:DOT_AT], "big"), stamp).to_bytes(8, "big")
        end = DOT_AT + old[COUNT_AT] * ENTRY_BYTES
        own_at = old.rfind(self.prefix, OTHERS_AT, end)  # the vector is sorted, so the last match is the greatest epoch
        if old.startswith(self.prefix, DOT_AT):
            counter = old[COUNTER_AT:OTHERS_AT]
            retired = self.retired and self._is_retired(old[DOT_AT:COUNTER_AT])
            if own_at >= 0 or counter == _COUNTER_END or retired:
                return self.write(old, Write(value), stamp)
            body = b"%b%b%b%b%b%b" % (
                old[FORM_AT:STAMP_AT],
                stamp8,
                old[DOT_AT:COUNTER_AT],
                (int.from_bytes(counter, "big") + 1).to_bytes(4, "big"),
                old[OTHERS_AT:end],
                value,
            )
            return xxh3_64_digest(body) + body
        if own_at < 0:
            if old[COUNT_AT] == PLAIN_ACTORS_MAX:
                return self.write(old, Write(value), stamp)
            count = old[COUNT_AT] + 1
            dot = self._new_actor() + _FIRST
            others = old[OTHERS_AT:end]
        else:
            counter_at = own_at + 16
            counter = old[counter_at : own_at + ENTRY_BYTES]
            retired = self.retired and self._is_retired(old[own_at:counter_at])
            if (own_at - OTHERS_AT) % ENTRY_BYTES or counter == _COUNTER_END or retired:
                return self.write(old, Write(value), stamp)
            count = old[COUNT_AT]
            dot = old[own_at:counter_at] + (int.from_bytes(counter, "big") + 1).to_bytes(4, "big")
            others = old[OTHERS_AT:own_at] + old[own_at + ENTRY_BYTES : end]
        # The old dot becomes an ordinary entry of the vector.
        entry = old[DOT_AT:OTHERS_AT]
        at = 0
        while at < len(others) and others[at : at + ENTRY_BYTES] < entry:
            at += ENTRY_BYTES
        body = b"\1%c%b%b%b%b%b%b" % (count, stamp8, dot, others[:at], entry, others[at:], value)
        return xxh3_64_digest(body) + body

    def write(self, old: bytes, write: Write, stamp: int) -> bytes:
        """The record after a write of one version, which replaces the versions that `write.context` has seen (None: all)."""
        version = write.expiry_ms, write.flags, write.content_type, write.tombstone, write.value
        return self._write(old, [version], write.context, stamp, derived=write.derived)

    def write_each(
        self, old: bytes, new: Sequence[tuple[str, bytes]], covered: Context, stamp: int, flags: int = 0
    ) -> bytes:
        """The record after a write of several versions, (content type, value), with one stamp, and a dot for each."""
        return self._write(old, [(0, flags, role, False, value) for role, value in new], covered, stamp)

    def _write(
        self, old: bytes, new: Sequence[_Version], context: Context | None, stamp: int, *, derived: bool = False
    ) -> bytes:
        state = as_indexed(old) or records.unpack(old)
        stamps = [] if context is None else [context.stamp]
        if isinstance(state, IndexedCollection) and not derived:
            stamps.append(state.totals.stamp)
        elif isinstance(state, Record) and not derived:
            stamps += [each.stamp for each in state.siblings]
        if stamps:
            stamp = stamp_above(max(stamps), stamp)
        dots, client = DotSet(state), DotSet(context)
        siblings = [
            Sibling(actor, counter, stamp, expiry_ms, flags, role, tombstone, value)
            for (actor, counter), (expiry_ms, flags, role, tombstone, value) in zip(
                self._next_dots(dots, client, len(new)), new, strict=True
            )
        ]
        if isinstance(state, Record):
            kept = versions.unseen(state.siblings, client) if context is not None else []
        elif isinstance(context, Covered):  # without a look at the other members (V4)
            return indexed_collection.after_write(state, siblings, context, versions.merge_states)
        else:
            kept = indexed_collection.unseen_versions(state, client) if context is not None else []
        missing = indexed_collection.missing_after(old, state, client)
        dots.update(client)
        in_order = len(siblings) == 1 and isinstance(state, Record)
        if in_order:
            insort(kept, siblings[0], key=records.order)  # to sort a hundred members takes longer than all else
        else:
            kept += siblings
        after = Record(*dots.lists(), kept, state.world, state.partial)
        return indexed_collection.encode(after, missing, in_order=in_order)

    def last_actor(self, record: bytes) -> bytes:
        """The actor of the next dot of this key; b"" if that will be a new one."""
        if not record:
            return b""
        return max(self._usable(versions.seen_dots(record).last_counters(self.prefix)), default=b"")

    def _usable(self, own: dict[bytes, int]) -> dict[bytes, int]:
        if not self.retired:
            return {actor: last for actor, last in own.items() if last < COUNTER_MAX}
        return {actor: last for actor, last in own.items() if last < COUNTER_MAX and not self._is_retired(actor)}

    def _next_dot(self, record: DotSet, client: DotSet) -> Dot:
        """The dot after the last one of this incarnation that the record shows, or the first one of a new key epoch (V2)."""
        own = record.last_counters(self.prefix)
        intact = not (client.vector or client.cloud) or all(
            counter <= own.get(actor, 0) for actor, counter in client.last_counters(self.prefix).items()
        )
        usable = self._usable(own)
        if intact and usable:
            actor = max(usable)
            return actor, usable[actor] + 1
        actor = self._new_actor()
        while record.has_actor(actor) or client.has_actor(actor):
            actor = self._new_actor()
        return actor, 1

    def _next_dots(self, record: DotSet, client: DotSet, count: int) -> list[Dot]:
        """The next dots in ascending order, which are also added to `record`."""
        if count == 1:
            record.add(dots := [self._next_dot(record, client)])
            return dots
        dots = []
        while len(dots) < count:
            actor, first = self._next_dot(record, client)
            end = min(first + count - len(dots), COUNTER_MAX + 1)
            more = [(actor, counter) for counter in range(first, end)]
            record.add(more)
            dots += more
        if dots and dots[0][0] != dots[-1][0]:  # an actor has reached its last counter
            dots.sort()
        return dots

    def _new_actor(self) -> bytes:
        epoch = self.next_epoch
        self.next_epoch = epoch + 1
        return self.prefix + epoch.to_bytes(6, "big")


def _epoch_of(actor: bytes) -> int:
    return int.from_bytes(actor[10:], "big")
