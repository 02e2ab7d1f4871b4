"""django-redis, unmodified: its `incr` is a script, which Ringwise knows, and loses no increment."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.cluster.conftest import PATIENCE_S, Cluster

PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor
from django.conf import settings

nodes = sys.argv[1:]
caches = {
    name: {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://{address}/0"}
    for name, address in zip(("default", "second", "third"), nodes)
}
settings.configure(CACHES=caches)

from django.core.cache import caches, cache

cache.set("n", 0, timeout=None)
with ThreadPoolExecutor(16) as pool:
    numbers = list(pool.map(lambda number: caches[("default", "second", "third")[number % 3]].incr("n"), range(800)))
assert sorted(numbers) == list(range(1, 801)), sorted(numbers)[:20]
assert cache.get("n") == 800
assert cache.add("once", 1) and not caches["third"].add("once", 2)
with cache.lock("lock", timeout=10):
    pass
try:
    cache.incr("missing")
except ValueError:
    print("800 increments, each with a number of its own")
"""


def test_800_increments_at_once_are_800(shared: Cluster, tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    nodes = [f"127.0.0.1:{shared.port + node}" for node in range(shared.nodes)]
    done = subprocess.run(
        [sys.executable, str(program), *nodes], capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0 and "800 increments" in done.stdout, done.stdout + done.stderr
