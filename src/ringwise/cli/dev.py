"""`ringwise dev`: a cluster on this machine, to try things and to develop against."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from copy import copy
from pathlib import Path
from typing import Any

import click
import msgspec

from ringwise.admin.supervision.dev_layout import DATACENTERS, DIRECTORY, HOST, NODES_MAX, Layout, NodeLayout
from ringwise.admin.supervision.dev_wan import Wan
from ringwise.admin.supervision.supervisor import DevSupervisor, ask, data_dir_option, program, start_command
from ringwise.cli.node_options import credentials
from ringwise.cli.options import FOLDER, as_json, command_line
from ringwise.cli.output import aligned, print_result
from ringwise.cli.serve import serve
from ringwise.runtime.peers import DIRECTIONS
from ringwise.runtime.queued_output import queued
from ringwise.runtime.settings import CLIENT_PORT

_DIRECTORY = click.option(
    "--data-dir",
    type=FOLDER,
    help="Where the nodes keep everything.  [default: data]",
)


# Options that the supervisor sets for each node (supervisor.py), or that matter on several machines only.
_OF_ONE_NODE = {
    *("advertise", "advertise_clients", "advertise_http_port", "advertise_cluster_port", "process_count"),
    *("config", "data_dir", "name", "host", "port", "http_port", "peer_port", "cluster_port", "join", "expect"),
    *("weight", "rack", "datacenter", "wan_port_offset", "processes", "own_http_port", "stop_with_stdin"),
    *("idle_at_end", "hang_timeout_s", "rejoin", "expects_rack"),
}
LATENCY_MS = click.FloatRange(0, 300)


def _options_of_nodes() -> list[click.Option]:
    """Returns copies of the options of `ringwise serve` that `ringwise dev` passes on to all its nodes."""
    options = []
    for option in serve.params:
        if isinstance(option, click.Option) and option.name not in _OF_ONE_NODE:
            mine = copy(option)
            if option.name == "membership":
                mine.show_default = "local; wan with --datacenters"
            options.append(mine)
    return options


_OF_NODES = _options_of_nodes()


def _node_number(text: str) -> int:
    number = text.removeprefix("n")
    if not number.isdigit():
        raise click.BadParameter(f"{text!r} is no node: say 2 or n2")
    return int(number)


@click.group(invoke_without_command=True)
@click.option("--nodes", type=click.IntRange(1, NODES_MAX), help="How many nodes a new cluster gets.  [default: 3]")
@click.option(
    "--port", type=click.IntRange(1, 65535), help="Port of the first node, for a new cluster.  [default: 7379]"
)
@click.option(
    "--datacenters",
    type=click.IntRange(1, len(DATACENTERS)),
    help="How many data centres a new cluster gets. Each has three nodes.",
)
@click.option(
    "--latency-ms",
    type=LATENCY_MS,
    default=40,
    show_default=True,
    help="The simulated delay between data centres, in each direction.",
)
@_DIRECTORY
@as_json
@click.pass_context
def dev(
    ctx: click.Context,
    /,
    nodes: int | None,
    port: int | None,
    datacenters: int | None,
    latency_ms: float,
    data_dir: Path | None,
    password_file: Path | None,
    admin_password_file: Path | None,
    tls_ca: Path | None,
    as_json: bool,
    **_of_nodes: object,
) -> None:
    """Run a cluster on this machine until Ctrl-C; the data stay.

    Ports count up from the first node's: Redis protocol 7379, HTTP 8379, peers 9379, cluster clients 10379.
    """
    if ctx.invoked_subcommand is not None:
        return
    login_file = admin_password_file or password_file  # the supervisor changes the members
    password = os.environ.get("RINGWISE_PASSWORD") if login_file is not None else None
    access = credentials(login_file, tls_ca, password)
    layout = Layout.open(data_dir or DIRECTORY, nodes, port, datacenters, ctx.params["replicas"])
    ctx.params["membership"] = ctx.params["membership"] or ("wan" if layout.state.datacenters else "local")
    print_line = _print_text_as_json if as_json else click.echo
    supervisor = DevSupervisor(layout, command_line(_OF_NODES, ctx.params), access, print_line, Wan(latency_ms))

    def welcome(running: list[tuple[NodeLayout, int]], seconds: float) -> None:
        if as_json:
            _print_json_line({"seconds": round(seconds, 1), "nodes": supervisor.described()})
        else:
            click.echo(_welcome(layout, running, seconds, _Shell(password_file, tls_ca)))

    sys.stdout = queued(sys.stdout)
    sys.stderr = queued(sys.stderr)
    asyncio.run(supervisor.run(welcome))
    print_line(f"Stopped. The data are in {layout.directory}")


dev.params[5:5] = _OF_NODES


def _subcommand(name: str, text: str, *parameters: Callable[[Any], Any]) -> None:
    """Adds a subcommand with the help `text`, which sends its arguments to the supervisor, and prints the answer."""

    def send(ctx: click.Context, /, data_dir: Path | None, as_json: bool, node: int | None = None, **more: Any) -> None:
        outer = ctx.parent.params if ctx.parent is not None else {}  # options may also stand before the name
        reply = ask(data_dir or outer.get("data_dir") or DIRECTORY, name, node, **more)
        print_result(as_json or outer.get("as_json", False), reply, str(reply["text"]))

    command = click.pass_context(send)
    for parameter in reversed((*parameters, _DIRECTORY, as_json)):
        command = parameter(command)
    dev.command(name, help=text)(command)


_NODE = click.argument("node", type=_node_number)
_subcommand("start", "Start a node that was killed or stopped, and wait until it is ready.", _NODE)
_subcommand("stop", "Stop a node cleanly; the others go on.", _NODE)
_subcommand("add", "Start one more node, which joins the cluster and gets its share of the data.")
_subcommand("remove", "Let a node hand its data over to the others and leave; wait until it has left.", _NODE)
_subcommand(
    "partition",
    "Cut a node off from the other nodes, while clients still reach it.\n\n"
    "The partition lasts until 'ringwise dev heal', or until the node restarts. By default, the node's connections "
    "to other nodes end at once. With --direction in or out, the messages in that direction vanish, and the "
    "connections time out after ten seconds. No new connection can be made.",
    _NODE,
    click.option(
        "--direction",
        type=click.Choice(DIRECTIONS),
        default="both",
        show_default=True,
        help="Which messages are lost: those to the node (in), those from it (out), or both.",
    ),
)
_subcommand(
    "heal",
    "Reconnect a node that was cut off from the others. Without NODE, reconnect all nodes.",
    click.argument("node", type=_node_number, required=False),
)
_subcommand(
    "wan",
    "Show or change the network between the data centres.",
    click.option("--cut", is_flag=True, help="Cut the network between the data centres, until 'ringwise dev heal'."),
    click.option(
        "--latency-ms", type=LATENCY_MS, help="Set the simulated delay between data centres, in each direction."
    ),
)


class _Shell:
    """The options and variables with which other programs reach a cluster that has a password or TLS."""

    def __init__(self, password_file: Path | None, tls_ca: Path | None) -> None:
        self.redis = f" --tls --cacert {tls_ca}" if tls_ca is not None else ""
        self.curl = f"--cacert {tls_ca} https" if tls_ca is not None else "http"
        variables: list[str] = []
        if password_file is not None:
            variables += [f"REDISCLI_AUTH=$(head -n 1 {password_file})", f"RINGWISE_PASSWORD_FILE={password_file}"]
            self.curl = f'-u "default:$REDISCLI_AUTH" {self.curl}'
        if tls_ca is not None:
            variables.append(f"RINGWISE_TLS_CA={tls_ca}")
        self.first = [(f"export {' '.join(variables)}", "")] if variables else []
        self.benchmark = self.redis + (' -a "$REDISCLI_AUTH"' if password_file is not None else "")


def _partition(layout: Layout, running: list[tuple[NodeLayout, int]]) -> list[tuple[str, str]]:
    """Returns pairs (command line, remark) that show how to cut a node off, heal it and inspect a key."""
    if len(running) < 2:
        return []
    cut = running[-1][0]
    at = running[0][0].port
    where = data_dir_option(layout)
    port = "" if at == CLIENT_PORT else f" --port {at}"
    return [
        (
            f"{program()} dev partition {cut.number}{where}",
            f"cuts {cut.name} off; write on both sides with RW.AT one SET",
        ),
        (f"{program()} dev heal {cut.number}{where}", "joins it again"),
        (f"{program()} explain greeting{port}", "what every owner of a key holds; also: status, ring"),
    ]


def _print_text_as_json(text: str) -> None:
    _print_json_line({"text": text})


def _print_json_line(value: object) -> None:
    """Prints a value as one line of JSON, so that a program can read each message while the cluster keeps running."""
    click.echo(msgspec.json.encode(value).decode())


def _welcome(layout: Layout, running: list[tuple[NodeLayout, int]], seconds: float, shell: _Shell) -> str:
    header = ("node", "pid", "redis", "http", "peers", "cluster", "data directory", "log")
    rows = [
        (
            f"{node.name} in {node.datacenter}" if node.datacenter else node.name,
            str(pid),
            str(node.port),
            str(node.http_port),
            str(node.peer_port),
            str(node.cluster_port),
            str(node.data_dir),
            str(node.log),
        )
        for node, pid in running
    ]
    first = running[0][0].port
    last = running[-1][0].port
    other = running[1][0].port if len(running) > 1 else first
    victim, pid = running[min(1, len(running) - 1)]
    tries = [
        *shell.first,
        (f"redis-cli{shell.redis} -p {first} SET greeting hello", ""),
        (f"redis-cli{shell.redis} -p {other} GET greeting", "any node takes any request"),
        (f"redis-benchmark{shell.benchmark} -p {first} -t set,get -n 100000 -r 1000000 -q", ""),
        (f"redis-benchmark{shell.benchmark} -p {last} -t set,get -n 100000 -r 1000000 -P 16 -q", ""),
        (
            f"curl {shell.curl}://{HOST}:{running[0][0].http_port}/api/v1/kv/greeting",
            "the same over HTTP",
        ),
        (f"kill -9 {pid}", f"{victim.name} dies, the others go on"),
        (start_command(layout, victim), "and it comes back"),
        *_partition(layout, running),
    ]
    width = max(len(command) for command, _ in tries)
    return "\n".join(
        [
            f"Ringwise is ready: {len(running)} nodes on this machine, started in {seconds:.1f} s",
            "",
            *(f"  {line}" for line in aligned([header, *rows])),
            "",
            f"The live page: {shell.curl.split()[-1]}://{HOST}:{running[0][0].http_port}/live",
            "",
            "Try, in another terminal:",
            "",
            *(f"  {command.ljust(width)}  {'# ' + remark if remark else ''}".rstrip() for command, remark in tries),
            "",
            f"Ctrl-C stops it cleanly, and the data stay: {program()} dev{data_dir_option(layout)} goes on with them.",
        ]
    )
