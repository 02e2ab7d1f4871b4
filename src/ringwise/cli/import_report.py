"""What `ringwise import` prints at its end."""

from __future__ import annotations

import click

from ringwise.admin.transfer import libraries
from ringwise.admin.transfer.importer import Findings, Importer
from ringwise.cli.output import print_json, printable, readable
from ringwise.wire.replies import json_value


def print_report(
    of_keys: Importer, of_libraries: Importer, expired: Findings, warnings: list[str], as_json: bool
) -> None:
    """Prints the unequal keys, the warnings and the counts. Libraries are mentioned only if either side has had some."""
    groups = _groups(of_keys)
    library_groups = _groups(of_libraries)
    if expired.count:
        groups["expired"] = expired
    counts = _counts(of_keys, groups)
    library_counts = _counts(of_libraries, library_groups)
    has_libraries = any(library_counts.values())
    if as_json:
        keys = [
            {"finding": name, "bucket": bucket, "key": json_value(key), "reason": reason}
            for name, findings in groups.items()
            for bucket, key, reason in findings.listed
        ]
        listed = [
            {"finding": name, "library": json_value(library), "reason": reason}
            for name, findings in library_groups.items()
            for _, library, reason in findings.listed
        ]
        more = {"libraries": {**library_counts, "findings": listed}} if has_libraries else {}
        print_json({**counts, "keys": keys, "warnings": warnings, **more})
        return
    for name, findings in (*library_groups.items(), *groups.items()):
        print_findings(name.replace("_", " "), findings)
    for warning in warnings:
        click.echo(f"warning: {printable(warning)}")
    if has_libraries:
        click.echo(f"libraries: {_counts_text(library_counts)}")
    click.echo(f"keys: {_counts_text(counts)}")


def _groups(run: Importer) -> dict[str, Findings]:
    return {"different": run.differing, "left_out": run.left_out, "only_in_cluster": run.only_in_cluster}


def _counts(run: Importer, groups: dict[str, Findings]) -> dict[str, int]:
    counts = {"written": run.written, "deleted": run.deleted, "equal": run.equal}
    return counts | {name: findings.count for name, findings in groups.items()}


def _counts_text(counts: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {name.replace('_', ' ')}" for name, count in counts.items())


def print_findings(title: str, findings: Findings, advice: str = "; --list-all shows them") -> None:
    for bucket, key, reason in findings.listed:
        place = "library" if bucket == libraries.LABEL else f"bucket {bucket}"
        click.echo(f"{title}: {readable(key)} ({place}): {printable(reason)}")
    if more := findings.count - len(findings.listed):
        click.echo(f"{title}: {more:,} more{advice}")
