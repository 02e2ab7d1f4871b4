"""macOS and small containers, as far as Linux can imitate them."""

import errno
import fcntl
import os
import resource
import subprocess
import sys

import pytest

from ringwise.runtime.control_groups import core_limits
from ringwise.runtime.files import raise_file_limit
from ringwise.storage.disk import OsDisk, sync_path


@pytest.mark.parametrize("answer", [0, errno.ENOTSUP, errno.EIO])
def test_on_macos_every_sync_reaches_the_drive(tmp_path, monkeypatch, answer):
    full, plain = [], []

    def control(_descriptor, command):
        full.append(command)
        if answer:
            raise OSError(answer, "")

    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", plain.append)
    if answer == errno.EIO:  # S3: a second sync would succeed without the data
        with pytest.raises(OSError):
            sync_path(tmp_path)
        assert not plain
        return
    disk = OsDisk(tmp_path)
    disk.replace("file", b"data")
    disk.truncate("file", 1)
    disk.close()
    assert full == [51] * 3 and len(plain) == (3 if answer else 0)


def test_on_macos_the_limit_of_files_is_less_than_it_says(monkeypatch):
    granted = []

    def set_limit(_, limits):
        if not 0 < limits[0] <= 10_240:
            raise ValueError("current limit exceeds maximum limit")
        granted.append(limits[0])

    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    assert [raise_file_limit()] == granted == [8192]


@pytest.mark.parametrize(
    ("groups", "files", "cores"),
    [
        ("0::/pod/node", {"pod/cpu.max": "250000 100000", "pod/node/cpu.max": "max 100000"}, {2.5}),
        ("4:cpuset:/\n3:cpu,cpuacct:/a",
         {"cpu,cpuacct/a/cpu.cfs_quota_us": "300", "cpu,cpuacct/a/cpu.cfs_period_us": "100"}, {3}),
        ("3:cpuacct,cpu:/docker/a\n0::/", {"cpu/cpu.cfs_quota_us": "200", "cpu/cpu.cfs_period_us": "100"}, {2}),
        ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100"}, set()),
    ],
)  # fmt: skip
def test_the_cores_of_a_container(tmp_path, groups, files, cores):
    named = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {"proc/self/cgroup": groups, **named}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert set(core_limits(tmp_path)) == cores


WITH_FEW_ADDRESSES = """
import pathlib, resource, sys
from ringwise.storage.engines.btree import BtreeEngine
resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30))
for log_offset in (1, 2):
    engine = BtreeEngine(pathlib.Path(sys.argv[1]))
    engine.write([(b"12345678%d" % log_offset, b"record")], log_offset)
    heap = bytes(1 << 30)
    print(*engine.get_many([b"123456781"]))
    del heap
    engine.close()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="macOS does not limit addresses")
def test_a_b_tree_needs_few_addresses_and_leaves_most_of_them(tmp_path):
    done = subprocess.run([sys.executable, "-c", WITH_FEW_ADDRESSES, tmp_path], capture_output=True, check=False)
    assert done.stdout == b"b'record'\n" * 2, done.stderr
