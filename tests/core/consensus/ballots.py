"""A scene in which a test proposes on node a by itself, and changes what the other owners answer."""

from dataclasses import replace

from msgspec import structs
from tests.core.consensus.wiretap import Wiretap
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.cluster.document_changes import make_table
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.consensus.agreement import Agreement
from ringwise.core.consensus.key_queue import KeyQueue
from ringwise.core.consistency import STRONG
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure
from ringwise.core.leases.acquirer import Lease
from ringwise.core.peers.chunks import encode_rows

GROUP, ROW = LIVE.row_key(b"k"), LIVE.row_key(b"{k}a")
RECORD = DotSource(b"writer", b"once").write(b"", Write(b"v"), 1)
CHANGES = encode_rows([(SLOT, ROW, b"", RECORD)])
WAITS = object()


class Ballots(Wiretap):
    outcome = WAITS  # This is what the last call has returned or raised.

    def __init__(self, count=3, datacenters=("",), **settings):
        self.messages, self.altered = [], {}
        Scene.__init__(self, count, replace(FAST, **settings), datacenters)
        self.keys = self.node("a").steps.updates.leaseholder._keys
        self.acceptor = self.keys.acceptor

    def alter(self, sender, kind, **fields):
        """From now on, the messages of this class from that node arrive with these fields."""
        self.altered[self.ids[sender], kind] = fields

    def _receive(self, sender, receiver, way_back, message):
        if fields := self.altered.get((sender, type(message))):
            message = structs.replace(message, **fields)
        super()._receive(sender, receiver, way_back, message)

    def agreement(self, level=STRONG, has_grants=True, prepare=None):
        """Returns a new agreement on the group k, whose queue is `queue` afterwards."""
        node, leases = self.node("a"), self.keys.leases
        self.begin(node)
        lease = Lease(leases, lambda *_: None, node.id, SLOT, GROUP)
        leases.acquire(lease, level, not has_grants, prepare)
        self.run()
        self.queue = KeyQueue(b"k", SLOT, GROUP, node.bucket, lease, [], True, True, False)
        return Agreement(node.shared, self.keys.rounds, self.queue, level.read_scope)

    def promised(self, level=STRONG):
        """Returns a new agreement that may propose changes."""
        agreement = self.agreement(level)
        assert not self.prepare(agreement).pending
        return agreement

    def call(self, function, *arguments):
        """Calls the function on a fiber of a, and returns `outcome` when all nodes are quiet."""

        def work():
            try:
                self.outcome = function(*arguments)
            except Failure as failure:
                self.outcome = failure

        self.outcome = WAITS
        self.begin(self.node("a"))
        self.node("a").shared.fibers.start(work)
        return self.after("tick 0")

    def after(self, *lines):
        """Runs these lines of a transcript, and returns `outcome`."""
        self.play(*lines)
        return self.outcome

    def prepare(self, agreement, only_reads=False, promised_by=b""):
        return self.call(agreement.prepare, [ROW], [b""], only_reads, promised_by)

    def check(self, agreement):
        return self.call(agreement.check, [ROW], [b""])

    def end(self, agreement, is_stored):
        self.call(agreement.end, is_stored)
        self.call(self.keys.leases.release, self.queue.lease)

    def do_owners(self, names):
        """All nodes learn at once that these own the slot of k."""
        document = self.node("a").topology.document
        owners, changed = list(document.owners()), list(document.changed())
        owners[SLOT], changed[SLOT] = tuple(sorted(map(self.ids.get, names))), document.epoch + 1
        table = make_table(document.members, owners, changed)
        news = Learn(structs.replace(document, epoch=document.epoch + 1, table=table).encode())
        for node in self.nodes:
            self.begin(node)
            node.receive(next(link for (sender, _), link in self.links.items() if sender == node.id), news)
