"""Takes the items of a transaction across groups to their participants (R17), and notes which groups they use.

An *item* is a command, a read or an operation on the keys of one group. A *run* is one execution of the transaction's commands,
which may have to be repeated. Where an item is executed depends on its group:

    this node holds the group    the item runs at once, in the participant
    it has a copy of the keys    the item runs on that. If the group is written, its leaseholder repeats its items later
    otherwise                    the item runs at the leaseholder: at once if its reply is needed, and else with the first phase

Invariant: once an item of a group has not run on the copies, no later one does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import TypeAlias

from msgspec import Struct

from ringwise.core.consensus.intents import Placement
from ringwise.core.consensus.step_records import exists
from ringwise.core.consistency import QUORUM, without_fallbacks
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.merging.agreed import with_agreed_expiry
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.versions import context_of
from ringwise.core.errors import Busy, OverLimit
from ringwise.core.fibers import wait
from ringwise.core.operations import lists
from ringwise.core.operations.table import name_of
from ringwise.core.peers.messages import NodeId
from ringwise.core.slices import beside_the_loop, paced_if_many
from ringwise.core.transactions.coordinator import Attempt, Orders, Reports
from ringwise.core.transactions.orders import (
    FETCH,
    FINGERPRINT,
    OPERATION,
    OUTLINE,
    OVER_LIMIT,
    RECORD,
    SOURCE,
    VALUE,
    Conflict,
    Item,
    Order,
)
from ringwise.core.transactions.participant import LOADED_BYTES_MAX
from ringwise.server.errors import CommandError
from ringwise.server.execute.participant_commands import ItemView
from ringwise.server.execute.plan import PlanView

GROUPS_MAX = 128 * 1024
# Waiting items go to their leaseholders from this size on, so that no frame holds an event loop for long.
UNSENT_BYTES_MAX = 1024 * 1024
ITEM_BYTES = 1024  # Each item counts so much beside its words.
RUN_TIMEOUTS = 60  # A run may take so many request timeouts.
_PEEK = name_of(lists.list_peek).encode()  # Its reply has a position, which differs from run to run for a new element.

Use: TypeAlias = tuple[Sequence[bytes], Item, bool]  # An item comes with its keys, and with whether it writes.


class TooSlow(Busy):
    """A run of the transaction has used up its time. It is not repeated, because another run would be as slow."""

    text = "the transaction has not found all its keys in time, nothing was done; try again"


class Rerun(Busy):
    """The transaction has to run again, because of something that this run has found out, and not because of a conflict."""

    text = Conflict.text


class Diverged(Rerun):
    """The transaction has to run again, because an item's reply at the leaseholder differs from its reply on local copies."""


class _Unsent(Struct, gc=False):
    item: Item
    seed: int
    replies: list[bytes]  # Its reply belongs here. It is b"" unless the item has run on copies.
    at: int


class _Distant(Struct, eq=False):
    """A group whose leaseholder is another node."""

    name: bytes
    leaseholder: NodeId
    keys: dict[bytes, None] = {}
    unsent: list[_Unsent] = []
    is_on_copies: bool = True


