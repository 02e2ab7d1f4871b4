"""`ringwise export` and `ringwise import`: keys go to JSON Lines or an RDB file, and come from such a file or from a Redis."""

from __future__ import annotations

import os
import sqlite3
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from itertools import chain
from pathlib import Path
from typing import IO

import click

from ringwise.admin.node_client import NodeClient
from ringwise.admin.transfer import files, libraries
from ringwise.admin.transfer.cluster import Cluster
from ringwise.admin.transfer.entry import Rules, TransferError
from ringwise.admin.transfer.fingerprint import EXPIRY_TOLERANCE_MS, wall_ms
from ringwise.admin.transfer.following.follower import Follower
from ringwise.admin.transfer.importer import Findings, Importer
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.rdb_writer import SERVERS, RdbWriter
from ringwise.admin.transfer.redis_layout import Primary
from ringwise.admin.transfer.redis_server import SENTINEL_PASSWORD
from ringwise.admin.transfer.redis_source import RedisSource, milliseconds_of
from ringwise.cli.export_formats import LinesWriter, chosen_databases, databases_for
from ringwise.cli.import_follow import follow_until_stopped
from ringwise.cli.import_report import print_findings, print_report
from ringwise.cli.jobs import status_line
from ringwise.cli.node_options import at_node
from ringwise.cli.options import FILE, NonEmptyPath, as_json
from ringwise.cli.output import counted, warn
from ringwise.core.cluster.ring import slot_of
from ringwise.runtime.sockets import address_text
from ringwise.storage.disk import sync_descriptor

# These are exit codes.
NEEDS_ATTENTION = 3
KEYS_DIFFER = 4
LISTED_MAX = 10
EMPTIED_KEYS_MIN = 100  # a primary of a Redis Cluster that had fewer keys may well be empty by chance
SINGLE_REDIS_NOTE = (
    "note: the source is a single Redis. A program that detects a cluster, such as JuiceFS, may look for its keys under "
    "other names here; start the nodes with --hide-cluster for it"
)

_level = click.option("--level", default="strong", show_default=True, help="Consistency level of reads and writes.")


@click.command()
@click.argument("file", default="-", type=NonEmptyPath(dir_okay=False, allow_dash=True))
@click.option("--bucket", "only", multiple=True, metavar="BUCKET", help="Only this bucket; may be repeated.")
@click.option(
    "--rdb",
    "server",
    type=click.Choice(list(SERVERS)),
    metavar="SERVER",
    help=f"Write an RDB file for this server: {', '.join(SERVERS)}. Choose the newest one that is not newer than your server.",
)
@click.option(
    "--database",
    "chosen",
    multiple=True,
    metavar="BUCKET=NUMBER",
    callback=chosen_databases,
    help="With --rdb: the database that gets this bucket; may be repeated.",
)
@_level
@at_node
def export(
    file: str, only: tuple[str, ...], server: str | None, chosen: dict[str, int], level: str, node: NodeClient
) -> int:
    """Write all buckets, keys and libraries of functions as JSON Lines or as an RDB file, to FILE or to stdout.

    Exit code 3 means that the RDB file was written, but lacks data that the server named by --rdb cannot store.
    """
    if chosen and not server:
        raise click.UsageError("--database needs --rdb")
    if file.endswith(".rdb") and not server:
        warn("the file will have JSON Lines; for one that Redis loads, add an option such as --rdb redis-8.8")
    cluster = Cluster(node, level, warn)
    rules = cluster.buckets()
    databases = databases_for(cluster, only or rules, chosen) if server else {}
    codes = libraries.ClusterLibraries(node).all()
    count = unagreed = 0
    losses = Findings(LISTED_MAX)
    with _output(file) as output, key_progress() as progress:
        if server and output.isatty():
            raise click.UsageError("an RDB file is no text; name a FILE, or redirect the output")
        writer = RdbWriter(output, server, databases, losses) if server else LinesWriter(output)
        for name, code in codes:
            writer.library(name, code)
        for bucket in databases if server else dict.fromkeys(only or rules):
            with cluster.open(bucket, exports=True) as client:
                writer.bucket(bucket, rules[bucket])
                for entry in (entry for keys in client.pages() for entry in client.read(keys) if entry.versions):
                    writer.key(bucket, entry)
                    count += 1
                    progress("exporting", 1)
                unagreed += client.unagreed
        writer.end()
    with redirect_stdout(sys.stderr):
        print_findings("incomplete", losses, advice="")
    if unagreed:
        warn(
            f"no majority could agree on {counted(unagreed, 'linearizable key')}; the file has the state of one copy, "
            "which may be old, or a change that did not succeed"
        )
    if codes:
        click.echo(f"libraries exported: {len(codes):,}", err=True)
    click.echo(f"keys exported: {count:,}", err=True)
    return NEEDS_ATTENTION if losses.count else 0


