"""What client connections need of a node (core/node.py)."""

from __future__ import annotations

from typing import TypeAlias

from ringwise.core import node as core
from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster.document import Document, NodeId
from ringwise.core.consistency import Level
from ringwise.core.errors import NotReady

Node: TypeAlias = core.Node | BucketView


def default_level(node: Node) -> Level:
    """Returns the consistency level to use if neither the request, the connection nor the bucket sets one (R2)."""
    name = node.config.default_level
    return Level.parse(name.encode()) if name else node.bucket.default


def is_up(node: Node, member: NodeId) -> bool:
    return member == node.id or node.is_up(member)


def members_up(node: Node) -> set[NodeId]:
    return {member for member in node.topology.members if is_up(node, member)}


def document_of(node: Node) -> Document:
    """Returns the node's topology document. Raises NotReady if the node is not in a cluster yet."""
    if node.topology.document is None:
        raise NotReady
    return node.topology.document
