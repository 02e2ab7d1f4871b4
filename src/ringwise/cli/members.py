"""`ringwise plan`, `leave`, `remove`, `weight`, `rack`, `regroup`, `pace` and `abort` (docs/operate/resize.md)."""

from __future__ import annotations

from collections import Counter
from typing import Any

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.cli.jobs import patiently
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import print_result, print_table, size_text

PLAN_TIMEOUT_S = 60.0  # for 1,000 members on a busy machine
MOVES_SHOWN_MAX = 100  # pairs of members
WATCH = "ringwise status --watch shows the progress"
ABORT = "ringwise abort takes it back"
MEMBER_OR_MACHINE = "name one member, or give --machine"

whole_machine = click.option(
    "--machine",
    metavar="NAME",
    help="Apply the command to all members of this machine. 'ringwise status' shows the names of the machines.",
)


@click.command()
@click.option("--add", type=click.IntRange(1), metavar="N", help="Plan for N more nodes of weight 1.")
@click.option("--leave", multiple=True, metavar="NAME", help="Plan for this member to leave. May be repeated.")
@click.option(
    "--weight",
    type=(str, str),
    multiple=True,
    metavar="NAME W",
    help="Plan for this member to get weight W. May be repeated.",
)
@click.option("--regroup", is_flag=True, help="Show what 'ringwise regroup' would move.")
@at_node
@as_json
def plan(
    add: int | None,
    leave: tuple[str, ...],
    weight: tuple[tuple[str, str], ...],
    node: NodeClient,
    as_json: bool,
    regroup: bool = False,
) -> None:
    """Show what a change of the members would move. Nothing is changed."""
    options = ["ADD", str(add)] if add else []
    for name in leave:
        options += ["LEAVE", name]
    for name, value in weight:
        options += ["WEIGHT", name, value]
    if regroup:
        if options:
            raise click.UsageError("--regroup is a change of its own: leave out the other options")
        options = ["REGROUP"]
    reply = node.json("RW.MEMBERS", "PLAN", *options, timeout_s=PLAN_TIMEOUT_S)
    print_result(as_json, reply, _print)


@click.command()
@click.argument("name", required=False)
@whole_machine
@at_node
@as_json
def leave(name: str | None, node: NodeClient, as_json: bool, machine: str | None = None) -> None:
    """Let member NAME, or a whole machine, hand its data over to the others. Then its processes end by themselves."""
    text = f"hands its data over, and then leaves; {WATCH}, and {ABORT}"
    if machine is not None and name is None:
        change_machine(node, as_json, text, "RW.MEMBERS", "LEAVE-MACHINE", machine)
    elif name is not None and machine is None:
        _change(node, as_json, f"{name} {text}", "LEAVE", name)
    else:
        raise click.UsageError(MEMBER_OR_MACHINE)


@click.command()
@click.argument("name", required=False)
@whole_machine
@click.option(
    "--datacenter", multiple=True, metavar="NAME", help="Remove all members of this data centre. May be repeated."
)
@click.option(
    "--force",
    is_flag=True,
    help="With --datacenter, remove the data centre even if too few members are left to vote on its removal.",
)
@click.option(
    "--drop-bucket",
    multiple=True,
    metavar="NAME",
    help="With --datacenter, agree to drop this bucket. You must name each bucket that has keys with no copy outside "
    "the removed data centre.",
)
@at_node
@as_json
def remove(
    name: str | None,
    datacenter: tuple[str, ...],
    force: bool,
    drop_bucket: tuple[str, ...],
    node: NodeClient,
    as_json: bool,
    machine: str | None = None,
) -> None:
    """Remove member NAME, or a whole machine, which is down for good. The others copy its slots from one another.

    A write may be lost with the removed member if fewer than a majority of the key's copies had acknowledged it.
    """
    if machine is not None and not (name or datacenter or force or drop_bucket):
        text = f"is removed, and the others copy its slots; {WATCH}"
        change_machine(node, as_json, text, "RW.MEMBERS", "REMOVE-MACHINE", machine)
        return
    if datacenter and name is None and machine is None:
        labels = ",".join(datacenter)
        dropped = "".join(f"bucket {label} is dropped\n" for label in drop_bucket)
        text = f"{dropped}the nodes in {labels} are no members any more; {WATCH}"
        options = (["FORCE"] if force else []) + (["DROP", *drop_bucket] if drop_bucket else [])
        # Without a majority of the voters, the members that are left first compare their topologies.
        patiently(lambda: _change(node, as_json, text, "REMOVE-DATACENTERS", labels, *options))
        return
    if name is None or machine is not None or datacenter or force or drop_bucket:
        raise click.UsageError(
            "name one member, or give --datacenter or --machine; --force and --drop-bucket are for data centres"
        )
    _change(node, as_json, f"{name} is no member any more, and the others copy its slots; {WATCH}", "REMOVE", name)


