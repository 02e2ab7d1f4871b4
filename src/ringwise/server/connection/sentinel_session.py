"""A connection to `--sentinel-port`: its subscriptions get only the events of Sentinel (R15).

Lettuce sends `PSUBSCRIBE *` to its sentinels. On the ordinary port, nothing tells that from an application that wants all
messages.
"""

from __future__ import annotations

from ringwise.core.pubsub.broker import Broker
from ringwise.server.connection.session import Session
from ringwise.server.node_interface import Node


class SentinelSession(Session):
    __slots__ = ()

    @staticmethod
    def broker_of(node: Node) -> Broker:
        return node.services.sentinel.events
