"""The read set and the write set of a step across groups (R17), at its coordinator.

    a group runs on copies ─┬─ this node owns it: the bulk part locks or checks it ─────────┬─ all as before ─▶ commit
                            ├─ it was written: it is locked, and its items run again there ─┤
                            └─ it was only read: afterwards, a majority is asked for it ────┴─ one is stale ──▶ another run
    a locked group runs at its holder, item by item

A group is locked early if it was stale, if another owner will have to write it, or if a copy (copies.py) would not do:
for a linearizable key, or for large data that this node lacks.

Invariant: a group that is not locked is checked only when all others are. Otherwise two steps could each miss the other's write.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Sequence
from functools import partial
from itertools import filterfalse, islice
from math import inf

from msgspec import Struct, msgpack

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.part import CHANGED
from ringwise.core.consensus.step_records import exists
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.versions import context_of, with_agreed_expiry
from ringwise.core.errors import Busy, Failure, OverLimit
from ringwise.core.fibers import wait
from ringwise.core.operations import lists
from ringwise.core.operations.table import name_of
from ringwise.core.slices import beside_the_loop, paced_if_many
from ringwise.core.transactions.bulk_part import BulkPart, Conflict
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.participant import MustYield
from ringwise.server.errors import CommandError, is_refusal
from ringwise.server.execute.copies import KEYS_AT_ONCE, Copies
from ringwise.server.execute.function import Function
from ringwise.server.execute.gather import Gather
from ringwise.server.execute.group_step import GroupStep, Task, result_of
from ringwise.server.execute.part_commands import (
    FINGERPRINT,
    LINE_2,
    LINE_3,
    NEWS,
    OPERATION,
    OUTLINE,
    OVER_LIMIT,
    RECORD,
    SOURCE,
    VALUE,
    Change,
    Item,
    ItemView,
    PartCommands,
)
from ringwise.server.execute.plan import PlanView
from ringwise.wire.resp import Request

GROUPS_MAX = 10_000
RUN_TIMEOUTS = 60  # request timeouts for which an attempt may keep a group while it runs
CHECK_SHARE = 0.25  # of a request timeout: a check that takes longer probably waits for another step
TOO_SLOW = "the transaction has not found all its keys in time, nothing was done; try again"
_PEEK = name_of(lists.list_peek).encode()  # its reply has a position, which differs from run to run for a new element


class Stale(Busy):
    """The run has seen what is no longer true. It can be repeated under the locks that the attempt has."""

    text = CHANGED


class Group(Struct, eq=False):
    """As one run uses it."""

    name: bytes
    seed: int  # of the random numbers of its items
    keys: dict[bytes, int | None]  # with the position of the item that compares the copy, if one was used
    items: list[Item]
    replies: list[bytes]
    sent: int = 0  # of the items
    compared: int = 0  # of the keys, by the owners
    writes: bool = False  # or so its commands say
    is_stale: bool = False


class UsedGroups:
    """Of one run. Its methods wait, and raise a Failure if the run cannot count."""

    def __init__(self, view: PlanView, attempt: Attempt) -> None:
        self._view, self._node, self._attempt, self._group_of = view, view.node, attempt, view.bucket.group_of
        self.groups: dict[bytes, Group] = {}  # by name
        self.copies = Copies(view)
        self._on_copies = ItemView.of(view.call.table, view.node, self.copies)
        self.until_ms = inf
        self._tells_misses = view.node.events.tells_misses and view.bucket.has_events  # which only a holder can (R13)

    def is_locked(self, key: bytes) -> bool:
        return self._group_of(key) in self._attempt.parts

    def prefetch(self, keys: Collection[bytes]) -> None:
        """To wait for them one by one would be slow."""
        self.copies.fetch(filterfalse(self.is_locked, paced_if_many(keys)))

    def run(self, items: Sequence[tuple[Sequence[bytes], Item, bool]], on_copies: bool = True) -> list[bytes]:
        """Returns the replies to some items, which depend on no reply among them. Each comes with its keys, which are of one
        group, and with whether it writes."""
        places, records = [], self.copies.records
        due: dict[bytes, Group] = {}
        if on_copies:
            self.prefetch([key for keys, _, _ in items for key in keys if key not in records])
        for keys, item, writes in paced_if_many(items):
            group = self._group(keys[0])
            group.writes |= writes
            if on_copies and group.name not in due and self._has_copies(group, keys, item[0] == FINGERPRINT):
                self._note(group, keys)
                self._on_copies.seed = group.seed + len(group.items)
                group.replies.append(self._on_copies.reply_to(item))
            else:
                group.keys.update({key: None for key in keys if key not in group.keys})
                due[group.name] = group
            places.append((group, len(group.items)))
            group.items.append(item)
        if due:
            self._send(due.values(), defers=True)
        replies = [group.replies[at] for group, at in places]
        for reply in replies:
            if reply.startswith(OVER_LIMIT):
                raise OverLimit(reply[1:].decode())
        return replies

    def run_line(self, key: bytes, function: Function, line: Request, protocol: int, writes: bool) -> bytes | None:
        """The same for a command on one key, as most of a script are. None unless it can run on a copy. HOT"""
        group, keys = self._group(key), (key,)
        if key not in self.copies.records and group.name not in self._attempt.parts:
            self.copies.fetch(keys)
        if not self._has_copies(group, keys, False):
            return None
        self._note(group, keys)
        self._on_copies.seed = group.seed + len(group.items)
        reply = self._on_copies.run(function, line, protocol)
        group.writes |= writes
        group.items.append((LINE_2 if protocol == 2 else LINE_3, tuple(line)))
        group.replies.append(reply)
        return reply

    def read(self, keys: Sequence[bytes], is_whole: bool) -> dict[bytes, bytes]:
        """Their records, with the changes so far. Unless `is_whole`, a large collection at another node is an outline."""
        self.prefetch(keys)
        found, asked = {}, {}
        for key in paced_if_many(keys):
            if self._has_copies(group := self._group(key), [key], may_be_outlines=True):
                self._note(group, [key])
                found[key] = self.copies.draft(key).record
            elif self._attempt.commands_here(group.name) is not None:
                asked[key] = FINGERPRINT
            else:
                asked[key] = SOURCE if is_whole else OUTLINE
        replies = self.run([([key], (kind, (key,)), False) for key, kind in asked.items()], on_copies=False)
        for (key, kind), reply in zip(asked.items(), replies, strict=True):
            found[key] = self._record_in_part(key) if kind == FINGERPRINT else indexed_if_large(value_in(reply))
        return {
            key: self._whole(key, record) if is_whole and is_outline(record) else record
            for key, record in found.items()
        }

    def _record_in_part(self, key: bytes) -> bytes:
        if not isinstance(commands := self._attempt.commands_here(self._group_of(key)), PartCommands):
            raise Busy(CHANGED)
        return commands.view.for_coordinator(key)

    def _whole(self, key: bytes, outline: bytes) -> bytes:
        """This node makes a mirror of the collection (V4). Only the holder has one that the step has changed."""
        group, began_ms = self._group(key), self._node.now.now_ms
        if (gather := self.copies.read([key])).failures:
            raise gather.worst()
        self.until_ms += self._node.now.now_ms - began_ms
        if context_of(record := gather.records[0]) == context_of(outline):
            return with_agreed_expiry(record, self.copies.wall_ms) if is_linearizable(record) else record
        if not self.is_locked(key):
            group.is_stale = True
            raise Stale
        (reply,) = self.run([([key], (RECORD, (key,)), False)])
        return beside_the_loop(partial(indexed_if_large, value_in(reply)))

    def _group(self, key: bytes) -> Group:
        if (group := self.groups.get(name := self._group_of(key))) is None:
            if len(self.groups) == GROUPS_MAX:
                raise OverLimit(f"a script or a transaction may use {GROUPS_MAX} groups of keys; divide it")
            group = self.groups[name] = Group(name, 1 + self._node.rng.getrandbits(48), {}, [], [])
        return group

    def _has_copies(self, group: Group, keys: Sequence[bytes], may_be_outlines: bool) -> bool:
        if group.name in self._attempt.parts or self._tells_misses:
            return False
        for key in keys:
            if (record := self.copies.records[key]) is None or (is_outline(record) and not may_be_outlines):
                return False
        return True

    def _note(self, group: Group, keys: Sequence[bytes]) -> None:
        """Before the first use of each copy."""
        for key in keys:
            if key not in group.keys:
                group.keys[key] = len(group.items)
                group.items.append((FINGERPRINT, (key,)))
                group.replies.append(b"")  # a bulk part needs no fingerprint

    def _send(self, groups: Collection[Group], defers: bool) -> None:
        """Their holders run the items that they lack, and lock them first if need be."""
        now_ms, changes = self._node.now.now_ms, {}
        self.until_ms = min(self.until_ms, now_ms + RUN_TIMEOUTS * self._node.config.request_timeout_ms)
        if now_ms > self.until_ms:
            raise Busy(TOO_SLOW)
        for group in paced_if_many(groups):
            if not defers or group.name not in self._attempt.parts:
                group.compared = len(group.keys)
            for key, at in () if group.sent else paced_if_many(group.keys.items()):
                if at is not None:
                    group.replies[at] = VALUE + self.copies.fingerprint(key)
            seed = group.seed if len(group.replies) > group.sent else 0
            change = Change(self.copies.now_ms, group.sent, group.items[group.sent :], seed, defers)
            changes[group.name] = next(iter(group.keys)), msgpack.encode(change)
        for name, packed in paced_if_many(self._attempt.run(changes).items()):
            group, news = self.groups[name], NEWS.decode(packed)
            group.is_stale = not all(map(_is_same, group.items[news.kept :], group.replies[news.kept :], news.replies))
            group.replies[news.kept :], group.sent = news.replies, len(group.items)
        if any(group.is_stale for group in groups):
            raise Stale

    # -- after the run

    def keys_to_lock(self, only_contended: bool) -> dict[bytes, None]:
        """Before the next run, beside the written ones."""
        parts, groups = self._attempt.parts, self.groups.values()
        chosen = (each for each in groups if each.is_stale or each.name in parts or not only_contended)
        return {key: None for group in chosen for key in group.keys}

    def lock_modes(self) -> dict[bytes, bool]:
        """Returns for each group whether its lock has to be exclusive (R20). A part always has its group to itself."""
        return {name: group.writes or name in self._attempt.parts for name, group in self.groups.items()}

    def are_writes_early(self, locked: set[bytes]) -> bool:
        """R11: whether TIME was later than that of all earlier steps on the written groups. This node's clock had seen the steps
        on the keys that were `locked` before the run, and those whose writes it had stored."""
        late = (each for each in self.groups.values() if each.writes and locked.isdisjoint(each.keys))
        return all(self.copies.are_early(each.keys) for each in late)

    def has_existed(self, key: bytes) -> bool | None:
        """Before the run; None unless that has used a copy of the key."""
        group, record = self.groups.get(self._group_of(key)), self.copies.records.get(key)
        return (
            exists(record, self.copies.wall_ms)
            if group and group.keys.get(key) is not None and record is not None
            else None
        )

    def lock_and_check(self, compared: Container[bytes], writes: bool) -> None:
        """`compared`: the keys with which groups were locked before the run. Unless it `writes`, no further one is locked."""
        parts, due, unlocked = self._attempt.parts, [], list[Group]()
        bulk = self._attempt.bulk if self._attempt.bulk and self._attempt.bulk.is_usable else None
        for name, group in paced_if_many(self.groups.items()):
            if name in parts:
                if not all(map(compared.__contains__, islice(group.keys, group.compared, None))):
                    due.append(group)
            elif group.keys and not (bulk and self._is_taken(bulk, group, writes)):
                (due if writes and group.writes else unlocked).append(group)
        if due:
            self._send(due, defers=False)
        if bulk is not None:
            self._lock_in_bulk(bulk)
        for at in range(0, len(unlocked), KEYS_AT_ONCE):
            self._check(unlocked[at : at + KEYS_AT_ONCE])
        if any(group.is_stale for group in unlocked):
            raise Stale

    def _is_taken(self, bulk: BulkPart, group: Group, writes: bool) -> bool:
        self._node.slices.check()
        used = [(key, self.copies.records[key] or b"", self.copies.open(key, False)) for key in group.keys]
        try:
            return bulk.add(group.name, used, writes)
        except PageUnreadable:  # an ordinary part meets it again, and has the record repaired
            return False

    def _lock_in_bulk(self, bulk: BulkPart) -> None:
        try:
            bulk.lock_and_check()
        except Conflict as conflict:
            for group in filter(None, map(self.groups.get, conflict.names)):
                group.is_stale = True
            raise

    def _check(self, groups: list[Group]) -> None:
        """By the step of a WATCH. It takes no reservation, unless it finds a step open. Then it waits for that one."""
        node, call, attempt, began_ms = self._node, self._view.call, self._attempt, self._node.now.now_ms
        patience_ms = attempt.patience_ms
        if not attempt.may_wait:
            raise MustYield

        def begin(then: Callable[[Gather | Failure], None]) -> None:
            gather = Gather(call, len(groups), then, then)
            for index, group in enumerate(groups):
                keys = dict.fromkeys(group.keys, b"")
                task = Task(next(iter(keys)), True, 2, 0, [], keys, False, only_reads=True, is_check=True)
                node.run(task.key, GroupStep.of(node, call.table, task), attempt.level, gather, index)
            if attempt.parts or attempt.has_locked_in_bulk:
                node.after(patience_ms, partial(yield_if_blocked, gather, then))

        def yield_if_blocked(gather: Gather, then: Callable[[Failure], None]) -> None:
            """The other step may wait for this one. Of a forwarded check, only its age tells that."""
            left = [each for at, each in enumerate(groups) if not (gather.records[at] or at in gather.failures)]
            is_old = node.now.now_ms - began_ms > patience_ms + CHECK_SHARE * node.config.request_timeout_ms
            if is_old or any(node.updates.is_blocked(node.bucket.row_key(each.name)) for each in left):
                then(MustYield())
            elif left:
                node.after(node.config.hedge_ms, partial(yield_if_blocked, gather, then))

        gather: Gather = wait(begin)
        if gather.failures:
            raise gather.worst() if is_refusal(gather.worst()) else Busy(CHANGED)
        for group, outcome in zip(groups, gather.records, strict=True):
            group.is_stale = result_of(outcome).fingerprints != {
                key: self.copies.fingerprint(key) for key in paced_if_many(group.keys)
            }


def lock(attempt: Attempt, bucket: Bucket, keys: Collection[bytes]) -> None:
    """Their groups, before a run. The owners compare the keys, and the first change of each part takes these items back."""
    groups: dict[bytes, list[bytes]] = {}
    for key in paced_if_many(keys):
        groups.setdefault(bucket.group_of(key), []).append(key)
    changes = {
        name: (some[0], msgpack.encode(Change(0, 0, [(FINGERPRINT, (key,)) for key in some])))
        for name, some in paced_if_many(groups.items())
    }
    attempt.run(changes)  # also without any: the age of the step counts from here


def _is_same(item: Item, before: bytes, now: bytes) -> bool:
    return before == now or (item[0] == OPERATION and item[1][1] == _PEEK and before[:1] == now[:1] == VALUE)


def value_in(reply: bytes) -> bytes:
    """Of an item that is no line."""
    if not reply.startswith(VALUE):
        raise CommandError(reply[1:-2].decode(errors="replace"))
    return reply[1:]
