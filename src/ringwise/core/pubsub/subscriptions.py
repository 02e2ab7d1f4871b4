"""How many subscribers each node has for each topic, as far as this node knows.

A topic is what a client subscribes to: one byte for its kind, then the name of the channel, or the pattern.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringwise.core.glob import Matches, matcher
from ringwise.core.peers.messages import NodeId

CHANNEL, PATTERN, SHARD_CHANNEL = b"c", b"p", b"s"


class Subscriptions:
    def __init__(self) -> None:
        self.counts: dict[bytes, dict[NodeId, int]] = {}  # by topic; no count is 0
        self._patterns: dict[bytes, Matches] = {}

    def set(self, topic: bytes, node: NodeId, count: int) -> None:
        if count:
            self.counts.setdefault(topic, {})[node] = count
            if topic.startswith(PATTERN) and topic not in self._patterns:
                self._patterns[topic] = matcher(topic[1:])
        elif (nodes := self.counts.get(topic)) is not None:
            nodes.pop(node, None)
            if not nodes:
                del self.counts[topic]
                self._patterns.pop(topic, None)

    def forget(self, node: NodeId) -> None:
        for topic in [topic for topic, nodes in self.counts.items() if node in nodes]:
            self.set(topic, node, 0)

    def matching(self, channel: bytes, sharded: bool) -> list[bytes]:
        """The topics whose subscribers get a message to this channel. Patterns match no shard channel."""
        topic = (SHARD_CHANNEL if sharded else CHANNEL) + channel
        topics = [topic] if topic in self.counts else []
        if self._patterns and not sharded:
            topics += [pattern for pattern, matches in self._patterns.items() if matches(channel)]
        return topics

    def of_kind(self, kind: bytes) -> Iterator[tuple[bytes, Mapping[NodeId, int]]]:
        """The names of all topics of a kind, each with its counts."""
        return ((topic[1:], nodes) for topic, nodes in self.counts.items() if topic.startswith(kind))
