"""A cluster whose messages a test can see, change and drop."""

from __future__ import annotations

from typing import NamedTuple

from tests.core.nodes import Cluster

from ringwise.core.node import Node
from ringwise.core.peers.messages import Message


class Sent(NamedTuple):
    at_ms: float
    to: Node
    message: Message


class Tapped(Cluster):
    """`sent` has all messages as they were sent. `taps` has functions by type of message, which return what arrives, or None."""

    def __init__(self, *arguments, **options):
        self.sent, self.taps = [], {}
        super().__init__(*arguments, **options)

    def carry(self, link):
        receiver = self.by_id[link.peer]
        for message in link.take():
            self.sent.append(Sent(self.now_ms, receiver, message))
            if tap := self.taps.get(type(message)):
                message = tap(receiver, message)
            if message is not None:
                receiver.receive(link.other, message)

    def of_type(self, kind, to=None):
        return [each for each in self.sent if type(each.message) is kind and to in (None, each.to)]

    def until(self, done, tick_ms=10, ticks=500):
        """Lets time pass, in which the disks sync."""
        for _ in range(ticks):
            if done():
                return
            for store in self.stores:
                store.sync()
            self.pass_time(tick_ms)
        raise AssertionError("it does not happen")

    def wait(self, ms, tick_ms=50):
        end_ms = self.now_ms + ms
        self.until(lambda: self.now_ms >= end_ms, tick_ms)


def dropped(_receiver, _message):
    return None
