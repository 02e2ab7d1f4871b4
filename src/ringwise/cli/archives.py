"""Gives `ringwise restore` and `check` the same forms of a backup: a directory, an archive of `ringwise backup -`, or stdin."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from ringwise.cli.backup import STREAM
from ringwise.cli.options import NonEmptyPath
from ringwise.storage.backups.backup_archive import unpack

SOURCE = NonEmptyPath(exists=True, allow_dash=True, path_type=Path)


def is_archive(source: Path) -> bool:
    return source == STREAM or not source.is_dir()


@contextmanager
def unpacked(source: Path) -> Iterator[Path]:
    """The directory itself, or a temporary one with the files of the archive. Raises BackupUnusable and ClickException."""
    if not is_archive(source):
        yield source
        return
    if source == STREAM and sys.stdin.isatty():
        raise click.UsageError("with -, stdin is the archive: redirect it from a file or a program")
    with TemporaryDirectory(prefix="ringwise-archive-") as directory:
        try:
            with nullcontext(sys.stdin.buffer) if source == STREAM else source.open("rb") as stream:
                unpack(stream, Path(directory))
        except OSError as error:
            raise click.ClickException(f"the archive cannot be unpacked into {directory} ($TMPDIR): {error}") from error
        yield Path(directory)
