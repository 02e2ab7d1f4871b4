"""`ringwise hot`: the keys that clients use most, over all nodes."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Any

import click

from ringwise.admin.node_client import CallError, NodeClient, json_value
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_json, print_table, readable, terminal

FROM_EACH = 100  # a key that clients use on all nodes may be the first on none


@click.command()
@click.option(
    "--count", type=click.IntRange(1, FROM_EACH), default=10, show_default=True, help="How many keys to show."
)
@at_node
@as_json
def hot(count: int, node: NodeClient, as_json: bool) -> None:
    """Show the keys that clients have used most in the last seconds."""
    rates: Counter[tuple[str, bytes, str]] = Counter()
    for address in {line.split(" ")[1].partition("@")[0] for line in node.json("CLUSTER", "NODES").splitlines()}:
        host, _, port = address.rpartition(":")
        with suppress(CallError):  # a node that is down has no clients
            rows: Any = NodeClient(host, int(port), node.credentials).call("RW.HOT", str(FROM_EACH))
            for row in rows:
                rates[row[b"bucket"].decode(), row[b"key"], row[b"kind"].decode()] += row[b"per_second"]
    most_used = rates.most_common(count)
    if as_json:
        print_json(
            [
                {"bucket": bucket, "key": json_value(key), "kind": kind, "per_second": round(rate, 1)}
                for (bucket, key, kind), rate in most_used
            ]
        )
    elif not most_used:
        click.echo("no key was used in the last seconds")
    else:
        cells = [(bucket, readable(key), kind, f"{rate:,.0f}") for (bucket, key, kind), rate in most_used]
        print_table(terminal(), ("bucket", "key", "kind", "a second"), cells)
