"""The check that knows nothing of the protocol. It sees commands, replies and their times, and what a key shows in the end.

    last       each part of a key shows its last acknowledged write, or one that was concurrent with it or unknown
    given      no element goes to two pops, unless the bucket has chosen availability (R23)
    partial    a key of a cache may be absent, or have begun anew. But if it shows a write, it lacks no later one

The *parts* of a key are the value of a string, the fields of a hash, the members of a set, the elements of a list, the
entries of a stream, and the increments of a counter, each of which adds a bit of its own.

What this check, and that of races (serial_order.py), let pass:

* Either of two writes may win if they overlap, or are closer than the skew of the clocks (0 or 300 ms). Reason: only clocks
  can order writes that have not seen each other.
* In one data centre, a `SET … GET` within two seconds after a fault may lose to a write of the second before it. Reason: its
  stamp lags until its leaseholder has noticed the fault (R11). A `SET` or `DEL` in a transaction has no such excuse.
* With several data centres, a `SET … GET` at `strong` may lose to a write at the default level of the second before it. Reason:
  its majority need not meet a local quorum, and it has no write barrier (R11).
* `SET NX`, `SET XX`, `EXPIRE`, `HDEL` and `SREM` that reply nil or 0 are no writes. `DEL` always is one. Reason: the reply
  says that nothing was done.
* If a field was written twice, it may survive an `HDEL`, also with the earlier value if two nodes wrote them. If a key was
  written twice, it may survive a `PEXPIRE`. Reason: these commands act on the writes that they find (V9, V10), and their
  reply does not tell which.
* A value with a short expiry and a later long one may be there or not. Reason: the second expiry may have found another
  value.
* A counter may go on past a `DEL` that replied 0, if a later increment has added to it. Reason: the key shows the sum that
  the last client was told (V5).
* An increment may be missing if its reply shows that it missed an earlier `SET`, `DEL` or expiry. Reason: it was added to the
  value that these replace, so it is concurrent with them, and counts as earlier whatever the clocks say (V9).
* A key of a `memory` bucket may be absent, or lack all writes before some moment, but only if the bucket is full or has its log
  off, if hints are dropped, or after a restore. Reason: it may have been evicted, and begun anew (S7).
* A linearizable key of such a bucket may lack a write at another level that has ended in a partition. Reason: a side that knew
  nothing of the key may have evicted all copies of that write, while the key itself is never evicted (S7).
* A write that ends after a backup has begun may be in it or not. Reason: the snapshots are made one after another (S8).
* Under faults, the updates that race on a key outside a group all replace its value, or all count, or all pop. Reason: the
  write of a late update merges (R11), and a value would replace increments that it has not seen.
* Races avoid `memory` buckets. Under faults or through several data centres, their plain reads and merging writes run at
  `strong`. So do scripts that may write nothing, and all steps in a bucket with ordered conditions. Reason: these stay
  available on both sides (R23).
* There, no plain `SET` races with a step at the default level. Reason: the step may hide the `SET` of a silent or distant
  owner (R11).
* A read or `DEL` of keys in different groups races only in one data centre without faults. Reason: otherwise it may go key by
  key (R23).
* `EXEC` after `WATCH` may always reply nil. Reason: it has then changed nothing.
* A list may lack one element for each pop with an unknown outcome, but none behind a remaining element of the same push.
  Reason: the pop may have taken it, and its reply is lost.
* Outside races, reads before the end are not checked. Reason: with fallback nodes or several data centres, they may be old
  (R2, R10).
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import permutations
from math import inf
from typing import Any

from sim.history import Operation, Partition, Violation

VALUE = b"the value"
PRESENT = b"present"
POPS = b"LPOP", b"RPOP"
LAG_MS = 1_000.0  # Without a write barrier, the stamp of an update is up to so old (R11).
NOTICE_MS = 2_000.0  # A node notices a fault within this time.

Parts = dict[bytes, bytes]


@dataclass(frozen=True)
class Effect:
    """What a command does to one part of a key, such as a field or a member, at some moment between the two times."""

    operation: Operation | None  # None: the key was absent at first
    value: bytes | None
    began_ms: float
    ended_ms: float
    replaces: bool  # whether it certainly ends all earlier effects


def check_last_write(
    operations: Sequence[Operation],
    reading: Operation,
    skew_ms: float = 0.0,
    cache: bool = False,
    is_agreed: bool = True,
    faults_ms: Sequence[float] = (),
    partitions: Sequence[Partition] = (),
    spans_datacenters: bool = False,
) -> Iterator[Violation]:
    """Yields a violation if the final read of a key does not show the last acknowledged write of each of its parts.

    `operations` are all operations on the key. `reading` came after all of them, and after all short expiries. Writes that
    are closer than `skew_ms` count as concurrent. With `cache`, the key may have been evicted. Without `is_agreed`, its bucket
    has chosen availability. `faults_ms` are the times of the faults that a leaseholder has to notice first.
    """

    def is_before(first: Effect, second: Effect) -> bool:
        lag_ms = LAG_MS if spans_datacenters and _is_out_of_sight(first.operation, second.operation) else 0
        return first.ended_ms + skew_ms + lag_ms < second.began_ms

    if reading.outcome != "ok":
        yield Violation("last", reading.key, "it cannot be read, although all faults are over", (reading,))
        return
    writes = [_as_plain(each, faults_ms) for each in operations if may_have_written(each)]
    shown = _shown(reading.kind, reading.reply)
    if reading.kind in ("list", "stream") and len(shown) < len(reading.reply):
        yield Violation("last", reading.key, "it has an element twice", (reading,))
        return
    pushed = {part for write in writes for part in _written(write)}
    for pop in writes:
        if pop.call[0] in POPS and pop.reply and pop.reply not in pushed:
            yield Violation("last", reading.key, f"{pop} has got an element that nobody has pushed", (pop,))
            return
    takers: dict[bytes, Operation] = {}
    for pop in writes if is_agreed else ():
        if pop.call[0] in POPS and pop.reply and (first := takers.setdefault(pop.reply, pop)) is not pop:
            yield Violation("given", reading.key, f"{first} and {pop} have both got {pop.reply!r}", (first, pop))
            return
    unknown_pops = [each for each in writes if each.call[0] in POPS and each.outcome != "ok" and not each.reply]
    popped: list[bytes] = []

    def is_popped(part: bytes) -> bool:
        """Counts a missing element as popped, and returns whether the pops with unknown outcomes can explain all elements
        counted so far.
        """
        popped.append(part)
        return any(
            all(_can_reach(pop, each, writes, shown) for pop, each in zip(pops, popped, strict=True))
            for pops in permutations(unknown_pops, len(popped))
        )

    kept: list[Effect] = []
    evicted: list[tuple[bytes, list[Effect]]] = []
    for part in sorted({*shown, *pushed}):
        effects = list(_effects(writes, part, skew_ms))
        last = [one for one in effects if not any(other.replaces and is_before(one, other) for other in effects)]
        value = shown.get(part)
        if fitting := [effect for effect in last if effect.value == value]:
            kept += fitting if value is not None else []
        elif cache and value is None:
            evicted.append((part, last))
        elif value is not None or not is_popped(part):
            right = " or ".join(sorted({_show(effect.value) for effect in last}))
            text = f"{part.decode()} is {_show(value)}, and should be {right}"
            yield Violation("last", reading.key, text, (*_operations(last), reading))
            return
    for part, lost in ((part, effect) for part, last in evicted for effect in last if effect.replaces):
        earlier = [one for one in kept if one.operation is lost.operation or is_before(one, lost)]
        if earlier and not _may_be_late(lost, earlier, partitions) and not is_popped(part):
            text = f"it shows {earlier[0].operation} without all of {lost.operation}"
            yield Violation("partial", reading.key, text, (*_operations([earlier[0], lost]), reading))
            return


def _may_be_late(write: Effect, earlier: Sequence[Effect], partitions: Sequence[Partition]) -> bool:
    """Returns whether a write may have been made without knowing that an earlier one had made the key linearizable (V10)."""

    def is_linearizable(effect: Effect) -> bool:
        return effect.operation is not None and effect.operation.level == "linearizable"

    is_cut_off = any(each.began_ms < write.ended_ms < each.ended_ms for each in partitions)
    return is_cut_off and not is_linearizable(write) and any(map(is_linearizable, earlier))


def may_have_written(operation: Operation) -> bool:
    """Returns whether an operation may have changed its key.

    A refused operation has not, and neither has one whose reply of nil or 0 says that its condition did not hold. DEL, HSET,
    SADD and SET … GET count as writes whatever they reply.
    """
    if operation.outcome != "ok":
        return operation.outcome != "refused"
    if operation.call[0] == b"LINSERT":
        return bool(operation.reply > 0)
    return bool(operation.reply) or operation.call[0] in (b"DEL", b"HSET", b"SADD") or operation.call[2:] == (b"GET",)


def _as_plain(write: Operation, faults_ms: Sequence[float]) -> Operation:
    """Returns a transaction or a SET … GET as the plain SET or DEL that it must be equal to, and any other write unchanged."""
    match b" ".join(write.call).replace(b";", b"").split():
        case [b"MSET", b"@", value, *_] | [b"MULTI", b"SET", b"@", value, *_]:
            return replace(write, call=(b"SET", value))
        case [b"MULTI", b"DEL", b"@", *_]:
            return replace(write, call=(b"DEL",))
        case [b"SET", _, b"GET"] if any(0 <= write.began_ms - each < NOTICE_MS for each in faults_ms):
            return replace(write, began_ms=write.began_ms - LAG_MS)
    return write


def _is_out_of_sight(write: Operation | None, update: Operation | None) -> bool:
    """Returns whether `write` stays in its data centre, while `update` reads its key from any majority of all owners."""
    if write is None or update is None:
        return False
    return (write.level, update.level) == ("default", "strong") and update.call[2:] == (b"GET",)


def _can_reach(pop: Operation, element: bytes, writes: Sequence[Operation], shown: Parts) -> bool:
    """Returns whether a pop may have taken this element of a list.

    A pop may have missed other pushes. But it cannot pass over an element of the same push that is still in the list
    (`shown`).
    """
    name, *pushed = next(each.call for each in writes if element in _written(each))
    if name == b"LINSERT":
        return True
    from_its_end = pushed if name[0] != pop.call[0][0] else pushed[::-1]
    return shown.keys().isdisjoint(from_its_end[: from_its_end.index(element)])


def _effects(writes: Sequence[Operation], part: bytes, skew_ms: float) -> Iterator[Effect]:
    """Yields what each write may have done to one part of a key, beginning with the part's absence before all writes."""
    yield Effect(None, None, -inf, -inf, False)
    for write in writes:
        name, *arguments = write.call
        began_ms = write.began_ms
        ended_ms = _ended_ms(write)
        certain = write.outcome == "ok"
        value = _written(write).get(part)
        prolonged = any(each.call[0] == b"EXPIRE" and _ended_ms(each) + skew_ms >= began_ms for each in writes)
        # A removal or an expiry acts on the writes that it finds. Its reply tells which only if there is just one.
        found = [parts for each in writes if each.began_ms <= ended_ms and (parts := _written(each))]
        if name in (b"SET", b"DEL", b"PEXPIRE") and any(
            part in _written(each) and _missed(each, write, writes) for each in writes
        ):
            yield Effect(write, None, began_ms, inf, False)
        if name == b"INCRBY" and _goes_on_with(part, write, writes):
            yield Effect(write, PRESENT, began_ms, ended_ms, False)
        if name == b"PEXPIRE":
            if write.kind != "string":  # members that come meanwhile expire, too
                ended_ms += int(arguments[0])
            yield Effect(write, None, began_ms, ended_ms, certain and len(found) == 1 and not prolonged)
        elif name in POPS and write.reply == part:  # it is not certain for a backup that it has overlapped
            yield Effect(write, None, began_ms, ended_ms, certain)
        elif name in (b"HDEL", b"SREM") and part in arguments:
            yield Effect(write, None, began_ms, ended_ms, certain and sum(part in parts for parts in found) == 1)
            # It may have removed a later value of the field, whose node had not seen an earlier one (V9).
            values = [each for each in writes if each.began_ms <= ended_ms and part in _written(each)]
            for each in values:
                if any(later.node != each.node and _ended_ms(later) >= each.began_ms for later in values):
                    yield Effect(each, _written(each)[part], began_ms, ended_ms, False)
        elif value is not None or name in (b"SET", b"DEL"):
            if b"PX" in arguments:
                yield Effect(write, None, began_ms, ended_ms, certain)
            if b"PX" not in arguments or prolonged:
                yield Effect(write, value, began_ms, ended_ms, certain)