@contextmanager
def _output(file: str) -> Iterator[IO[bytes]]:
    """Opens a file, or stdout for "-". Raises TransferError if it cannot be written. A regular file gets its name only when it is
    complete, so an export that fails does not destroy an earlier one.
    """
    path = Path(file)
    try:
        if file == "-" or (path.exists() and not path.is_file()):
            with click.open_file(file, "wb") as stream:
                yield stream
                stream.flush()
            return
        path = path.resolve()
        with tempfile.TemporaryDirectory(dir=path.parent, prefix=".ringwise-export-") as directory:
            partial = Path(directory, path.name)
            partial.touch(0o600)
            with partial.open("wb") as output:
                yield output
                output.flush()
                sync_descriptor(output.fileno())
            partial.replace(path)
    except BrokenPipeError:
        raise  # as in `ringwise export | head`, which click ends without a message
    except OSError as error:
        raise TransferError(f"cannot write {'to stdout' if file == '-' else file}: {error.strerror}") from error


@click.command("import")
@click.argument("origin", metavar="SOURCE")
@click.option("--follow", is_flag=True, help="Go on copying what changes in Redis, until Ctrl-C or SIGTERM.")
@click.option("--replace", is_flag=True, help="Also overwrite keys that were changed in the cluster.")
@click.option("--compare-only", is_flag=True, help="Change nothing; only list what differs or would be left out.")
@click.option("--list-all", is_flag=True, help=f"List all keys that differ, not only {LISTED_MAX}.")
@click.option(
    "--journal",
    "journal_path",
    type=FILE,
    default="ringwise-import.db",
    show_default=True,
    help="The file that records which keys came from Redis, for the next run of the import.",
)
@click.option("--source-tls-ca", type=FILE, help="The authority that signed the certificate of Redis.")
@click.option(
    "--source-master",
    metavar="NAME",
    help="The name of the master to import, if SOURCE is a Sentinel that monitors several masters.",
)
@_level
@at_node
@as_json
def import_(
    origin: str,
    follow: bool,
    replace: bool,
    compare_only: bool,
    list_all: bool,
    journal_path: Path,
    source_tls_ca: Path | None,
    source_master: str | None,
    level: str,
    node: NodeClient,
    as_json: bool,
) -> int:
    """Copy keys and functions from a running Redis or from a file, and compare.

    SOURCE is redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss://… for TLS. The password may also be in REDISCLI_AUTH.
    Name any node to import a whole Redis Cluster, or a Sentinel to import its master. Run the command again to catch up with
    Redis.

    SOURCE may also be an RDB file of Redis or Valkey, a JSON Lines file of `ringwise export` (UTF-8 or UTF-16), or - for
    stdin. Files may be compressed with gzip.

    The exit code is 0 if all keys and function libraries equal those of the source. It is 3 if some were skipped or there is
    a warning, and 4 if some differ.
    """
    if not origin:
        raise click.UsageError("SOURCE is empty; name a URL, a file, or - for stdin")
    is_redis = "://" in origin
    if source_master is not None and not is_redis:
        raise click.UsageError("--source-master needs the URL of a Sentinel as SOURCE")
    if follow and (compare_only or not is_redis):
        raise click.UsageError("--follow needs the URL of a Redis as SOURCE, and does not go with --compare-only")
    cluster = Cluster(node, level, warn)
    listed_max = None if list_all else LISTED_MAX
    source: RedisSource | files.LoadedFile
    expired = Findings(listed_max)
    try:
        files.check_origin(origin)
        with ExitStack() as stack:
            warnings = _clock_warnings("the node", lambda: milliseconds_of(node.call("TIME")))
            if is_redis:
                password = os.environ.get("REDISCLI_AUTH")
                sentinel_password = os.environ.get(SENTINEL_PASSWORD)
                redis = RedisSource(origin, password, source_tls_ca, cluster.limits, source_master, sentinel_password)
                source = stack.enter_context(closing(redis))
                warnings += (at_start := redis.greet())
                if not redis.router.is_cluster and node.info("cluster")["cluster_enabled"] == "1":
                    click.echo(SINGLE_REDIS_NOTE, err=True)  # A warning would change the exit code.
                warnings += chain.from_iterable(redis.router.on_primaries(_redis_clock_warnings))
                layout = redis.router.layout
                route = f"{layout.name} to {node.info('ringwise')['cluster_id']}"
                journal = stack.enter_context(closing(Journal(journal_path, route)))
                journal.recognize(layout.ids, map(address_text, layout.members))
                buckets = _redis_buckets(redis, journal, may_be_empty=replace or compare_only)
            else:
                stream = stack.enter_context(click.open_file(origin, "rb"))
                source = file = stack.enter_context(files.loaded(stream, cluster.limits, listed_max, origin))
                expired = file.expired
                warnings += file.warnings()
                journal = stack.enter_context(closing(Journal()))
                buckets = file.buckets()
            of_libraries = _import_libraries(source.libraries(), node, journal, replace, compare_only)
            progress = stack.enter_context(key_progress(source.count()))
            importer = Importer(source, journal, cluster.limits, progress, replace=replace, listed_max=listed_max)
            if follow:
                follower = Follower(
                    redis,
                    cluster,
                    journal,
                    importer,
                    of_libraries,
                    all_buckets=lambda: _redis_buckets(redis, journal, may_be_empty=replace),
                    import_libraries=lambda: _import_libraries(redis.libraries(), node, journal, replace, False),
                    warn=warn,
                )
                follow_until_stopped(stack.enter_context(closing(follower)), warnings)
                of_libraries = follower.of_libraries
                warnings = [each for each in warnings if each not in at_start]  # a replica may have caught up since
            else:
                warnings += _run(importer, cluster, buckets, compare_only)
            if is_redis:
                at_end = redis.warnings(follower.status().source_problem if follow else "")
                warnings += [warning for warning in at_end if warning not in warnings]
    except OSError as error:
        raise TransferError(f"{journal_path if is_redis else origin}: {error.strerror}") from error
    except sqlite3.Error as error:
        if is_redis:
            raise TransferError(f"--journal {journal_path}: {error}; only one import can use it at a time") from error
        raise TransferError(f"the temporary copy of the input: {error}; TMPDIR chooses its directory") from error
    print_report(importer, of_libraries, expired, warnings, as_json)
    if importer.differing.count or of_libraries.differing.count:
        return KEYS_DIFFER
    return NEEDS_ATTENTION if importer.left_out.count or of_libraries.left_out.count or warnings else 0


