"""`ringwise events`: which key events the cluster publishes."""

from __future__ import annotations

from typing import cast

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result

SETTING = "notify-keyspace-events"
TIMEOUT_S = 10.0  # the voters have to agree


@click.command()
@click.argument("letters", required=False)
@at_node
@as_json
def events(letters: str | None, node: NodeClient, as_json: bool) -> None:
    """Show or set the keyspace notifications of the whole cluster.

    LETTERS are those of Redis's notify-keyspace-events, such as KEA, or 'off'.
    """
    if letters is not None:
        node.call("CONFIG", "SET", SETTING, "" if letters == "off" else letters, timeout_s=TIMEOUT_S)
    setting = cast("dict[bytes, bytes]", node.call("CONFIG", "GET", SETTING))[SETTING.encode()].decode()
    print_result(as_json, {"events": setting}, f"key events: {setting or 'off'}")
