"""`ringwise replace`: gives up the data of a member, so that an empty node may take its place."""

from __future__ import annotations

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result


@click.command()
@click.argument("old")
@at_node
@as_json
def replace(old: str, node: NodeClient, as_json: bool) -> None:
    """Give the data of member OLD up for lost, so that an empty node named OLD takes its place.

    OLD must be down. What was acknowledged by fewer than a majority may be lost with it.
    """
    reply = node.json("RW.REPLACE", old, timeout_s=DECISION_TIMEOUT_S)
    text = (
        f"the place of {old} is free, from epoch {reply['epoch']} of the topology on; start {old} on an empty directory "
        "(ringwise serve --join, or ringwise dev start), and it is filled from the other owners: ringwise status"
    )
    print_result(as_json, reply, text)
