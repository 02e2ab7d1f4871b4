"""`ringwise backup`: every member saves a snapshot of its data, while clients read and write (S8)."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import TIMEOUT_S, ask_all, clients_of, document_in, failure_text, run_jobs
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import aligned, print_json, size_text
from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.storage.backup import slots_at_risk


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, readable=False, path_type=Path))
@click.option("--partial", is_flag=True, help="Go on without members that are down or fail.")
@at_node
@as_json
def backup(directory: Path, partial: bool, node: NodeClient, as_json: bool) -> None:
    """Save all data. DIR is a directory on each node's machine, on the file system of its data."""
    directory = directory.absolute()
    document = document_in(node.call("RW.BACKUP", "TOPOLOGY", timeout_s=TIMEOUT_S))
    clients = clients_of(document, node)
    with suppress(OSError):  # for nodes on this machine; a node that lacks the directory says so
        directory.mkdir()
    name = datetime.now(UTC).strftime("%Y%m%d-%H%M%S.%f")[:-3]
    failures: dict[Member, str] = {}
    infos = ask_all(clients, failures, "INFO", "server")
    # No snapshot begins before all members keep their records.
    ask_all(clients, failures, "RW.BACKUP", "HOLD", name, str(document.epoch))
    if failures and not partial:
        raise click.ClickException(f"{failure_text(failures)}. Nothing was saved; --partial saves the other members")
    if any("ringwise_version:0.1.0" in info for info in infos.values()):  # T6: its snapshots count at once
        results = run_jobs(clients, failures, "saving", "RW.BACKUP", "SNAPSHOT", name, str(directory))
    else:
        results = run_jobs(clients, failures, "saving", "RW.BACKUP", "PREPARE", name, str(directory))
        if partial or not failures:
            finished = run_jobs(clients, failures, "finishing", "RW.BACKUP", "FINISH", name)
            results = {member: results[member] for member in finished}
    if failures and not (partial and results):
        run_jobs(clients, {}, "removing", "RW.BACKUP", "DISCARD", name)  # where this fails, the next backup does it
        raise click.ClickException(f"backup {name} is not complete. {failure_text(failures)}")
    if failures:
        click.echo(f"{failure_text(failures)}. {risk_text(document, {member.id for member in results})}", err=True)
    if as_json:
        members = {member.name: result for member, result in results.items()}
        print_json({"backup": str(directory / name), "members": members, "missing": [each.name for each in failures]})
        return
    rows = [
        (member.name, f"{result['records']:,}", size_text(result["bytes"]), size_text(result["new_bytes"]))
        for member, result in results.items()
    ]
    click.echo("\n".join(aligned([("node", "records", "size", "new"), *rows])))
    click.echo(f"saved and verified: {directory / name}")


def risk_text(document: Document, present: Collection[NodeId]) -> str:
    """What a backup may lack that has the snapshots of only these members."""
    if slots := slots_at_risk(document, present):
        return f"The other snapshots may lack keys, or acknowledged writes, in {slots:,} slots"
    return "The other snapshots have every write that a majority of its owners acknowledged"
