"""What `ringwise export` does for only one of its two formats."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import IO

import click

from ringwise.admin.transfer import json_lines
from ringwise.admin.transfer.cluster import Cluster, has_default_rules
from ringwise.admin.transfer.entry import Entry, Rules
from ringwise.admin.transfer.rdb_writer import databases_of
from ringwise.cli.output import escaped_json


class LinesWriter:
    """Writes an export as JSON Lines. It has the same methods as `RdbWriter`."""

    def __init__(self, output: IO[bytes]) -> None:
        self._output = output
        self._is_terminal = output.isatty()
        output.write(json_lines.BEGIN)

    def library(self, name: bytes, code: bytes) -> None:
        self._write(json_lines.library_line(name, code))

    def bucket(self, bucket: str, rules: Rules) -> None:
        if not bucket.isdigit() or not has_default_rules(rules):
            self._output.write(json_lines.bucket_line(bucket, rules))

    def key(self, bucket: str, entry: Entry) -> None:
        for line in json_lines.key_lines(bucket, entry):
            self._write(line)

    def end(self) -> None:
        self._output.write(json_lines.END)

    def _write(self, line: bytes) -> None:
        self._output.write(escaped_json(line) if self._is_terminal else line)


def chosen_databases(_context: click.Context, _option: click.Parameter, texts: Iterable[str]) -> dict[str, int]:
    chosen = {}
    for text in texts:
        if not (found := re.fullmatch(r"(.+)=([0-9]{1,9})", text)):
            raise click.BadParameter(f"{text!r} is not BUCKET=NUMBER, such as sessions=1")
        chosen[found[1]] = int(found[2])
    return chosen


def databases_for(cluster: Cluster, buckets: Iterable[str], chosen: dict[str, int]) -> dict[str, int]:
    """Returns the Redis database of each bucket that has keys. Raises UsageError if `chosen`, from --database, names an unknown
    bucket, and TransferError if a bucket gets no database of its own.
    """

    def has_keys(bucket: str) -> bool:
        with cluster.open(bucket, exports=True) as client:
            return any(client.pages())

    if unknown := chosen.keys() - cluster.buckets().keys():
        raise click.UsageError(f"--database: there is no bucket {min(unknown)!r}; `ringwise bucket list` shows all")
    return databases_of(filter(has_keys, buckets), chosen)
