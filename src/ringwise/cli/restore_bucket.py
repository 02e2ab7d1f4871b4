"""`ringwise restore --bucket`: one bucket of a backup goes into a running cluster (S8).

    its records ─▶ the lines that `ringwise export` would have written ─▶ the import, which writes them and compares
    with --merge: its records ─▶ their values, in parts ─▶ RW.MERGE

So the keys come as a client's writes do. The cluster may have any size, and its other buckets notice only the load.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any

import click

from ringwise.admin.node_client import NodeClient
from ringwise.admin.transfer import json_lines
from ringwise.admin.transfer.cluster import BucketClient
from ringwise.admin.transfer.entry import COLLECTIONS, PAGE_KEYS, Collector, Entry, Unwritten, Version
from ringwise.admin.transfer.fingerprint import wall_ms
from ringwise.admin.transfer.importer import Importer
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.members import MemberTable, in_batches
from ringwise.cli.export_import import LISTED_MAX, key_progress
from ringwise.cli.jobs import progress
from ringwise.cli.output import counted, print_json
from ringwise.cli.saved_buckets import WRITTEN_SINCE, Result, exit_code, target_bucket
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.bucket_rules import find
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.reading import visible_version
from ringwise.core.data.record import state_of
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import unpack_field
from ringwise.core.operations.internal_keys import is_temporary
from ringwise.core.operations.load import Verdict
from ringwise.core.operations.saved_values import SavedPart, parts_of, sessions_in
from ringwise.core.undo.order import Mode, Tally, verdict_of_both
from ringwise.server.commands.keys.dump import dumped
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in
from ringwise.storage.errors import StorageError
from ringwise.storage.integrity.check import BACKUP_REMEDY

MERGED_BYTES_AT_ONCE = 256 * 1024  # The parts of one key wait for each other at its owner, and each has a deadline.


def restore_bucket(backup: Backup, source: str, target: str, mode: Mode, node: NodeClient, as_json: bool) -> int:
    """Writes the bucket `source` of a backup into the bucket `target`, prints the outcome, and returns the exit code."""
    saved = find(backup.document, source)
    if saved is None:
        named = ", ".join(each.name for each in backup.document.buckets if not each.is_numbered) or "no others"
        raise click.ClickException(f"backup {backup.name} has no bucket {source}; it has 0 to 15, and {named}")
    result = write_bucket(backup, saved, target, mode, node)
    if as_json:
        print_json({"backup": backup.name, **result.as_json()})
    else:
        result.print_findings()
        keys = counted(result.keys, "key")
        click.echo(f"{keys} of backup {backup.name} in bucket {target}, restored and compared{result.remarks()}")
    return exit_code([result])


def write_bucket(backup: Backup, saved: BucketRules, target: str, mode: Mode, node: NodeClient) -> Result:
    """Writes or merges the keys of a saved bucket into the bucket `target`, as `mode` says. Raises ClickException."""
    if mode is Mode.MERGE:
        return _merge_bucket(backup, saved, target, node)
    return _copy_bucket(backup, saved, target, mode is Mode.REPLACE, node)


def _copy_bucket(backup: Backup, saved: BucketRules, target: str, replace: bool, node: NodeClient) -> Result:
    """Imports the keys of a saved bucket into the bucket `target`, and compares the two. Lists keep their sort keys, so that
    a later --merge does not add their elements again.
    """
    try:
        with closing(_SavedBucket()) as lines, closing(Journal()) as journal:
            with progress("reading") as show:
                lines.load(lines.lines_in(backup, Bucket(saved), target, show))
            with (
                target_bucket(node, backup.name, saved, target) as cluster,
                key_progress(lines.count()) as count,
                cluster.open(target) as client,
            ):
                run = Importer(lines, journal, cluster.limits, count, replace=replace, listed_max=LISTED_MAX)
                run.copy(client)
                run.compare(client)
    except (StorageError, PageUnreadable) as error:
        raise click.ClickException(f"{error}. Nothing was restored: {BACKUP_REMEDY}") from error
    except (OSError, sqlite3.Error) as error:
        raise click.ClickException(f"{error}. TMPDIR needs room for the bucket; run this command again") from error
    if not replace:
        listed = run.differing.listed
        listed[:] = [
            (bucket, key, WRITTEN_SINCE if "--replace" in reason else reason) for bucket, key, reason in listed
        ]
    return Result(target, run.equal, run.written, run.differing, run.left_out, run.only_in_cluster.count)


def _merge_bucket(backup: Backup, saved: BucketRules, target: str, node: NodeClient) -> Result:
    tally = Tally()
    try:
        with (
            target_bucket(node, backup.name, saved, target) as cluster,
            cluster.open(target) as client,
            progress("merging") as show,
        ):
            outcomes = _merged(client, _parts_in(backup, Bucket(saved), show))
            for key, of_key in groupby(outcomes, itemgetter(0)):
                verdict: int = Verdict.EQUAL
                refusal = ""
                for _, outcome in of_key:
                    if isinstance(outcome, Unwritten):
                        refusal = outcome.reason
                    else:
                        verdict = verdict_of_both(verdict, outcome)
                if refusal:
                    tally.leave_out(key, refusal)
                else:
                    tally.note(key, verdict, Mode.MERGE)
    except (StorageError, PageUnreadable, OSError) as error:
        raise click.ClickException(f"{error}. Only some keys were merged: {BACKUP_REMEDY}") from error
    return Result.of(target, tally, Mode.MERGE, node)


def _parts_in(backup: Backup, bucket: Bucket, show: Callable[[int], None]) -> Iterator[tuple[bytes, SavedPart]]:
    """Yields (key, part) for each part of each live value in a backup's bucket. `show` is called with the slot being read."""
    for slot, row_key, record in records_in(backup, {bucket.prefix}):
        show(slot)
        key = key_of(row_key)
        state = indexed_if_large(state_of(record))
        now_ms = wall_ms()
        if not is_temporary(key) and (shown := visible_version(state, now_ms)) is not None:
            yield from ((key, part) for part in parts_of(state, shown, now_ms))


