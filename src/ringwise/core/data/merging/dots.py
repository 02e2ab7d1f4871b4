"""Gives each write its unique name, the dot, and makes the record with it (V1, V2).

A dot names a write: the actor that made it, and its number among the actor's writes. *A dot is never issued twice* (V2). Its
actor is (node, incarnation, key epoch). The caller renews the incarnation if the end of the log may be missing. `DotSource`
begins a new key epoch if

* the record does not show a counter of this incarnation;
* a client has seen a greater counter than the record shows, so the record is not complete; or
* the counter is at its maximum.

**The caller stores each record before it asks for the next dot of the same key.**

The hot functions `put`, `replace` and `replace_one` give exactly the bytes that `write_each` would give:
tests/core/data/test_versions.py and tests/core/operations/test_shortcuts.py compare them.
"""

import struct
from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from operator import attrgetter

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet
from ringwise.core.data.collections import collection_changes, collection_merge, indexed_collection
from ringwise.core.data.collections.collection_changes import Covered, covering
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.ended_members import EVERY_MEMBER, Bulk, types_in, without_bulks
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.collections.replaced_types import are_left_to_purge, flags_for, replaced_types
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import (
    COUNT_AT,
    COUNTER_AT,
    COUNTER_MAX,
    DOT_AT,
    ENTRY_BYTES,
    FORM_AT,
    LONG_BYTES,
    OTHERS_AT,
    PLAIN,
    PLAIN_ACTORS_MAX,
    ROWS,
    STAMP_AT,
    Dot,
    Record,
    Sibling,
)
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE
from ringwise.core.hybrid_clock import stamp_above

_COUNTER_END = COUNTER_MAX.to_bytes(4, "big")
_LONE = bytes((PLAIN, 1))  # begins the body of a plain record whose vector has only its own dot
_FIRST = b"\0\0\0\1"
_pack_lone = struct.Struct(">BBQ16sI").pack  # packs such a body up to its value
_pack_first = struct.Struct(">BBQ10s6sI").pack  # as `_pack_lone`, with the key epoch as a field of its own
_unpack_lone = struct.Struct(">Q16sI").unpack_from
_actor_of = attrgetter("actor")


