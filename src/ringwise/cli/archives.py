"""Gives `ringwise restore` and `check` the same forms of a backup: a directory, an archive, stdin, or an s3:// URL."""

from __future__ import annotations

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
from ringwise.storage.backups.backup_archive import unpack

SOURCE = PathOrUrl(exists=True, allow_dash=True, path_type=Path)


def is_archive(source: Path | str) -> bool:
    return isinstance(source, str) or source == STREAM or not source.is_dir()


@contextmanager
def unpacked(source: Path | str, *, partial: bool = False) -> Iterator[Path]:
    """Yields a directory with the backup: `source` itself if it is a directory, or else a temporary one with the unpacked
    archive.

    With `partial`, the newest backup at a URL is taken even if it lacks some members. Raises BackupUnusable or ClickException
    if the backup cannot be unpacked.
    """
    if isinstance(source, Path) and not is_archive(source):
        yield source
        return
    if source == STREAM and sys.stdin.isatty():
        raise click.UsageError("with -, stdin is the archive: redirect it from a file or a program")
    with TemporaryDirectory(prefix="ringwise-archive-") as directory:
        try:
            _unpack(source, Path(directory), partial)
        except OSError as error:
            raise click.ClickException(f"the archive cannot be unpacked into {directory} ($TMPDIR): {error}") from error
        yield Path(directory)


def _unpack(source: Path | str, directory: Path, partial: bool) -> None:
    if isinstance(source, Path):
        with nullcontext(sys.stdin.buffer) if source == STREAM else source.open("rb") as stream:
            unpack(stream, directory)
        return
    backups = S3Backups(source, warn)
    saved = backups.chosen(partial=partial)
    with share_progress(f"fetching {saved.key}") as show:
        backups.fetch(saved, directory, show)
