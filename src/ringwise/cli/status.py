"""`ringwise status`: the members that one node knows, the state that each of them reports, and what needs attention.

Exit codes: 0 all is well, 1 an error, 2 wrong usage, 3 something needs attention. A note does not change the exit code.
"""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator

import click

from ringwise.admin.cluster_status import (
    ClusterStatus,
    MemberStatus,
    change_status,
    cluster_status,
    shared_machines,
    state_of,
)
from ringwise.admin.next_step import next_step, status_fields
from ringwise.admin.node_client import CallError, NodeClient
from ringwise.admin.sizes import size_text
from ringwise.cli.heal import setting_text
from ringwise.cli.jobs import status_line
from ringwise.cli.node_options import at_node
from ringwise.cli.options import as_json
from ringwise.cli.output import counted, print_json, print_table
from ringwise.cli.times import age_text
from ringwise.wire.refusals import NOT_SERVED, REASONS

DEAD_RECORD_BYTES = 200  # A tombstone or a remainder with a usual name takes about so much of a disk.

ATTENTION = 3
WATCH_S = 1.0
REFUSED_MAX = 10  # the refused commands that a line names
COMPACTION_BYTES_SHOWN = 1_000_000_000  # a smaller backlog is not shown, because it takes only seconds
BEHIND_S_SHOWN = 60

Row = tuple[str, ...]


@click.command()
@click.option("--watch", is_flag=True, help="Show the progress of a membership change, such as a join, until it ends.")
@at_node
@as_json
def status(watch: bool, node: NodeClient, as_json: bool) -> None:
    """Show the members, their state, and what needs attention."""
    if watch:
        with status_line(shows_all=True) as show:
            node = _watch(node, show)
    cluster = cluster_status(node)
    if as_json:
        print_json(status_fields(cluster))
    elif cluster.members:
        _print(cluster)
    else:
        click.echo(f"attention: {cluster.attention[0]}")
    if cluster.attention:
        sys.exit(ATTENTION)


def _watch(node: NodeClient, show: Callable[[str], None]) -> NodeClient:
    """Shows a change of the members until it is over. Returns a node that still answers, since the first may have left."""
    others: list[NodeClient] = []
    began: tuple[int, float, int] | None = None  # the number of planned moves, the time, and the slots that had moved
    shown = ""
    while True:
        try:
            reply = node.json("RW.MEMBERS", "STATUS")
            # Only the nodes that copy know how far they are.
            change = cluster_status(node).change if reply.get("arriving") else change_status(reply)
        except CallError:
            if not others:
                raise
            node = others.pop()
            continue
        addresses = [member["address"] for member in reply["members"]]
        others = [
            NodeClient(host, int(port), node.credentials)
            for host, _, port in (address.rpartition(":") for address in addresses)
            # Several processes may share the address of the node that was asked.
            if (host, int(port)) != (node.host, node.port) or addresses.count(f"{host}:{port}") > 1
        ]
        if change is None:
            return node
        now_s = time.monotonic()
        if began is None or began[0] != change.moves:
            began = change.moves, now_s, change.moved
        if sys.stderr.isatty() or str(change) != shown:
            shown = str(change)
            show(shown + _pace(change.moved - began[2], now_s - began[1], change.moves - change.moved))
        time.sleep(WATCH_S)


def _pace(moved: int, seconds: float, left: int) -> str:
    """Returns the slots moved per second and the time left, or "" until enough slots have moved for an estimate."""
    if 100 * moved <= left:
        return ""
    rate = moved / seconds
    minutes, rest_s = divmod(round(left / rate), 60)
    return f", {rate:,.0f} a second, {minutes}:{rest_s:02} left"


def _print(cluster: ClusterStatus) -> None:
    state = "formed" if cluster.formed else "forming until the first write"
    named = f", {counted(cluster.named_buckets, 'named bucket')}" if cluster.named_buckets else ""
    versions = sorted({member.version for member in cluster.members if member.answers})
    common = f", version {versions[0]}" if len(versions) == 1 else ""
    click.echo(
        f"cluster {cluster.cluster}{common}, epoch {cluster.epoch}, {state}, {cluster.replicas} copies of each key{named}"
    )
    columns = ("member", "state", "gossip", "redis", "peers", "epoch", "clients", "commands", "up")
    rows: list[Row] = []
    for member in cluster.members:
        state = state_of(member)
        own = (str(member.epoch), str(member.clients), str(member.commands), f"{member.uptime_s} s")
        known = (member.name or member.id, state, member.gossip, member.address, str(member.peer_port))
        rows.append((*known, *(own if member.answers else ("",) * len(own))))
    print_table(*_grouped(cluster.members, columns, rows))
    if len(versions) > 1:
        for version in versions:
            names = ", ".join(member.name for member in cluster.members if member.version == version)
            click.echo(f"version {version}: {names}")
    for line in (*_dead_records(cluster.members), _backup_text(cluster), *_background(cluster), *_refusals(cluster)):
        click.echo(line)
    if cluster.heal_after_s or (cluster.heal_after_s == 0 and any(member.is_down for member in cluster.members)):
        click.echo(setting_text(cluster.heal_after_s))
    if cluster.change is not None:
        click.echo(f"change under way: {cluster.change}")
    for line in cluster.notes:
        click.echo(f"note: {line}")
    for line in cluster.attention:
        click.echo(f"attention: {line}")
    if (step := next_step(cluster)) is not None:
        click.echo(f"next step: {step.text}")


