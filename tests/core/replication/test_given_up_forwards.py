"""R22: a node has given up a forwarded write, while the owner lives and still works on it."""

import pytest
from msgspec import structs
from tests.core import nodes
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error, value
from tests.core.roles import parts

from ringwise.core.consistency import ALL, ONE, QUORUM, STRONG

pytestmark = [
    pytest.mark.parametrize("level", [QUORUM, STRONG], ids=["quorum", "strong"]),
    pytest.mark.parametrize("reason", ["a broken link", "a one-sided reset", "silence"]),
]
FIRST = {"set": (), "delete": (), "append": (b"x", 100), "increment": (b"5",)}
LATER = {"set": b"7", "delete": None}


class SlowOwner(Cluster):
    """The frames on the links in `slow` stay on their wires."""

    first = None

    def __init__(self, level, lead_ms=0):
        """`lead_ms` is by how much the clock of the first owner is ahead."""
        super().__init__(5)
        (self.first, *self.others), (self.sender, _) = parts(self)
        self.lead_ms = lead_ms
        self.level, self.heard, self.slow = level, Heard(), []
        self.first.put(b"k", b"100", ALL, self.heard, 8)
        self.run()
        self.pass_time(10)

    def begin(self, node):
        node.begin(self.wall_ms + (self.lead_ms if node is self.first else 0), self.now_ms)

    def deliver(self):
        held = [(link, link.wire) for link in self.slow]
        for link in self.slow:
            link.wire = []
        moved = super().deliver()
        for link, wire in held:
            link.wire[:0] = wire
        return moved

    def delay_frames_between_owners(self):
        self.slow = [self.links[self.first.id, other.id] for other in self.others]
        self.slow += [self.links[other.id, self.first.id] for other in self.others]

    def make_key_cold(self):
        self.first.store.cold.add(self.first.bucket.row_key(b"k"))

    def wait(self, timeouts, step=0.01):
        for _ in range(round(timeouts / step)):
            self.pass_time(self.config.request_timeout_ms * step)

    def outcome(self, index):
        for _ in range(300):
            self.wait(0.01)
            if index in self.heard.outcomes:
                break
        return self.heard.outcomes[index][0]

    def forward(self, command, reason):
        """The command is about to reach the first owner."""
        self.slow = [self.links[self.sender.id, self.first.id]]
        if command == "set":
            self.sender.put(b"k", b"1", self.level, self.heard, 0)
        else:
            self.sender.update(b"k", command, FIRST[command], self.level, self.heard, 0)
        self.run()
        self.wait(0.9 if reason == "silence" else 0)
        self.slow = []

    def break_links(self, reason):
        if reason == "a broken link":
            self.cut(self.sender, self.first)
        elif reason == "a one-sided reset":
            self.close_end(self.sender, self.links[self.sender.id, self.first.id])

    def give_up_first_owner(self, reason):
        self.run()
        self.break_links(reason)
        return self.outcome(0)

    def write_after_its_reply(self, later, reason):
        assert self.give_up_first_owner(reason) == "failed"
        assert error(self.heard, 0).code == "UNKNOWN"
        if later == "set":
            self.others[0].put(b"k", b"7", self.level, self.heard, 1)
        else:
            self.others[0].update(b"k", later, (), self.level, self.heard, 1)
        assert self.outcome(1) in ("stored", "updated")

    def last_value(self):
        self.slow = []
        self.wait(0.1)
        self.wait(3, step=0.05)
        self.others[0].get(b"k", ALL, self.heard, 2)
        assert self.outcome(2) == "found"
        return value(self.heard, 2)


@pytest.mark.parametrize("command", FIRST)
@pytest.mark.parametrize("later", LATER)
@pytest.mark.parametrize("follows_own_set", [False, True])
@pytest.mark.parametrize("lead_ms", [0, 300])
def test_it_hides_no_later_write_after_a_wait_for_other_owners(level, command, reason, later, follows_own_set, lead_ms):
    cluster = SlowOwner(level, lead_ms)
    cluster.forward(command, reason)
    cluster.delay_frames_between_owners()
    if follows_own_set:
        cluster.first.put(b"k", b"0", level, cluster.heard, 9)
    cluster.write_after_its_reply(later, reason)
    # The first owner's own SET is concurrent with the others, so it may come last unless the forwarded one has replaced it.
    concurrent = [b"0"] if follows_own_set and command != "set" else []
    assert cluster.last_value() in (LATER[later], *concurrent)


