"""`ringwise compact`: members rewrite their files now, without the records that were overwritten or removed."""

from __future__ import annotations

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import clients_of, document_at, failure_text, run_jobs
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_json, size_text
from ringwise.core.cluster.document import Member


@click.command()
@click.argument("names", metavar="[NAME]...", nargs=-1)
@at_node
@as_json
def compact(names: tuple[str, ...], node: NodeClient, as_json: bool) -> None:
    """Free the disk space of overwritten and deleted data, on one member after another.

    Without NAME, all members are compacted. The command also erases the data of flushed and dropped buckets, which
    'ringwise undo' could have brought back.
    """
    clients = clients_of(document_at(node), node)
    members = {member.name: member for member in clients}
    if unknown := [name for name in names if name not in members]:
        raise click.ClickException(f"there is no member {unknown[0]}; the members are {', '.join(members)}")
    failures: dict[Member, str] = {}
    results = {}
    for name in names or members:
        for result in run_jobs({members[name]: clients[members[name]]}, failures, "compacting", "RW.COMPACT").values():
            results[name] = result
            if not as_json:
                click.echo(f"{name}: {size_text(result['bytes_before'])} before, {size_text(result['bytes'])} now")
    if failures:
        raise click.ClickException(failure_text(failures))
    if as_json:
        print_json(results)
