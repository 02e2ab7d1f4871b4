"""The resources that the process of a node uses, for INFO. runtime/memory.py measures them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ringwise.core.cluster.document import BucketRules


class Usage(NamedTuple):
    memory_bytes: int = 0
    memory_peak_bytes: int = 0
    machine_bytes: int = 0
    user_s: float = 0.0
    system_s: float = 0.0
    disk_bytes: int = 0  # of the commit log and the engines
    evicted_keys: int = 0
    memory_buckets: Sequence[tuple[BucketRules, int, int]] = ()  # with their keys and bytes on this node
    # By kind of command: for each upper bound in seconds, the number of commands that took no longer.
    durations: Mapping[str, Sequence[tuple[str, float]]] = {}
