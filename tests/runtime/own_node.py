"""A whole node in this process, on loopback."""

import asyncio
import secrets
from contextlib import asynccontextmanager

from harness.ports import free_base

from ringwise.runtime.files import divide_files
from ringwise.runtime.serve import Process
from ringwise.runtime.settings import Settings
from ringwise.storage.disk import OsDisk
from ringwise.storage.identity import open_identity


@asynccontextmanager
async def own_node(directory, clients_max=100, **options):
    """Yields its settings."""
    base = free_base(1)
    ports = {"port": base, "http_port": base + 1000, "peer_port": base + 2000, "cluster_port": base + 3000}
    settings = Settings(directory / "data", "n1", replicas=1, **ports, **options)
    disk = OsDisk(settings.data_dir)
    identity = open_identity(disk, settings.name, secrets.token_bytes)
    limits = divide_files(1024)._replace(clients=clients_max)
    process = Process(asyncio.get_running_loop(), settings, settings.host, limits, disk, identity, asyncio.Event())
    try:
        await process.start()
        yield settings
    finally:
        assert await process.stop() == 0
