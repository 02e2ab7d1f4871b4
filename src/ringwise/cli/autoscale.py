"""`ringwise autoscale`: adds and drains nodes as the load changes (docs/operate/autoscale.md). The parts are in autoscaling/."""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path

import click
import msgspec

from ringwise.admin.autoscaling.autoscaler import WAIT, Autoscaler
from ringwise.admin.autoscaling.local import LocalProvider
from ringwise.admin.autoscaling.observer import Observer
from ringwise.admin.autoscaling.policy import Limits, Policy, Resources
from ringwise.admin.autoscaling.provider import Provider
from ringwise.admin.node_client import NodeClient
from ringwise.admin.supervision.dev_layout import DIRECTORY
from ringwise.cli.node_options import at_node
from ringwise.cli.options import FOLDER, as_json
from ringwise.runtime.settings import StartError


def _number[F: Callable[..., object]](name: str, default: float, text: str) -> Callable[[F], F]:
    return click.option(name, type=click.FloatRange(0, min_open=True), metavar="NUMBER", default=default, help=text)


@click.command(context_settings={"show_default": True})
@click.option(
    "--min", "nodes_min", type=click.IntRange(1), required=True, help="Never shrink the cluster below this many nodes."
)
@click.option(
    "--max", "nodes_max", type=click.IntRange(1), required=True, help="Never grow the cluster beyond this many nodes."
)
@_number("--node-requests", 20_000, "How many Redis commands a second one node can serve.")
@_number("--node-cores", 1, "How many processor cores one node can use.")
@_number("--node-gb", 100, "How many gigabytes one node can store on its disk.")
@_number("--interval-s", 10, "Seconds between two measurements of the load.")
@_number("--grow-after-s", 30, "How long the load must be high before nodes are added.")
@_number("--shrink-after-s", 300, "How long the load must be low before a node is drained.")
@_number("--cool-down-s", 60, "How long the autoscaler waits after nodes have joined or left.")
@click.option(
    "--provider",
    type=click.Choice(["local", "kubernetes"]),
    default="local",
    help="What starts and stops the nodes: 'ringwise dev' on this machine (local), or a StatefulSet (kubernetes).",
)
@click.option(
    "--data-dir",
    type=FOLDER,
    default=DIRECTORY,
    help="With the provider 'local', the directory of 'ringwise dev'.",
)
@click.option("--statefulset", default="ringwise", help="With the provider 'kubernetes', the name of the StatefulSet.")
@click.option(
    "--namespace", default="default", help="With the provider 'kubernetes', the namespace of the StatefulSet."
)
@click.option("--datacenter", metavar="NAME", help="Scale only this data centre. Needed if there are several.")
@click.option("--dry-run", is_flag=True, help="Explain each decision, and change nothing.")
@at_node
@as_json
def autoscale(
    nodes_min: int,
    nodes_max: int,
    node_requests: float,
    node_cores: float,
    node_gb: float,
    interval_s: float,
    provider: str,
    data_dir: Path,
    statefulset: str,
    namespace: str,
    datacenter: str | None,
    dry_run: bool,
    node: NodeClient,
    as_json: bool,
    **delays_s: float,
) -> None:
    """Add and drain nodes as the load changes, until Ctrl-C. The disk of a drained node is deleted."""
    if nodes_min > nodes_max:
        raise click.UsageError(f"--min {nodes_min} is above --max {nodes_max}")
    limits = Limits(nodes_min, nodes_max, Resources(node_requests, node_cores, node_gb * 1e9), **delays_s)
    observer = Observer(node)
    if provider == "local" and len({*observer.observe().datacenters.values()}) > 1:
        raise StartError("the provider 'local' cannot scale a cluster with several data centres")
    runner = LocalProvider(data_dir, node.port) if provider == "local" else _kubernetes(namespace, statefulset)
    autoscaler = Autoscaler(observer, runner, Policy(limits, time.monotonic()), datacenter, dry_run)
    autoscaler.check()
    if not as_json:
        click.echo(f"keeping {nodes_min} to {nodes_max} nodes; the load is measured every {interval_s:g} s", err=True)
    last_reason = ""
    while True:
        time.sleep(interval_s)
        report = autoscaler.run_round(time.monotonic())
        if as_json:
            click.echo(msgspec.json.encode({"time": round(time.time(), 3), **report._asdict()}))
        elif dry_run or report.action != WAIT or report.reason != last_reason:
            click.echo(f"{time.strftime('%H:%M:%S')} {report}")
        last_reason = report.reason


def _kubernetes(namespace: str, name: str) -> Provider:
    try:
        from ringwise.admin.autoscaling.stateful_set import StatefulSetProvider, connect
    except ModuleNotFoundError as error:
        raise StartError(f"{error}; install Ringwise with its extra: pip install '.[kubernetes]'") from error
    return StatefulSetProvider(connect(), namespace, name)
