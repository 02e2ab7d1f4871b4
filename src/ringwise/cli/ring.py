"""`ringwise ring`: how many slots each member owns, or the owners of one slot or key."""

from __future__ import annotations

from typing import Any

import click

from ringwise.admin.node_client import NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result, print_table
from ringwise.core.cluster.ring import SLOTS, slot_of


@click.command()
@click.option("--key", help="Show which nodes store this key.")
@click.option("--slot", type=click.IntRange(0, SLOTS - 1), help="Show which nodes own this slot.")
@at_node
@as_json
def ring(key: str | None, slot: int | None, node: NodeClient, as_json: bool) -> None:
    """Show which nodes store which slots, and how evenly the slots are spread."""
    if key is not None and slot is not None:
        raise click.UsageError("--key and --slot exclude each other")
    if key is not None:
        slot = slot_of(key.encode("utf-8", "surrogateescape"))
    reply = node.json("RW.RING", *(() if slot is None else ("SLOT", str(slot))))
    print_result(as_json, reply, _print if slot is None else f"slot {slot}: {', '.join(reply['owners'])}")


def _print(ring: dict[str, Any]) -> None:
    copies = sum(member["slots"] for member in ring["members"]) / ring["slots"]
    state = "formed" if ring["formed"] else "forming until the first write"
    click.echo(f"{ring['slots']:,} slots, {copies:g} copies of each, epoch {ring['epoch']}, {state}")
    columns = ("member", "rack", "weight", "slots", "of its fair share", "first owner of")
    rows = []
    for member in sorted(ring["members"], key=lambda each: each["node"]):
        share = f"{member['slots'] / member['fair']:.3f}" if member["fair"] else ""
        slots = f"{member['slots']:,}"
        first = f"{member['first']:,}"
        rows.append((member["node"], member["rack"] or "-", f"{member['weight']:g}", slots, share, first))
    print_table(columns, rows)
    percent = f"{100 * ring['loss_chance']:.3g}%"
    click.echo(f"chance that three failed nodes take all copies of a slot: {percent}")
