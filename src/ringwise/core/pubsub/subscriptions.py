"""How many subscribers each node has for each topic, as far as this node knows.

A topic is what a client subscribes to: one byte for its kind, then the name of the channel, or the pattern.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from ringwise.core.glob import Matches, matcher
from ringwise.core.peers.messages import NodeId
from ringwise.core.timers import Signal

CHANNEL, PATTERN, SHARD_CHANNEL = b"c", b"p", b"s"

_EVENT_CHANNELS = b"__keyspace@", b"__keyevent@"  # the label of a bucket and `__:` follow


def bucket_of_events(channel: bytes) -> str | None:
    """Returns the bucket's label in a channel of key events, such as `__keyspace@<label>__:key`, or None for any other."""
    if not channel.startswith(_EVENT_CHANNELS):
        return None
    return channel.partition(b"@")[2].partition(b"__:")[0].decode("latin-1")


def _start_of_events(topic: bytes) -> bytes | None:
    """Returns the prefix of all channels of key events that `topic` may match, or None if it matches none. The prefix ends before
    the first wildcard, and at the latest after the label and `__:`.
    """
    is_pattern = topic.startswith(PATTERN)
    start = re.split(rb"[*?[\\]", topic[1:], maxsplit=1)[0] if is_pattern else topic[1:]
    if start.startswith(_EVENT_CHANNELS) or (is_pattern and any(each.startswith(start) for each in _EVENT_CHANNELS)):
        return b"".join(start.partition(b"__:")[:2])
    return None


class Subscriptions:
    def __init__(self) -> None:
        self.counts: dict[bytes, dict[NodeId, int]] = {}  # by topic; no count is 0
        self._patterns: dict[bytes, Matches] = {}
        self._listeners: Counter[bytes] = Counter()  # topics, by `_start_of_events`
        self.on_listener: Callable[[], None] = lambda: None  # more key events may be heard now
        self.changed = Signal()

    def may_hear(self, label: str) -> bool:
        """Returns whether any known subscription may match a key event of the bucket with this label."""
        channels = [b"%b%b__:" % (each, label.encode()) for each in _EVENT_CHANNELS] if self._listeners else []
        return any(channel[:end] in self._listeners for channel in channels for end in range(len(channel) + 1))

    def _count_listener(self, topic: bytes, change: int) -> None:
        if (start := _start_of_events(topic)) is not None:
            self._listeners[start] += change
            if not self._listeners[start]:
                del self._listeners[start]
            elif self._listeners[start] == change:
                self.on_listener()

    def set(self, topic: bytes, node: NodeId, count: int) -> None:
        if count:
            if topic not in self.counts:
                self._count_listener(topic, 1)
            self.counts.setdefault(topic, {})[node] = count
            if topic.startswith(PATTERN) and topic not in self._patterns:
                self._patterns[topic] = matcher(topic[1:])
        elif (nodes := self.counts.get(topic)) is not None:
            nodes.pop(node, None)
            if not nodes:
                del self.counts[topic]
                self._count_listener(topic, -1)
                self._patterns.pop(topic, None)
        self.changed.notify()

    def forget(self, node: NodeId) -> None:
        for topic in [topic for topic, nodes in self.counts.items() if node in nodes]:
            self.set(topic, node, 0)

    def matching(self, channel: bytes, sharded: bool) -> list[bytes]:
        """Returns the topics whose subscribers get a message to this channel. Patterns never match a shard channel."""
        topic = (SHARD_CHANNEL if sharded else CHANNEL) + channel
        topics = [topic] if topic in self.counts else []
        if self._patterns and not sharded:
            topics += [pattern for pattern, matches in self._patterns.items() if matches(channel)]
        return topics

    def of_kind(self, kind: bytes) -> Iterator[tuple[bytes, Mapping[NodeId, int]]]:
        """Returns the name of each topic of one kind, with its number of subscribers on each node."""
        return ((topic[1:], nodes) for topic, nodes in self.counts.items() if topic.startswith(kind))
