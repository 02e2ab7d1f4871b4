"""Connections to one fake node, which speak in lines as in tests/server/racing.py."""

from tests.server.fake import Connection, FakeNode
from tests.server.racing import encoded, parsed

from ringwise.server.connection.clients import Clients


class Wire(Connection):
    def __call__(self, line):
        """Returns the replies and messages that have arrived when nothing moves any more."""
        return parsed(self.send(encoded(line)))

    def rest(self):
        """Lets the node answer all, and returns what arrives."""
        return parsed(self.finish())

    def shown(self):
        """Returns the fields of its line in CLIENT LIST."""
        return fields_in(self("CLIENT INFO")[-1])


class Site:
    """With `delay`, the node answers only when the test says so."""

    def __init__(self, delay=False, ordered=False, **settings):
        self.node, self.clients = FakeNode(delay=delay, ordered=ordered), Clients(**settings)
        self.admission = self.clients.admission_at(self.node)

    def open(self, line=""):
        wire = Wire(self.node, self.clients)
        if line:
            replies = wire(line) + wire.rest()
            assert not any(str(reply).startswith("-") for reply in replies), replies
        return wire

    def begun(self):
        """Returns the keys of the operations that have reached the node since the last call."""
        keys = " ".join(key.decode() for _, key, _ in self.node.log)
        self.node.log.clear()
        return keys

    def watchers(self):
        return [watcher for node in self.node.buckets.values() for watcher in node.bucket.watchers]

    def tell_watchers(self):
        for watcher in self.watchers():
            watcher()


def fields_in(line):
    return dict(field.split("=") for field in line.split())
