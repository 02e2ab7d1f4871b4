"""How commands change what the topology document holds beside the members, such as users and libraries (T2)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.paxos import Change
from ringwise.core.errors import Refused
from ringwise.core.fibers import wait
from ringwise.server.execute.call import Call
from ringwise.server.node_interface import document_of


def tried_here(call: Call, change: Change) -> Document | None:
    """Returns what a change makes of this node's document, or raises Refused. So a refusal needs no majority."""
    try:
        return change(document_of(call.node))
    except ChangeRefused as refusal:
        raise Refused(refusal.reason) from None


def agree_once(call: Call, change: Change, part_of: Callable[[Document], object]) -> None:
    """Waits until the members have agreed on a change to one part of the document.

    The agreement may be tried several times, so a change whose result that part already has is not applied again.
    """
    made: list[object] = []

    def following(document: Document) -> Document | None:
        if part_of(document) in made:
            return None
        changed = change(document)
        made.append(part_of(changed or document))
        return changed

    call.hold_back_others()
    wait(partial(call.node.topology_requests.change_buckets, following))