class UsedGroups:
    """Routes the items of one run to their groups, and records which groups and keys the run uses. Its methods may wait for
    other nodes, and raise a Failure if the run has to be abandoned.
    """

    def __init__(self, view: PlanView, attempt: Attempt, writes_on_copies: bool, mirrors: dict[bytes, bytes]) -> None:
        """Begins a run of the attempt. `mirrors` has this node's copies of large collections from earlier runs, by key, and
        gets the new copies. Unless `writes_on_copies`, each write runs only at its leaseholder.
        """
        self._mirrors = mirrors
        self._view = view
        self._node = view.node
        self._attempt = attempt
        self._group_of = view.bucket.group_of
        self.copies = attempt.begin_run()
        self._writes_on_copies = writes_on_copies
        self._on_copies = ItemView.of(view.call.table, view.node, self.copies)
        self.groups: dict[bytes, bool] = {}  # Each name has whether the group is written, or so its commands say.
        self.written: dict[bytes, None] = {}
        self._written_at: dict[NodeId, bytes] = {}
        self._distant: dict[bytes, _Distant] = {}
        self._due: dict[bytes, _Distant] = {}  # those with items that have not run on copies
        self._due_bytes = 0
        self._read_on_copies: set[bytes] = set()  # Their leaseholders do not know that the run has read them.
        self._unheard: list[bytes] = []  # the replies for which no command waits
        self.until_ms = view.node.now.now_ms + RUN_TIMEOUTS * view.node.config.request_timeout_ms

    def prefetch(self, keys: Collection[bytes], with_copies: bool = True) -> None:
        """Loads the records of these keys in one go. Keys that another node leases are fetched only if `with_copies` is set."""
        # hot path
        attempt = self._attempt
        records = self.copies.records
        by_leaseholder = defaultdict[NodeId, list[bytes]](list)
        for key in paced_if_many(keys):
            if key not in records:
                by_leaseholder[attempt.leaseholder_of(key)].append(key)
        if self._node.id in by_leaseholder and (own := attempt.participant_at(self._node.id)) is not None:
            own.copies.fetch(paced_if_many(by_leaseholder.pop(self._node.id)), LOADED_BYTES_MAX)
        if not (by_leaseholder and with_copies):
            return
        for leaseholder, report in self._ask(
            {leaseholder: Order(some, [], FETCH) for leaseholder, some in by_leaseholder.items()}
        ).items():
            records.update(dict.fromkeys(by_leaseholder[leaseholder]))
            for key, record in report.copies.items():
                self._node.slices.check()
                records[key] = indexed_if_large(record)

    def place_of(self, keys: Sequence[bytes], writes: bool) -> ItemView | _Distant:
        """Records that the transaction uses these keys of one group, and returns the object that takes the group's items.

        If this node is the leaseholder, that is an `ItemView`, which executes items at once. Otherwise it is a `_Distant`,
        which collects them for the leaseholder. Raises OverLimit if the transaction uses too many groups.
        """
        # hot path
        key = keys[0]
        groups = self.groups
        name = self._group_of(key)
        leaseholder = self._attempt.leaseholder_of(key)
        if writes:
            groups[name] = True
            self._written_at[leaseholder] = key
            for each in keys:
                self.written[each] = None
        elif name not in groups:
            groups[name] = False
        if len(groups) > GROUPS_MAX:
            raise OverLimit(f"a transaction may use {GROUPS_MAX} groups of keys; divide it, or send a plain pipeline")
        if (own := self._attempt.participant_at(leaseholder)) is not None:
            return own.runner  # type: ignore[return-value]
        group = self._distant.get(name) or self._distant.setdefault(name, _Distant(name, leaseholder))
        for each in keys:
            group.keys[each] = None
            if writes and each in self._read_on_copies:  # R11: the write does not count as blind.
                self._read_on_copies.remove(each)
                group.unsent.append(_Unsent((FINGERPRINT, (each,)), 0, [b""], 0))
        return group

    def run(self, uses: Sequence[Use], on_copies: bool = True) -> list[bytes]:
        """Runs items that do not depend on each other, and returns their replies in order."""
        replies = list[bytes]()
        has_unanswered = False
        self.prefetch([key for keys, _, _ in uses for key in keys], on_copies)
        for keys, item, writes in paced_if_many(uses):
            if isinstance(place := self.place_of(keys, writes), ItemView):
                replies.append(place.reply_to(item))
            elif on_copies and (self._writes_on_copies or not writes) and self._has_copies(place, keys):
                seed = 1 + self._node.rng.getrandbits(48)
                self._on_copies.seed = seed
                place.unsent.append(_Unsent(item, seed, replies, len(replies)))
                replies.append(self._on_copies.reply_to(item))
            else:
                self.send_later(place, item, replies)
                has_unanswered = True
        if has_unanswered:
            self._send_due()
        check_limits(replies)
        return replies

    def run_unheard(self, uses: Sequence[Use]) -> None:
        """Runs operations whose results nobody needs. Those for other nodes cost no round trip of their own."""
        self.prefetch([keys[0] for keys, _, _ in uses], with_copies=False)
        for use in paced_if_many(uses):
            keys, item, writes = use
            if isinstance(place := self.place_of(keys, writes), ItemView):
                self._unheard.append(place.reply_to(item))
            elif self._has_copies(place, keys):  # Later commands may need them.
                self._unheard += self.run([use])
            else:
                self.send_later(place, item, self._unheard)

    def send_later(self, group: _Distant, item: Item, replies: list[bytes]) -> None:
        """Queues an item for the group's leaseholder, and appends a placeholder to `replies`. The item's reply replaces the
        placeholder by the end of the prepare phase.
        """
        # hot path
        group.is_on_copies = False
        group.unsent.append(_Unsent(item, 0, replies, len(replies)))
        replies.append(b"")
        self._due[group.name] = group
        self._due_bytes += ITEM_BYTES + sum([len(word) for word in item[1] if type(word) is bytes])
        if self._due_bytes > UNSENT_BYTES_MAX:
            self._send_due()

    def _send_due(self) -> None:
        groups = self._due.values()
        self._due = {}
        self._due_bytes = 0
        self._take_replies(groups, self._ask(self._orders(groups)))

    def _has_copies(self, group: _Distant, keys: Sequence[bytes]) -> bool:
        return group.is_on_copies and None not in map(self.copies.records.get, keys)

    def read(self, keys: Sequence[bytes], is_whole: bool) -> dict[bytes, bytes]:
        """Returns the records of these keys, including the transaction's changes so far. Unless `is_whole`, a large
        collection at another node comes as an outline.
        """
        self.prefetch(keys)
        found = {}
        asked = []
        for key in paced_if_many(keys):
            if isinstance(place := self.place_of([key], False), ItemView):
                found[key] = place.read(key)
            elif self._has_copies(place, [key]):
                found[key] = self.copies.working_copy(key).record
                self._read_on_copies.add(key)
            else:
                asked.append(key)
        replies = self.run(
            [([key], (SOURCE if is_whole else OUTLINE, (key,)), False) for key in asked], on_copies=False
        )
        for key, reply in zip(asked, replies, strict=True):
            record = indexed_if_large(value_in(reply))
            found[key] = self._whole(key, record) if is_whole and is_outline(record) else record
        return found

    def _whole(self, key: bytes, outline: bytes) -> bytes:
        """Returns the whole record of a large collection of which the leaseholder has sent only this outline.

        It uses a copy from an earlier run, or from a quorum read (V4). If that copy does not match the outline, it raises
        Conflict. But if the transaction has changed the collection, or the leaseholder repairs stale copies in this attempt,
        it asks the leaseholder for the record.
        """
        began_ms = self._node.now.now_ms
        record = self._mirror_after_changes(key)
        if record is None or context_of(record) != context_of(outline):
            get = partial(self._node.reads.get, bucket=self._view.bucket, ordered=False, raw=True)
            if (gather := self._view.gather([partial(get, key, without_fallbacks(QUORUM))])).failures:
                raise gather.worst()
            record = gather.records[0]
        self.until_ms += self._node.now.now_ms - began_ms
        self._mirrors[key] = record
        if context_of(record) == context_of(outline):
            return with_agreed_expiry(record, self.copies.wall_ms) if is_linearizable(record) else record
        if not (self._attempt.terms.repairs or key in self.written):
            raise Conflict
        (reply,) = self.run([([key], (RECORD, (key,)), False)])
        return beside_the_loop(partial(indexed_if_large, value_in(reply)))

    def _mirror_after_changes(self, key: bytes) -> bytes | None:
        """Returns the copy of a large collection that an earlier run has kept, updated with the leaseholder's later changes.
        Returns None if there is no such copy, or if this node is an owner of the key.
        """
        node = self._node
        bucket = self._view.bucket
        slot = bucket.slot_of(key)
        if key not in self._mirrors or node.topology.stores(node.id, slot):
            return None
        leaseholder = self._attempt.leaseholder_of(key)
        record: bytes | None = wait(
            partial(node.transfer.catch_up.fetch, leaseholder, slot, bucket.row_key(key), self._mirrors[key])
        )
        return record

    # -- the leaseholders

    def _ask(self, orders: Orders) -> Reports:
        if self._node.now.now_ms > self.until_ms:
            raise TooSlow
        return self._attempt.ask(orders)

    def _orders(self, groups: Collection[_Distant], is_last: bool = False) -> Orders:
        """Returns a request for each leaseholder, with the unsent items of its groups. With `is_last`, a request names all
        the keys that were used in these groups, and otherwise one key of each group.
        """
        # hot path
        orders = defaultdict[NodeId, Order](Order)
        for group in paced_if_many(groups):
            order = orders[group.leaseholder]
            key = next(iter(group.keys))
            order.keys += group.keys if is_last else (key,)
            if group.is_on_copies and not self.groups[group.name]:
                group.unsent = []
            for each in group.unsent:
                order.items.append((key, each.item, each.seed))
        return orders

    def _take_replies(self, groups: Collection[_Distant], reports: Reports) -> None:
        # hot path
        replies = {leaseholder: iter(report.replies) for leaseholder, report in reports.items()}
        for group in paced_if_many(groups):
            unsent = group.unsent
            group.unsent = []
            for each in unsent:
                reply = next(replies[group.leaseholder])
                if not each.seed:
                    each.replies[each.at] = reply
                elif not _is_same(each.item, each.replies[each.at], reply):
                    raise Diverged

    def prepare(self, placement: Placement | None, keeps_changes: bool) -> None:
        # hot path
        groups = self._distant.values()
        orders = self._orders(groups, is_last=True)
        if self._attempt.own is not None:
            orders[self._node.id] = Order()
        self._take_replies(
            groups, self._attempt.prepare(orders, self._written_at if keeps_changes else None, placement)
        )
        check_limits(self._unheard if keeps_changes else ())
        for reply in paced_if_many(self._unheard) if keeps_changes else ():
            value_in(reply)

    # -- after the run

    def keys(self) -> dict[bytes, None]:
        own = self._attempt.own.copies.working_copies if self._attempt.own else ()
        return dict.fromkeys([*own, *[key for group in self._distant.values() for key in group.keys]])

    def found_keys(self) -> set[bytes]:
        """Returns the keys whose records this node has loaded for the run. Its clock is already later than their last steps."""
        return {*self.copies.records, *(self._attempt.own.copies.rows if self._attempt.own else ())}

    def has_existed(self, key: bytes) -> bool | None:
        """Returns whether the key existed before the run, or None if the transaction cannot tell."""
        own = self._attempt.own
        group = self._distant.get(self._group_of(key))
        record = self.copies.records.get(key)
        if own is not None and key in own.copies.working_copies:
            record = own.copies.rows[key][2]
        elif group is None or key not in group.keys:
            return None
        return None if record is None or is_linearizable(record) else exists(record, self.copies.wall_ms)


def _is_same(item: Item, before: bytes, now: bytes) -> bool:
    return before == now or (item[0] == OPERATION and item[1][1] == _PEEK and before[:1] == now[:1] == VALUE)


def check_limits(replies: Iterable[bytes]) -> None:
    for reply in replies:
        if reply.startswith(OVER_LIMIT):
            raise OverLimit(reply[1:].decode())


def value_in(reply: bytes) -> bytes:
    """Returns the value in the reply to a read or an operation, or raises CommandError if the reply is an error."""
    if not reply.startswith(VALUE):
        raise CommandError(reply[1:-2].decode(errors="replace"))
    return reply[1:]
