"""A connection to `--sentinel-port`: its subscriptions get only the events of Sentinel (R15).

Lettuce sends `PSUBSCRIBE *` to its sentinels. On the ordinary port, nothing tells that from an application that wants all
messages.
"""

from __future__ import annotations

from ringwise.server.connection.session import Session


class SentinelSession(Session):
    def subscribe(self, kind: bytes, name: bytes) -> None:
        if not self.gone and name not in self.topics.get(kind, ()):
            self.topics.setdefault(kind, {})[name] = None
            self.is_listening = self.protocol == 2
            self.node.sentinel.events.subscribe(self, kind + name)

    def unsubscribe(self, kind: bytes, name: bytes) -> None:
        if name in self.topics.get(kind, ()):
            del self.topics[kind][name]
            if not self.topics[kind]:
                del self.topics[kind]
            self.is_listening = self.protocol == 2 and bool(self.topics)
            self.node.sentinel.events.unsubscribe(self, kind + name)
