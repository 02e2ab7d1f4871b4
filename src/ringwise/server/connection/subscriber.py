"""The subscriptions of a connection, and the way by which it gets messages."""

from __future__ import annotations

from ringwise.core.pubsub.broker import Broker
from ringwise.core.pubsub.subscriptions import PATTERN
from ringwise.server.connection.login import Login
from ringwise.server.connection.profile import Profile
from ringwise.server.connection.reply_queue import ReplyQueue
from ringwise.server.connection.transport import Transport


class Subscriber:
    __slots__ = (
        "_broker",
        "_profile",
        "id",
        "is_listening",
        "login",
        "protocol",
        "push",
        "replies",
        "topics",
        "transport",
    )

    def __init__(
        self, number: int, broker: Broker, transport: Transport, replies: ReplyQueue, login: Login, profile: Profile
    ) -> None:
        self.id = number
        self._broker = broker
        self.transport = transport
        self.replies = replies
        self.push = replies.push
        self.login = login
        self._profile = profile
        self.protocol = 2  # Its messages are encoded in this version.
        self.topics: dict[bytes, dict[bytes, None]] = {}  # the subscribed names by kind; a kind without any is absent
        self.is_listening = False  # It is a subscriber in RESP2, which may send only a few commands.

    @property
    def on_cluster_port(self) -> bool:
        return self._profile.on_cluster_port

    def hears_events_of(self, label: str) -> bool:
        return self.login.rights.uses_bucket(label)

    def set_protocol(self, protocol: int) -> None:
        self.protocol = protocol
        self._update_listening()

    def count(self, kind: bytes) -> int:
        """Returns the number of the connection's subscriptions of this kind: channels, patterns or shard channels."""
        return len(self.topics.get(kind, ()))

    def subscribe(self, kind: bytes, name: bytes) -> None:
        if not self.transport.gone and name not in self.topics.get(kind, ()):  # A MULTI may outlive its connection.
            self.topics.setdefault(kind, {})[name] = None
            self._update_listening()
            self._broker.subscribe(self, kind + name)

    def unsubscribe(self, kind: bytes, name: bytes) -> None:
        if name in self.topics.get(kind, ()):
            del self.topics[kind][name]
            if not self.topics[kind]:
                del self.topics[kind]
            self._update_listening()
            self._broker.unsubscribe(self, kind + name)

    def unsubscribe_all(self) -> None:
        for kind, name in self._all_topics():
            self.unsubscribe(kind, name)

    def forbidden_topics(self) -> list[tuple[bytes, bytes]]:
        """Returns the kind and the name of each subscription to which its user has no right."""
        rights = self.login.rights
        return [(kind, name) for kind, name in self._all_topics() if not rights.uses_channel(name, kind == PATTERN)]

    def _all_topics(self) -> list[tuple[bytes, bytes]]:
        return [(kind, name) for kind, names in self.topics.items() for name in names]

    def _update_listening(self) -> None:
        self.is_listening = self.protocol == 2 and bool(self.topics)
