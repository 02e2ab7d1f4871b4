"""R21: once a part of a transaction has been seen, a later read of a majority sees the rest."""

import pytest
from tests.server.racing import Racing, says

from ringwise.core.store.pending_rows import PendingRows


def torn_reads(nodes, keys, level, seeds):
    for seed in seeds:
        cluster, torn = Racing(nodes, seed), []
        writers = cluster.start([says(*["MULTI; INCR {}; INCR {}; EXEC".format(*keys)] * 8)])

        def reader(order, cluster=cluster, writers=writers, torn=torn):
            seen = 0
            while cluster.busy.intersection(writers):
                for key in order:
                    count = int((yield f"RW.AT {level} GET {key}") or 0)
                    torn += [(key, seen, count)] * (count < seen)
                    seen = count

        cluster.race(reader(keys if at % 2 else keys[::-1]) for at in range(nodes))
        yield from torn


@pytest.mark.parametrize("level", ["strong", "quorum"])
@pytest.mark.parametrize("keys", [("x", "y"), ("{k}x", "{k}y")])
@pytest.mark.parametrize("nodes", [3, 7])
def test_a_reader_never_falls_behind_what_it_has_seen(nodes, keys, level):
    assert [*torn_reads(nodes, keys, level, range(2))] == []


def test_it_does_if_owners_keep_quiet_about_pending_changes(monkeypatch):
    monkeypatch.setattr(PendingRows, "has", lambda *_: False)
    assert any(torn_reads(7, ("x", "y"), "strong", range(10)))