@click.command()
@click.argument("name")
@click.argument("weight")
@at_node
@as_json
def weight(name: str, weight: str, node: NodeClient, as_json: bool) -> None:
    """Give member NAME another weight. With 2, it gets twice as many slots as a member of weight 1."""
    text = f"{name} gets weight {weight}, and slots move accordingly; {WATCH}, and {ABORT}"
    _change(node, as_json, text, "WEIGHT", name, weight)


@click.command()
@click.argument("rack")
@click.argument("names", nargs=-1, required=True)
@at_node
@as_json
def rack(rack: str, names: tuple[str, ...], node: NodeClient, as_json: bool) -> None:
    """Record that the members NAMES are in RACK now. Slots move, so that the copies of a key are in different racks again."""
    text = f"the rack of {', '.join(names)} is {rack!r}, and slots move accordingly; {WATCH}"
    _change(node, as_json, text, "RACK", rack, *names)


@click.command()
@at_node
@as_json
def regroup(node: NodeClient, as_json: bool) -> None:
    """Move slots so that fewer combinations of nodes hold all copies of a key.

    Run this after the cluster has grown. A failure of three nodes is then less likely to destroy all copies of some keys.
    Regrouping also shortens the slot map that cluster clients read.
    'ringwise plan --regroup' shows what would move.
    """
    text = f"slots move to few sets of owners; {WATCH}, and ringwise abort stops it"
    _change(node, as_json, text, "REGROUP", timeout_s=PLAN_TIMEOUT_S)


@click.command()
@click.argument("keys", type=click.IntRange(0))
@at_node
@as_json
def pace(keys: int, node: NodeClient, as_json: bool) -> None:
    """Limit each node to copying KEYS keys a second when slots move.

    The limit also applies to moves that are under way. 'ringwise pace 0' removes it, and each node copies at its usual rate
    again.
    """
    text = f"each node copies at most {keys:,} keys a second" if keys else "the settings of each node count again"
    _change(node, as_json, text, "PACE", str(keys))


@click.command()
@at_node
@as_json
def abort(node: NodeClient, as_json: bool) -> None:
    """Cancel the membership change that is under way, such as a join. Slots that have moved return to their old owners."""
    reply = node.json("RW.MEMBERS", "ABORT", timeout_s=DECISION_TIMEOUT_S)
    lines = [f"the change is taken back; {WATCH}"]
    lines += [f"{name} was down before it got any slot, and is removed" for name in reply.get("removed", ())]
    lines += [
        f"{name} is down, and may have the only copy of a write, so the change waits for it: start it again; "
        f"if it is lost for good: ringwise remove {name}"
        for name in reply.get("waits_for", ())
    ]
    print_result(as_json, reply, "\n".join(lines))


def change_machine(node: NodeClient, as_json: bool, outcome: str, *command: str) -> None:
    """Sends a command about a whole machine, and prints the machine's name and members, followed by `outcome`."""
    reply = node.json(*command, timeout_s=DECISION_TIMEOUT_S)
    print_result(as_json, reply, f"machine {reply['machine']} ({', '.join(reply['nodes'])}) {outcome}")


def _change(node: NodeClient, as_json: bool, text: str, *arguments: str, timeout_s: float = DECISION_TIMEOUT_S) -> None:
    reply = node.json("RW.MEMBERS", *arguments, timeout_s=timeout_s)
    print_result(as_json, reply, text)


def _print(reply: dict[str, Any]) -> None:
    amount = f"{reply['slots']:,} copies of slots would move, with about {reply['keys']:,} keys and {size_text(reply['bytes'])}"
    click.echo(amount if reply["slots"] else "no slot would move")
    if len(reply["moves"]) > MOVES_SHOWN_MAX:
        received: Counter[str] = Counter()
        for move in reply["moves"]:
            received[move["to"]] += move["bytes"]
        ((name, most),) = received.most_common(1)
        click.echo(f"{name} would get the most, about {size_text(most)}; --json lists all moves")
    elif reply["moves"]:
        rows = [
            (
                move["from"] or "new copy",
                move["to"],
                f"{move['slots']:,}",
                f"{move['keys']:,}",
                size_text(move["bytes"]),
            )
            for move in reply["moves"]
        ]
        print_table(("from", "to", "slots", "keys", "size"), rows)
        click.echo()
    members = [
        (member["node"], f"{member['weight']:g}", f"{member['slots']:,}", f"{member['slots_planned']:,}")
        for member in reply["members"]
    ]
    print_table(("member", "weight", "slots now", "slots then"), members)
    click.echo(f"sets of owners: {reply['owner_sets']:,} now, and {reply['owner_sets_planned']:,} then")
    chances = f"{100 * reply['loss_chance']:.3g}% now, and {100 * reply['loss_chance_planned']:.3g}% then"
    click.echo(f"chance that three failed nodes take all copies of a slot: {chances}")
    now = reply["worst_load"]
    then = reply["worst_load_planned"]
    click.echo(f"the fullest member has {now:.3f} times its fair share now, and {then:.3f} times then")
