"""`ringwise check`: looks for damage in the directory of a stopped node, or in a backup. Exit code 3 means that it found some."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from ringwise.cli.archives import SOURCE, is_archive, unpacked
from ringwise.cli.jobs import progress
from ringwise.cli.options import as_json
from ringwise.cli.output import aligned, print_json
from ringwise.cli.status import ATTENTION
from ringwise.core.cluster.document import TopologyTooNew
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.errors import BackupUnusable, DirectoryInUse, StorageError
from ringwise.storage.integrity.check import Finding, check_directory

ARCHIVE_REMEDY = "use another copy of the archive, or make a new backup"


@click.command()
@click.argument("directory", metavar="DIR", type=SOURCE)
@as_json
def check(directory: Path | str, as_json: bool) -> None:
    """Look for damage in the data directory of a stopped node, or in a backup. Changes nothing.

    DIR may also be an s3:// URL, or a tar archive that 'ringwise backup -' has written. With - as DIR, the archive is read
    from stdin. Such a backup is unpacked into $TMPDIR.
    """
    raise_file_limit()
    try:
        with unpacked(directory) as path, progress("reading") as show:
            findings = check_directory(path, show)
    except DirectoryInUse as error:
        raise click.ClickException(f"a node runs on {directory}: stop it first") from error
    except BackupUnusable as error:
        if not is_archive(directory):
            raise click.ClickException(f"{error}, and is not the data directory of a node") from error
        findings = [Finding("archive", str(error), ARCHIVE_REMEDY)]
    except (StorageError, OSError, TopologyTooNew) as error:
        raise click.ClickException(str(error)) from error
    remedies = dict.fromkeys(each.remedy for each in findings if each.remedy)
    if as_json:
        print_json({"intact": not remedies, "findings": findings})
    else:
        lines = aligned([(each.part, "DAMAGED" if each.remedy else "ok", each.text) for each in findings])
        click.echo("\n".join([*lines, *(f"remedy: {remedy}" for remedy in remedies)]))
    if remedies:
        sys.exit(ATTENTION)
