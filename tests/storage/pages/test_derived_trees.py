"""S10: commands on pending entries and on fields that expire read only the pages that they touch."""

from collections import Counter
from random import Random

import pytest
from sim.small_trees import small_trees
from tests.core.data.replicas import replicas, run
from tests.core.forms import ALWAYS
from tests.fibers import in_slices
from tests.server.fake import FakeNode
from tests.server.racing import parsed
from tests.storage.pages.paged_store import PagedStore

from ringwise.core.data.merging.field_times import Expired
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.types.or_stream import stream_in
from ringwise.core.data.types.stream_rows import Pending
from ringwise.core.operations.field_expiry import FIELDS_AT_ONCE, drop_expired
from ringwise.server.commands.table import TABLE
from ringwise.server.execute.function import function_of
from ringwise.server.execute.key_step import KeyView, reply_to
from ringwise.storage.pages.reader import StoredSnapshot


class Commands(PagedStore):
    def __init__(self):
        super().__init__("model", None)
        self._node = FakeNode()
        self._node.bucket.has_pages = True

    def on(self, working_copy, lines):
        """The reply to the last one."""
        node, replies = self._node, []

        def work():
            for line in (each.encode().split() for each in lines):
                view = KeyView(node, line, 2, node.bucket, working_copy.wall_ms, working_copy.now_ms, {}, working_copy)
                replies.append(reply_to(view, function_of(TABLE, line)))

        in_slices(work)
        return parsed(replies[-1])[0]

    def __call__(self, *lines):
        return self.apply(self.on, lines)

    def restart(self):
        self.flush()
        self.crash()


@pytest.fixture
def loaded(monkeypatch):
    """The stored pages that were asked for."""
    pages, load = set(), StoredSnapshot.load
    monkeypatch.setattr(StoredSnapshot, "load", lambda self, page: pages.add(page) or load(self, page))
    return pages


@pytest.mark.parametrize("count", [6_000, pytest.param(50_000, marks=pytest.mark.long)])
def test_pending_entries(loaded, count):
    ask = Commands()
    ask("XGROUP CREATE k g 0 MKSTREAM", *(f"XADD k {number + 1} f v" for number in range(count + 9)))
    ask(f"XREADGROUP GROUP g gone COUNT {count} STREAMS k >", "XREADGROUP GROUP g c COUNT 2 STREAMS k >")
    first, second, third = (f"{count + number}-0" for number in (1, 2, 3))
    for line, expected in [
        ("XPENDING k g", [count + 2, "1-0", second, [["c", "2"], ["gone", str(count)]]]),
        ("XPENDING k g 3000 + 1", [["3000-0", "gone", 10, 1]]),
        ("XPENDING k g (3000 3001 9 gone", [["3001-0", "gone", 10, 1]]),
        ("XPENDING k g IDLE 5 - + 1", [["1-0", "gone", 10, 1]]),
        ("XPENDING k g IDLE 11 - + 9 c", []),
        ("XPENDING k g IDLE 10 - + 9 c", [[first, "c", 10, 1], [second, "c", 10, 1]]),
        ("XPENDING k g - + 9 nobody", []),
        ("XINFO CONSUMERS k g", ["name", "gone", "pending", count, "idle", 10, "inactive", 10]),
        ("XINFO GROUPS k", f"'pending', {count + 2}"),
        ("XINFO STREAM k FULL COUNT 1", f"'pel-count', 2, 'pending', [['{first}'"),
        ("XREADGROUP GROUP g c STREAMS k 0", [[first, ["f", "v"]], [second, ["f", "v"]]]),
        ("XREADGROUP GROUP g c COUNT 1 STREAMS k >", [[third, ["f", "v"]]]),
        ("XACK k g 2000", 1),
        ("XCLAIM k g c 0 4000 JUSTID", ["4000-0"]),
        ("XAUTOCLAIM k g c 5 2000 COUNT 2 JUSTID", ["2003-0", ["2001-0", "2002-0"], []]),
        ("XGROUP DELCONSUMER k g c", 6),
        ("XPENDING k g", [count - 4, "1-0", f"{count}-0", [["gone", str(count - 4)]]]),
    ]:
        ask.restart()
        ask.wall_ms = 1010
        loaded.clear()
        reply = ask(line)
        assert reply == expected or (line.startswith(("XINFO", "XREAD")) and str(expected) in str(reply)), line
        assert 0 < len(loaded) <= 16, line
    assert ask.used_pages() > count / 20


