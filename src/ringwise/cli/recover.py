"""`ringwise recover`: goes on without members that are lost for good, or without a node's commit log (T8) or its
lost records (S4), or from snapshots of all disks (T9).

All of these give data up. So the command says which, and asks.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, CallError, NodeClient, UnreachableError
from ringwise.cli.jobs import POLL_S, TIMEOUT_S, clients_of, document_at, patiently
from ringwise.cli.node_options import at_node
from ringwise.cli.options import NonEmptyPath, as_json
from ringwise.cli.output import confirm, counted, print_result
from ringwise.core.cluster.document import Document, Member, TopologyDamaged, TopologyTooNew
from ringwise.core.cluster.losses import Loss, can_replace, losses
from ringwise.core.cluster.paxos import PaxosStateDamaged, saved_document
from ringwise.runtime.disk_faults import check_engine_files, start_error
from ringwise.runtime.files import raise_file_limit
from ringwise.runtime.sockets import address_text
from ringwise.storage.disk import OsDisk
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engines.engines import LSM_DIRECTORY, Engines
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.errors import DirectoryInUse, StorageError
from ringwise.storage.identity import TOPOLOGY_FILE, read_identity, summary_of
from ringwise.storage.log.lost_log import find_lost_log, give_up_log

SETTLE_S = 30.0  # the command waits so long for the slots to settle; with much data, they go on after it
UNDONE = "A key that was deleted meanwhile may come back, and a lock that is held may be given out again."


@click.command()
@click.option(
    "--data-dir",
    type=NonEmptyPath(exists=True, file_okay=False, path_type=Path),
    help="Recover the stopped node with this data directory, instead of the cluster. The node gives up the damaged "
    "part of its commit log or its damaged records for good, and can then start again.",
)
@click.option(
    "--force",
    is_flag=True,
    help="With --data-dir, recover the node even if it could copy its data from other members instead.",
)
@click.option(
    "--snapshot",
    is_flag=True,
    help="With --data-dir, let this node accept members whose disk snapshots are older than its own. Use this after "
    "you have restored all members from snapshots.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@at_node
@as_json
def recover(
    data_dir: Path | None, force: bool, yes: bool, node: NodeClient, as_json: bool, snapshot: bool = False
) -> None:
    """Let the cluster continue without the members that are down, even if they are the majority.

    The command says what may be lost, and asks for confirmation. The node that you connect to, and the members that it
    reaches, then become the whole cluster. The other members can never come back.
    """
    if force and data_dir is None:
        raise click.UsageError("--force is for --data-dir")
    if snapshot and data_dir is None:
        raise click.UsageError("--snapshot needs --data-dir")
    if data_dir is None:
        text, result = _recover_cluster(node, yes)
    else:
        text, result = _accept_snapshots(data_dir, yes) if snapshot else _recover_node(data_dir, node, force, yes)
    print_result(as_json, result, text)


def _recover_cluster(node: NodeClient, yes: bool) -> tuple[str, dict[str, object]]:
    document = document_at(node)
    clients = clients_of(document, node)
    down = _status(node)["down"]
    lost = [member for member in clients if member.name in down]
    if not lost:
        return "all members are up, so there is nothing to recover", {"lost": [], "epoch": document.epoch}
    if running := [member for member in lost if _is_running(member, clients[member])]:
        raise click.ClickException(
            f"the node that was asked has no link to {_located(running)}, which answers clients and so is not lost: "
            "repair the network between them, or stop it for good"
        )
    ids = [member.id for member in lost]
    names = ", ".join(down)
    survivors = [member.name for member in clients if member not in lost]
    lost_slots = losses(document, ids)
    lines = [
        f"lost for good: {_located(lost)}",
        f"the cluster from now on: {_located(member for member in clients if member not in lost)}",
        "",
        f"Writes that only {names} had are lost:",
        *(f"  {line}" for loss in lost_slots for line in _describe(loss)),
        UNDONE,
        f"Make sure that {names} cannot run. A lost member stops by itself only when it reaches a survivor.",
    ]
    if can_replace(document, ids):
        lines.append(f"Enough members are left for 'ringwise replace {down[0]}', which keeps the number of members.")
    _confirm(lines, f"Give up {_located(lost)}?", yes)
    epoch = patiently(lambda: node.json("RW.MEMBERS", "RECOVER", *down, timeout_s=DECISION_TIMEOUT_S))["epoch"]
    deadline_s = time.monotonic() + SETTLE_S
    while (is_moving := _status(node)["changing"]) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
    seed = next(member for member in clients if member not in lost)
    text = (
        f"the cluster goes on with {', '.join(survivors)}"
        + ("; slots still move: ringwise status --watch" if is_moving else "")
        + f"\nadd nodes, on empty directories: ringwise serve --join {seed.host}:{seed.peer_port}"
    )
    return text, {"lost": down, "members": survivors, "epoch": epoch, "losses": [each._asdict() for each in lost_slots]}


def _located(members: Iterable[Member]) -> str:
    """Names the members with their addresses and data centres, by which an operator knows the machines."""

    def places(member: Member) -> Iterator[str]:
        yield address_text((member.public_host, member.port))
        yield f"peers {address_text((member.host, member.peer_port))}"
        if member.dc:
            yield f"data centre {member.dc}"

    return ", ".join(f"{member.name} ({', '.join(places(member))})" for member in members)


def _status(node: NodeClient) -> Any:
    return node.json("RW.MEMBERS", "STATUS", timeout_s=TIMEOUT_S)


def _recover_node(directory: Path, node: NodeClient, force: bool, yes: bool) -> tuple[str, dict[str, object]]:
    if not (directory / TOPOLOGY_FILE).exists() and not summary_of(directory).name:
        raise click.ClickException(f"{directory} is not the data directory of a node")
    raise_file_limit()
    try:
        with closing(OsDisk(directory)) as disk:
            identity = read_identity(disk)
            check_engine_files(directory)
            document = saved_document(disk.read(TOPOLOGY_FILE)) if TOPOLOGY_FILE in disk.names() else None
            with closing(Engines(directory, read_only=True)) as engine:
                lost = find_lost_log(disk, identity, engine)
                slots = {slot for each in engine.damage.lost for slot in each.slots}
                if lost is None and slots:
                    if document is not None:
                        _other_members(document, identity.node, node, force)
                    return _give_up_records(directory, identity.name, len(slots), yes)
                if lost is None:
                    return f"the commit log of {identity.name} is whole, so there is nothing to recover", {"lost": ""}
                others = _other_members(document, identity.node, node, force) if document is not None else []
                since = datetime.fromtimestamp(lost.newest_ms / 1000, UTC)
                writes = f"its writes since {since:%Y-%m-%d %H:%M:%S} UTC" if lost.newest_ms else "all its writes"
                lines = [lost.reason, "", f"{identity.name} loses {writes}, unless another member has them.", UNDONE]
                if others:
                    lines.append(f"If {_located(others)} can run, 'ringwise replace {identity.name}' loses less.")
                _confirm(lines, f"Let {identity.name} on {directory} go on without these writes?", yes)
                give_up_log(disk, identity, engine)
    except DirectoryInUse as error:
        raise click.ClickException(f"a node runs on {directory}: stop it first") from error
    except (StorageError, OSError, TopologyTooNew, TopologyDamaged, PaxosStateDamaged) as error:
        raise start_error(error, directory, "") from error
    text = f"{identity.name} can start on {directory} again"
    if others:
        text += "\nif other members are lost for good, run 'ringwise recover' at it then"
    return text, {"lost": lost.reason, "node": identity.name, "newest_ms": lost.newest_ms}


def _accept_snapshots(directory: Path, yes: bool) -> tuple[str, dict[str, object]]:
    """Lets the stopped members in this directory go on from a snapshot of their disks, after asking. Returns text and JSON.

    The members forget the disk marks that they know of the others, and so accept the others' older state. Their own disk marks
    stay, so a member that was not put back still refuses them.
    """
    candidates = directory, *sorted(directory.glob("p[0-9]*"))  # `--processes` has a directory for each member.
    directories = [each for each in candidates if summary_of(each).is_member]
    if not directories:
        raise click.ClickException(f"{directory} is not the data directory of a member")
    try:
        with ExitStack() as stack:
            disks = [stack.enter_context(closing(OsDisk(each))) for each in directories]
            members = [(read_identity(disk), DiskMarkFile(disk)) for disk in disks]
            names = [identity.name for identity, _ in members]
            lines = [
                "Do this for every member, while all of them are stopped. The cluster then merges what the snapshots have.",
                "",
                "Writes from after the oldest snapshot may be lost, and a transaction of that time may be there in part.",
                "A key that was deleted since then may come back, and a lock or the result of an INCR may be given out again.",
            ]
            _confirm(lines, f"Let {', '.join(names)} on {directory} go on from this snapshot?", yes)
            for identity, disk_marks in members:
                identity.forget_stop()
                if disk_marks.lineage.known:
                    disk_marks.save(disk_marks.lineage.knowing({}))
    except DirectoryInUse as error:
        raise click.ClickException(f"a node runs on {directory}: stop all members first") from error
    except (StorageError, OSError) as error:
        raise start_error(error, directory, "") from error
    return f"{', '.join(names)} can start on {directory}, once this is done for all members", {"members": names}


def _give_up_records(directory: Path, name: str, slots: int, yes: bool) -> tuple[str, dict[str, object]]:
    reason = f"{name} has lost records in {counted(slots, 'slot')} with a damaged block"
    lines = [reason, "", "Their keys will be absent, unless another member has them.", UNDONE]
    _confirm(lines, f"Let {name} on {directory} go on without these records?", yes)
    with closing(LsmEngine(directory / LSM_DIRECTORY)) as engine:
        engine.give_up_lost()
    return f"{name} can start on {directory} again", {"lost": reason, "node": name, "slots": slots}


def _other_members(document: Document, me: bytes, node: NodeClient, force: bool) -> list[Member]:
    """Returns all members except `me`. Without `force`, it raises ClickException if the running members have every write that
    was acknowledged at `quorum`, because `ringwise replace` then loses nothing.
    """
    others = {member: client for member, client in clients_of(document, node).items() if member.id != me}
    down = [member.id for member, client in others.items() if not _is_running(member, client)]
    member = document.member(me)
    is_needed = any(loss.without_copy or loss.without_majority for loss in losses(document, [me, *down]))
    if member is not None and not (is_needed or force):
        raise click.ClickException(
            f"the other members have the keys of {member.name}, so nothing need be lost: ask one of them for "
            f"'ringwise replace {member.name}', then start {member.name} on an empty directory with --join; "
            "if they have lost writes, too, use --force"
        )
    return list(others)


def _is_running(member: Member, client: NodeClient) -> bool:
    """Returns whether the member runs at its address. That is so if a node there answers with the member's id, or with an
    error, as for a wrong password.
    """
    try:
        return client.info("ringwise").get("node_id") == member.id.hex()
    except CallError as error:
        return not isinstance(error, UnreachableError)


def _describe(loss: Loss) -> list[str]:
    where = "" if loss.bucket == "0" else f" of bucket {loss.bucket}"
    lines = []
    if loss.without_copy:
        lines.append(f"all keys in {loss.without_copy:,} of {loss.slots:,} slots{where}, which have no other copy")
    if loss.without_majority:
        lines.append(
            f"in {loss.without_majority:,} of {loss.slots:,} slots{where}, acknowledged writes that had not reached "
            "a survivor: the last moments, or the time in which the survivors were away"
        )
    return lines or [f"in the slots{where}, only writes that fewer than a majority of the owners acknowledged"]


def _confirm(lines: list[str], question: str, yes: bool) -> None:
    click.echo("\n".join(lines), err=True)
    if not yes:
        confirm(question)
