"""B4 on real nodes: a key in memory is answered while the disk keeps the reads of all other work waiting."""

from __future__ import annotations

import random
import socketserver
import subprocess
import tempfile
import threading
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from harness import servers
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until
from tests.storage import slow_disk

from ringwise.storage.engines.page_cache import LONG_PAUSES

READ_S = 0.02
KEYS = 4_000
READS_OF_A_KEY = 12  # filter, index and block, in each level


class Disk(socketserver.ThreadingUnixStreamServer):
    """A read takes 20 ms. That of a worker also lasts until the node has answered a read and a write of the hot key."""

    request_queue_size = 64

    def __init__(self, path, port):
        super().__init__(path, None)
        self.port = port
        self.readers = []
        self.answers = []

    def finish_request(self, request, _):
        reader = {b"w": "worker", b"l": "worker with the lock", b"m": "event loop", b"": "nobody"}[request.recv(1)]
        self.readers.append(reader)
        time.sleep(READ_S)
        if reader == "worker":
            try:
                self.answers += [ask(self.port, "one", "SET", "hot", "OK"), ask(self.port, "one", "GET", "hot")]
            except OSError as error:
                self.answers.append(error)


def ask(port, level, *words):
    return servers.ask(port, "RW.AT", level, *words, timeout_seconds=PATIENCE_S)


def patiently(work):
    """A request that needs the disk may time out."""
    results = []

    def is_done():
        try:
            results.append(work())
        except redis.ResponseError:
            return False
        return True

    until(is_done, "an answer from the slow disk")
    return results[0]


@pytest.mark.long
@slow_disk.needs_compiler
def test_a_key_in_memory_is_answered_while_reads_wait_for_the_disk(tmp_path):
    library, chance = slow_disk.build(tmp_path), random.Random(1)
    values = {f"key{number}".encode(): chance.randbytes(1_000) for number in range(KEYS)}
    keys = list(values)
    with ExitStack() as stack:
        path = str(Path(stack.enter_context(tempfile.TemporaryDirectory()), "disk"))  # a socket's path must be short
        options = "--memtable-mb=8", "--cache-mb=4", "--hints-max=1", "--repair-interval-s=0"
        slow, other, _ = nodes = servers.serve(stack, tmp_path, *options)
        client, writer = (stack.enter_context(redis.Redis(port=node.port)) for node in (slow, other))
        for at in range(0, KEYS, 100):
            writer.execute_command(
                "RW.AT", "all", "MSET", *(x for key in keys[at : at + 100] for x in (key, values[key]))
            )
        for key in keys[:20]:
            client.execute_command("RW.AT", "all", "SET", key, "dies", "PX", 1)
        assert client.save()
        slow.stop()
        missed = dict.fromkeys(keys[20:40], b"missed")
        writer.mset(missed)
        slow.start(["env", f"LD_PRELOAD={library}", f"SLOW_DISK_SOCKET={path}"])
        until(slow.takes_writes, "the slow node takes writes")
        assert ask(slow.port, "one", "SET", "hot", "OK") == "OK"

        disk, began_s = stack.enter_context(Disk(path, slow.port)), time.monotonic()
        threading.Thread(target=disk.serve_forever).start()
        stack.callback(disk.shutdown)
        for key in keys[100:120]:
            assert patiently(lambda key=key: client.execute_command("RW.AT", "one", "GET", key)) == values[key]
        assert patiently(lambda: client.mset(dict.fromkeys(keys[200:220], b"written")))
        assert client.save()
        assert patiently(lambda: set(client.scan_iter("key*", count=500))) == set(keys[20:])
        repair = [RINGWISE, "repair", "--watch", f"--port={slow.port}"]
        until(lambda: not subprocess.run(repair, capture_output=True, check=False).returncode, "a repair")
        for key in missed:
            assert patiently(lambda key=key: client.execute_command("RW.AT", "one", "GET", key)) == b"missed"

        def info(node):
            with redis.Redis(port=node.port) as asked:
                return asked.info("ringwise")

        until(lambda: sum(info(node)["reaped"] for node in nodes) > 0, "expired keys are collected")
        until(lambda: "scrubbed_s_ago" in info(slow), "the scrub has read everything")
        disk.shutdown()
        disk.server_close()

    readers = Counter(disk.readers)
    assert readers["worker"] >= 20 and not readers["worker with the lock"], readers
    assert set(disk.answers) == {"OK"}
    # The event loop may try a key when the workers have found a thousand in the page cache, and then keeps away.
    assert readers["event loop"] <= READS_OF_A_KEY * (1 + (time.monotonic() - began_s) / (LONG_PAUSES * READ_S))
