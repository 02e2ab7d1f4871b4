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
    """Acquires a cluster-wide mutex, and then calls `start` with a function that releases it. This is `Mutexes.enter`
    (core/leases/mutex.py).
    """

    def __call__(
        self, key: bytes, level: Level, bucket: Bucket, start: Callable[[Callable[[], None]], None]
    ) -> None: ...


def mutex_name(group: bytes) -> bytes:
    """Returns the name of the mutex that keeps the messages in order which scripts and transactions publish. There is one
    mutex for each *group* of keys, such as the keys with one hash tag. The mutex's name is the group's name in braces.

    The group also has a lease, whose name must be different. Without the braces, both names would be empty in a bucket whose
    keys all form one group.
    """
    return b"{%b}" % group


class PublishingOrder:
    """Makes subscribers get messages in the order of the steps that published them, on whichever nodes the steps ran. A
    *step* is an atomic update, such as a script or a MULTI.

    Each *group* of keys, such as the keys with one hash tag, has a cluster-wide mutex. A step that publishes waits until this
    node holds the mutex of the step's group.
    """

    def __init__(self, exclude: Exclude, broker: Broker) -> None:
        self._exclude = exclude
        self._broker = broker
        self._waiting: dict[tuple[int, bytes, int], list[Callable[[Leave], None]]] = {}  # one for each connection

    def enter(self, key: bytes, level: Level, bucket: Bucket, start: Callable[[Leave], None]) -> None:
        """Calls `start`, now or later, when this node holds the mutex of the key's group.

        `start` runs the step, and gets a callback as its argument. When the step has finished, `start` must call that
        callback with the channels to which the step has published.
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