def _missed(increment: Operation, reset: Operation, writes: Sequence[Operation]) -> bool:
    """Returns whether the reply of an INCRBY shows that it had not seen `reset`, which is a SET, DEL or expiry of its counter
    (V9).
    """
    if increment.call[0] != b"INCRBY":
        return False
    total = _shown("counter", increment.reply).keys() - _written(increment).keys()
    if reset.call[0] == b"SET":
        return total.isdisjoint(_written(reset))
    return any(each.began_ms <= _ended_ms(reset) and not total.isdisjoint(_written(each)) for each in writes)


def _goes_on_with(part: bytes, increment: Operation, writes: Sequence[Operation]) -> bool:
    """Returns whether an increment may have carried the earlier increment `part` past a DEL that replied 0 (V5).

    Such a DEL has not found the counter, so a later increment may go on from the old sum.
    """
    if not any(each.call[0] == b"DEL" and each.outcome == "ok" and not each.reply for each in writes):
        return False
    if increment.outcome == "ok":
        return part in _shown("counter", increment.reply)
    return any(each.call[0] == b"INCRBY" and part in _written(each) for each in writes)


def _ended_ms(write: Operation) -> float:
    return write.ended_ms if write.outcome == "ok" else inf


def _written(write: Operation) -> Parts:
    name, *arguments = write.call
    if name in (b"SET", b"INCRBY"):
        return _shown(write.kind, arguments[0])
    if name in (b"LINSERT", b"XADD"):
        return {arguments[-1 if name == b"LINSERT" else -2]: PRESENT}
    return _shown(write.kind, arguments) if name in (b"HSET", b"SADD", b"LPUSH", b"RPUSH") else {}


def _shown(kind: str, reply: Any) -> Parts:
    """Splits the reply to a read of a key of this kind into the key's parts, each with its value."""
    if not reply:
        return {}
    if kind == "counter":
        return {b"+%d" % (1 << bit): PRESENT for bit in range(64) if int(reply) >> bit & 1}
    if kind == "stream":
        return {field: PRESENT for _id, (field, _) in reply}
    if kind == "hash":
        return dict(zip(reply[::2], reply[1::2], strict=True))
    return dict.fromkeys(reply, PRESENT) if kind in ("set", "list") else {VALUE: reply}


def _operations(effects: Sequence[Effect]) -> list[Operation]:
    return list({each.operation.number: each.operation for each in effects if each.operation}.values())


def _show(value: bytes | None) -> str:
    return "absent" if value is None else value.decode()
