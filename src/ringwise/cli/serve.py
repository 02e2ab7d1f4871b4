"""`ringwise serve`: one node in this process, or several under a supervisor (processes.py)."""

from __future__ import annotations

import asyncio
import os
import re
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ringwise.admin.supervision.processes import AUTO, HANG_TIMEOUT_S, PROCESSES_MAX, ProcessSupervisor, check_single
from ringwise.cli.heal import delay_s_of
from ringwise.cli.options import FILE, FOLDER, PortOption, command_line, protecting
from ringwise.cli.output import warn
from ringwise.core.cluster.document_changes import WEIGHT_MAX
from ringwise.runtime.queued_output import queued
from ringwise.runtime.settings import (
    CLIENT_PORT,
    CLUSTER_PORT,
    HTTP_PORT,
    MEMBERSHIPS,
    PEER_PORT,
    SYNC_MODES,
    VARIABLE_PREFIX,
    Settings,
    StartError,
    default_cache_mb,
    default_memtable_mb,
)
from ringwise.runtime.text_files import NoText, text_of
from ringwise.server.connection.idleness import IDLE_TIMEOUT_S_MAX, KEEPALIVE_S, KEEPALIVE_S_MAX

# The commands that ask a node read these (node_options.py), often in the node's own container.
CLIENT_VARIABLES = "RINGWISE_HOST", "RINGWISE_PORT", "RINGWISE_PASSWORD_FILE", "RINGWISE_TLS_CA"


@contextmanager
def _without_public_authorities() -> Iterator[None]:
    """Hides the system's certificate authorities during the block. Importing aiohttp would load them all for its client,
    which a node does not use, and that would take a fifth of a node's start.
    """
    before = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        if before is None:
            del os.environ["SSL_CERT_FILE"]
        else:
            os.environ["SSL_CERT_FILE"] = before


def _host_and_any_port(text: str) -> tuple[str, int | None]:
    """Parses HOST or HOST:PORT. An IPv6 address with a port stands in brackets."""
    host, colon, port = text.rpartition(":")
    has_port = bool(colon) and (":" not in host or host.endswith("]"))
    host = (host if has_port else text).strip("[]")
    if not re.fullmatch(r"[^\s/,]+", host) or (has_port and not (port.isdecimal() and 0 < int(port) < 65536)):
        raise click.BadParameter(f"{text!r} is neither HOST nor HOST:PORT")
    return host, int(port) if has_port else None


def _host_port(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise click.BadParameter(f"{text!r} is not HOST:PORT")
    return host.strip("[]"), int(port)


def _seeds(_ctx: click.Context, _param: click.Parameter, texts: tuple[str, ...]) -> tuple[tuple[str, int], ...]:
    seeds = (_host_port(word) for text in texts for word in text.replace(",", " ").split())
    return tuple(dict.fromkeys(seeds))


def _host_names(_ctx: click.Context, _param: click.Parameter, texts: tuple[str, ...]) -> tuple[str, ...]:
    names = tuple(word for text in texts for word in text.replace(",", " ").split())
    for name in names:
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,254}", name):
            raise click.BadParameter(f"{name!r} is no name such as db.example.com: no scheme, port or wildcard")
    return names


def _warn_of_ignored_variables(ctx: click.Context) -> None:
    """Names the variables that seem to be meant for this node, but that it does not read."""
    options = {f"{VARIABLE_PREFIX}_{option.name}".upper(): str(option.name) for option in ctx.command.params}
    for name in sorted(os.environ.keys() - options.keys()):
        meant = f"{VARIABLE_PREFIX}_{name.removeprefix('RINGWISE_')}"
        if name.startswith(f"{VARIABLE_PREFIX}_"):
            warn(f"the variable {name} names no option of 'ringwise serve', and is ignored")
        elif name.startswith("RINGWISE_") and meant in options and _is_for_node(name, options[meant], ctx):
            warn(f"'ringwise serve' ignores the variable {name}; it reads {meant}")


