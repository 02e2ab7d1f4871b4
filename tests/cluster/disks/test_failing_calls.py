"""A sync or a write fails under a real node that has no peers (S3). checks/durability/failing_calls.py has many more cases."""

from __future__ import annotations

import errno
import os
import random
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from harness.failing_disk import FailingDisk
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.cluster.conftest import PATIENCE_S, until
from tests.cluster.served import Machine

pytestmark = pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")

ENGINES = "lsm", "btree"
KEYS = [f"key:{number}" for number in range(8)]
VALUE_BYTES = 40_000


class Node(Machine):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "alone", "--memtable-mb", "1")
        self.disk = FailingDisk.build(directory)
        self.values: dict[
            tuple[str, str], set[bytes | None]
        ] = {}  # A write that has got an error adds a possible value.

    def ask(self, *command: str | bytes, bucket: str = "0") -> Any:
        with redis.Redis(port=self.port, socket_timeout=PATIENCE_S, retry=Retry(NoBackoff(), 0)) as client:
            client.execute_command("SELECT", bucket)
            return client.execute_command(*command)

    def write_and_flush(self) -> bool:
        """Deletes one key of each bucket, and writes the others. Returns whether that and a flush have succeeded."""
        try:
            for bucket in ENGINES:
                deleted = random.choice(KEYS)
                for key in KEYS:
                    value = None if key == deleted else os.urandom(VALUE_BYTES)
                    self.values.setdefault((bucket, key), {None}).add(value)
                    self.ask(*(("SET", key, value) if value else ("DEL", key)), bucket=bucket)
                    self.values[bucket, key] = {value}
            self.ask("SAVE")
        except redis.ResponseError:
            return False
        return True

    def write_until_failure(self, pattern: str, error: int, number: int = 1) -> None:
        self.disk.fail(pattern, error, number)
        until(lambda: (self.write_and_flush(), self.disk.failed_call)[1] != "", f"a call like {pattern}")

    def conditions(self) -> dict[str, str]:
        return {name: str(text) for name, text in self.ask("INFO", "ringwise").items() if name.startswith("condition_")}

    def check_values(self) -> None:
        assert not [key for key, values in self.values.items() if self.ask("GET", key[1], bucket=key[0]) not in values]

    def check_goes_on(self) -> None:
        for _ in range(5):  # This is more than the node keeps in memory.
            until(self.write_and_flush, "writes and a flush")
        until(lambda: not self.conditions(), "the conditions to end")
        self.check_values()

    def check_restart(self) -> None:
        self.kill()
        self.start()
        self.check_values()
        assert self.write_and_flush()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    try:
        node.start(prefix=node.disk.prefix)
        for engine in ENGINES:
            node.ask("RW.BUCKET", "CREATE", engine, "ENGINE", engine)
        assert node.write_and_flush()
        yield node
    finally:
        node.kill()
        print(node.log.read_text())


@pytest.mark.parametrize("end", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.long)])
def test_a_restart_serves_all_keys_after_a_failed_sync_of_the_manifest(node: Node, end: signal.Signals) -> None:
    node.disk.fail("sync * */MANIFEST-*", errno.EIO, 2, lasts=True)  # The first one only reserves file numbers.
    assert not node.write_and_flush()
    node.end(end)
    assert "Traceback" not in node.log.read_text()
    node.check_restart()


@pytest.mark.parametrize(
    ("pattern", "error", "number"),
    [
        ("sync rocksdb:low *.sst", errno.EDQUOT, 1),
        pytest.param("sync * */MANIFEST-*", errno.EIO, 2, marks=pytest.mark.long),
    ],
    ids=["a quota in a compaction", "an I/O error in an ingestion"],
)
def test_writes_go_on_after_a_failed_sync(node: Node, pattern: str, error: int, number: int) -> None:
    node.write_until_failure(pattern, error, number)
    node.check_goes_on()
    node.check_restart()


@pytest.mark.long
def test_a_start_after_a_failed_sync_gives_no_data_up(node: Node) -> None:
    node.kill()
    node.disk.fail("sync * */MANIFEST-*", errno.EIO)
    line = node.refusal(prefix=node.disk.prefix)
    assert "check the disk of" in line and "replace" not in line
    node.check_restart()


def test_a_btree_that_has_stopped_asks_for_a_restart(node: Node) -> None:
    node.write_until_failure("write-through * */data.mdb", errno.EIO)  # LMDB writes its meta page so.
    text = node.conditions()["condition_engine_stopped"]
    assert "Input/output error" in text and "start this node again" in text
    with pytest.raises(redis.ResponseError):
        node.ask("KEYS", "*", bucket="btree")
    node.check_restart()
