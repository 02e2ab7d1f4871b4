"""The limits of a container or a service: those of this process's control groups, of version 1 or 2. Only Linux has them."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path


def cgroup_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yields the limits of memory, in bytes. Above `memory.high`, the kernel throttles the process, so that is one, too."""
    for group in _groups("memory", root):
        for limit in _words(group, "memory.max", "memory.high", "memory.limit_in_bytes"):
            if limit.isdigit():
                yield int(limit)


def core_limits(root: Path = Path("/")) -> Iterator[float]:
    """In cores."""
    for group in _groups("cpu", root):
        match _words(group, "cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period] if quota.isdigit():  # no limit is "max", or -1
                yield int(quota) / int(period)


def _groups(controller: str, root: Path) -> Iterator[Path]:
    """The directory of the process's group, and those above it. A container may have only the last one, as its own."""
    groups = root / "proc/self/cgroup"
    for line in os.fsdecode(groups.read_bytes()).splitlines() if groups.exists() else ():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):  # version 2, or version 1
            group = Path(name.lstrip("/"))
            for mount in {controllers, controllers and controller}:  # "cpu,cpuacct" is also mounted as "cpu"
                yield from (root / "sys/fs/cgroup" / mount / each for each in (group, *group.parents))


def _words(group: Path, *names: str) -> list[str]:
    return [word for name in names if os.access(group / name, os.R_OK) for word in (group / name).read_text().split()]
