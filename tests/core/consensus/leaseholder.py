"""A scene in which the test takes the place of a leaseholder, and calls its parts directly."""

from unittest.mock import patch

from msgspec import Struct
from tests.core.consensus.wiretap import Wiretap

from ringwise.core.consensus.key_queue import KeyQueue
from ringwise.core.consensus.leased_key import LeasedKey
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consistency import QUORUM
from ringwise.core.leases.acquirer import Lease


class HeardKey(Struct, LeasedKey, eq=False):
    """A key that remembers the outcomes of its reads and writes, each with its index."""

    key: bytes
    slot: int
    row_key: bytes
    bucket: object
    level: object
    differs: bool = False
    all_answered: bool | None = None
    is_remnant: bool = False
    record: bytes = b""
    floor: int = 0
    heard: list = []

    def found(self, index, record):
        self.heard.append(("found", index))

    def stored(self, index, record):
        self.heard.append(("stored", index))

    def failed(self, index, error):
        self.heard.append((type(error).__name__, index))


class Leaseholder(Wiretap):
    """`keys`, `shared` and `bucket` are those of the node `name`. The cluster must not restart it."""

    def __init__(self, name="a", count=3, datacenters=("",), **settings):
        built = {}

        def build(shared, *others):
            built[shared.peers.me] = shared, LeasedKeys(shared, *others)
            return built[shared.peers.me][1]

        with patch("ringwise.core.layers.steps.LeasedKeys", build):
            super().__init__(count, datacenters, **settings)
        self.leaseholder = self.node(name)
        self.shared, self.keys = built[self.leaseholder.id]
        self.bucket = self.leaseholder.bucket
        self.slot = self.bucket.slot_of(b"k")
        self.play("tick 10")

    def use_bucket(self, rules):
        """Gives bucket 1 these rules, and goes on with that bucket."""
        self.play(f"a> RW.BUCKET SET 1 {rules}", "tick 30")
        self.bucket = self.leaseholder.select("1").bucket
        self.slot = self.bucket.slot_of(b"k")

    def record(self, key=b"k", name=None):
        node = self.node(name) if name else self.leaseholder
        return node.store.records.get(self.bucket.row_key(key), b"")

    def key(self, key=b"k", level=QUORUM, **fields):
        return HeardKey(key, self.slot, self.bucket.row_key(key), self.bucket, level, **fields)

    def lease(self, level=QUORUM):
        """Returns a lease of the group k. Its owners are chosen, but not asked."""
        lease = Lease(self.keys.leases, None, self.leaseholder.id, self.slot, self.bucket.row_key(b"k"))
        self.keys.leases.acquire(lease, level, only_chooses=True)
        return lease

    def queue(self, level=QUORUM):
        lease = self.lease(level)
        return KeyQueue(b"k", self.slot, lease.row_key, self.bucket, lease, [], True, True, False)

    def working_copy(self, record=b"", level=QUORUM, **fields):
        return self.keys.working_copy_of(self.key(level=level, **fields), record, False, self.lease(level))
