"""Builds the nodes of every cluster that runs in one process: those of tests, of benchmarks and of simulated histories."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

from ringwise.core.cluster.document import BucketRules, Document, Member
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import HybridClock
from ringwise.core.node import Node
from ringwise.core.slices import Slices
from ringwise.server.commands.table import forwarded_commands, part_commands

if TYPE_CHECKING:  # `make cost` also runs this file in the last release, whose modules have other names.
    from ringwise.core.local.interface import Store
    from ringwise.core.replication.merge_functions import Merger


EPOCH_MS = 1_700_000_000_000  # the wall clocks show this at the start


def member_of(i: int, datacenter: str = "") -> Member:
    return Member(f"n{i + 1}", bytes([i + 1]) * 6, "127.0.0.1", 9379 + i, 7379 + i, 8379 + i, dc=datacenter)


@cache
def document_of(
    count: int,
    formed: bool = True,
    datacenters: tuple[str, ...] = ("",),
    buckets: tuple[BucketRules, ...] = (BucketRules(),),
) -> Document:
    """Returns a cluster document with `count` members, which are assigned to the data centres in turn."""
    first, *others = (member_of(i, datacenters[i % len(datacenters)]) for i in range(count))
    document: Document | None = first_document(b"c" * 16, first, buckets)
    for member in others:
        document = document and join(document, member)
    if formed:
        document = document and form(document)
    assert document is not None
    return document


def build_node[N: Node](
    kind: type[N],
    member: Member,
    topology: Topology,
    store: Store,
    config: NodeConfig,
    wall_ms: int = EPOCH_MS,
    *,
    rng: random.Random | None = None,
    dots: DotSource | None = None,
    last_stamp: int = 0,
    saved_topology: bytes | None = None,
    save_topology: Callable[[bytes], None] = lambda _: None,
    merger: Merger | None = None,
    slices: Slices | None = None,
    **options: Any,
) -> N:
    """Returns a new node of the class `kind` that can run all commands.

    By default the node remembers no earlier run, and its random choices depend only on its name. Further `options` go to
    the node's constructor.
    """
    return kind(
        member,
        topology,
        saved_topology,
        store,
        dots or DotSource(member.id, b"inc" + member.id[:1]),
        HybridClock(config.max_clock_offset_ms, last_stamp),
        save_topology,
        config,
        rng or random.Random(member.name),
        wall_ms,
        merger=merger,
        commands=forwarded_commands,
        part_commands=part_commands,
        slices=slices,
        **options,
    )
