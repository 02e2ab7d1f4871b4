"""Streams that merge (V9): a group delivers every entry, in whatever order the changes reach the owners."""

import random

from tests.core.data.replicas import LIMIT, NOW_MS, replicas, run
from tests.core.forms import ALWAYS, opening

from ringwise.core.data.collections.collection_sync import as_sent
from ringwise.core.data.record import encoded
from ringwise.core.data.types.or_stream import stream_in
from ringwise.core.data.types.stream_rows import ENTRY_ID, LEAST_ID, pack_fields
from ringwise.core.operations.stream_groups import NEW, group_read, group_set
from ringwise.core.operations.streams import ANY, stream_add, stream_delete, stream_of


def history(rng):
    """Returns the entries that are left, and those that the group has delivered."""
    nodes, under_way, delivered = replicas(), [], set()
    run(nodes[0], lambda working_copy: group_set(working_copy, LIMIT, stream_of(working_copy), b"g", LEAST_ID, 0))
    for node in nodes[1:]:
        node.merge(encoded(nodes[0].state))

    def entries(node):
        return [each.value for each in stream_in(node.state, NOW_MS).between_ids()]

    def read(node, count):
        delivered.update(run(node, group_read, LIMIT, b"g", b"c", NEW, count, False))

    for number in range(40):
        node, kind = rng.choice(nodes), rng.choice(["add", "add", "delete", "read", "arrive", "arrive", "repair"])
        base = node.state[:8]
        if kind == "add":
            run(node, stream_add, LIMIT, True, ANY, ANY, pack_fields((b"n", b"%d" % number)), None)
        elif kind == "delete" and entries(node):
            id_ = rng.choice(entries(node))[ENTRY_ID]
            run(node, lambda working_copy, id_=id_: stream_delete(working_copy, stream_of(working_copy), [id_]))
        elif kind == "read":
            read(node, rng.randrange(3))
        elif kind == "repair":
            node.merge(encoded(rng.choice(nodes).state))
        elif under_way:
            receiver, change = under_way.pop(rng.choice([-1, rng.randrange(len(under_way))]))
            receiver.merge(change)
        if kind in ("add", "delete", "read") and node.state[:8] != base:
            under_way += [(other, as_sent(base, node.state)[1]) for other in nodes if other is not node]
    for node in nodes[1:]:
        nodes[0].merge(encoded(node.state))
    read(nodes[0], 0)
    return set(entries(nodes[0])), delivered


def test_a_group_delivers_every_entry_although_changes_come_late_or_never():
    for seed in range(100):
        with opening(ALWAYS):  # a small stream travels as a whole
            entries, delivered = history(random.Random(seed))
        assert entries <= delivered, seed
