"""The answer to GET /metrics of a node in this process, in which every metric has a sample."""

import asyncio
import secrets
from pathlib import Path

import uvloop

from harness.ports import free_base
from ringwise.client.commands import pack
from ringwise.runtime.files import divide_files
from ringwise.runtime.serve import Process
from ringwise.runtime.settings import Settings
from ringwise.server.monitoring.hot_keys import Use
from ringwise.storage.disk import OsDisk
from ringwise.storage.identity import open_identity


def scrape(directory: Path) -> str:
    """After some commands, one of them wrong, and with a hot key and two conditions."""
    return uvloop.run(_scrape(directory))


async def _scrape(directory: Path) -> str:
    base = free_base(1)
    settings = Settings(
        directory, "n1", port=base, http_port=base + 1000, peer_port=base + 2000, cluster_port=base + 3000, replicas=1
    )
    disk = OsDisk(directory)
    identity = open_identity(disk, settings.name, secrets.token_bytes)
    process = Process(
        asyncio.get_running_loop(), settings, settings.host, divide_files(1024), disk, identity, asyncio.Event()
    )
    try:
        await process.start()
        reader, writer = await asyncio.open_connection("127.0.0.1", base)
        commands = [["GET", "k"]] * 12 + [["HSET", "h", "f", "v"], ["INCR", "k"], ["NONE"], ["SET", "k", "v"]]
        for command in commands:
            writer.write(pack(tuple(word.encode() for word in command)))
            await reader.readline()
        process._server.clients.hot_keys.add(Use("0", b"k", False), 100_000, process._node.wall_ms)
        process._node.conditions.set("log_failed", "the commit log cannot be written", "make room", severe=True)
        process._node.conditions.set("clock_ahead", "the clock is ahead", "set it")
        writer.close()
        reader, writer = await asyncio.open_connection("127.0.0.1", base + 1000)
        writer.write(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
        while await reader.readline() != b"\r\n":
            pass
        await reader.readline()
        writer.write(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
    finally:
        assert await process.stop() == 0
    assert head.startswith(b"HTTP/1.1 200 ")
    assert b"Content-Type: text/plain; version=0.0.4" in head
    return body.decode()
