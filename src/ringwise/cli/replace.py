"""`ringwise replace`: gives up the data of a member or a machine, so that empty nodes may take its place."""

from __future__ import annotations

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.members import MEMBER_OR_MACHINE, change_machine, whole_machine
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result


@click.command()
@click.argument("old", required=False)
@whole_machine
@at_node
@as_json
def replace(old: str | None, node: NodeClient, as_json: bool, machine: str | None = None) -> None:
    """Declare the data of member OLD lost, so that an empty node named OLD can take its place.

    OLD must be down; with --machine, the whole machine must be down. A write may be lost with the old data if fewer than a
    majority of the key's copies had acknowledged it.
    """
    if machine is not None and old is None:
        outcome = (
            "is given up for lost; start as many processes on an empty directory (ringwise serve --processes --join), "
            "and they are filled from the other owners: ringwise status"
        )
        change_machine(node, as_json, outcome, "RW.REPLACE", "MACHINE", machine)
        return
    if old is None or machine is not None:
        raise click.UsageError(MEMBER_OR_MACHINE)
    reply = node.json("RW.REPLACE", old, timeout_s=DECISION_TIMEOUT_S)
    text = (
        f"the place of {old} is free, from epoch {reply['epoch']} of the topology on; start {old} on an empty directory "
        "(ringwise serve --join, or ringwise dev start), and it is filled from the other owners: ringwise status"
    )
    print_result(as_json, reply, text)
