"""Refuses the start of a node whose data directory is a copy, or may be one (T9, docs/operate/recovery.md)."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from ringwise.core.cluster.document import Document, TopologyDamaged, TopologyTooNew
from ringwise.core.cluster.lineage import Duplicate, Outdated
from ringwise.core.cluster.losses import has_only_copy
from ringwise.core.cluster.paxos import PaxosStateDamaged, saved_document
from ringwise.runtime.settings import Settings, StartError
from ringwise.runtime.sockets import address_text
from ringwise.storage.disk import OsDisk
from ringwise.storage.identity import TOPOLOGY_FILE, summary_of


class CopiedDirectory(StartError):
    """The node's directory is a copy. Another start would be refused too, so supervisors do not restart the node."""

    code = 78  # EX_CONFIG


def check_move(whole: Path, addresses: Mapping[Path, tuple[str, int]]) -> None:
    """Raises StartError if a member would start at a new address, because the other members could not tell a copy from the
    original. Call it for a start without seeds. It changes no file.

    `addresses` maps each node's directory within the data directory `whole` to the peer address that the node would get. The
    move is allowed if `whole` contains all members of the cluster.
    """
    summaries = {directory: summary_of(directory) for directory in addresses}
    names = {summary.name for summary in summaries.values()}
    for directory, summary in summaries.items():
        document = _document_in(directory) if summary.is_member else None
        recorded = {member.name: member.address for member in document.members} if document is not None else {}
        others = [address for name, address in recorded.items() if name not in names]
        address = addresses[directory]
        if others and recorded.get(summary.name, address) != address:
            # This raises the better error if the member runs on this very directory.
            OsDisk(directory, read_only=True).close()
            raise StartError(
                f"{whole} has the data of {summary.name} at {address_text(recorded[summary.name])}, which would now start at "
                f"{address_text(address)}. If it has moved, name a node of its cluster, as in --join {address_text(others[0])}; "
                "the old directory must then never start again. If this is a copy, use 'ringwise backup' and "
                "'ringwise restore' instead (docs/operate/recovery.md)"
            )


def _document_in(directory: Path) -> Document | None:
    try:
        return saved_document((directory / TOPOLOGY_FILE).read_bytes())
    except OSError, PaxosStateDamaged, TopologyDamaged, TopologyTooNew:  # The node does not start, and says why.
        return None


def refusal_of(
    verdict: Outdated | Duplicate,
    witness: str,
    settings: Settings,
    document: Document | None,
    rival_address: tuple[str, int] | None = None,
) -> CopiedDirectory:
    """Returns the error that tells the operator what to do about a copied directory. `witness` names the member that has refused
    this node, and `rival_address` is where that member knows another directory of this node to run.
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