def _dead_records(members: list[MemberStatus]) -> Iterator[str]:
    if not (waiting := sum(each.reap_waiting for each in members)):
        return
    blockers = sorted({name for each in members for name in each.reap_waits_for.split(",") if name})
    held_up = f", waiting for {', '.join(blockers)}" if blockers else ""
    yield f"deleted or expired, and not gone yet: {counted(waiting, 'record')}{held_up}"
    if (more := sum(each.reap_waiting_per_minute for each in members)) > 0:
        daily = size_text(more * 24 * 60 * DEAD_RECORD_BYTES)
        yield f"  they grow by {more:,} a minute, or about {daily} a day for each copy"
    if values := sum(each.reap_value_bytes for each in members):
        growth = sum(each.reap_value_bytes_per_minute for each in members)
        yield f"  expired values still take {size_text(values)} for each copy" + (
            f", and grow by {size_text(growth)} a minute" if growth > 0 else ""
        )


def _backup_text(cluster: ClusterStatus) -> str:
    text = _backup_age_text(cluster)
    ahead_s = cluster.future_backup_s_ahead
    if ahead_s is None:
        return text
    return f"{text}; a backup that is dated {age_text(ahead_s)} in the future does not count: check the clocks"


def _backup_age_text(cluster: ClusterStatus) -> str:
    good_s = cluster.good_backup_s_ago
    complete_s = cluster.complete_backup_s_ago
    if good_s is None:
        return "last good backup: none is known"
    if good_s == complete_s:
        return f"last good backup: {age_text(good_s)} ago"
    complete = "none is known" if complete_s is None else f"{age_text(complete_s)} ago"
    return f"last good backup: {age_text(good_s)} ago, without some members; last complete one: {complete}"


def _background(cluster: ClusterStatus) -> Iterator[str]:
    """Yields the times of the last scrubs, and a line for each kind of background work with which a member is behind."""
    scrubs = []
    for member in cluster.members:
        if member.scrub_percent is not None:
            ended = "never" if member.scrubbed_s_ago is None else f"{age_text(member.scrubbed_s_ago)} ago"
            scrubs.append(f"{member.name} {ended}" + f" (now at {member.scrub_percent}%)" * bool(member.scrub_percent))
    if scrubs:
        yield f"last scrub: {', '.join(scrubs)}"
    for member in cluster.members:
        if member.compaction_bytes >= COMPACTION_BYTES_SHOWN:
            yield f"{member.name} has {size_text(member.compaction_bytes)} to compact"
        if member.reap_behind_s >= BEHIND_S_SHOWN:
            yield f"{member.name} is {age_text(member.reap_behind_s)} behind with deleted and expired keys"
        if member.slots_without_summary:
            yield f"{member.name} reads {counted(member.slots_without_summary, 'slot')} to make their trees and counts"


def _refusals(cluster: ClusterStatus) -> Iterator[str]:
    """Yields a line for each reason for which commands were refused, with the most frequent commands over all members."""
    for name, reason in REASONS.items():
        refused: Counter[str] = Counter()
        for member in cluster.members:
            refused.update(member.refused_commands if name == NOT_SERVED else member.refused_for.get(name, {}))
        del refused["client|maint_notifications"]  # clients try it on each connection, and need only the refusal
        if refused:
            names = ", ".join(
                f"{command.upper().replace('|', ' ')} {count:,}" for command, count in refused.most_common(REFUSED_MAX)
            )
            more = f", and {len(refused) - REFUSED_MAX} more in --json" if len(refused) > REFUSED_MAX else ""
            yield f"refused, because {reason.text}: {names}{more}" + (f"; {reason.remedy}" if reason.remedy else "")


def _grouped(members: list[MemberStatus], columns: Row, rows: list[Row]) -> tuple[Row, list[Row]]:
    """Groups the table by data centre and machine, in leading columns that show a group's name only in its first row."""
    datacenters = [each.datacenter for each in members]
    machines = [each.machine for each in members]
    groups = {"data centre": datacenters} if len(set(datacenters)) > 1 else {}
    if shared_machines(members):
        groups["machine"] = machines
        rows = [tuple(cell.removeprefix(f"{name}:") for cell in row) for row, name in zip(rows, machines, strict=True)]
    order = sorted(range(len(rows)), key=lambda at: [names.index(names[at]) for names in groups.values()])
    grouped = [
        (*(names[at] if names.index(names[at]) == at else "" for names in groups.values()), *rows[at]) for at in order
    ]
    return (*groups, *columns), grouped
