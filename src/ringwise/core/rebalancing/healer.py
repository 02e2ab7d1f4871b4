"""Watches the members that are down, and proposes the steps of healing (T10). healing.py has the conditions.

    each member counts for how long the same members have been down ─ Absence ─▶ the first live member ─▶ one topology document

Invariants
- Only time in which a node runs counts, by its monotonic clock. The count begins again when another member goes or comes back.
- A step is proposed only for the document that all reports name.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import ceil, inf

from ringwise.core.cluster.document import Document, Member, NodeId, names_of
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.paxos import Change, Paxos, ProposalFailed
from ringwise.core.errors import Overloaded
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Absence
from ringwise.core.rebalancing.healing import Remedy, can_refill, claimed_by, is_upgrading, next_step, set_delay

INTERVAL_MS = 1_000.0
COUNTED_MS_MAX = 1_500.0  # Of a longer interval, the rest was a pause of this node.
RECENT_MS = 4_000.0  # A report, or the request of an empty node, counts for so long.


class Healer:
    """Proposes to remove or replace members that stay down. `audit` logs each change first, and may raise Overloaded."""

    def __init__(self, shared: SharedState, paxos: Paxos, space: Callable[[], tuple[int, int, int]]) -> None:
        """Takes `space`, a function that returns the free, reserved and stored bytes of this node's disk (S12)."""
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._conditions = shared.conditions
        self.audit: Callable[..., None] = lambda _event, **_: None
        self._paxos = paxos
        self._space = space
        self._chosen_delay_s = shared.config.heal_after_s  # It is None once the document has had it.
        self._absent: list[NodeId] = []
        self._absent_ms = self._counted_ms = 0.0
        self._applicants: dict[NodeId, tuple[Member, float]] = {}
        self._reports: dict[NodeId, tuple[Absence, float]] = {}
        self._refill_view: object = None
        self._can_refill = False
        self._is_busy = False  # A worker or the voters are deciding.
        shared.timers.add(self._go_on)

    def note_applicant(self, applicant: Member) -> None:
        """Remembers an empty node that asks for the place of a member."""
        document = self._topology.document
        if document is not None and (member := claimed_by(document, applicant)) is not None:
            self._applicants[member.id] = applicant, self._now.now_ms

    def can_refill(self) -> bool:
        """Returns whether a member that comes back with an outdated data directory may discard it, and copy its data anew."""
        document = self._topology.document
        if document is None or not document.heal_after_s:
            return False
        view = document.epoch, [node for node in self._topology.members if not self._peers.is_up(node)]
        if view != self._refill_view:  # Each Hello asks.
            self._can_refill = can_refill(document, view[1])
            self._refill_view = view
        return self._can_refill

    def receive(self, link: Link, report: Absence) -> None:
        if link.peer in self._topology.members:
            self._reports[link.peer] = report, self._now.now_ms

    def _go_on(self) -> float:
        document = self._topology.document
        now_ms = self._now.now_ms
        if document is None or self._peers.me not in self._topology.members:
            return inf
        if self._chosen_delay_s == document.heal_after_s:
            self._chosen_delay_s = None
        absent = sorted(self._peers.dead.intersection(self._topology.members)) if document.heal_after_s else []
        if absent != self._absent:
            self._absent = absent
            self._absent_ms = 0.0
            self._counted_ms = now_ms
            self._show(None)
        is_choosing = self._chosen_delay_s is not None
        if not (absent or is_choosing):
            return inf
        if now_ms >= self._counted_ms + INTERVAL_MS:
            self._absent_ms += min(now_ms - self._counted_ms, COUNTED_MS_MAX)
            self._counted_ms = now_ms
            if is_choosing:
                self._propose_delay(self._chosen_delay_s or 0)
            else:
                self._report(document)
        return self._counted_ms + INTERVAL_MS

    def _propose_delay(self, delay_s: int) -> None:
        """Proposes the value of `--heal-after` as the cluster's delay of healing, unless a proposal is open or no majority is
        up.
        """
        if not self._is_busy and self._is_majority_up():
            self._propose(
                partial(set_delay, delay_s=delay_s), f"heal {delay_s}s" if delay_s else "heal off", "--heal-after"
            )

    def _is_majority_up(self) -> bool:
        document = self._topology.document
        return document is not None and self._paxos.voters_up >= document.majority()

    def _report(self, document: Document) -> None:
        members = self._topology.members
        since_ms = self._now.now_ms - RECENT_MS
        self._applicants = {node: each for node, each in self._applicants.items() if each[1] > since_ms}
        self._reports = {node: each for node, each in self._reports.items() if each[1] > since_ms}
        claims = {
            node: applicant.address == members[node].address
            for node, (applicant, _) in self._applicants.items()
            if node in self._absent
        }
        free, reserved, stored = self._space()
        report = Absence(document.epoch, self._absent, self._absent_ms, claims, free - reserved, stored + reserved)
        first = next(node for node in members if node not in self._absent)
        if first != self._peers.me:
            self._peers.post_over_any_link(first, report)
            self._show(None)
        elif is_upgrading(self._topology):
            self._show(ChangeRefused("an upgrade is under way"))
        elif not self._is_busy:
            self._is_busy = True
            reports = {node: each for node, (each, _) in self._reports.items()} | {first: report}
            then = partial(self._take_step, document, self._absent)
            self._store.compute(partial(next_step, document, self._absent, reports), then)

    def _take_step(self, document: Document, absent: list[NodeId], step: Remedy | BaseException) -> None:
        self._is_busy = False
        if not isinstance(step, Remedy | ChangeRefused):
            raise step
        if absent is not self._absent or document.epoch != self._topology.epoch:
            return
        self._show(step)
        if isinstance(step, Remedy) and step.following is not None and not step.wait_ms:

            def change(newest: Document) -> Document | None:
                if newest.epoch != document.epoch:
                    raise ChangeRefused("the topology has changed meanwhile")
                return step.following

            self._propose(change, f"{step.command} {names_of(step.members)}", "healing")

    def _propose(self, change: Change, command: str, reason: str) -> None:
        """Proposes a change, but only if the audit log has room for its line, as with an operator's command."""

        def decided(result: Document | ProposalFailed) -> None:
            self._is_busy = False
            if isinstance(result, ProposalFailed):
                self._log("audit_failed", by=reason, command=command, error=result.reason)

        if self._log("audit", by=reason, command=command):
            self._is_busy = True
            self._paxos.propose(change, decided, self._now.now_ms)

    def _log(self, event: str, **fields: str) -> bool:
        """Returns whether the audit log has taken the event. An overloaded log counts the loss itself."""
        try:
            self.audit(event, **fields)
        except Overloaded:
            return False
        return True

    def _show(self, outlook: Remedy | ChangeRefused | None) -> None:
        down = names_of(self._topology.members[node] for node in self._absent)
        if isinstance(outlook, ChangeRefused):
            self._conditions.set(
                "healing_blocked",
                f"healing does nothing about {down}: {outlook.reason}",
            )
        else:
            self._conditions.clear("healing_blocked")
        if isinstance(outlook, Remedy):
            names = names_of(outlook.members)
            when = _time_text(outlook.wait_ms)
            outcome = "lets an empty node take the place of" if outlook.command == "replace" else "gives up"
            self._conditions.set(
                "healing_planned",
                f"healing {outcome} {names} {when}",
            )
        else:
            self._conditions.clear("healing_planned")


def _time_text(wait_ms: float) -> str:
    """Returns a rough phrase such as "within 5 minutes". An exact time would flood the log, which gets each new warning."""
    minutes = ceil(wait_ms / 60_000)
    if minutes > 120:
        return f"within {ceil(minutes / 60)} hours"
    return f"within {minutes} minutes" if minutes > 1 else "within a minute"
