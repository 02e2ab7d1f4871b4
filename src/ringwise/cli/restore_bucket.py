"""`ringwise restore --bucket`: one bucket of a backup goes into a running cluster (S8).

    its records ─▶ the lines that `ringwise export` would have written ─▶ the import, which writes them and compares

So the keys come as a client's writes do. The cluster may have any size, and its other buckets notice only the load.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import click

from ringwise.admin.node_client import DECISION_TIMEOUT_S, NodeClient
from ringwise.admin.transfer import json_lines
from ringwise.admin.transfer.cluster import Cluster, rules_in
from ringwise.admin.transfer.entry import COLLECTIONS, Collector, Entry, Version
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.importer import Importer
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.members import MemberTable
from ringwise.admin.transfer.replacement import is_temporary
from ringwise.cli.export_import import KEYS_DIFFER, LISTED_MAX, NEEDS_ATTENTION, key_progress
from ringwise.cli.import_report import print_findings
from ringwise.cli.jobs import progress
from ringwise.cli.output import counted, print_json, warn
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import find
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.causal_context import Context
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.versions import seen_dots
from ringwise.core.data.record import state_of
from ringwise.core.data.types.counter import is_session
from ringwise.server.commands.admin.buckets import described
from ringwise.server.commands.keys.dump import dumped
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.check import BACKUP_REMEDY


def restore_bucket(backup: Backup, source: str, target: str, replace: bool, node: NodeClient, as_json: bool) -> int:
    """Returns the exit code."""
    saved = find(backup.document, source)
    if saved is None:
        named = ", ".join(each.name for each in backup.document.buckets if not each.is_numbered) or "no others"
        raise click.ClickException(f"backup {backup.name} has no bucket {source}; it has 0 to 15, and {named}")
    run = copy_bucket(backup, saved, target, replace, node)
    _report(backup, target, run, as_json)
    return KEYS_DIFFER if run.differing.count else NEEDS_ATTENTION if run.left_out.count else 0


def copy_bucket(backup: Backup, saved: BucketRules, target: str, replace: bool, node: NodeClient) -> Importer:
    """Writes the keys of a saved bucket into the bucket `target`, and compares them. Raises ClickException."""
    cluster = Cluster(node, "strong", warn)
    rules = rules_in(described(saved))
    quota_mb = rules.pop("quota_mb", 0)  # the saved keys may be beyond it
    try:
        with closing(_SavedBucket()) as lines, closing(Journal()) as journal:
            with progress("reading") as show:
                lines.load(lines.lines_in(backup, Bucket(saved), target, show))
            node.call("RW.RESTORE", "BUCKET", backup.name, saved.label, target, timeout_s=DECISION_TIMEOUT_S)
            is_new = target not in cluster.buckets()
            if cluster.ensure_bucket(target, rules):
                warn(f"bucket {target} keeps its own rules, which are not those of the backup")
            with key_progress(lines.count()) as count, cluster.open(target) as client:
                run = Importer(lines, journal, cluster.limits, count, replace=replace, listed_max=LISTED_MAX)
                run.copy(client)
                run.compare(client)
    except (StorageError, PageUnreadable) as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    except (OSError, sqlite3.Error) as error:
        raise click.ClickException(f"{error}. TMPDIR needs room for the bucket; run this command again") from error
    if is_new and quota_mb:
        node.call("RW.BUCKET", "SET", target, "QUOTA_MB", str(quota_mb), timeout_s=DECISION_TIMEOUT_S)
    elif quota_mb and not cluster.buckets()[target].get("quota_mb"):  # an interrupted run may have created it
        warn(f"the saved bucket had a quota; to get it back: ringwise bucket set {target} --quota-mb {quota_mb}")
    return run


def has_keys(backup: Backup, label: str) -> bool:
    """Returns whether a restore of this bucket would find any key. Raises StorageError, PageUnreadable and OSError."""
    if (saved := find(backup.document, label)) is None:
        return False
    bucket = Bucket(saved)
    return any(
        not is_temporary(key := key_of(row_key)) and _entry(bucket, key, record).versions
        for _, row_key, record in records_in(backup, {bucket.prefix})
    )


class _SavedBucket(json_lines.FileSource):
    """The lines of a bucket, and the sessions of its counters, which no export has."""

    def __init__(self) -> None:
        super().__init__()
        self._sessions = MemberTable()  # by key

    def lines_in(self, backup: Backup, bucket: Bucket, target: str, show: Callable[[int], None]) -> Iterator[bytes]:
        yield json_lines.bucket_line(target, {})
        for slot, row_key, record in records_in(backup, {bucket.prefix}):
            show(slot)
            if is_temporary(key := key_of(row_key)):
                continue
            if (entry := _entry(bucket, key, record)).versions:
                yield from json_lines.key_lines(target, entry)
                if entry.sessions:
                    self._sessions.update({key: entry.sessions})

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        return (entry._replace(sessions=self._sessions.get(entry.key, b"")) for entry in super().read(bucket, keys))


def _sessions_in(state: bytes) -> bytes:
    vector, cloud = ([dot for dot in dots if is_session(dot[0])] for dots in seen_dots(state).lists())
    return Context(vector, cloud).token() if vector or cloud else b""


def _entry(bucket: Bucket, key: bytes, record: bytes) -> Entry:
    """What the replies of RW.DUMP would tell of it."""
    state, now_ms = indexed_if_large(state_of(record)), wall_ms()

    def versions_at(cursor: bytes) -> Any:
        return dumped(key, state, bucket, now_ms, cursor, 0)[1:]

    versions: list[Version | None] = []
    for kind, value, expiry_ms, content_type, flags, *paging in versions_at(b""):
        if kind not in COLLECTIONS:
            versions.append(Version(kind, bytes(value), expiry_ms, content_type, flags))
            continue
        found = Collector(kind)
        (cursor, expiries_ms) = paging
        found.add(value, expiries_ms)
        while cursor:
            ((_, value, _, _, _, cursor, expiries_ms),) = versions_at(cursor)
            found.add(value, expiries_ms)
        versions.append(found.version(expiry_ms))
    return Entry(key, [each for each in versions if each is not None], sessions=_sessions_in(state))


def _report(backup: Backup, bucket: str, run: Importer, as_json: bool) -> None:
    counts = {
        "keys": run.equal,
        "written": run.written,
        "different": run.differing.count,
        "left_out": run.left_out.count,
    }
    if as_json:
        print_json({"backup": backup.name, "bucket": bucket, **counts, "only_in_cluster": run.only_in_cluster.count})
        return
    print_findings("different", run.differing, "")
    print_findings("left out", run.left_out, "")
    others = f"; its {counted(run.only_in_cluster.count, 'other key')} stayed" if run.only_in_cluster.count else ""
    click.echo(f"{counted(run.equal, 'key')} of backup {backup.name} in bucket {bucket}, restored and compared{others}")
