"""What a node says when it ends because its data directory is a copy (T9, docs/operate/recovery.md)."""

from __future__ import annotations

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.lineage import Duplicate, Outdated
from ringwise.core.cluster.losses import has_only_copy
from ringwise.runtime.settings import Settings, StartError
from ringwise.runtime.sockets import address_text


class CopiedDirectory(StartError):
    """The node ends because its data directory is a copy. Another start would be refused too, so supervisors do not restart
    it.
    """

    code = 78  # EX_CONFIG


def refusal_of(
    verdict: Outdated | Duplicate,
    witness: str,
    settings: Settings,
    document: Document | None,
    rival_address: tuple[str, int] | None = None,
) -> CopiedDirectory:
    """Returns the error that tells the operator that this node's directory is an outdated copy or a duplicate, and what to
    do.

    `witness` is the name of the member that has refused this node. `rival_address` is where that member knows another
    directory of the same node to run.
    """
    directory = settings.data_dir
    name = verdict.name
    rival = ""
    if rival_address is not None:
        rival = f"Another directory has taken the place of {name}, at {address_text(rival_address)}. "
    if isinstance(verdict, Duplicate):
        return CopiedDirectory(
            f"{directory} is a copy of the directory of {name}, which is running. {rival}To add a member, start this node "
            f"on an empty directory, with --join and without the name {name}. To get a cluster of its own, start new nodes "
            "on empty directories, and fill them with 'ringwise backup' and 'ringwise restore' (docs/operate/recovery.md)"
        )
    whole = directory.parent if settings.shares_ports else directory
    if document is not None and has_only_copy(document, [verdict.member]):
        return CopiedDirectory(
            f"{directory} is an outdated copy: {witness} has seen a later state of {name}. {rival}Start {name} on its "
            "newest directory. If that is lost, keep this one, because it has the only copy of some slots: stop all members, "
            f"and run 'ringwise recover --snapshot' for each, here with '--data-dir {whole}'. Deleted keys may then come back "
            "(docs/operate/recovery.md)"
        )
    machine = " (or 'ringwise replace --machine' for all processes)" if settings.shares_ports else ""
    ask = f"{rival}Start {name} on that directory, or ask" if rival else "Ask"
    return CopiedDirectory(
        f"{directory} is an outdated copy: {witness} has seen a later state of {name}, so deleted keys could come back. "
        f"{ask} another member for 'ringwise replace {name}'{machine}, then start {name} on an empty directory with --join. "
        f"If all members were put back to snapshots, stop them, and run 'ringwise recover --snapshot --data-dir {whole}' "
        "for each (docs/operate/recovery.md)"
    )
