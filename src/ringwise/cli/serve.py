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


@contextmanager
def _without_public_authorities() -> Iterator[None]:
    """Hides the system's certificate authorities while the block runs.

    When aiohttp is imported, it loads them all for its client, which a node does not use. That would take a fifth of a node's
    start.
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
    """Parses HOST or HOST:PORT, and returns the host and the port, or None for a missing port. An IPv6 address with a port
    stands in brackets.
    """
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


def _warn_of_unknown_variables(command: click.Command) -> None:
    known = {f"{VARIABLE_PREFIX}_{option.name}".upper() for option in command.params}
    for name in sorted(os.environ.keys() - known):
        if name.startswith(f"{VARIABLE_PREFIX}_"):
            click.echo(f"warning: the variable {name} names no option of 'ringwise serve', and is ignored", err=True)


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
    """Checks the value of --heal-after, and returns it unchanged. It stays a text, because a supervisor passes it on to its
    processes.
    """
    delay_s_of(text)
    return text


def _read_config(ctx: click.Context, param: click.Parameter, path: Path | None) -> Path | None:
    """Reads the TOML file of --config, and makes its values the defaults of the command's options. So options on the command
    line win.

    Raises click.BadParameter if the file is unreadable, or has an unknown key or an invalid value.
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
    values = {key.replace("-", "_"): value for key, value in values.items()}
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
    help="TOML file with any of these options as keys.",
)
@click.option(
    "--data-dir",
    type=FOLDER,
    help="Where this node keeps everything.  [default: data/NAME, and data/n1 without --name]",
)
@click.option(
    "--name",
    type=_member_name,
    metavar="NAME",
    help="Name of this member, kept when its directory is replaced.  [default: the first free one of n1, n2 and so on]",
)
@click.option(
    "--host",
    default="127.0.0.1",
    show_default=True,
    help="Address or name to listen on. 0.0.0.0 means all IPv4 addresses, and :: all IPv6 addresses. Several stand "
    "with commas, as in 0.0.0.0,:: for both families. Other nodes use the first.",
)
@click.option("--port", cls=PortOption, type=PORT, default=CLIENT_PORT, show_default=True, help="Redis protocol.")
@click.option("--http-port", type=PORT, default=HTTP_PORT, show_default=True, help="HTTP.")
@click.option("--peer-port", type=PORT, default=PEER_PORT, show_default=True, help="Other nodes.")
@click.option(
    "--cluster-port",
    type=PORT,
    show_default=f"--port + {CLUSTER_PORT - CLIENT_PORT}",
    help="Redis protocol for clients in cluster mode, which ask every node and add up.",
)
@click.option(
    "--sentinel-port",
    type=PORT,
    help="One more port for clients that ask a sentinel, such as 26379. Its subscribers get only Sentinel's events, "
    "which Lettuce's MasterReplica needs.",
)
@click.option(
    "--advertise",
    type=_host_and_any_port,
    metavar="HOST[:PORT]",
    show_default="--host; behind a wildcard, the address from which this machine reaches a seed, or that of its name",
    help="Where other nodes reach the peer port.",
)
@click.option(
    "--advertise-clients",
    type=_host_and_any_port,
    metavar="HOST[:PORT]",
    show_default="the host of --advertise, and --port",
    help="Where clients reach --port, if they come through a port mapping.",
)
@click.option(
    "--advertise-http-port",
    type=PORT,
    show_default="moved as far as --advertise-clients moves --port",
    help="Where clients reach --http-port.",
)
@click.option(
    "--advertise-cluster-port",
    type=PORT,
    show_default="moved in the same way",
    help="Where clients reach --cluster-port.",
)
@click.option(
    "--join",
    multiple=True,
    callback=_seeds,
    metavar="HOST:PORT,…",
    help="The seeds: peer addresses of nodes, which may include this one. An empty node waits until one admits it. "
    "If all seeds are empty, they found one cluster, once --expect nodes with the same seeds are up.",
)
@click.option(
    "--processes",
    type=_process_count,
    metavar="K",
    help="Run K nodes that share --port and --http-port, to use several cores. 'auto': one for each core, "
    "within the limits of a container.",
)
@click.option(
    "--hang-timeout-s",
    type=click.IntRange(0, 86_400),
    default=HANG_TIMEOUT_S,
    show_default=True,
    help="With --processes: restart a process whose event loop has stood still for so long; 0: never.",
)
@click.option(
    "--rejoin/--no-rejoin",
    default=True,
    show_default=True,
    help="With --processes: if all members of this machine have left, the next start adds new ones. Otherwise it ends at once.",
)
@protecting
@click.option(
    "--insecure",
    is_flag=True,
    help="Listen beyond this machine without a password, where everybody on the network is trusted.",
)
@click.option(
    "--allow-host",
    multiple=True,
    callback=_host_names,
    metavar="NAME,…",
    help="Without a password: further names that HTTP requests may have as Host and Origin.",
)
@click.option(
    "--sync",
    type=click.Choice(SYNC_MODES),
    default="periodic",
    show_default=True,
    help="When the log reaches the disk: every second, before each answer, or when the system likes.",
)
@click.option(
    "--level",
    show_default="quorum; local_quorum with several data centres",
    help="Consistency where a request names none.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1, 7),
    default=3,
    show_default=True,
    help="Copies of each key, for a cluster that this node founds.",
)
@click.option(
    "--weight",
    type=click.FloatRange(0, WEIGHT_MAX, min_open=True),
    default=1.0,
    show_default=True,
    help="Capacity of this node beside the others': its virtual nodes, and so its share of the keys.",
)
@click.option(
    "--rack", default="", metavar="RACK", help="Copies of a key stay in different racks while there are enough."
)
@click.option(
    "--datacenter",
    type=_member_name,
    metavar="NAME",
    help="Each data centre has its own copies of all keys. It cannot be changed after the first start.",
)
@click.option(
    "--expect",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Writes are refused until the cluster has so many members.",
)
@click.option(
    "--heal-after",
    type=_healing_delay,
    metavar="DELAY",
    help="At each start, do what 'ringwise heal' does with this delay, such as 30m, or with 'off'. Healing may lose writes "
    "at the level `one`.  [default: the cluster keeps its setting]",
)
@click.option(
    "--membership",
    type=click.Choice(MEMBERSHIPS),
    show_default="lan; wan with --datacenter",
    help="How soon a silent member is suspected: for one machine, one data centre, or several.",
)
@click.option(
    "--memtable-mb",
    type=click.IntRange(1, 4096),
    default=default_memtable_mb,
    show_default="a 32nd of the machine's memory, at most 512",
    help="Writes held in memory before they are flushed.",
)
@click.option(
    "--cache-mb",
    type=click.IntRange(1, 1 << 20),
    default=default_cache_mb,
    show_default="a 16th of the machine's memory",
    help="Records kept in memory.",
)
@click.option(
    "--reserve-mb",
    type=click.IntRange(16, 1 << 30),
    help="Free space on the disk below which growth is refused, and into which compactions are fitted. The next flush comes "
    "on top.  [default: what the compactions need, at most a sixth of the file system]",
)
@click.option(
    "--hints-max",
    type=click.IntRange(0, 1 << 30),
    default=1_000_000,
    show_default=True,
    help="Keys that a node keeps for others that are away, some 300 bytes of memory each.",
)
@click.option(
    "--repair-interval-s",
    type=click.IntRange(0, 86_400),
    default=10,
    show_default=True,
    help="Seconds between two comparisons with all peers; 0: none but those of 'ringwise repair'.",
)
@click.option(
    "--undo-minutes",
    type=click.IntRange(0, 30 * 24 * 60),
    default=360,
    show_default=True,
    help="For so long, 'ringwise undo' can bring back a flushed or dropped bucket; 0: its data are erased at once.",
)
@click.option("--key-bytes-max", type=click.IntRange(1, 16384), help="Longest key.  [default: 16384]")
@click.option("--value-bytes-max", type=click.IntRange(1, 64 << 20), help="Longest value.  [default: 16777216]")
@click.option(
    "--collection-bytes-max",
    type=click.IntRange(1, 1 << 60),
    help="Largest set, hash, list, sorted set or stream. Without it, the disk is the limit, and 32 MiB in memory buckets.",
)
@click.option(
    "--script-ms-max",
    type=click.IntRange(10, 60_000),
    default=5_000,
    show_default=True,
    help="Processor time for a script. Commands on the keys of its group wait meanwhile.",
)
@click.option(
    "--tcp-keepalive-s",
    type=click.IntRange(0, KEEPALIVE_S_MAX),
    help="Probe a silent Redis client after so many seconds, which also keeps its connection open at a load balancer; 0: never.  "
    f"[default: {KEEPALIVE_S}]",
)
@click.option(
    "--idle-timeout-s",
    type=click.IntRange(0, IDLE_TIMEOUT_S_MAX),
    help="Close a Redis client that has been idle for so many seconds, unless it waits for a reply or for messages; 0: never.  "
    "[default: 0]",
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
    help="--port says that it is a single server, for libraries that detect cluster mode and then refuse MGET and databases "
    "(StackExchange.Redis). Cluster clients can still begin there.",
)
@click.option(
    "--hide-cluster",
    is_flag=True,
    help="As --standalone, and --port also refuses CLUSTER as a single Redis does, for programs that name their keys "
    "differently in a cluster (JuiceFS). Cluster clients have to begin at the cluster port.",
)
@click.option(
    "--multi/--no-multi",
    default=True,
    show_default=True,
    help="Serve MULTI. One that cannot be a single transaction runs in pieces.",
)
@click.option(
    "--idle-at-end",
    is_flag=True,
    help="When this node has left or was removed, idle until it is stopped, for Docker, which would start it again for ever. "
    "It has no effect with --processes.",
)
@click.option("--debug-commands", is_flag=True, help="Serve DEBUG SLEEP, for tests of clients.")
@click.option("--own-http-port", type=PORT, hidden=True)
# A supervisor of 0.7.0 passes this option when it restarts a process, which may be of this version by then. It has no effect.
@click.option("--front-port", type=PORT, hidden=True, expose_value=False)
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

    On an empty directory it founds a cluster of its own, or, with --join, finds its cluster. A directory that belongs to a
    cluster already goes on there, under the name that it has. SIGHUP reads passwords and certificates again.

    Each option can be a variable: --data-dir is RINGWISE_SERVE_DATA_DIR. The command line wins over variables, and these
    win over --config.
    """
    _warn_of_unknown_variables(ctx.command)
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
