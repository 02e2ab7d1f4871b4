"""`ringwise explain KEY`: every replica's versions, clocks and hints, live."""

from __future__ import annotations

from typing import Any

import click
from rich.console import Console
from rich.table import Column, Table

from ringwise.admin.node_client import NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json, in_bucket
from ringwise.cli.output import print_result, readable

TIMEOUT_S = 5.0  # longer than the node waits for the owners, so that it can say which were silent
COLUMNS = "owner", "clock", "versions", "hints", "state"
# The state of an owner's copy, in a few words.
STATES = {
    "current": "current",
    "behind": "behind: the next read repairs it",
    "conflicting": "conflicting: written concurrently",
    "absent": "absent: the next read repairs it",
    "down": "down: not asked",
    "silent": "silent: no answer in time",
    "refused": "refused: cannot read its copy now",
}


@click.command()
@click.argument("key")
@in_bucket
@at_node
@as_json
def explain(key: str, bucket: str, node: NodeClient, as_json: bool) -> None:
    """Show each node's copy of KEY, whether the copies agree, and what a read would answer."""
    reply = node.json("RW.EXPLAIN", key, bucket=bucket, timeout_s=TIMEOUT_S)
    print_result(as_json, reply, _print)


def _print(explained: dict[str, Any]) -> None:
    owners = explained["owners"]
    preference = ", ".join(owner["node"] for owner in owners)
    click.echo(f"key {explained['key']!r}: slot {explained['slot']}, preference list {preference}")
    table = Table(*(Column(name, overflow="fold") for name in COLUMNS), box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for owner in (*owners, *explained["stand_ins"]):
        answered = owner["state"] == "answered"
        versions = ", ".join(_version(version) for version in owner["versions"]) or ("nothing" if answered else "")
        state = STATES[owner["compared"] if answered else owner["state"]] if owner in owners else "stands in"
        hints = f"at {', '.join(owner['hints'])}" if owner["hints"] else "none" if answered else ""
        table.add_row(owner["node"], owner["clock"], versions, hints, state)
    Console(highlight=False, markup=False).print(table)  # it breaks long cells into lines
    siblings = explained["siblings"]
    together = ", ".join(_shortened(sibling["value"]) for sibling in siblings) or "no value"
    kind = "siblings" if len(siblings) > 1 else "together"
    click.echo(f"{kind}: {together}   clock {explained['clock'] or 'empty'}")
    for level, answers in explained["reads"].items():
        text = " or ".join("nothing" if answer is None else _shortened(answer) for answer in answers)
        click.echo(f"GET at {level}: {text or 'refused, too few owners answer'}")


def _version(version: dict[str, Any]) -> str:
    life = (
        f", {version['ttl_ms'] / 1000:.0f} s left" if version["state"] != "expired" and version["ttl_ms"] >= 0 else ""
    )
    text = _shortened(version["value"]) if version["state"] == "live" else version["state"]
    if version["state"] in ("member", "field", "element", "increment", "removed"):  # parts of a collection
        text = f"{version['state']} {_shortened(version['value'])}"
    if version["state"] == "added":  # to a counter (V9)
        amount = version["value"]
        text = amount if amount.startswith("-") else f"+{amount}"
    return f"{text} ({version['dot']}{life})"


def _shortened(value: object) -> str:
    """Returns a value as readable text of about 40 characters at most, or as "<binary>"."""
    text = readable(value.encode()) if isinstance(value, str) else "<binary>"
    return text if len(text) <= 40 else f"{text[:37]}... ({len(text)} characters)"
