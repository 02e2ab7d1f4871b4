"""A step sees the writes from before its arrival, and the times and messages of a key's steps are in their order (R11, R13)."""

import pytest
from tests.server.racing import Grouped, says


def reply_to_late_step(cluster, key, line, before="PING"):
    """The last owner waits for a grant that is on its way when a SET is acknowledged, and then gets the line."""
    near, far = min(cluster.owners, key=lambda each: each.id), max(cluster.owners, key=lambda each: each.id)
    first, late, writer = cluster.client(far), cluster.client(far), cluster.client(near)
    writer(f"SET {key} 1")
    cluster.run()
    late(before)
    first.start(says(f"PERSIST {key}"))
    cluster.until(lambda: cluster.back[far.id, near.id].wire and cluster.links[far.id, near.id].wire == [])
    cluster.frozen.add(far.id)
    assert writer(f"SET {key} 500") == "OK"
    held = {}
    for pair, link in cluster.links.items():
        if pair[1] == far.id:
            held[link], link.wire = link.wire, []
            link.full = True
    cluster.begin(far)
    late.start(says(line))
    cluster.due[far.id].pop()()
    cluster.step(far)
    cluster.frozen.clear()
    cluster.finish([first, late])
    for link, frames in held.items():
        link.wire[:0], link.full = frames, False
    cluster.run()
    return late.history[-1].reply


@pytest.mark.parametrize("key", ["k", "{k}x"])
@pytest.mark.parametrize(
    ("line", "before", "reply", "value"),
    [
        ("APPEND @ x", "PING", 4, "500x"),
        ("INCR @", "PING", 501, "501"),
        ("EVAL return%20redis.call('incr',KEYS[1]) 1 @", "PING", 501, "501"),
        ("MULTI; INCR @; INCR {k}other; EXEC", "PING", [501, 1], "501"),
        ("EXEC", "WATCH @; MULTI; SET @ 2", None, "500"),
    ],
)
def test_a_step_sees_a_set_that_was_acknowledged_before_it_arrived(key, line, before, reply, value):
    cluster = Grouped("tagged", 3, rules="CONDITIONS ordered")
    assert reply_to_late_step(cluster, key, line.replace("@", key), before.replace("@", key)) == reply
    assert cluster.ask(f"GET {key}") == value
