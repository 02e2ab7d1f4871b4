"""Creates, changes and uses buckets on nodes in one process."""

from __future__ import annotations

from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import value

from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster import bucket_rules as buckets
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.document import Document
from ringwise.core.consistency import QUORUM, Level
from ringwise.core.errors import Failure
from ringwise.core.keyspace.scan import Page
from ringwise.core.node import Node


def document(node: Node) -> Document:
    assert node.topology.document is not None
    return node.topology.document


def view(node: Node, label: str) -> BucketView:
    selected = node.select(label)
    assert isinstance(selected, BucketView)
    return selected


def changed(cluster: Cluster, change: object) -> Document | Failure:
    answers: list[Document | Failure] = []
    cluster.nodes[0].topology_requests.change_buckets(change, answers.append)  # type: ignore[arg-type]
    for _ in range(30):
        cluster.pass_time(50)
    (answer,) = answers
    return answer


def create(cluster: Cluster, name: str, settings: Settings = Settings()) -> None:  # noqa: B008
    assert isinstance(changed(cluster, lambda before: buckets.create(before, name, settings)), Document)


def flush(cluster: Cluster, at: Node | BucketView) -> None:
    answers: list[Failure | None] = []
    at.flush(answers.append)
    for _ in range(30):
        if not answers:
            cluster.pass_time(50)
    assert answers == [None]


def put(cluster: Cluster, at: Node | BucketView, key: bytes, text: bytes) -> None:
    heard = Heard()
    at.put(key, text, QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"


def get(cluster: Cluster, at: Node | BucketView, key: bytes, level: Level = QUORUM) -> bytes | None:
    heard = Heard()
    at.get(key, level, heard, 0)
    cluster.run()
    return value(heard, 0)


def names(cluster: Cluster, at: Node | BucketView) -> set[bytes]:
    pages: list[Page | Failure] = []
    at.scan(0, 1000, QUORUM, pages.append)
    cluster.run()
    (page,) = pages
    assert isinstance(page, Page) and not page.cursor
    return {key for key, _ in page.found}
