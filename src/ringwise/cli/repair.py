"""`ringwise repair`: compares a node's copies with those of its peers now, and exchanges what differs."""

from __future__ import annotations

import sys
import time
from typing import Any

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.jobs import TIMEOUT_S, status_line
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import counted, print_result
from ringwise.core.cluster.ring import SLOTS

POLL_S = 0.2
COUNTERS = ("comparisons", "equal", "unanswered", "differing", "received", "sent", "hash_bytes")


@click.command()
@click.option(
    "--slot", type=click.IntRange(0, SLOTS - 1), help="Repair only this slot. The node must own a copy of it."
)
@click.option("--watch", is_flag=True, help="Wait until the repair has ended.")
@at_node
@as_json
def repair(slot: int | None, watch: bool, node: NodeClient, as_json: bool) -> None:
    """Compare a node's data with the copies on all other nodes, and bring both sides up to date.

    With --watch, exit code 0 means that all copies of all slots were compared, and that no difference remains. Otherwise, the
    command says what it could not compare or repair.
    """
    before = node.json("RW.REPAIR", "STATUS")
    node.call("RW.REPAIR", *(() if slot is None else ("SLOT", str(slot))))
    status = node.json("RW.REPAIR", "STATUS")
    with status_line() as show:
        while watch and status["running"] and status["percent"] != 100:
            show(f"comparing: {status['percent']}%, with {status['with']}, {status['left']:,} keys to look at again")
            time.sleep(POLL_S)
            status = node.json("RW.REPAIR", "STATUS", timeout_s=TIMEOUT_S)
    if watch and status["asked_for"] not in ("all", str(slot)):
        raise click.ClickException("the node was restarted, or another repair took the place of this one; try again")
    # A node also begins rounds by itself, so it counts this one apart. It tells these counts when the round is over.
    status |= {name: status.get(f"round_{name}", status[name] - before[name]) for name in COUNTERS}
    status = {name: value for name, value in status.items() if not name.startswith("round_")}
    if watch:
        status["running"] = 0
    print_result(as_json, status, _print if watch else "a round has begun; --watch waits for its end")
    if watch and not _is_complete(status):
        sys.exit(1)


def _print(status: dict[str, Any]) -> None:
    click.echo(
        f"compared with {counted(status['comparisons'], 'peer')}, equal at once: {status['equal']}; "
        f"keys that differed: {status['differing']:,}, brought up to date here {status['received']:,}, "
        f"there {status['sent']:,}; {status['hash_bytes']:,} bytes of hashes"
    )


def _is_complete(status: dict[str, Any]) -> bool:
    """Returns whether a round of repair has covered all slots with all peers. Prints on stderr what the round has skipped."""
    lines = [f"{counted(each['slots'], 'slot')} with {each['peer']}: {each['text']}" for each in status["left_out"]]
    for line in lines:
        click.echo(f"left out: {line}", err=True)
    return not lines
