"""A scene in which one node counts keys (S9)."""

from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.peers.chunks import encode_chunk


class Counting(Scene):
    """All three nodes have two keys. Node a counts."""

    def __init__(self):
        self.questions = []  # their receivers and messages
        super().__init__(3, FAST)
        self.command("a>", "RW.AT all SET k v; RW.AT all SET other v")
        self.a = self.node("a")

    def _receive(self, sender, receiver, way_back, message):
        if type(message).__name__ == "KeyCounts" and message.buckets is None:
            self.questions.append((self.names[receiver], message))
        super()._receive(sender, receiver, way_back, message)

    def count(self, level, bucket=None):
        """Returns a list that gets the number of keys, or None."""
        told = []
        self.a.keyspace.key_counts.count(
            bucket or self.a.bucket, level, lambda counts: told.append(counts and counts.keys)
        )
        self.run()
        return told

    def duration_ms(self, told):
        began_ms = self.now_ms
        self.until(lambda: told)
        return self.now_ms - began_ms

    def lose_key(self, name, bucket=None):
        node = self.node(name)
        bucket = bucket or node.bucket
        node.store.put(bucket.slot_of(b"k"), bucket.row_key(b"k"), None, b"")

    def add_pending(self, name, group_key):
        self.node(name).shared.pending_rows.groups[group_key] = encode_chunk(
            [0, 0], [b"x", b"y"], [b"", b""], [b"", b""]
        )