def _is_for_node(variable: str, option: str, ctx: click.Context) -> bool:
    """Returns whether a variable such as RINGWISE_DATA_DIR was probably meant to set the option."""
    source = ctx.get_parameter_source(option)
    if "://" in os.environ[variable]:  # Kubernetes sets such a variable for each service
        return False
    if variable in CLIENT_VARIABLES:
        return source is ParameterSource.DEFAULT
    return source is not ParameterSource.COMMANDLINE


def _member_name(text: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,64}", text):
        raise click.BadParameter(f"{text!r}: a name has 1 to 64 letters, digits, dots, hyphens and underscores")
    return text


def _process_count(text: str | int) -> int:
    if text == "auto":
        return AUTO
    if not str(text).isdigit() or not 0 < int(text) <= PROCESSES_MAX:
        raise click.BadParameter(f"{text!r} is neither a number from 1 to {PROCESSES_MAX} nor 'auto'")
    return int(text)


def _healing_delay(text: str) -> str:
    """Checks the value of --heal-after. It stays a text, because a supervisor passes it on to its processes."""
    delay_s_of(text)
    return text


def _read_config(ctx: click.Context, param: click.Parameter, path: Path | None) -> Path | None:
    """Makes the values in the TOML file of --config the defaults of the options, so that the command line wins. Raises
    click.BadParameter if the file is unreadable, or has an unknown or repeated key, or an invalid value.
    """
    if path is None:
        return None
    try:
        values = tomllib.loads(text_of(path.read_bytes()))
    except OSError as error:
        raise click.BadParameter(f"{path}: {error.strerror}", ctx, param) from error
    except NoText as error:
        raise click.BadParameter(f"{path} {error}", ctx, param) from error
    except RecursionError as error:
        raise click.BadParameter(f"{path}: its arrays or tables are nested too deeply", ctx, param) from error
    except ValueError as error:
        raise click.BadParameter(f"{path}: {error}", ctx, param) from error
    known = {option.name for option in ctx.command.params} - {"config"}
    spellings: dict[str, str] = {}
    for key in values:
        if (first := spellings.setdefault(key.replace("-", "_"), key)) != key:
            raise click.BadParameter(f"{path}: {first!r} and {key!r} are the same setting; delete one", ctx, param)
    values = {name: values[key] for name, key in spellings.items()}
    unknown = sorted(values.keys() - known)
    if unknown:
        raise click.BadParameter(f"{path}: unknown key {unknown[0]!r}", ctx, param)
    repeated = {option.name for option in ctx.command.params if option.multiple}
    values |= {key: [value] for key, value in values.items() if key in repeated and not isinstance(value, list)}
    for key, value in values.items():
        if not all(isinstance(each, str | int | float) for each in (value if key in repeated else [value])):
            message = (
                f"{path}: {key.replace('_', '-')!r} takes a text, a number, true or false; no table, array or date"
            )
            raise click.BadParameter(message, ctx, param)
    ctx.default_map = {key: [*map(str, value)] if key in repeated else str(value) for key, value in values.items()}
    return path


PORT = click.IntRange(1, 65535)


