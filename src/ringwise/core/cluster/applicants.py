"""The nodes that wait outside the cluster, because their data centre does not count yet (T7).

A further data centre turns the default level into `local_quorum`, so a mistyped name must not found one. A data centre *counts*
if it has a member, if the N of a bucket names it, or if as many machines ask to join it as a key has copies.

    us2 ── Join ──▶ us1 ── Join(followers us2) ──▶ eu1 ── Applicant(us1), Applicant(us2) ──▶ all other members
                        ◀── JoinRefused("2 of 3") ──

Invariants
- An *applicant* is no member. It has no document, so it serves no client, and its directory is bound to no data centre.
- Nothing about it is stored. The members forget it when it stops asking.
- The data centre of a member always counts, so a document needs no field for that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ringwise.core.cluster.copies import copies_in, copies_text, label_of
from ringwise.core.cluster.document import Document, Member
from ringwise.core.cluster.document_changes import MEMBERS_MAX, ChangeRefused
from ringwise.core.cluster.machines import machine_of
from ringwise.core.cluster.paxos_messages import Applicant

SHARE_MS = 1_000.0  # between two messages about one applicant, which go to all members
REMEMBER_MS = 4_000.0  # an applicant counts for so long, because it may have stopped


class _Heard(NamedTuple):
    applicant: Applicant
    at_ms: float


class Applicants:
    """The applicants of which this member has heard lately."""

    def __init__(self) -> None:
        self._heard: dict[tuple[str, int], _Heard] = {}  # by address, so that a node that is emptied again counts once

    def note(self, applicant: Applicant, now_ms: float) -> bool:
        """Records that a node waits. Returns whether that is news, which the other members should hear, too."""
        address = applicant.member.address
        known = self._heard.get(address)
        if known is not None and known.applicant == applicant and now_ms - known.at_ms < SHARE_MS:
            return False
        self._heard = {each.applicant.member.address: each for each in self._recent(now_ms)}
        if address not in self._heard and len(self._heard) >= MEMBERS_MAX:
            return False
        self._heard[address] = _Heard(applicant, now_ms)
        return True

    def check(self, document: Document, member: Member, asking: Iterable[Applicant], now_ms: float) -> None:
        """Raises ChangeRefused if the data centre of the new `member` does not count yet. Besides the known applicants, it
        considers the nodes that are `asking` now.
        """
        waiting = self._by_datacenter(document, now_ms, asking).get(member.dc, [])
        if reason := _why_waiting(document, member.dc, waiting):
            raise ChangeRefused(reason, again=True)

    def datacenters(self, document: Document, now_ms: float) -> Collection[str]:
        """Returns the data centres that have applicants and no members."""
        return self._by_datacenter(document, now_ms).keys()

    def reasons(self, document: Document, now_ms: float) -> dict[str, str]:
        """Returns, for each data centre whose applicants have to wait, a sentence that says for what."""
        waiting = sorted(self._by_datacenter(document, now_ms).items())
        return {name: reason for name, each in waiting if (reason := _why_waiting(document, name, each))}

    def _recent(self, now_ms: float) -> list[_Heard]:
        return [each for each in self._heard.values() if now_ms - each.at_ms < REMEMBER_MS]

    def _by_datacenter(
        self, document: Document, now_ms: float, asking: Iterable[Applicant] = ()
    ) -> dict[str, list[Applicant]]:
        applicants = {each.applicant.member.address: each.applicant for each in self._recent(now_ms)}
        applicants.update((each.member.address, each) for each in asking)
        datacenters: dict[str, list[Applicant]] = {}
        for _, each in sorted(applicants.items()):
            if each.member.dc not in document.present_datacenters and document.member(each.member.id) is None:
                datacenters.setdefault(each.member.dc, []).append(each)
        return datacenters


def _why_waiting(document: Document, datacenter: str, applicants: Collection[Applicant]) -> str:
    """Returns what the `applicants` of a data centre wait for, or "" if that data centre counts."""
    is_named = any(isinstance(rules.n, dict) and datacenter in rules.n for rules in document.buckets)
    if is_named or datacenter in document.present_datacenters:
        return ""
    n = document.replicas
    needed = n if isinstance(n, int) else max(n.values())
    members = [each.member for each in applicants]
    if len({each.host for each in (*document.members, *members)}) == 1:
        count, unit = sum(each.nodes for each in applicants), "nodes"
    else:
        count, unit = len(set(map(machine_of, members))), "machines"
    if count >= needed:
        return ""
    present = sorted(document.present_datacenters)
    copies = {name: copies_in(n, name) for name in present if copies_in(n, name)} | {datacenter: count}
    addresses = ", ".join(f"{each.host}:{each.peer_port}" for each in members)
    return (
        f"the new data centre {label_of(datacenter)} has {count} of {needed} {unit}, so its nodes wait ({addresses}): "
        f"start more there, or let it in with 'ringwise bucket set 0 --n {copies_text(copies)}'; "
        f"if the name is a mistake, restart them with --datacenter {' or '.join(map(label_of, present))}"
    )
