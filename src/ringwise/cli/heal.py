"""`ringwise heal`: turns healing on or off (docs/operate/recovery.md)."""

from __future__ import annotations

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result
from ringwise.cli.times import duration_s, duration_text
from ringwise.core.rebalancing.healing import DELAY_S_MAX


def delay_s_of(text: str) -> int:
    """Returns a delay such as "30m" in seconds, or 0 for "off". Raises click.BadParameter."""
    if text.strip().lower() == "off":
        return 0
    try:
        seconds = duration_s(text)
    except ValueError as error:
        raise click.BadParameter(f"{error}; or write 'off'") from error
    if not 1 <= seconds <= DELAY_S_MAX:
        raise click.BadParameter(f"{text!r}: the delay is from 1s to {DELAY_S_MAX // 86_400}d, or 'off'")
    return round(seconds)


def setting_text(delay_s: int) -> str:
    if not delay_s:
        return "healing is off, so a lost machine waits for an operator; 'ringwise heal 30m' turns it on"
    return f"healing is on: a machine is given up after {duration_text(delay_s)}, and an empty member is refilled"


@click.command()
@click.argument("delay", required=False, type=delay_s_of)
@at_node
@as_json
def heal(delay: int | None, node: NodeClient, as_json: bool) -> None:
    """Let the cluster remove a machine that is down for DELAY, such as 30m, and refill members whose disks were emptied.

    'ringwise heal off' turns automatic healing off. Without DELAY, the command shows the setting. When a machine is removed,
    writes at the consistency level `one` may be lost if only that machine had acknowledged them.
    """
    reply = node.json("RW.MEMBERS", "STATUS")
    if delay is not None:
        reply = node.json("RW.MEMBERS", "HEAL", str(delay), timeout_s=DECISION_TIMEOUT_S) | {"heal_after_s": delay}
    print_result(
        as_json, {name: reply[name] for name in ("heal_after_s", "epoch")}, setting_text(reply["heal_after_s"])
    )