@click.command(context_settings={"auto_envvar_prefix": VARIABLE_PREFIX})
@click.option(
    "--config",
    type=FILE,
    is_eager=True,
    expose_value=False,
    callback=_read_config,
    help="A TOML file that sets any of these options, with their names as keys.",
)
@click.option(
    "--data-dir",
    type=FOLDER,
    help="The directory for all data of this node.  [default: data/NAME, and data/n1 without --name]",
)
@click.option(
    "--name",
    type=_member_name,
    metavar="NAME",
    help="The name of this node in the cluster. The name stays the same if its data directory is replaced.  "
    "[default: the first free one of n1, n2 and so on]",
)
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    help="The address or name to listen on. 0.0.0.0 means all IPv4 addresses, and :: all IPv6 addresses. Separate "
    "several addresses with commas; other nodes then use the first.",
)
@click.option(
    "--port", cls=PortOption, type=PORT, default=CLIENT_PORT, show_default=True, help="The port for Redis clients."
)
@click.option("--http-port", type=PORT, default=HTTP_PORT, show_default=True, help="The port for HTTP.")
@click.option("--peer-port", type=PORT, default=PEER_PORT, show_default=True, help="The port for the other nodes.")
@click.option(
    "--cluster-port",
    type=PORT,
    show_default=f"--port + {CLUSTER_PORT - CLIENT_PORT}",
    help="The port for Redis clients in cluster mode.",
)
@click.option(
    "--sentinel-port",
    type=PORT,
    help="An extra port, such as 26379, for clients that expect a Redis Sentinel. Subscribers on this port get only "
    "Sentinel's events, as Lettuce's MasterReplica requires.",
)
@click.option(
    "--advertise",
    type=_host_and_any_port,
    metavar="HOST[:PORT]",
    show_default="--host. With a wildcard such as 0.0.0.0, the default is this machine's address on the route to a "
    "node of --join, or else the address of its host name",
    help="The address at which other nodes reach the peer port.",
)
@click.option(
    "--advertise-clients",
    type=_host_and_any_port,
    metavar="HOST[:PORT]",
    show_default="the host of --advertise, and --port",
    help="The address at which clients reach --port, if they come through a port mapping.",
)
@click.option(
    "--advertise-http-port",
    type=PORT,
    show_default="--http-port plus the offset from --port to the port of --advertise-clients",
    help="The port at which clients reach --http-port through a port mapping.",
)
@click.option(
    "--advertise-cluster-port",
    type=PORT,
    show_default="--cluster-port plus the offset from --port to the port of --advertise-clients",
    help="The port at which clients reach --cluster-port through a port mapping.",
)
@click.option(
    "--join",
    multiple=True,
    callback=_seeds,
    metavar="HOST:PORT,…",
    help="The peer addresses of some nodes of the cluster, which may include this node. A new node waits until one "
    "of them admits it. If all listed nodes are new too, they form a new cluster as soon as enough of them "
    "(--expect) are up with the same list.",
)
@click.option(
    "--processes",
    type=_process_count,
    metavar="K",
    help="Run K nodes that share --port and --http-port, to use several cores. 'auto' runs one node for each core, "
    "within the limits of a container.",
)
@click.option(
    "--hang-timeout-s",
    type=click.IntRange(0, 86_400),
    default=HANG_TIMEOUT_S,
    show_default=True,
    help="With --processes, restart a process that has hung for this many seconds. 0 turns that off.",
)
@click.option(
    "--rejoin/--no-rejoin",
    default=True,
    show_default=True,
    help="What a machine with --processes does if it is started after all its nodes have left the cluster: join "
    "again with new nodes (--rejoin), or exit (--no-rejoin).",
)
@protecting
@click.option(
    "--insecure",
    is_flag=True,
    help="Accept connections from other machines without a password. Use this only if you trust everybody on the "
    "network.",
)
@click.option(
    "--allow-host",
    multiple=True,
    callback=_host_names,
    metavar="NAME,…",
    help="Further host names under which HTTP clients may reach a node that has no password. The node checks the "
    "headers Host and Origin against them.",
)
@click.option(
    "--sync",
    type=click.Choice(SYNC_MODES),
    help="When writes are synced to disk: before each reply (batch), every second (periodic), or when the operating "
    "system chooses (off). The default is batch, and periodic for buckets with the engine memory.",
)
@click.option(
    "--level",
    show_default="quorum; local_quorum with several data centres",
    help="The consistency level of requests that do not choose one.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1, 7),
    default=3,
    show_default=True,
    help="How many copies of each key the cluster keeps. This applies only if this node founds the cluster.",
)
@click.option(
    "--weight",
    type=click.FloatRange(0, WEIGHT_MAX, min_open=True),
    default=1.0,
    show_default=True,
    help="The capacity of this node relative to the others. With weight 2, it stores twice as many keys as a node of "
    "weight 1.",
)
@click.option(
    "--rack",
    default="",
    metavar="RACK",
    help="The rack or zone of this node. The copies of a key are kept in different racks, if there are enough racks.",
)
@click.option(
    "--datacenter",
    type=_member_name,
    metavar="NAME",
    help="The data centre of this node, which cannot be changed once it has joined. Each data centre has its own "
    "copies of all keys. The nodes of a further data centre wait until it has as many machines as copies.",
)
@click.option(
    "--expect",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Refuse writes until the cluster has this many members.",
)
@click.option(
    "--heal-after",
    type=_healing_delay,
    metavar="DELAY",
    help="Let the cluster remove a machine that has been down for this long, such as 30m. 'off' means never. Each "
    "start of the node sets this for the whole cluster, as 'ringwise heal' does. Writes at the level `one` "
    "may be lost with the removed machine.  [default: the cluster keeps its setting]",
)
@click.option(
    "--membership",
    type=click.Choice(MEMBERSHIPS),
    show_default="lan; wan with --datacenter",
    help="The kind of network, which decides how soon a silent member is suspected to be down: one machine (local), "
    "one data centre (lan), or several (wan).",
)
@click.option(
    "--memtable-mb",
    type=click.IntRange(1, 4096),
    default=default_memtable_mb,
    show_default="a 32nd of the machine's memory, at most 512",
    help="The memory for recent writes that have not been flushed to the storage engine yet.",
)
@click.option(
    "--cache-mb",
    type=click.IntRange(1, 1 << 20),
    default=default_cache_mb,
    show_default="a 16th of the machine's memory",
    help="The memory for caching stored data.",
)
@click.option(
    "--reserve-mb",
    type=click.IntRange(16, 1 << 30),
    help="The disk space that the node keeps free for compactions, in addition to the space for its next flush. With "
    "less free space, the disk counts as full.  [default: what the compactions need, at most a sixth of the file "
    "system]",
)
@click.option(
    "--hints-max",
    type=click.IntRange(0, 1 << 30),
    default=1_000_000,
    show_default=True,
    help="The most hints that the node keeps. A hint notes that an absent node has missed a write of a key, and "
    "takes about 300 bytes of memory.",
)
@click.option(
    "--repair-interval-s",
    type=click.IntRange(0, 86_400),
    default=10,
    show_default=True,
    help="How often, in seconds, the node compares its data with the other nodes and repairs differences. With 0, only "
    "'ringwise repair' does that.",
)
@click.option(
    "--undo-minutes",
    type=click.IntRange(0, 30 * 24 * 60),
    default=360,
    show_default=True,
    help="For how many minutes 'ringwise undo' can bring back a flushed or dropped bucket. With 0, its data are erased "
    "at once.",
)
@click.option(
    "--key-bytes-max", type=click.IntRange(1, 16384), help="The largest size of a key, in bytes.  [default: 16384]"
)
@click.option(
    "--value-bytes-max",
    type=click.IntRange(1, 64 << 20),
    help="The largest size of a value, in bytes.  [default: 16777216]",
)
@click.option(
    "--collection-bytes-max",
    type=click.IntRange(1, 1 << 60),
    help="The largest size of a set, hash, list, sorted set or stream. Without this option, the limit is the disk, or "
    "32 MiB in a bucket with the engine 'memory'.",
)
@click.option(
    "--script-ms-max",
    type=click.IntRange(10, 60_000),
    default=5_000,
    show_default=True,
    help="The most processor time that one script may take, in milliseconds. While a script runs, other commands "
    "wait if they use its keys, or keys with the same hash tag.",
)
@click.option(
    "--tcp-keepalive-s",
    type=click.IntRange(0, KEEPALIVE_S_MAX),
    help="Send a TCP keepalive to a Redis client after this many seconds of silence, which also keeps its connection "
    "open at a load balancer. 0 turns that off.  "
    f"[default: {KEEPALIVE_S}]",
)
@click.option(
    "--idle-timeout-s",
    type=click.IntRange(0, IDLE_TIMEOUT_S_MAX),
    help="Disconnect a Redis client that has been idle for this many seconds, unless it waits for a reply or for "
    "messages. 0 turns that off.  [default: 0]",
)
@click.option(
    "--redirects/--no-redirects",
    default=True,
    show_default=True,
    help="Send MOVED on the cluster port, so that clients in cluster mode learn of new nodes.",
)
@click.option(
    "--standalone",
    is_flag=True,
    help="Present the node as a single Redis on --port. This helps libraries, such as StackExchange.Redis, that refuse "
    "MGET and databases when they detect a cluster. A cluster client can still get the slot map from --port.",
)
@click.option(
    "--hide-cluster",
    is_flag=True,
    help="Like --standalone, but also refuse the command CLUSTER on --port. This helps programs, such as JuiceFS, that "
    "name their keys differently in a cluster. Cluster clients must then connect to the cluster port.",
)
@click.option(
    "--multi/--no-multi",
    default=True,
    show_default=True,
    help="Whether the node accepts MULTI. Where availability is chosen, as at the level one, a MULTI may "
    "run as several transactions. --no-multi rules that out by refusing every MULTI.",
)
@click.option(
    "--idle-at-end",
    is_flag=True,
    help="Stay idle instead of exiting when this node has left the cluster or was removed, so that Docker does not "
    "restart it for ever. This has no effect with --processes.",
)
@click.option(
    "--debug-commands",
    is_flag=True,
    help="Accept the command DEBUG SLEEP, with which you can test the timeouts of a client.",
)
@click.option("--own-http-port", type=PORT, hidden=True)
@click.option("--process-count", type=click.IntRange(1), hidden=True)
@click.option("--wan-port-offset", type=PORT, hidden=True)
@click.option("--expects-rack", is_flag=True, hidden=True)
@click.option("--stop-with-stdin", is_flag=True, hidden=True)
@click.pass_context
def serve(
    ctx: click.Context,
    /,
    data_dir: Path | None,
    name: str | None,
    port: int,
    http_port: int,
    peer_port: int,
    cluster_port: int | None,
    processes: int | None,
    **options: Any,
) -> None:
    """Run one node, or one for each core.

    With an empty data directory, the node starts a new cluster, or joins the cluster given by --join. With a directory that
    has been used before, the node returns to its cluster under its old name. SIGHUP makes the node read passwords and
    certificates again.

    You can set each option as an environment variable, such as RINGWISE_SERVE_DATA_DIR for --data-dir. The command line
    overrides the variables, and the variables override --config. A path may begin with ~ for the home directory.
    """
    _warn_of_ignored_variables(ctx)
    cluster_port = cluster_port or port + CLUSTER_PORT - CLIENT_PORT
    if cluster_port > 65535:
        raise StartError(f"there is no port {cluster_port} for clients in cluster mode: choose one with --cluster-port")
    if len({port, http_port, peer_port, cluster_port}) < 4:
        raise StartError(f"the four ports must differ: {port}, {http_port}, {peer_port}, {cluster_port}")
    if options["sentinel_port"] in (port, http_port, peer_port, cluster_port):
        raise StartError(f"--sentinel-port {options['sentinel_port']} must differ from the other four ports")
    data_dir = data_dir or Path("data") / (name or "n1")
    # A supervisor passes on the empty default, too, so it tells its processes with a flag.
    if ctx.get_parameter_source("rack") is ParameterSource.COMMANDLINE and not options["stop_with_stdin"]:
        options["expects_rack"] = not options["rack"]
    if processes is not None:
        if name is not None:
            raise click.UsageError("--name is for one node; with --processes, the cluster names the members")
        values = {**ctx.params, **options, "data_dir": data_dir, "cluster_port": cluster_port}
        sys.stderr = queued(sys.stderr)
        sys.exit(asyncio.run(ProcessSupervisor(processes, partial(command_line, ctx.command.params), values).run()))
    check_single(data_dir)
    del options["hang_timeout_s"], options["rejoin"]  # They are for the supervisor.
    # Imported here: what a node needs takes longer to load than the other commands take to run.
    with _without_public_authorities():
        from ringwise.admin.overview import overview
        from ringwise.runtime.serve import run

    options["membership"] = options["membership"] or ("wan" if options["datacenter"] else "lan")
    if delay := options.pop("heal_after"):
        options["heal_after_s"] = delay_s_of(delay)
    seeds = options["join"]
    options["join"] = next(iter(seeds), None)
    options["more_seeds"] = seeds[1:]
    settings = Settings(
        data_dir=data_dir.absolute(),
        name=name or "",
        port=port,
        http_port=http_port,
        peer_port=peer_port,
        cluster_port=cluster_port,
        **{name: value for name, value in options.items() if value is not None},  # each is named as its setting
    )
    sys.exit(run(settings, overview))