@pytest.mark.parametrize("seed", range(3))
def test_the_index_by_consumer_follows_claims_on_both_sides_of_a_partition(seed):
    rng, ask, nodes = Random(seed), Commands(), replicas(2)
    with small_trees(ALWAYS):
        run(nodes[0], ask.on, ["XGROUP CREATE k g 0 MKSTREAM", *(f"XADD k {number + 1} f v" for number in range(30))])
        for _ in range(120):
            node, name, id_ = rng.choice(nodes), rng.choice("abc"), rng.randint(1, 12)
            lines = [f"XREADGROUP GROUP g {name} COUNT {id_} STREAMS k {rng.choice('0>')}", f"XACK k g {id_}"]
            lines += [f"XCLAIM k g {name} 0 {id_} FORCE"] * 4 + [f"XGROUP DELCONSUMER k g {name}"]
            run(node, ask.on, [rng.choice(lines)])
            if rng.random() < 0.3:
                node.merge(rng.choice(nodes).state)
            stream = stream_in(node.state, 0)
            owners = {row: Pending.of(row.value).consumer for row in stream.pending(b"g")}
            assert stream.pending_counts(b"g") == Counter(owners.values())
            assert [*stream.pending(b"g", consumer=b"a")] == [row for row in owners if owners[row] == b"a"]


@pytest.mark.parametrize("length", [500, pytest.param(10_000, marks=pytest.mark.long)])
def test_a_capped_stream_of_large_entries_goes_on_and_keeps_its_size(loaded, length):
    ask, line = Commands(), f"XADD k MAXLEN ~ {length} * f {'v' * 4096}"
    for number in range(1, 3 * length // 250 + 1):
        loaded.clear()
        assert ask(*[line] * 250, "XLEN k") in (
            [250 * number] if 250 * number < length else range(length, length + 100)
        )
        assert len(loaded) <= 330
        ask.flush()
    assert ask(line) == f"1000-{3 * length}"
    assert ask.used_pages() < 1.3 * length and ask.stored_pages() < 1.3 * length + 700


def expiring_fields():
    ask = Commands()
    for first in range(0, 4_000, 100):
        ask(f"HSETEX k PXAT {2000 + first} FIELDS 100 " + " ".join(f"f{first + at} 1" for at in range(100)))
    return ask


def test_fields_that_expire(loaded):
    ask = expiring_fields()
    for wall_ms, line, expected, pages in [
        (1999, "HLEN k", 4000, 0),
        (4000, "HLEN k", 1900, 2),
        (4000, "EXISTS k", 1, 0),
        (4000, "HPTTL k FIELDS 2 f0 f2100", [-2, 100], 4),
        (4000, "HPEXPIREAT k 9000 FIELDS 1 f3000", [1], 6),
        (8000, "HRANDFIELD k -2", ["f3000", "f3000"], 2),
        (8000, "HSCAN k 0 MATCH f1*", None, 20),
        (8000, "HGETALL k", ["f3000", "1"], 4),
        (9000, "EXISTS k", 0, 0),
        (9000, "HLEN k", 0, 0),
        (9000, "HGETALL k", [], 0),
    ]:
        ask.restart()
        ask.wall_ms = wall_ms
        loaded.clear()
        reply = ask(line)
        assert (reply == expected if expected is not None else reply[1] == []) and len(loaded) <= pages, line
    assert lifetime(ask.find())[:2] == (9000, 2000) and not loaded
    assert ask.used_pages() > 150
    ask.wall_ms = 8000
    assert sum(iter(lambda: ask.apply(drop_expired, 8000), False)) == 4000 // FIELDS_AT_ONCE
    ask.flush()
    assert ask("HGETALL k") == ["f3000", "1"] and not ask.used_pages()


def test_the_store_finds_each_expiry_of_fields_on_the_disk():
    ask, found = expiring_fields(), []
    ask.restart()
    ask.store.set_live_buckets(frozenset([ask.row_key[:6]]), frozenset(), [])
    ask.store.watch_expiries(frozenset([ask.row_key[:2]]))
    for wall_ms in range(1000, 7000, 1000):
        for _ in range(4):
            ask.store.find_expired(wall_ms, lambda expired, _: found.extend(expired))
            ask.worker.drain()
    expected = [*((ms, Expired.FIELDS) for ms in range(2000, 6000, 1000)), (5900, Expired.LAST_FIELDS)]
    assert list(dict.fromkeys((ms, what) for ms, _, what in found)) == expected
