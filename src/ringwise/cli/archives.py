"""Gives `ringwise restore` and `check` the same forms of a backup: a directory, an archive, stdin, or an s3:// URL."""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from ringwise.admin.s3_backups import S3Backups
from ringwise.cli.backup import STREAM
from ringwise.cli.jobs import share_progress
from ringwise.cli.options import PathOrUrl
from ringwise.cli.output import warn
from ringwise.storage.backups.backup_archive import is_uncompressed, unpack, unpack_small_files
from ringwise.storage.backups.catalog import State
from ringwise.storage.backups.fetched_files import RemoteFile
from ringwise.storage.backups.snapshot_files import pieces_between

SOURCE = PathOrUrl(exists=True, allow_dash=True, path_type=Path)


def is_archive(source: Path | str) -> bool:
    return isinstance(source, str) or source == STREAM or not source.is_dir()


@contextmanager
def unpacked(source: Path | str) -> Iterator[Path]:
    """Gives the block a directory with the whole backup: `source` itself, or a temporary directory into which it is unpacked.
    Raises BackupUnusable and ClickException.
    """
    with opened(source, partial=True, whole=True) as (directory, _):
        yield directory


@contextmanager
def opened(source: Path | str, *, partial: bool, whole: bool) -> Iterator[tuple[Path, dict[Path, RemoteFile]]]:
    """Gives the `with` block a directory with the backup, and the files that are not fetched yet, by their paths there.

    The files with rows are fetched later, unless `whole` is set or the source does not allow that, as stdin does not. Even
    with `whole`, they are not fetched if a backup in S3 lacks some members and `partial` is not set: the caller will refuse
    it.
    """
    if isinstance(source, Path) and not is_archive(source):
        yield source, {}
        return
    if source == STREAM and sys.stdin.isatty():
        raise click.UsageError("with -, stdin is the archive: redirect it from a file or a program")
    with TemporaryDirectory(prefix="ringwise-archive-") as directory:
        try:
            remote = _unpack(source, Path(directory), partial, whole)
        except OSError as error:
            raise click.ClickException(f"the archive cannot be unpacked into {directory} ($TMPDIR): {error}") from error
        yield Path(directory), remote


def _unpack(source: Path | str, directory: Path, partial: bool, whole: bool) -> dict[Path, RemoteFile]:
    if isinstance(source, Path):
        with nullcontext(sys.stdin.buffer) if source == STREAM else source.open("rb") as stream:
            if not whole and source != STREAM and is_uncompressed(source):
                return unpack_small_files(stream, directory, functools.partial(pieces_between, source))
            unpack(stream, directory)
        return {}
    backups = S3Backups(source, warn)
    saved = backups.chosen()
    whole = whole and (partial or saved.state == State.COMPLETE)
    with share_progress(f"fetching {saved.key}") as show:
        return backups.fetch(saved, directory, show, only_manifests=not whole)
