"""Strings that travel as patches (V3), although they are short. checks/patches.py judges those that grow amid faults."""

import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from ringwise.core.data.strings import large_string, pages
from sim.cluster import Cluster
from sim.mixed_workload import send_anywhere

PAGE_BYTES = 4
REVISIONS_KEPT = 2  # so an owner that was away often needs the whole string
COMMANDS = 20  # on each string


@contextmanager
def small_pages() -> Iterator[None]:
    """Lowers the size limits within the `with` block, so that a string of a few bytes is paged and patched like a large
    string.
    """
    revisions_bytes = REVISIONS_KEPT * large_string.REVISION_BYTES
    with (
        patch.multiple(large_string, PAGED_FROM_BYTES=PAGE_BYTES, REVISIONS_BYTES_MIN=revisions_bytes),
        patch.multiple(pages, PAGE_BYTES=PAGE_BYTES, _ZEROS=bytes(PAGE_BYTES)),
    ):
        yield


def plan_texts(cluster: Cluster, rng: random.Random, buckets: Sequence[str], until_ms: float) -> list[bytes]:
    """Schedules random APPENDs and GETs on four new strings, and returns their keys. All commands on one key use the same
    level.
    """
    keys = []
    for level in ("default", "strong"):
        for name in (level, f"{{{level}}}1"):
            keys.append(key := f"{rng.choice(buckets)}:text:{name}".encode())
            for number in range(COMMANDS):
                words = rng.choice((f"APPEND {number},",) * 3 + ("GET",))
                at_ms = rng.uniform(cluster.scheduler.now_ms, until_ms)
                cluster.scheduler.at(at_ms, send_anywhere, cluster, rng, key, words, level)
    return keys
