"""`ringwise hot`: the keys that clients use most, over all nodes."""

from __future__ import annotations

import click

from ringwise.admin.hot_keys import FROM_EACH, most_used
from ringwise.admin.node_client import NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_json, print_table, readable


@click.command()
@click.option(
    "--count", type=click.IntRange(1, FROM_EACH), default=10, show_default=True, help="How many keys to show."
)
@at_node
@as_json
def hot(count: int, node: NodeClient, as_json: bool) -> None:
    """Show the keys that clients have used most in the last seconds."""
    addresses = {line.split(" ")[1].partition("@")[0] for line in node.json("CLUSTER", "NODES").splitlines()}
    hottest = most_used(addresses, node.credentials, count)
    if as_json:
        print_json(hottest)
    elif not hottest:
        click.echo("no key was used often in the last seconds")
    else:
        cells = [(hot["bucket"], _name(hot["key"]), hot["kind"], f"{hot['per_second']:,.0f}") for hot in hottest]
        print_table(("bucket", "key", "kind", "a second"), cells)


def _name(key: str | dict[str, bytes]) -> str:
    return readable(key.encode() if isinstance(key, str) else key["base64"])
