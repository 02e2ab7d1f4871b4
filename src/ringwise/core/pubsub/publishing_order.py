"""Brings the messages of steps to all subscribers in the order of the steps (R13).

    exclude other nodes ─▶ the steps that wait here run ─▶ their messages leave, and their replies
        ─▶ the nodes of the subscribers acknowledge them ─▶ the next node may publish

A message leaves from the node of its client, so that it keeps its place among the others of that connection. The mutex is not
the lease of the key: steps that publish nothing wait for no subscriber.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.pubsub.broker import Broker, Channel

Leave: TypeAlias = Callable[[Iterable[Channel]], None]  # a step has ended, and has published to these


class Exclude(Protocol):
    """Acquires a cluster-wide mutex, and then calls `start` with a function that releases it (core/leases/mutex.py)."""

    def __call__(
        self, key: bytes, level: Level, bucket: Bucket, start: Callable[[Callable[[], None]], None]
    ) -> None: ...


def mutex_name(group: bytes) -> bytes:
    """Returns the name of a group's mutex: the group's name in braces, so that it differs from the name of the group's lease."""
    return b"{%b}" % group


class PublishingOrder:
    """Lets the steps that publish wait until this node holds the mutex of their group."""

    def __init__(self, exclude: Exclude, broker: Broker) -> None:
        self._exclude = exclude
        self._broker = broker
        self._waiting: dict[tuple[int, bytes, int], list[Callable[[Leave], None]]] = {}  # one for each connection

    def enter(self, key: bytes, level: Level, bucket: Bucket, start: Callable[[Leave], None]) -> None:
        """Calls `start` once this node holds the mutex of the key's group. `start` has to run the step, and then to call the
        function that it was given with the channels on which the step has published.
        """
        name = mutex_name(bucket.group_of(key))
        place = bucket.number, name, level.code
        if place in self._waiting:
            self._waiting[place].append(start)
        else:
            self._waiting[place] = [start]
            self._exclude(name, level, bucket, partial(self._run, place))

    def _run(self, place: tuple[int, bytes, int], end: Callable[[], None]) -> None:
        starts = self._waiting.pop(place)
        left = len(starts)
        channels = set[Channel]()

        def leave(published: Iterable[Channel]) -> None:
            nonlocal left
            left -= 1
            channels.update(published)
            if not left:
                self._broker.after_delivery(channels, end)

        for start in starts:
            start(leave)
