"""How gossip and the topology document grow with the cluster (R6, T2, T4).

    .venv/bin/python -m bench.scale [NODES …]

In a simulated cluster of so many nodes, with the preset `lan`, one node dies. Then a formed cluster takes in one more node.
Every change of the document goes to every member as a whole.
"""

import argparse
import time
from collections.abc import Callable, Iterator

from sim.gossip import detect

from bench.spread import cluster
from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.cluster.document_changes import first_document, form, join, plan_owners, with_planned_table
from ringwise.core.cluster.slot_moves import end_copying, end_moves, plan_moves, start_copying
from ringwise.core.gossip.presets import PRESETS

COLUMNS = (
    "nodes",
    "gossip, bytes/s a node",
    "rounds until all know of a failure",
    "document KB",
    "planning s",
    "slots that move",
    "changes",
    "largest change KB",
    "all changes MB",
)
STEPS: tuple[Callable[[Document, NodeId], Document | None], ...] = (start_copying, end_copying, end_moves)


def changes(document: Document) -> Iterator[Document]:
    """The documents until no slot moves any more, if all members work one after another."""
    members = [member.id for member in document.members]
    while document.moves_left():
        for node in members:
            for step in STEPS:
                following = step(document, node)
                if following is not None:
                    document = following
                    yield document


def row(count: int) -> list[str]:
    *members, newcomer = cluster(count + 1, racks=0, weighted=False)
    formed = form(with_planned_table(first_document(b"c" * 16, members[0]), members))
    assert formed is not None
    joined = join(formed, newcomer)
    assert joined is not None
    began_s = time.process_time()
    planned = plan_moves(joined, plan_owners(joined, joined.members, joined.owners()))
    seconds = time.process_time() - began_s
    sizes = [len(document.encode()) for document in (joined, planned, *changes(planned))]
    gossip = detect(count, seed=0, preset=PRESETS["lan"], loss=0.0, quiet_ms=10_000)
    return [
        f"{count:,}",
        f"{gossip.bytes:,.0f}",
        f"{gossip.rounds:.0f}",
        f"{len(formed.encode()) / 1024:,.0f}",
        f"{seconds:.2f}",
        f"{planned.moves_left():,}",
        f"{len(sizes):,}",
        f"{max(sizes) / 1024:,.0f}",
        f"{sum(sizes) / 1024**2:,.1f}",
    ]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__.partition("\n")[0])
    parser.add_argument("nodes", type=int, nargs="*", default=(3, 10, 30, 100, 1_000))
    counts = parser.parse_args().nodes
    print("|", " | ".join(COLUMNS), "|")
    print("|" + " ---: |" * len(COLUMNS))
    for count in counts:
        print("|", " | ".join(row(count)), "|", flush=True)


if __name__ == "__main__":
    main()
