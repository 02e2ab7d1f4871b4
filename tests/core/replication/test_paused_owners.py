"""R22: an owner stands still for less than a request timeout, while a forwarded write waits in it."""

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import value
from tests.core.roles import parts

from ringwise.core.consistency import ALL, QUORUM

COMMANDS = {"set": ((), b"1"), "delete": ((), None), "increment": ((b"5",), b"105")}


class Client(Heard):
    has_given_up = False

    def is_abandoned(self, index):
        return self.has_given_up


class PausedOwner(Cluster):
    """The first owner has taken a forwarded write, which waits for the disk. Then that owner stands still."""

    paused = None

    def __init__(self, command):
        super().__init__(5)
        (self.first, *self.others), (self.sender, _) = parts(self)
        self.client, self.heard = Client(), Heard()
        self.first.put(b"k", b"100", ALL, self.heard, 0)
        self.run()
        self.first.store.cold.add(self.first.bucket.row_key(b"k"))
        if command == "set":
            self.sender.put(b"k", b"1", QUORUM, self.client, 0)
        else:
            self.sender.update(b"k", command, COMMANDS[command][0], QUORUM, self.client, 0)
        self.run()
        self.paused, self.paused_ms = self.first, self.now_ms
        self.nodes.remove(self.first)

    def deliver(self):
        links = [link for link in (*self.links.values(), *self.back.values()) if self.by_id[link.peer] is self.paused]
        wires = [link.wire for link in links]
        for link in links:
            link.wire = []
        moved = super().deliver()
        for link, wire in zip(links, wires, strict=True):
            link.wire[:0] = wire
        return moved

    def wait(self, timeouts):
        for _ in range(round(timeouts * 20)):
            self.pass_time(self.config.request_timeout_ms / 20)

    def wake(self, busy_ms=0):
        """The owner gets its record and its grant before it reads what the sender has said meanwhile."""
        self.first.note_gap(self.now_ms, self.now_ms - self.paused_ms, busy_ms)
        self.nodes.append(self.first)
        self.begin(self.first)
        self.first.store.loaded()
        for _ in range(4):
            for other in self.others:
                for one, two in (self.first, other), (other, self.first):
                    self.step(one)
                    self.carry(self.links[one.id, two.id])
                    self.carry(self.back[one.id, two.id])
        self.paused = None
        self.wait(0.5)

    def last_value(self):
        self.others[0].get(b"k", ALL, self.heard, 2)
        self.wait(0.1)
        return value(self.heard, 2)


@pytest.mark.parametrize("command", COMMANDS)
def test_the_write_hides_no_later_one_if_its_client_has_given_up(command):
    cluster = PausedOwner(command)
    cluster.wait(0.3)
    cluster.client.has_given_up = True
    cluster.wait(0.2)
    cluster.others[0].put(b"k", b"7", QUORUM, cluster.heard, 1)
    cluster.wait(0.4)
    assert cluster.heard.outcomes[1][0] == "stored"
    cluster.wake()
    assert cluster.last_value() == b"7"


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("busy_ms", [0, 700], ids=["stopped", "busy"])
def test_the_write_runs_once_if_its_client_still_waits(command, busy_ms):
    cluster = PausedOwner(command)
    cluster.wait(0.7)
    cluster.wake(busy_ms)
    assert cluster.client.outcomes[0][0] in ("stored", "updated")
    assert cluster.last_value() == COMMANDS[command][1]
