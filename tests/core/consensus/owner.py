"""A scene in which one owner has votes that it has to finish or forget (R12)."""

from dataclasses import replace
from types import SimpleNamespace

from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consistency import EVERYWHERE
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import AcquireLease, BulkGroup

TIMEOUT_MS = 100
NAME = LIVE.row_key(b"k")


class Owner(Scene):
    """The tests give node a its votes directly, so no other owner knows of them."""

    def __init__(self, count=3, datacenters=("",)):
        super().__init__(count, replace(FAST, request_timeout_ms=TIMEOUT_MS), datacenters)
        self.command("tick", 10)
        self.a = self.node("a")
        self.votes = self.a.steps.acceptor
        self.notices = []  # the receiver and the message

    def _receive(self, sender, receiver, way_back, message):
        if type(message).__name__ == "Settled" and message.id and sender == self.ids["a"]:
            self.notices.append((self.names[receiver], message))
        super()._receive(sender, receiver, way_back, message)

    def settle(self, name=NAME, slot=SLOT, scope=EVERYWHERE, is_cut_short=True):
        group = self.votes.settle(name, slot, scope, self.votes.new_ballot())
        group.must_tell = is_cut_short
        return group

    def promise(self, name=NAME, scope=EVERYWHERE):
        return self.votes.promise(name, SLOT, self.votes.new_ballot(), [name], False, scope)

    def joint_vote(self, *keys, epoch=None):
        ballot, epoch = self.votes.new_ballot(), self.a.topology.epoch if epoch is None else epoch
        terms = SimpleNamespace(peer=self.ids["b"], ballot=ballot, epoch=epoch, scope=EVERYWHERE, is_synced=False)
        names = list(map(LIVE.row_key, keys))
        intents = [encode_chunk([0, SLOT], [b"decision", name], [b"", b""], [b"", b""]) for name in names]
        self.votes.accept_all(
            terms, [BulkGroup(name, SLOT, [name], [b""], each) for name, each in zip(names, intents, strict=True)]
        )
        return self.votes.joint.by_ballot[ballot]

    def lease(self):
        """Node a grants the key to a node that never releases it."""
        self.command("hold", "a>c")
        self.a.receive(
            self.back[self.ids["c"], self.a.id], AcquireLease(1_000_000, self.a.topology.epoch, {NAME: SLOT}, {})
        )

    def remembers_after(self, ms):
        self.command("tick", ms)
        return bool(self.votes.groups or self.votes.joint.all)

    def holds_up(self, name):
        """Returns whether the listing of a peer has to wait, before any message has arrived."""
        return self.a.steps.settling.holds_up(self.ids[name])

    def is_quiescent(self):
        return self.a.steps.settling.is_quiescent

    def begin_filling(self):
        """Plans d as a new owner. It does not begin to copy, because it is overloaded."""
        self.node("d").store.overloaded = True
        self.command("move", "abd")
        self.until(lambda: any(each.filling == self.ids["d"] for each in self.a.topology.sets))