@pytest.mark.parametrize("later", LATER)
def test_a_set_of_a_guarded_key_hides_no_later_write(level, reason, later):
    cluster = SlowOwner(level)
    cluster.forward("set", reason)
    cluster.delay_frames_between_owners()
    guarded, row_key = cluster.first.shared.guarded, cluster.first.bucket.row_key(b"k")
    guarded.add(row_key)
    cluster.run()
    guarded.remove([row_key])
    cluster.write_after_its_reply(later, reason)
    assert cluster.last_value() == LATER[later]


@pytest.mark.parametrize("command", FIRST)
@pytest.mark.parametrize("later", LATER)
def test_a_write_with_key_events_hides_no_later_write(level, reason, command, later, monkeypatch):
    document_of = nodes.document_of
    monkeypatch.setattr(nodes, "document_of", lambda *given: structs.replace(document_of(*given), key_events="AKE"))
    cluster = SlowOwner(level)
    cluster.forward(command, reason)
    cluster.delay_frames_between_owners()
    assert cluster.first.bucket.has_events
    cluster.write_after_its_reply(later, reason)
    assert cluster.last_value() == LATER[later]


@pytest.mark.parametrize("command", ["set", "delete"])
def test_a_slow_write_succeeds_if_it_is_not_given_up_after_all(level, reason, command):
    cluster = SlowOwner(level)
    cluster.forward(command, reason)
    cluster.delay_frames_between_owners()
    cluster.wait(0.2)
    assert cluster.last_value() == (b"1" if command == "set" else None)
    assert cluster.outcome(0) in ("stored", "updated")


@pytest.mark.parametrize("later", LATER)
def test_a_set_replaces_no_later_write_after_a_wait_for_the_disk(level, reason, later):
    cluster = SlowOwner(level)
    cluster.forward("set", reason)
    cluster.make_key_cold()
    cluster.write_after_its_reply(later, reason)
    cluster.first.store.loaded()
    assert cluster.last_value() == LATER[later]


@pytest.mark.parametrize("later", LATER)
def test_a_set_replaces_no_later_write_if_a_proxy_closes_both_links_of_the_sender(level, reason, later):
    cluster = SlowOwner(level)
    sender, first = cluster.sender, cluster.first
    cluster.forward("set", reason)
    cluster.make_key_cold()
    cluster.run()
    cluster.close_end(sender, cluster.back[first.id, sender.id])
    cluster.close_end(sender, cluster.links[sender.id, first.id])
    cluster.write_after_its_reply(later, "silence")
    first.store.loaded()
    assert cluster.last_value() == LATER[later]


@pytest.mark.parametrize("command", FIRST)
def test_a_write_that_waits_for_the_disk_is_dropped(level, reason, command):
    cluster = SlowOwner(level)
    cluster.forward(command, reason)
    cluster.make_key_cold()
    assert cluster.give_up_first_owner(reason) == "failed"
    cluster.run()
    cluster.first.store.loaded()
    assert cluster.last_value() == b"100"


def test_an_owner_that_may_be_at_work_is_given_up_only_after_its_deadline(level, reason):
    cluster = SlowOwner(level)
    sent_ms = cluster.now_ms
    cluster.forward("set", reason)
    cluster.make_key_cold()
    assert cluster.give_up_first_owner(reason) == "failed"
    timeouts = (cluster.now_ms - sent_ms) / cluster.config.request_timeout_ms
    assert timeouts == pytest.approx(1.25, abs=0.05)


@pytest.mark.parametrize("command", FIRST)
@pytest.mark.parametrize("is_weak", [False, True], ids=["at its level", "at one"])
def test_the_next_set_of_a_pipeline_stays_last_if_the_first_owner_is_back(level, reason, command, is_weak):
    cluster = SlowOwner(level := ONE if is_weak else level)
    sender, first = cluster.sender, cluster.first
    cluster.forward(command, reason)
    cluster.make_key_cold()
    cluster.give_up_first_owner(reason)
    cluster.connect(sender, first)
    sender.put(b"k", b"2", level, cluster.heard, 1)
    cluster.wait(0.1)
    first.store.loaded()
    assert cluster.outcome(1) == "stored"
    assert cluster.last_value() == b"2"
