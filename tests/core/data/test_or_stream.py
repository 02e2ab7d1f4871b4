"""Streams that merge (V9): a group delivers every entry, in whatever order the changes reach the owners."""

import random

from tests.core.data.replicas import LIMIT, NOW_MS, replicas, run
from tests.core.forms import ALWAYS, opening

from ringwise.core.data import list_rows
from ringwise.core.data.collection_sync import as_sent
from ringwise.core.data.list_rows import ListRows, position_of
from ringwise.core.data.or_stream import ROW, stream_in
from ringwise.core.data.record import Sibling, encoded
from ringwise.core.data.stream_rows import ENTRIES, ENTRY_ID, LEAST_ID, pack_fields
from ringwise.core.operations.stream_groups import NEW, group_read, group_set
from ringwise.core.operations.streams import ANY, stream_add, stream_delete, stream_of


def history(rng):
    """Returns the entries that are left, and those that the group has delivered."""
    nodes, under_way, delivered = replicas(), [], set()
    run(nodes[0], lambda draft: group_set(draft, LIMIT, stream_of(draft), b"g", LEAST_ID, 0))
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
            run(node, lambda draft, id_=id_: stream_delete(draft, stream_of(draft), [id_]))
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


def row(number, counter):
    return Sibling(b"a" * 16, counter, 1, 0, 0, ROW, False, ENTRIES + number.to_bytes(24, "big") + b"\0")


def test_edits_give_the_rows_of_a_dict_and_leave_earlier_states_alone(monkeypatch):
    monkeypatch.setattr(list_rows, "END_MAX", 2)
    monkeypatch.setattr(list_rows, "CHUNK_MAX", 12)
    rng, rows, model, states = random.Random(1), ListRows.of([]), {}, []
    for counter in range(1, 6_000, 3):
        low, high = min(model, default=10_000), max(model, default=10_000)
        numbers = {rng.choice([low, high, low - 1, high + 1, rng.randint(low, high)]) for _ in range(3)}
        new = {
            each: row(each, counter + at) for at, each in enumerate(numbers) if rng.random() < counter // 1000 % 2 + 0.1
        }
        gone = [model[each] for each in sorted(numbers) if each in model and rng.random() < 0.8]
        names, removed = [position_of(row(each, 0)) for each in sorted(numbers)], []
        after = rows.edited(names, {each.dot for each in gone}, list(new.values()), removed)
        if any(each in model and model[each] not in gone for each in new):
            assert after is None and not removed
            continue
        rows, model = after, {number: each for number, each in model.items() if each not in gone} | new
        assert sorted(removed, key=position_of) == gone and rows.size == len(model)
        assert all(0 < len(chunk) <= 12 for chunk in rows.chunks) or rows.chunks == ((),)
        states.append((rows, model))
    for rows, model in states[::10]:
        assert list(rows.values()) == [(model[number],) for number in sorted(model)]


def test_a_stream_that_is_trimmed_changes_only_short_chunks_and_keeps_few():
    entries = [row(number, number) for number in range(1, 5_001)]
    rows = ListRows.of([(position_of(each), [each]) for each in [row(0, 10**6), *entries]])
    for number in range(5_001, 12_000):
        entries.append(row(number, number))
        oldest = entries[number - 5_001]
        rows = rows.edited([position_of(oldest)], {oldest.dot}, entries[-1:], [])
    assert len(rows.chunks[0]) < 100 and len(rows.chunks[-1]) < 100 and len(rows.chunks) < 15
