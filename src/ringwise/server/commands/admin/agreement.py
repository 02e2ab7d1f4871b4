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
    """Tries a change on this node's document, and returns the result. Raises Refused without asking other nodes."""
    try:
        return change(document_of(call.node))
    except ChangeRefused as refusal:
        raise Refused(refusal.reason) from None


def agree_once(call: Call, change: Change, part_of: Callable[[Document], object]) -> None:
    """Has the members agree on a change of the topology document, and waits for them.

    `part_of` picks the affected part from a document, such as its users. The agreement may be retried, so the change is
    skipped if that part already equals the result of an earlier try.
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