class DotSource:
    """Issues the dots of one node, and makes the records of its writes.

    After a clean stop, the next start continues with `prefix` and `next_epoch`.
    """

    __slots__ = ("next_epoch", "prefix", "retired")

    def __init__(self, node_id: bytes, incarnation: bytes, next_epoch: int = 1) -> None:
        assert len(node_id) == 6 and len(incarnation) == 4
        self.prefix = node_id + incarnation
        self.next_epoch = next_epoch
        self.retired = bytearray()  # a bit for each key epoch that was in a dropped record

    def retire(self, record: bytes) -> None:
        """Stops this node from ever again using those of its actors that occur in `record`. Call it before the record is
        dropped.

        Otherwise a client's old context could name such an actor, and the node would continue from that old counter and issue
        a dot twice.
        """
        if type(record) is bytes and self.prefix not in record:  # as in most records
            return
        state = collection_in(record) or as_indexed(record) or records.unpack(record)
        for actor, _ in (*(state.vector if isinstance(state, Record) else state.vector.items()), *state.cloud):
            if actor.startswith(self.prefix):
                self._retire(_epoch_of(actor))

    def _retire(self, epoch: int) -> None:
        if epoch >> 3 >= len(self.retired):
            self.retired.extend(bytes((epoch >> 3) + 1 - len(self.retired)))
        self.retired[epoch >> 3] |= 1 << (epoch & 7)

    @property
    def incarnation(self) -> bytes:
        return self.prefix[6:]

    @property
    def next_actor(self) -> bytes:
        """Returns the actor that this node will create next, without creating it. All earlier actors of this incarnation sort
        before it.
        """
        return self.prefix + self.next_epoch.to_bytes(6)

    def single_use_actor(self) -> bytes:
        """Returns a new actor whose dots the caller numbers by itself. This object never issues a dot of that actor."""
        self._retire(self.next_epoch)
        return self._new_actor()

    def _is_retired(self, actor: bytes) -> bool:
        epoch = _epoch_of(actor)
        return epoch >> 3 < len(self.retired) and bool(self.retired[epoch >> 3] >> (epoch & 7) & 1)

    def renew(self, incarnation: bytes) -> None:
        """Switches to a new incarnation, when the node has lost records and cannot tell which dots it has issued."""
        assert len(incarnation) == 4
        self.prefix = self.prefix[:6] + incarnation
        self.next_epoch = 1
        self.retired.clear()

    def put(self, old: bytes, value: bytes, stamp: int, expiry_ms: int = 0) -> bytes:
        """Returns the record after a plain `SET`, which replaces all versions of `old`. The new version gets `stamp`, or a
        greater one if that is needed to be the newest.
        """
        # hot path
        if len(value) >= LONG_BYTES:
            old = records.without_long_values(old) if len(old) >= LONG_BYTES else old
            return records.with_long_value(self.put(old, records.STAND_IN, stamp, expiry_ms), value)
        if expiry_ms:
            return self._put_expiring(old, value, stamp, expiry_ms)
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

    def _put_expiring(self, old: bytes, value: bytes, stamp: int, expiry_ms: int) -> bytes:
        # hot path
        if old:
            state = records.unpack(old if old[FORM_AT] < ROWS else b"")
            actor, last = dot = self._last_dot(state.vector)
            if not last or len(state.siblings) != 1 or state.cloud:
                return self.replace(old, [("", value)], None, stamp, 0, expiry_ms)
            vector = state.vector.copy()
            stamp = stamp_above(state.siblings[0].stamp, stamp)
            vector[vector.index(dot)] = actor, last + 1
        else:
            actor = self._new_actor()
            last = 0
            state = records.NOTHING
            vector = [(actor, 1)]
        version = actor, last + 1, stamp, expiry_ms, 0, "", False, value
        body = b"\x02" + records.pack((vector, (), (version,), state.world, state.partial))
        return xxh3_64_digest(body) + body

    def write(self, old: bytes, write: Write, stamp: int) -> bytes:
        """Returns the record `old` after a write of one new version."""
        if write.tombstone and write.context is None and not write.derived:
            return self.replace_one(
                old, write.content_type, write.value, None, stamp, write.flags, write.expiry_ms, True
            )
        new = [(write.content_type, write.value)]
        flags = write.flags
        expiry_ms = write.expiry_ms
        if write.context is None and not write.derived:
            return self.replace(old, new, None, stamp, flags, expiry_ms, write.tombstone)
        return self.write_each(old, new, write.context, stamp, flags, expiry_ms, write.tombstone, write.derived)

    def replace_one(
        self,
        old: bytes,
        role: str,
        value: bytes,
        replaced: Collection[Sibling] | None,
        stamp: int,
        flags: int,
        expiry_ms: int = 0,
        tombstone: bool = False,
    ) -> bytes:
        """Returns the record `old` with one new tombstone, increment or expiry in place of the versions `replaced`, or of all
        if that is None. It is a fast path of `replace` for records that are no collections.
        """
        # hot path
        if not old and stamp:
            actor = self._new_actor()
            first = actor, 1, stamp, expiry_ms, flags, role, tombstone, value
            body = b"\x02" + records.pack((((actor, 1),), (), (first,), 0, 0))
            return xxh3_64_digest(body) + body
        if not replaced and old.startswith(_LONE, FORM_AT) and old.startswith(self.prefix, DOT_AT):  # as in `put`
            was, actor, last = _unpack_lone(old, STAMP_AT)
            if last < COUNTER_MAX and not (self.retired and self._is_retired(actor)):
                new = actor, last + 1, stamp_above(was, stamp), expiry_ms, flags, role, tombstone, value
                both = (new,) if replaced is None else ((actor, last, was, 0, 0, "", False, old[OTHERS_AT:]), new)
                body = b"\x02" + records.pack((((actor, last + 1),), (), both, 0, 0))
                return xxh3_64_digest(body) + body
        state = records.unpack(old) if old and old[FORM_AT] < ROWS else records.NOTHING
        vector = state.vector
        siblings = state.siblings
        actor, last = dot = self._last_dot(vector)
        if not last or state.cloud or not siblings:
            return self.replace(old, [(role, value)], replaced, stamp, flags, expiry_ms, tombstone)
        kept: list[object] = []
        greatest = at = 0
        for each in siblings:
            if each.stamp > greatest:
                greatest = each.stamp
            if replaced is not None and each not in replaced:
                kept.append(each)
                at += each.actor <= actor
        stamp = stamp if stamp > greatest else stamp_above(greatest, stamp)
        kept.insert(at, (actor, last + 1, stamp, expiry_ms, flags, role, tombstone, value))
        vector = vector.copy()
        vector[vector.index(dot)] = actor, last + 1
        body = b"\x02" + records.pack((vector, (), kept, state.world, state.partial))
        return xxh3_64_digest(body) + body

    def replace(
        self,
        old: bytes,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling] | None,
        stamp: int,
        flags: int = 0,
        expiry_ms: int = 0,
        tombstone: bool = False,
    ) -> bytes:
        """Returns the record `old` with new versions in place of its versions `replaced`, or of all if that is None.

        `new` has the content type and the value of each. The result equals that of `write_each`, but no context is built.
        """
        # hot path
        if (indexed := as_indexed(old)) is not None:
            return self._replace_rows(indexed, new, replaced, stamp, flags, expiry_ms, tombstone)
        state = records.unpack(old)
        actor, last = dot = self._last_dot(state.vector)
        if state.cloud or last + len(new) > COUNTER_MAX or not new:
            context = None if replaced is None else covering(replaced)
            return self.write_each(old, new, context, stamp, flags, expiry_ms, tombstone)
        while not last and (not actor or (old and actor in dict(state.vector))):
            actor = self._new_actor()
        siblings = state.siblings
        greatest = 0
        for each in siblings:
            if each.stamp > greatest:
                greatest = each.stamp
        if stamp <= greatest and (old or replaced is not None):
            stamp = stamp_above(greatest, stamp)
        added = []
        for role, value in new:
            last += 1
            added.append(Sibling(actor, last, stamp, expiry_ms, flags, role, tombstone, value))
        vector = [(actor, last)]
        if len(state.vector) > (dot[1] > 0):  # it has other actors
            vector = sorted((dict(state.vector) | {actor: last}).items())
        if replaced is None or replaced == siblings:
            return indexed_collection.encode_sorted(Record(vector, [], added, state.world, state.partial))
        kept = [] if replaced else siblings.copy()
        changed = added.copy()
        if replaced:
            gone = records.dots_in(replaced)
            for each in siblings:
                (changed if (each.actor, each.counter) in gone else kept).append(each)
        at = bisect_right(kept, actor, key=_actor_of) if kept and kept[-1].actor > actor else len(kept)
        kept[at:at] = added
        after = Record(vector, [], kept, state.world, state.partial)
        checksum = records.rows_checksum_after(old, state, after, changed) if old and old[FORM_AT] == ROWS else b""
        return indexed_collection.encode_sorted(after, (), checksum)

    def _replace_rows(
        self,
        old: IndexedCollection,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling] | None,
        stamp: int,
        flags: int,
        expiry_ms: int,
        tombstone: bool,
    ) -> bytes:
        """Returns the large collection `old` with the versions `new` in place of `replaced`. The arguments are those of
        `replace`.
        """
        # hot path
        for each in replaced or ():
            if type(each) is Bulk:
                return self._replace_bulks(old, new, replaced or (), stamp, flags, expiry_ms, tombstone)
        progress = old.progress
        actor, last = self._last_dot(progress.vector.items())
        if replaced is None or progress.cloud or not (last and new) or last + len(new) > COUNTER_MAX:
            context = None if replaced is None else covering(replaced)
            return self.write_each(old, new, context, stamp, flags, expiry_ms, tombstone)
        if stamp <= old.totals.stamp:
            stamp = stamp_above(old.totals.stamp, stamp)
        added = []
        for role, value in new:
            last += 1
            added.append(Sibling(actor, last, stamp, expiry_ms, flags, role, tombstone, value))
        return collection_changes.after_delta(old, collection_changes.delta_of(added, replaced), versions.merge_states)

    def _replace_bulks(
        self,
        old: IndexedCollection,
        new: Sequence[tuple[str, bytes]],
        replaced: Collection[Sibling],
        stamp: int,
        flags: int,
        expiry_ms: int,
        tombstone: bool,
    ) -> bytes:
        """Returns `old` with the versions `new` in place of `replaced`, which has placeholders for many members
        (ended_members.py).

        A replaced type with very many members is only hidden, and a purge removes it later (replaced_types.py).
        """
        bulks = [each for each in replaced if type(each) is Bulk]
        single = [each for each in replaced if type(each) is not Bulk]
        kept = hidden if are_left_to_purge(old, hidden := types_in(bulks)) else set()
        rest = without_bulks(old, [each for each in bulks if each.sieve != EVERY_MEMBER] if kept else bulks)
        after = self.replace(rest, new, single, stamp_above(old.totals.stamp, stamp), flags, expiry_ms, tombstone)
        for role in sorted(kept - replaced_types(after).keys()):
            after = self.replace(after, [(MEMBER_TOMBSTONE, b"")], (), stamp, flags_for(role))
        if isinstance(after, IndexedCollection) and rest is not old:
            after.revisions = Revisions()  # the delta has only a part of this change
        return after

    def write_each(
        self,
        old: bytes,
        new: Sequence[tuple[str, bytes]],
        context: Context | None,
        stamp: int,
        flags: int = 0,
        expiry_ms: int = 0,
        tombstone: bool = False,
        derived: bool = False,
    ) -> bytes:
        """Returns the record `old` after a write of several versions, which share one stamp and get a new dot each.

        `new` has the content type and the value of each. They replace the versions that `context` has seen, or all if it is
        None. `stamp` is raised above the stamps of the context and of the record. With `derived`, the record's stamps are
        ignored.
        """
        state = as_indexed(old) or records.unpack(old)
        if old or context:
            stamp = stamp_above(max(context.stamp if context else 0, 0 if derived else versions.max_stamp(old)), stamp)
        dots = DotSet(state)
        client = DotSet(context)
        siblings = [
            Sibling(actor, counter, stamp, expiry_ms, flags, role, tombstone, value)
            for (actor, counter), (role, value) in zip(self._next_dots(dots, client, len(new)), new, strict=True)
        ]
        if isinstance(state, Record):
            kept = versions.unseen(state.siblings, client) if context is not None else []
        elif isinstance(context, Covered):  # This need not read the other members (V4).
            return collection_changes.after_write(state, siblings, context, versions.merge_states)
        elif context is not None:
            return collection_merge.after_write_with(state, siblings, client, versions.merge_states)
        else:
            kept = []
        missing = collection_merge.missing_after(old, state, client)
        dots.update(client)
        return indexed_collection.encode(Record(*dots.lists(), kept + siblings, state.world, state.partial), missing)

    def last_actor(self, record: bytes) -> bytes:
        """Returns the actor of this node's next write of the record, or b"" if that write needs a new actor."""
        if type(record) is IndexedCollection and not record.progress.cloud:
            return self._last_dot(record.progress.vector.items())[0]
        state = (record and record[FORM_AT] >= ROWS and as_indexed(record)) or records.unpack(record)
        if type(state) is Record and not state.cloud:
            return self._last_dot(state.vector)[0]
        return self._last_dot(DotSet(state).last_counters(self.prefix).items())[0]

    def _last_dot(self, counters: Iterable[Dot]) -> Dot:
        """Returns this node's last dot in a record, whose counter the next write increments, or (b"", 0) if that write needs
        a new actor.

        `counters` has the last dot of each actor in the record. Only actors of this node's present incarnation qualify,
        unless they are retired or their counter is at its maximum. Of several, the greatest wins.
        """
        found = b"", 0
        for dot in counters:
            is_own = dot[0].startswith(self.prefix) and dot[1] < COUNTER_MAX
            if is_own and dot > found and not (self.retired and self._is_retired(dot[0])):
                found = dot
        return found

    def _next_dot(self, record: DotSet, client: DotSet) -> Dot:
        """Returns the dot for this node's next write, given the dots that the record and the client have seen."""
        own = record.last_counters(self.prefix)
        intact = not (client.vector or client.cloud) or all(
            counter <= own.get(actor, 0) for actor, counter in client.last_counters(self.prefix).items()
        )
        actor, last = self._last_dot(own.items())
        if intact and last:
            return actor, last + 1
        actor = self._new_actor()
        while record.has_actor(actor) or client.has_actor(actor):
            actor = self._new_actor()
        return actor, 1

    def _next_dots(self, record: DotSet, client: DotSet, count: int) -> list[Dot]:
        """Returns `count` new dots in ascending order, and adds them to `record`."""
        dots: list[Dot] = []
        while len(dots) < count:
            actor, first = self._next_dot(record, client)
            assert not (record.has(actor, first) or client.has(actor, first)), "a dot would be issued twice"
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
        return self.prefix + epoch.to_bytes(6)


def _epoch_of(actor: bytes) -> int:
    return int.from_bytes(actor[10:], "big")
