"""`expired` comes once, although the first owner of the key stops or starts (R13)."""

import pytest
from tests.server.key_events import Listener, rest, with_events

from ringwise.core.events.expiries import CATCH_UP_MS
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.pubsub.delivered_expiries import REMEMBERED_MS, DeliveredExpiries
from ringwise.core.timers import SOON


class Owners:
    """Three nodes. The client and the subscriber are at the last owner of k."""

    def __init__(self, letters="Kx"):
        self.cluster = cluster = with_events(letters, 3)
        self.first, _, last = cluster.owners
        self.client, self.listener = cluster.client(last), Listener(cluster, last)

    def stop(self):
        rest(self.cluster)
        self.cluster.die(self.cluster.nodes.index(self.first))

    def start(self):
        cluster, old = self.cluster, self.first
        cluster.wall_ms += 1
        self.first = cluster.by_id[old.id] = cluster._start(old.member, old.topology.document, old.store)
        for other in cluster.nodes:
            cluster.connect(self.first, other)
            cluster.connect(other, self.first)
        cluster.nodes.append(self.first)

    def events_after(self, ms):
        rest(self.cluster, ms)
        return self.listener.events()


@pytest.fixture
def no_hints(monkeypatch):
    monkeypatch.setattr(HintedHandoff, "_send_some", lambda *_: SOON)


@pytest.mark.parametrize("line", ["SET k 1 PX 100", "SET k 1 NX PX 100", "HSET k f 1; PEXPIRE k 100"])
def test_an_owner_stops_before_it_has_come_to_an_expiry_that_the_others_have_found(line):
    owners = Owners()
    owners.first.store.find_expired = lambda *_: None
    owners.client(line)
    assert not owners.events_after(1500)
    owners.stop()
    assert owners.events_after(500) == ["k expired"]


@pytest.mark.parametrize("expiry", ["PX 100", "PXAT %d"])
def test_what_it_has_published_comes_neither_again_nor_to_a_later_subscriber(expiry):
    owners = Owners()
    rest(owners.cluster, 50)
    owners.client("SET k 1 " + expiry.replace("%d", str(owners.cluster.wall_ms)))
    assert owners.events_after(1200) == ["k expired"]
    owners.stop()
    later = Listener(owners.cluster, owners.cluster.owners[1])
    assert not owners.events_after(600)
    owners.start()
    assert not owners.events_after(1500) and not later.events()


@pytest.mark.parametrize("then", ["PING", "SET k 2", "INCR k"])
def test_a_key_expires_just_before_its_first_owner_starts(then):
    owners = Owners("Kxn")
    owners.client("SET k 1 PX 100")
    owners.stop()
    assert owners.events_after(200) == ["k new"]
    owners.start()
    owners.client(then)
    assert owners.events_after(1500) == ["k expired", *["k new"] * (then != "PING")]


@pytest.mark.usefixtures("no_hints")
def test_the_first_owner_has_missed_a_key_and_a_longer_life_of_another():
    owners = Owners()
    owners.client("SET {k}longer 1 PX 300")
    owners.stop()
    owners.client("SET k 1 PX 300; PEXPIRE {k}longer 2500")
    owners.start()
    assert owners.events_after(2000) == ["k expired"]
    assert owners.events_after(2000) == ["{k}longer expired"]


@pytest.mark.usefixtures("no_hints")
def test_it_never_gets_the_key_of_a_cache():
    owners = Owners()
    assert isinstance(owners.client("RW.BUCKET SET 1 ENGINE memory MAX_MB 8 LOG off"), list)
    owners.stop()
    owners.client(f"SELECT 1; SET k 1 PX {CATCH_UP_MS + 500}")
    assert not owners.events_after(50)
    owners.start()
    for _ in range(CATCH_UP_MS // 200):
        owners.cluster.pass_time(200)
    assert owners.events_after(2000) == ["k expired"]


def test_a_delivered_expiry_is_forgotten_after_its_last_repetition():
    delivered = DeliveredExpiries()
    assert all(delivered.add(*each, 0) for each in [(b"a", b"k", 1), (b"b", b"k", 1), (b"a", b"l", 1), (b"a", b"k", 2)])
    for now_ms, is_first in ((REMEMBERED_MS, False), (2 * REMEMBERED_MS, False), (3 * REMEMBERED_MS + 1, True)):
        delivered.forget_old(now_ms)
        assert delivered.add(b"a", b"k", 1, now_ms) == is_first
