"""`ringwise repair`: compares a node's copies with those of its peers now, and exchanges what differs."""

from __future__ import annotations

import sys
import time
from typing import Any

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_json
from ringwise.core.cluster.ring import SLOTS

POLL_S = 0.2
COUNTERS = ("comparisons", "equal", "unanswered", "differing", "received", "sent", "hash_bytes")


@click.command()
@click.option("--slot", type=click.IntRange(0, SLOTS - 1), help="Only this slot, of which the node must own a copy.")
@click.option("--watch", is_flag=True, help="Wait for the end of the round.")
@at_node
@as_json
def repair(slot: int | None, watch: bool, node: NodeClient, as_json: bool) -> None:
    """Compare a node's copies with those of all its peers, and bring both up to date."""
    before = node.json("RW.REPAIR", "STATUS")
    node.call("RW.REPAIR", *(() if slot is None else ("SLOT", str(slot))))
    status = node.json("RW.REPAIR", "STATUS")
    while watch and status["running"]:
        if sys.stderr.isatty():
            click.echo(f"\rwith {status['with']}, {status['left']:,} keys to look at again   ", nl=False, err=True)
        time.sleep(POLL_S)
        status = node.json("RW.REPAIR", "STATUS")
    if sys.stderr.isatty() and watch:
        click.echo("\r\033[K", nl=False, err=True)
    # The node counts from its start; the difference is of this round.
    status |= {name: status[name] - before[name] for name in COUNTERS}
    if as_json:
        print_json(status)
    elif not watch:
        click.echo("a round has begun; --watch waits for its end")
    else:
        _print(status)
    if watch and status["unanswered"]:
        sys.exit(1)


def _print(status: dict[str, Any]) -> None:
    compared, unanswered = status["comparisons"], status["unanswered"]
    click.echo(
        f"compared with {compared} {'peer' if compared == 1 else 'peers'}, equal at once: {status['equal']}; "
        f"keys that differed: {status['differing']:,}, brought up to date here {status['received']:,}, "
        f"there {status['sent']:,}; {status['hash_bytes']:,} bytes of hashes"
    )
    if unanswered:
        click.echo(f"not finished with {unanswered}: no answer, or the topology changed; try again", err=True)
