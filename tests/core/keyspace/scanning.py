"""A scene in which one node scans (R9)."""

from dataclasses import replace

from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.keyspace import scan
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import encode_chunk

END = SLOTS << POSITION_BITS


class Scanning(Scene):
    """Node a scans."""

    def __init__(self, *keys, count=3, **settings):
        self.asked = []  # the receivers of its questions
        super().__init__(count, replace(FAST, **settings))
        self.a = self.node("a")
        for key in keys:
            assert self.command("a>", f"RW.AT all SET {key} {'v' * 100}") == ["a< OK"]

    def _receive(self, sender, receiver, way_back, message):
        if type(message) is messages.Scan:
            self.asked.append(self.names[receiver])
        super()._receive(sender, receiver, way_back, message)

    def scan(self, level=QUORUM, cursor=0, count=100, **options):
        """Returns a list that gets the keys of the page, or its failure."""
        told = []

        def done(page):
            told.append(sorted(key.decode() for key, _ in page.found) if isinstance(page, scan.Page) else page)

        self.a.scan(cursor, count, level, done, **options)
        self.run()
        return told

    def reply_of(self, name, *fields, epoch=None, **options):
        """Returns what an owner answers to a question for the whole default bucket, or with these fields."""
        node, link = self.node(name), self.back[self.a.id, self.ids[name]]
        epoch = node.topology.epoch if epoch is None else epoch
        node.receive(link, messages.Scan(1, epoch, *(fields or (LIVE.prefix, 0, END, 100)), **options))
        node.end_turn()
        (reply,) = [each for each in link.take() if type(each) is messages.ScanReply]
        return reply

    def make_pending(self, name, key):
        rows = [(slot_of(key), LIVE.row_key(key), b"", b"new")] * 2
        self.node(name).shared.pending_rows.groups[LIVE.row_key(key)] = encode_chunk(*zip(*rows, strict=True))
