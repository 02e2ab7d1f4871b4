"""The table of who has subscribers of what."""

from ringwise.core.pubsub.subscriptions import Subscriptions


def test_a_topic_matches_while_any_node_has_a_subscriber():
    table = Subscriptions()
    for topic, node in ((b"cab", b"1"), (b"pa*", b"1"), (b"pa*", b"2"), (b"sab", b"2"), (b"pb*", b"2")):
        table.set(topic, node, 1)
    assert table.matching(b"ab", False) == [b"cab", b"pa*"]
    assert table.matching(b"ab", True) == [b"sab"]
    table.forget(b"1")
    assert table.matching(b"ab", False) == [b"pa*"]
    table.set(b"pa*", b"2", 0)
    assert table.matching(b"ab", False) == []
