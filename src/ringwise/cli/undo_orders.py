"""Has the members write a flush back among themselves, and follows their progress (S13). No row passes through the command.

    STAGE on the members that keep it ─▶ for each bucket: RESTORE with a share of the slots, PROGRESS until all end ─▶ FINISH

If a member fails, its unfinished slots go to the others. But the undo stops if that member has a snapshot. A transaction that
was never acknowledged may be in this snapshot alone, so the keys that are restored without it could show the transaction in part.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import click
import msgspec

from ringwise.admin.flushes import KeptBucket
from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import (
    POLL_S,
    TIMEOUT_S,
    ask_all,
    ask_each,
    document_at,
    failure_text,
    run_jobs,
    share_progress,
)
from ringwise.cli.output import warn
from ringwise.cli.saved_buckets import Result, target_bucket
from ringwise.cli.undo_members import Undo
from ringwise.core.cluster.bucket_rules import find
from ringwise.core.cluster.bucket_slots import slots_of_bucket
from ringwise.core.cluster.document import BucketRules, Document, Member
from ringwise.core.cluster.topology import Topology
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.undo.order import LOW_ON_SPACE, SLOTS_AT_ONCE_MAX, Order, Progress, Tally, share_out

BYTES_AT_ONCE = (
    64 * 1024 * 1024
)  # A member takes the slots for about so much data together, and may have to fetch them.
TORN = "a transaction that was under way at the flush may come back in part"
UNFINISHED = "The undo is unfinished, and the members keep the flush for it"


def undo_at_nodes(undo: Undo, report: Callable[[Result], None]) -> list[KeptBucket]:
    """Has the members write the buckets of a flush back, and reports each.

    Returns the buckets that are left because a member's disk lacks room for both the flush and the restored keys.
    Raises ClickException, CallError and TransferError.
    """
    flush = undo.flush
    members = undo.members
    number = str(flush.number)
    ending = "STOP"
    try:
        staged = run_jobs(members.keeping(flush), members.failures, "verifying", "RW.UNDO", "STAGE", number)
        stored = {bytes.fromhex(prefix) for each in staged.values() for prefix in each["prefixes"]}
        if not staged:
            raise click.ClickException(f"{failure_text(members.failures)}. Nothing was restored")
        if text := undo.check_members():
            warn(text)
        left_out = 0
        for at, bucket in enumerate(flush.buckets):
            work = _BucketUndo(undo, bucket)
            label = undo.target or bucket.label
            if bucket.prefix in stored or bucket.is_worth_undoing:
                with target_bucket(undo.node, f"flush-{number}", work.rules, label):
                    tally = work.run(label, undo.node)
                if tally is None:
                    return flush.buckets[at:]
                report(Result.of(label, tally, undo.mode, undo.node))
                left_out += tally.left_out
        ending = "STOP" if left_out else "FINISH"
        return []
    finally:
        # A member that does not hear this stops by itself, and keeps the flush for longer.
        ask_all(members.clients, members.failures.copy(), "RW.UNDO", ending, number)


class _BucketUndo:
    """Gives the members orders for one flushed bucket, until all its slots are done."""

    def __init__(self, undo: Undo, bucket: KeptBucket) -> None:
        self.rules = bucket.rules_in(undo.document)
        self._undo = undo
        self._members = undo.members
        self._bucket = bucket
        self._slots = slots_of_bucket(self.rules.number)
        self._left = set(self._slots)

    def run(self, label: str, node: NodeClient) -> Tally | None:
        """Has the keys written into the bucket with this label. Returns None, after a warning, if a member has stopped because
        its disk is nearly low on space. Raises ClickException.
        """
        present = document_at(node)
        if (target := find(present, label)) is None:
            raise click.ClickException(f"bucket {label} was dropped meanwhile. {UNFINISHED}: run the command again")
        tally = Tally()
        with share_progress(f"restoring {label}") as show:
            while self._left:
                keepers = self._members.keeping(self._undo.flush)
                orders = self._orders(present, target)
                reports = self._follow(orders, show)
                for member, progress in reports.items():
                    tally.add(progress.tally)
                    self._left.difference_update(orders[member].slots[: progress.slots])
                if low := {member: each.error for member, each in reports.items() if each.error == LOW_ON_SPACE}:
                    warn(
                        f"{failure_text(low)}. The undo goes on from a download, so that the flush can be erased there"
                    )
                    return None
                self._judge(reports, keepers)
        return tally

    def _orders(self, present: Document, target: BucketRules) -> dict[Member, Order]:
        """Returns an order for each member that is to work on some of the unfinished slots."""
        members = self._members
        working = {each.id: each for each in members.clients if each not in members.failures}
        keepers = [each.id for each in members.keeping(self._undo.flush._replace(buckets=[self._bucket]))]
        if not keepers:
            raise click.ClickException(f"{failure_text(members.failures)}. {UNFINISHED}: start what is down")
        topology = Topology()
        # In a bucket with other slots, the keys have other owners. Then the members that have the rows do the work.
        topology.install(present if slots_of_bucket(target.number) == self._slots else self._undo.document)
        at_once = max(1, min(SLOTS_AT_ONCE_MAX, BYTES_AT_ONCE * len(self._slots) // max(1, self._bucket.size_bytes)))
        head = self._undo.flush.number, self._undo.document.encode(), self._bucket.prefix, keepers
        prefix = BucketIncarnation(target.number, target.incarnation).prefix
        shares = share_out(sorted(self._left), topology, working, keepers)
        return {working[each]: Order(*head, slots, at_once, prefix, self._undo.mode) for each, slots in shares.items()}

    def _follow(self, orders: Mapping[Member, Order], show: Callable[[float], None]) -> dict[Member, Progress]:
        """Sends the members their orders, waits until each has finished or failed, and returns the last progress of each. It
        returns early if a member reports an error, unless --partial lets the others make up for that.
        """
        members = self._members
        ids = self._ask(orders, lambda member: ("RESTORE", msgspec.msgpack.encode(orders[member])))
        reports = {member: Progress() for member in ids}
        while any(not each.has_ended and member not in members.failures for member, each in reports.items()):
            time.sleep(POLL_S)
            asked = self._ask(
                members.clients, lambda member: ("PROGRESS", str(self._undo.flush.number), ids.get(member, ""))
            )
            reports |= {member: msgspec.msgpack.decode(asked[member], type=Progress) for member in asked.keys() & ids}
            if any(each.error and not (each.failed_keeper and self._undo.partial) for each in reports.values()):
                break
            show(1 - (len(self._left) - sum(each.slots for each in reports.values())) / len(self._slots))
        return reports

    def _judge(self, reports: Mapping[Member, Progress], keepers: Collection[Member]) -> None:
        """Raises ClickException if the members' `reports` show that the undo cannot go on. `keepers` are the members with a
        snapshot. The undo stops if an order has failed for another reason than a keeper's failure. Without --partial, it also
        stops if a keeper has failed while slots are unfinished.
        """
        members = self._members
        if errors := {member: each.error for member, each in reports.items() if each.error and not each.failed_keeper}:
            raise click.ClickException(f"{failure_text(errors)}. {UNFINISHED}: run the command again")
        reasons = {each.failed_keeper: each.error for each in reports.values()}
        for member in members.clients:
            if member.id in reasons:
                members.failures.setdefault(member, reasons[member.id])
        lost = {member: reason for member, reason in members.failures.items() if member in keepers}
        if not (self._left and lost):
            return
        if not self._undo.partial:
            advice = "start what is down, and run the command again"
            raise click.ClickException(f"{failure_text(lost)}. {UNFINISHED}: {advice}. Without these members, {TORN}")
        warn(f"{self._undo.check_members() or failure_text(lost)}; {TORN}")

    def _ask(
        self, asked: Iterable[Member], words_for: Callable[[Member], tuple[str | bytes, ...]]
    ) -> dict[Member, Any]:
        """Sends RW.UNDO to those of these members that have not failed, and returns the replies. It notes new failures."""

        def ask(member: Member) -> Any:
            return self._members.clients[member].call("RW.UNDO", *words_for(member), timeout_s=TIMEOUT_S)

        return ask_each(asked, self._members.failures, ask)
