"""Coordinates a transaction whose holders may run 0.6.0. Each group is reserved before its first item runs."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import groupby

from msgspec import msgpack

from ringwise.core.consensus.intents import Placement
from ringwise.core.errors import Busy, Failure, Flushed, Relayed, UnknownOutcome
from ringwise.core.fibers import wait_for_each
from ringwise.core.peers.messages import RELEASE, NodeId, PartReply, PartRequest
from ringwise.core.previous_release.commands import BEGIN, COMMIT, NEWS, PLACE, PREPARE, RUN, Change
from ringwise.core.previous_release.part import CONFIRMED, HAS_SYNCED_INTENT
from ringwise.core.previous_release.participant import MustYield
from ringwise.core.slices import paced_if_many
from ringwise.core.transactions.coordinator import Attempt, Orders, Reports
from ringwise.core.transactions.copies import FetchedCopies
from ringwise.core.transactions.orders import ABORTED, FETCH, FINGERPRINT, Conflict, Item, Report
from ringwise.core.transactions.recovery import STEPS_AT_ONCE
from ringwise.core.transactions.requests import Reply

ONE_BY_ONE_MAX = 100  # After a conflict, so many groups are taken one after another.


class GroupByGroup(Attempt):
    def begin_run(self) -> FetchedCopies:
        self._keys: dict[bytes, bytes] = {}  # Each group with a part has one of its keys here.
        self._sent: dict[bytes, int] = {}  # It has got so many items.
        self._used: dict[bytes, None] = {}
        self._outcomes: dict[bytes, bytes] = {}
        return super().begin_run()

    def part_at(self, holder: NodeId) -> None:
        return None

    @property
    def blocks_others(self) -> bool:
        return self.has_lock or bool(self._contacts.nodes)

    def ask(self, orders: Orders) -> Reports:
        group_of, items = self._bucket.group_of, dict[bytes, list[Item]]()
        for order in orders.values():
            for key in paced_if_many(order.keys) if order.kind == FETCH else ():
                self._keys.setdefault(group_of(key), key)
                items.setdefault(group_of(key), []).append((FINGERPRINT, (key,)))
            for key, item, _ in paced_if_many(order.items):
                self._keys.setdefault(name := group_of(key), key)
                self._used[name] = None
                items.setdefault(name, []).append(item)
        replies = {name: iter(some) for name, some in self._run(items).items()}
        return {
            holder: Report([next(replies[group_of(key)]) for key, _, _ in paced_if_many(order.items)])
            for holder, order in orders.items()
        }

    def _run(self, items: dict[bytes, list[Item]]) -> dict[bytes, list[bytes]]:
        """All transactions take their groups in one order, so they seldom deadlock. At first, they go by sets of owners."""
        replies, serving = {}, self._shared.topology.serving
        owners = {name: sorted(serving[self._bucket.slot_of(self._keys[name])]) for name in paced_if_many(items)}
        in_order = sorted(items, key=lambda name: (owners[name], name))
        one_by_one = self.has_lock and len(items) <= ONE_BY_ONE_MAX
        for _, names in groupby(in_order, None if one_by_one else owners.__getitem__):
            changes = {name: Change(self.terms.wall_ms, self._sent.get(name, 0), items[name]) for name in names}
            requests = {name: (RUN if each.kept else BEGIN, msgpack.encode(each)) for name, each in changes.items()}
            for name, packed in self._ask_parts(requests).items():
                if (news := NEWS.decode(packed)).kept < changes[name].kept:
                    raise Conflict
                replies[name], self._sent[name] = news.replies, news.kept + len(news.replies)
        return replies

    def prepare(self, orders: Orders, written: dict[NodeId, bytes] | None, placement: Placement | None) -> Reports:
        reports, self._placement = self.ask(orders), placement
        last = self._bucket.group_of(placement.key) if placement else None
        request = PREPARE, placement.encode() if placement else b""
        if written is not None:
            self._outcomes = self._ask_parts({name: request for name in self._used if name != last})
        return reports

    def commit(self, written: Collection[bytes]) -> None:
        changed, is_unknown = [name for name, outcome in self._outcomes.items() if outcome != CONFIRMED], False
        if self.terms.prefix not in self._shared.buckets.live:
            raise Flushed
        if not (changed or self._placement):
            return
        self._last_word = None
        if self._placement is not None:
            last = self._bucket.group_of(self._placement.key)
            is_unknown = self._ask_each({last: (PLACE, b"")}, until_failure=False)[last] != CONFIRMED
        self._decide(HAS_SYNCED_INTENT in self._outcomes.values(), is_unknown)
        self._last_word = RELEASE
        outcomes = self._ask_each(dict.fromkeys(changed, (COMMIT, b"")), until_failure=False)
        self.end()
        if (left := [self._keys[name] for name, outcome in outcomes.items() if outcome != CONFIRMED]) or is_unknown:
            self._finish(left)

    def _ask_parts(self, requests: Mapping[bytes, tuple[int, bytes]]) -> dict[bytes, bytes]:
        answers = {}
        for name, outcome in self._ask_each(requests, until_failure=True).items():
            if not isinstance(outcome, Failure):
                answers[name] = outcome
            elif outcome.code == MustYield.code:
                raise Conflict
            elif outcome.code == UnknownOutcome.code:  # That is the outcome of an intent, which will be aborted.
                raise Busy(ABORTED)
            else:
                raise self.blame(self.holder_of(self._keys[name]), outcome)
        return answers

    def _ask_each(
        self, requests: Mapping[bytes, tuple[int, bytes]], until_failure: bool
    ) -> dict[bytes, bytes | Failure]:
        return wait_for_each(
            lambda name, then: self._ask(name, *requests[name], then), requests, STEPS_AT_ONCE, until_failure
        )

    def _ask(self, name: bytes, kind: int, packed: bytes, then: Reply) -> None:
        key, bucket = self._keys[name], self._bucket

        def hear(reply: PartReply | None) -> None:
            if reply is None:
                then(self.avoid(self.holder_of(key)))
            else:
                then(
                    Relayed(reply.code, reply.data.decode(errors="replace"), unknown=False)
                    if reply.code
                    else reply.data
                )

        head = 0, 0, kind, b"", self._lessons.began, bucket.number
        request = PartRequest(*head, key, self.terms.level, packed, len(self._keys) == 1)
        self._contacts.ask(self.holder_of(key), request, hear, bucket.slot_of(key))
