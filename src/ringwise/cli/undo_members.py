"""Asks the members about the flushes that they keep, and judges whether those that answer have all writes (S13)."""

from __future__ import annotations

from typing import NamedTuple

import click
import msgspec

from ringwise.admin.flushes import Flush, flushes_in, may_lack_writes
from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import TIMEOUT_S, ask_all, document_in, failure_text
from ringwise.core.cluster.document import Document, Member
from ringwise.core.undo.order import Mode
from ringwise.storage.backups.flushed import FlushNote


class Members:
    """Has a client for each member of the cluster. A member that has failed once is not asked again."""

    def __init__(self, clients: dict[Member, NodeClient]) -> None:
        self.clients = clients
        self.failures: dict[Member, str] = {}  # Each has its reason.

    def flushes(self) -> list[Flush]:
        """Returns the flushes that the members keep, the oldest first. Raises ClickException if no member answers."""
        replies = ask_all(self.clients, self.failures, "RW.UNDO", "LIST")
        if not replies:
            raise click.ClickException(failure_text(self.failures))
        notes = [note for reply in replies.values() for note in msgspec.json.decode(reply, type=list[FlushNote])]
        return flushes_in(notes, len(self.clients))

    def topology_of(self, flush: Flush) -> Document:
        """Returns the newest topology document from before a flush, which has all flushed incarnations. Raises CallError."""
        note = max((bucket.notes[0] for bucket in flush.buckets), key=lambda each: each.before)
        client = next(client for member, client in self.clients.items() if member.id == note.node)
        return document_in(client.call("RW.UNDO", "TOPOLOGY", str(note.epoch), timeout_s=TIMEOUT_S))

    def keeping(self, flush: Flush) -> dict[Member, NodeClient]:
        """Returns the clients of the members that keep a part of the flush, and have not failed."""
        nodes = {note.node for bucket in flush.buckets for note in bucket.notes}
        return {
            member: each for member, each in self.clients.items() if member.id in nodes and member not in self.failures
        }

    def lacking(self, flush: Flush, document: Document) -> list[str]:
        """Returns the labels of the flushed buckets for which the members that answer may lack acknowledged writes. That
        includes buckets that seem empty.
        """
        failed = {member.id for member in self.failures}
        return [
            each.label
            for each in flush.buckets
            if may_lack_writes(
                document, each.rules_in(document), each.present - failed, {note.level for note in each.notes}
            )
        ]

    def check(self, flush: Flush, document: Document, partial: bool) -> str:
        """Returns a warning about the members without a copy of the flush, or "". If the others may lack acknowledged writes, it
        raises ClickException, unless `partial` is set.
        """
        failed = {member.id: reason for member, reason in self.failures.items()}
        present = set.intersection(*(each.present for each in flush.buckets)) - failed.keys()
        absent = [member for member in document.members if member.id not in present]
        text = failure_text({member: failed.get(member.id, "it does not keep this flush") for member in absent})
        if not (lacking := self.lacking(flush, document)):
            return text and f"{text}. The others have every write that a majority of its owners acknowledged"
        text = (
            f"{text or 'a member was being refilled'}. The others may lack acknowledged writes of "
            f"{'buckets' if lacking[1:] else 'bucket'} {', '.join(lacking)} in flush {flush.number}"
        )
        if not partial:
            raise click.ClickException(f"{text}. Nothing was restored: start what is down, or say --partial")
        return text


class Undo(NamedTuple):
    """One run of `ringwise undo`: the flush, the members that keep it, and what the operator has asked for."""

    flush: Flush
    document: Document  # This is the topology from before the flush.
    members: Members
    node: NodeClient
    target: str | None  # With None, each bucket keeps its name.
    mode: Mode
    partial: bool

    def check_members(self) -> str:
        return self.members.check(self.flush, self.document, self.partial)
