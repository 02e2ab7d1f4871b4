"""A scene that keeps the messages of its nodes, and whose disks sync only when the test lets them."""

from dataclasses import replace

from tests.core.replacing import FAST
from tests.core.transcript import Scene

# Each kind of agreed step, with its reply. All of them add 1 to the key {k}a.
STEPS = {
    "one key": ("INCRBY {k}a 1", "1"),
    "a group": ("MULTI; INCR {k}a; INCR {k}b; EXEC", "[1, 1]"),
    "two groups": ("MULTI; INCR {k}a; INCR j; EXEC", "[1, 1]"),
}


class Wiretap(Scene):
    """a, b and c own the key k. The leases of a come from b, and those of b and c from a."""

    def __init__(self, count=3, datacenters=("",), **settings):
        self.messages = []
        super().__init__(count, replace(FAST, **settings), datacenters)

    def _receive(self, sender, receiver, way_back, message):
        self.messages.append((f"{self.names[sender]}>{self.names[receiver]}", message))
        super()._receive(sender, receiver, way_back, message)

    def play(self, *lines):
        """Runs these lines of a transcript, and returns their output."""
        return [output for line in lines for output in self.command(*line.split())]

    def at_once(self, name, lines):
        """Sends each line from a client of its own, all in one turn, and returns the output."""
        self.send_in_one_turn(name, lines)
        return self.play("tick 0")

    def sent(self, path, kind):
        """Returns the messages of a class that have arrived on a path such as a>b."""
        return [message for way, message in self.messages if way == path and type(message) is kind]

    def do_stick(self, name):
        """The node acknowledges ordinary writes without a sync, and the syncs that it asks for do not end."""
        store = self.node(name).store
        store.sync()
        store.sync_mode, store.sync_soon = "periodic", lambda: None

    def do_sync(self, name):
        self.node(name).store.sync()

    def keys_like_k(self, count):
        """Returns keys of different groups that have the owners of k."""
        node = self.node("a")
        owners = {*node.topology.owners[node.bucket.slot_of(b"k")]}
        keys = (b"key%d" % number for number in range(1000))
        return [key.decode() for key in keys if {*node.topology.owners[node.bucket.slot_of(key)]} == owners][:count]
