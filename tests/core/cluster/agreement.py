"""Members and documents for the tests of agreement (T3)."""

from collections.abc import Callable
from functools import cache

import msgspec

from ringwise.core.cluster.document import BucketRules, Document, Member
from ringwise.core.cluster.document_changes import first_document, join
from ringwise.core.cluster.paxos import Paxos

CLUSTER = b"c" * 16


def member(number: int, port: int = 0) -> Member:
    return Member(f"n{number}", b"node-%d" % number, f"10.0.0.{number}", 9379, 7379 + port, 8379)


@cache
def cluster_of(count: int) -> Document:
    document = first_document(CLUSTER, member(1))
    for number in range(2, count + 1):
        joined = join(document, member(number))
        assert joined is not None
        document = joined
    return document


def add_bucket(name: str) -> Callable[[Document], Document | None]:
    """A change that conflicts with every other: whoever comes first gets the next number."""

    def change(document: Document) -> Document | None:
        if any(bucket.name == name for bucket in document.buckets):
            return None
        buckets = [*document.buckets, BucketRules(len(document.buckets), name)]
        return msgspec.structs.replace(document, epoch=document.epoch + 1, buckets=buckets)

    return change


def document_is_safe(paxos: Paxos) -> bool:
    """A majority of its voters is known to have the present document, so older voters may go."""
    document = paxos.topology.document
    if document is None:
        return False
    return sum(paxos.has_document(node, document.epoch) for node in document.voters) >= document.majority()
