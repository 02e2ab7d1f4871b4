"""Subscribers of key events on a cluster in one process."""

from __future__ import annotations

from functools import partial

from tests.server.fake import Connection
from tests.server.racing import Racing, encoded, parsed


class Listener(Connection):
    def __init__(self, cluster, node, pattern="__keyspace@*", command="PSUBSCRIBE", **session):
        super().__init__(node, **session)
        self._later = cluster.due.setdefault(node.id, [])
        self._later.append(partial(self.session.receive, encoded(f"{command} {pattern}")))
        cluster.until(lambda: self.output)
        self.take()

    def messages(self):
        """The channel and the text of each since the last call."""
        return [(channel, text) for *_, channel, text in parsed(self.take())]

    def events(self):
        """The same as "key event"."""
        return [f"{channel.partition(':')[2]} {text}" for channel, text in self.messages()]


def rest(cluster, ms=0):
    """Until nothing is under way, and for so long."""
    end_ms = cluster.now_ms + ms

    def is_calm():
        links = [*cluster.links.items(), *cluster.back.items()]
        busy = any(link.wire and link.up and cluster.frozen.isdisjoint(ends) for ends, link in links)
        return cluster.now_ms >= end_ms and not busy and not any(cluster.due.values())

    cluster.until(is_calm)


def with_events(letters="KA", count=4, seed=0):
    cluster = Racing(count, seed)
    assert cluster.client()(f"CONFIG SET notify-keyspace-events {letters}") == "OK"
    return cluster
