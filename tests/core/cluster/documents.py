"""Topology documents of clusters that have formed or grown."""

from functools import cache

from ringwise.core.cluster.document import (
    Document,
    Member,
)
from ringwise.core.cluster.document_changes import (
    first_document,
    form,
    join,
)

CLUSTER = b"c" * 16


def member(number: int, rack: str = "") -> Member:
    return Member(f"n{number}", b"node-%d" % number, f"10.0.0.{number}", 9379, 7379, 8379, rack=rack)


def joined(document: Document, newcomer: Member) -> Document:
    result = join(document, newcomer)
    assert result is not None
    return result


@cache
def cluster(count: int) -> Document:
    return first_document(CLUSTER, member(1)) if count == 1 else joined(cluster(count - 1), member(count))


@cache
def formed(count: int) -> Document:
    document = form(cluster(count))
    assert document is not None
    return document