def _merged(client: BucketClient, parts: Iterator[tuple[bytes, SavedPart]]) -> Iterator[tuple[bytes, int | Unwritten]]:
    """Sends the parts in batches, and yields the key and the outcome of each."""
    for batch in in_batches(parts, PAGE_KEYS, MERGED_BYTES_AT_ONCE, lambda each: each[1].size_bytes):
        yield from zip(map(itemgetter(0), batch), client.merge(batch), strict=True)


def has_keys(backup: Backup, label: str) -> bool:
    """Returns whether the backup has any key in the bucket with this label. Raises StorageError, PageUnreadable and OSError."""
    if (saved := find(backup.document, label)) is None:
        return False
    bucket = Bucket(saved)
    return any(
        not is_temporary(key := key_of(row_key)) and _entry(bucket, key, record, wall_ms()).versions
        for _, row_key, record in records_in(backup, {bucket.prefix})
    )


class _SavedBucket(json_lines.FileSource):
    """A bucket of a backup as the source of an import. It has the lines that an export of the bucket would have, and also the
    sessions of RW.INCR and the sort keys of lists, which an export lacks.
    """

    def __init__(self) -> None:
        super().__init__()
        self._sessions = MemberTable()  # It has the sessions of RW.INCR, by the key of their counter.
        self._sort_keys = MemberTable()  # It has the sort key of each element of a list, by its index and its key.

    def lines_in(self, backup: Backup, bucket: Bucket, target: str, show: Callable[[int], None]) -> Iterator[bytes]:
        """Yields the lines of a saved bucket under the name `target`. `show` gets the present slot."""
        yield json_lines.bucket_line(target, {})
        for slot, row_key, record in records_in(backup, {bucket.prefix}):
            show(slot)
            if is_temporary(key := key_of(row_key)):
                continue
            now_ms = wall_ms()
            if (entry := _entry(bucket, key, record, now_ms)).versions:
                yield from json_lines.key_lines(target, entry)
                if entry.sessions:
                    self._sessions.update({key: entry.sessions})
                if entry.versions[0].type == "list":
                    self._note_sort_keys(key, record, now_ms)

    def _note_sort_keys(self, key: bytes, record: bytes, now_ms: int) -> None:
        saved = elements(indexed_if_large(state_of(record)), now_ms)
        for index, element in enumerate(saved.each_entry() if saved else ()):
            self._sort_keys.update({index.to_bytes(4) + key: unpack_field(element.value)[0]})

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        for entry in super().read(bucket, keys):
            has_sort_keys = bytes(4) + entry.key in self._sort_keys
            sort_key_at = partial(self._sort_key_at, entry.key) if has_sort_keys else None
            yield entry._replace(sessions=self._sessions.get(entry.key, b""), sort_key_at=sort_key_at)

    def _sort_key_at(self, key: bytes, index: int) -> bytes:
        return self._sort_keys[index.to_bytes(4) + key]


def _entry(bucket: Bucket, key: bytes, record: bytes, now_ms: int) -> Entry:
    """Returns a saved key as the replies of RW.DUMP would describe it. The entry has no versions if the key is absent."""
    state = indexed_if_large(state_of(record))

    def versions_at(cursor: bytes) -> Any:
        return dumped(key, state, bucket, now_ms, cursor, 0)[1:]

    versions: list[Version | None] = []
    for kind, value, expiry_ms, content_type, flags, *paging in versions_at(b""):
        if kind not in COLLECTIONS:
            versions.append(Version(kind, bytes(value), expiry_ms, content_type, flags))
            continue
        found = Collector(kind)
        cursor, expiries_ms = paging
        found.add(value, expiries_ms)
        while cursor:
            ((_, value, _, _, _, cursor, expiries_ms),) = versions_at(cursor)
            found.add(value, expiries_ms)
        versions.append(found.version(expiry_ms))
    return Entry(key, [each for each in versions if each is not None], sessions=sessions_in(state))
