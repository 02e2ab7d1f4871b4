"""Starts clusters and runs commands, for the tests of backup and restore."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import redis
from click.testing import CliRunner
from tests.cluster.conftest import Cluster

from ringwise.cli import cli


def ringwise(*arguments: object, code: int = 0) -> str:
    """In this process, which saves the start of Python."""
    result = CliRunner().invoke(cli, list(map(str, arguments)))
    text = result.output + (str(result.exception) if result.exit_code == 1 else "")
    assert result.exit_code == code, text
    return result.stdout if "--json" in arguments and not code else text  # a slow command shows its progress on stderr


def running(directory: Path, nodes: int) -> Cluster:
    return Cluster(directory, nodes=nodes)


def set_each(client: redis.Redis, values: Mapping[str, bytes | str]) -> None:
    """Writes one record for each key, and no other. An MSET would add the records of its transaction."""
    with client.pipeline(transaction=False) as pipeline:
        for key, value in values.items():
            pipeline.set(key, value)
        pipeline.execute()
