"""A team with a bucket and a user of its own, as the manual sets them up."""

import pytest
from tests.server.terminals import SharedCluster


@pytest.fixture
def site():
    site = SharedCluster()
    site.change("RW.BUCKET CREATE shop")
    site.add_user("shop", "db=shop ~* &shop:* +@all")
    return site


def test_connections_find_a_bucket_that_was_dropped_and_created_again(site):
    clients = [site.open(site.nodes[1], user="shop"), site.open(line="SELECT shop")]
    for _ in range(2):
        site.change("RW.BUCKET DROP shop")
        assert all(client("INCR k").startswith("-NOBUCKET") for client in clients)
        site.change("RW.BUCKET CREATE shop")
        assert [client("INCR k") for client in clients] == [1, 2]


def test_a_connection_without_a_bucket_ends_with_its_user(site):
    client = site.open(user="shop")
    site.change("RW.BUCKET DROP shop; ACL DELUSER shop")
    site.wait(10)
    assert client.is_closed


@pytest.mark.parametrize("channel", ["+switch-master", "__redis__:invalidate", "__keyevent@shop__:expired"])
def test_it_may_hear_what_nodes_announce_but_not_publish_it(site, channel):
    client = site.open(user="shop")
    assert client(f"PUBLISH {channel} forged").startswith("-NOPERM")
    assert client(f"SUBSCRIBE {channel}") == ["subscribe", channel, 1]


def test_it_hears_the_events_of_only_the_keys_that_it_may_read(site):
    site.change("CONFIG SET notify-keyspace-events EA")
    site.add_user("carts", "db=shop ~cart:* +@all")
    assert site.open(user="carts")("SUBSCRIBE __keyevent@shop__:set").startswith("-NOPERM")
    client = site.open(user="shop")
    for line in ("SUBSCRIBE __keyevent@0__:set", "SUBSCRIBE news", "PSUBSCRIBE *"):
        assert client(line).startswith("-NOPERM")
    client("PSUBSCRIBE __keyevent@*")
    site.admin("SET theirs 1; SELECT shop; SET ours 1")
    site.wait(300)
    assert [each[-1] for each in client.replies if each[0] == "pmessage"] == ["ours"]
