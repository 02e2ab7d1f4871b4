"""The limits of a container or a service: those of this process's control groups, of version 1 or 2. Only Linux has them."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path


def cgroup_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yields each memory limit in bytes. `memory.high` is one, too, because the kernel throttles the process above it."""
    for group in _groups("memory", root):
        for limit in _words(group, "memory.max", "memory.high", "memory.limit_in_bytes"):
            if limit.isdigit():
                yield int(limit)


def core_limits(root: Path = Path("/")) -> Iterator[float]:
    """Yields each CPU quota of this process's control groups, as a number of cores."""
    for group in _groups("cpu", root):
        match _words(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period] if quota.isdigit():  # no limit is "max", or -1
                yield int(quota) / int(period)


def _groups(controller: str, root: Path) -> Iterator[Path]:
    """Yields the directory of this process's control group for a controller, and the directories above it.

    Some may not exist: a container may see only the root directory, which is then its own group.
    """
    groups = root / "proc/self/cgroup"
    for line in os.fsdecode(groups.read_bytes()).splitlines() if groups.exists() else ():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):  # version 2, or version 1
            group = Path(name.lstrip("/"))
            for mount in {controllers, controllers and controller}:  # "cpu,cpuacct" is also mounted as "cpu"
                yield from (root / "sys/fs/cgroup" / mount / each for each in (group, *group.parents))


def _words(group: Path, *names: str) -> list[str]:
    return [word for name in names if os.access(group / name, os.R_OK) for word in (group / name).read_text().split()]