def _import_libraries(
    codes: list[tuple[bytes, bytes]] | None, node: NodeClient, journal: Journal, replace: bool, compare_only: bool
) -> Importer:
    """Imports and compares the libraries of functions, and returns the finished importer. `codes` has the name and code of
    each library. If it is None, because the source does not list its libraries, nothing is done.
    """
    source = libraries.LibrarySource(codes or ())
    target = libraries.ClusterLibraries(node)
    importer = Importer(source, journal, libraries.LIMITS, lambda *_: None, replace=replace, listed_max=None)
    if codes is not None:
        if not compare_only:
            importer.copy(target)
        importer.compare(target)
    return importer


def _redis_buckets(redis: RedisSource, journal: Journal, *, may_be_empty: bool) -> dict[str, Rules]:
    """Returns a bucket for each database of Redis that has keys now, or had some at the last run. Unless `may_be_empty`, it
    raises TransferError if Redis or one of its primaries seems to have lost all its data since then.
    """
    earlier: dict[str, Rules] = {bucket: {} for bucket in journal.buckets() if redis.only_bucket in (None, bucket)}
    earlier.pop(libraries.LABEL, None)
    present = redis.buckets()
    if earlier and not may_be_empty:
        emptied = [] if present else [redis.address]
        for primary in redis.empty_primaries() if present else ():
            keys = chain.from_iterable(map(journal.all_keys, earlier))
            if sum(slot_of(key) in primary.slots for key in keys) >= EMPTIED_KEYS_MIN:
                emptied.append(primary.server.name)
        if emptied:
            raise TransferError(
                f"Redis at {emptied[0]} is empty; has it lost its data? To delete all keys that came from it, add --replace"
            )
    return earlier | present


def _redis_clock_warnings(primary: Primary) -> list[str]:
    return _clock_warnings(f"Redis at {primary.server.name}", lambda: milliseconds_of(primary.server.call(b"TIME")))


def _clock_warnings(name: str, clock_ms: Callable[[], int]) -> list[str]:
    before = wall_ms()
    theirs = clock_ms()
    after = wall_ms()
    offset_ms = max(before - theirs, theirs - after)
    if offset_ms <= EXPIRY_TOLERANCE_MS:
        return []
    return [
        f"the clocks of {name} and this machine differ by {offset_ms / 1000:.0f} s, so keys may expire early or late"
    ]


def _run(importer: Importer, cluster: Cluster, buckets: dict[str, Rules], compare_only: bool) -> list[str]:
    """Copies the buckets into the cluster, unless `compare_only`, and then compares them with the source. Returns a warning
    for each bucket whose rules differ from the file's.
    """
    warnings = []
    if not compare_only:
        for bucket, rules in buckets.items():
            if lacking := cluster.ensure_bucket(bucket, rules):
                options = " ".join(f"--{name.replace('_', '-')} {value}" for name, value in lacking.items())
                warnings.append(f"bucket {bucket} keeps its own rules; the file has {options}")
        for bucket in buckets:
            with cluster.open(bucket) as target:
                importer.copy(target)
    existing = cluster.buckets()
    for bucket in buckets:
        if bucket in existing:
            with cluster.open(bucket) as target:
                importer.compare(target)
        else:
            importer.compare_absent(bucket)
    return warnings


@contextmanager
def key_progress(total: int = 0) -> Iterator[Callable[[str, int], None]]:
    """Shows the progress on stderr. The block gets a function that takes a phase, and how many more keys are done."""
    counts = Counter[str]()
    began_s = time.monotonic()
    of = f" of about {total:,}" if total else ""

    def add(phase: str, count: int) -> None:
        counts[phase] += count
        show(f"{phase}: {counts[phase]:,}{of} keys, {time.monotonic() - began_s:.0f} s")

    with status_line() as show:
        yield add
