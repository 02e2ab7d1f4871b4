"""The `Lock` of redis-py passes its own test file, which is in its source package."""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path

import pytest
from tests.cluster.conftest import Cluster

# In the place of redis-py's own, which would start more servers for its other tests.
CONFTEST = """
import os
import pytest
import redis

def _get_client(kind, request, **options):
    client = kind(port=int(os.environ["PORT"]), **options)
    request.addfinalizer(client.flushdb)
    return client

@pytest.fixture
def r(request):
    return _get_client(redis.Redis, request)
"""


def test_the_lock_of_redis_py_passes_its_own_tests(shared: Cluster, tmp_path: Path) -> None:
    package = f"redis=={version('redis')}"
    options = ["--quiet", "--no-deps", "--no-binary", "redis", "--dest", str(tmp_path)]
    command = [sys.executable, "-m", "pip", "download", *options, package]
    fetched = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    if fetched.returncode:
        pytest.skip(f"the source of {package} cannot be had here: {fetched.stderr[-300:]}")
    (archive,) = tmp_path.glob("redis-*.tar.gz")
    with tarfile.open(archive) as source:
        member = next(each for each in source.getmembers() if each.name.endswith("/tests/test_lock.py"))
        text = source.extractfile(member)
        assert text is not None
        (tmp_path / "tests").mkdir()
        (tmp_path / "tests" / "test_lock.py").write_bytes(text.read())
    (tmp_path / "tests" / "__init__.py").touch()
    (tmp_path / "tests" / "conftest.py").write_text(CONFTEST)
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "tests/test_lock.py"],
        cwd=tmp_path,
        env={**os.environ, "PORT": str(shared.port), "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3000:]
    assert " passed" in done.stdout and "skipped" not in done.stdout
