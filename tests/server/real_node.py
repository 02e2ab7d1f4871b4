"""Connections for tests of commands on several keys, which are transactions by default (R23). A fake node has none."""

import time
from functools import partial
from unittest.mock import patch

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.racing import Racing


class RealConnection(Connection):
    """A connection to a cluster in this process. The cluster runs until the connection has all its replies."""

    def __init__(self, cluster=None, clients=None):
        self.cluster = cluster or Racing(1)
        super().__init__(self.cluster.nodes[0], clients)
        self._later = self.cluster.due.setdefault(self.node.id, [])

    def send(self, data):
        self._later.append(partial(self.session.receive, data))
        return self.finish()

    def finish(self):
        self.cluster.until(lambda: self.is_closed or not (self._later or self.session.busy()))
        return self.take()


def at_the_present_time(is_real, delay=False):
    """Returns a connection to a node with the clock of a real Redis. It is a real node with default settings, or a fake one
    where availability is chosen.
    """
    wall_ms = time.time_ns() // 1_000_000
    if is_real:
        with patch("sim.lockstep.EPOCH_MS", wall_ms):  # A running node would not follow such a jump.
            return RealConnection()
    node = FakeNode(delay=delay, ordered=True)
    node.now.wall_ms = wall_ms
    return Connection(node)


on_both_paths = pytest.mark.parametrize("is_real", [True, False], ids=["default", "available"])
