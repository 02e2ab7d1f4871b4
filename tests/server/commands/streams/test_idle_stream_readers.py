"""An XREAD that waits again and again reads nothing until one of its streams changes (R14)."""

import pytest
from tests.server.racing import Racing, says

from ringwise.server.execute.blocking import Blocked


@pytest.fixture
def tries(monkeypatch):
    made, begin = [], Blocked._try
    monkeypatch.setattr(Blocked, "_try", lambda blocked: (made.append(blocked), begin(blocked)))
    return made


def idle(id_, seed=0):
    """A reader whose lines are quiet, and its command."""
    cluster = Racing(5, seed)
    reader, line = cluster.client(cluster.nodes[seed % 5]), f"XREAD BLOCK 600 STREAMS k other {id_} {id_}"
    reader("XADD k 5-0 f v;XADD other 5-0 f v")
    assert [reader(line) for _ in range(3)] == [None] * 3
    return cluster, reader, line


def wait(cluster, ms):
    end_ms = cluster.now_ms + ms
    cluster.until(lambda: cluster.now_ms >= end_ms)


@pytest.mark.parametrize("id_", ["5-0", "$"])
def test_it_tries_only_when_an_entry_has_come(tries, id_):
    cluster, reader, line = idle(id_)
    tries.clear()
    assert reader(line) is None
    reader.start(says(line))
    wait(cluster, 100)
    assert not tries
    cluster.client()("XADD k 6-0 f w")
    assert cluster.finish([reader])[-1].reply == [["k", [["6-0", ["f", "w"]]]]]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(("change", "next_id"), [("XADD k 6-0 f v", "7-0"), ("DEL k", "1-0"), ("PEXPIRE k 20", "1-0")])
def test_the_last_id_is_that_at_its_arrival_even_if_no_owner_has_woken_it(monkeypatch, change, next_id, seed):
    cluster, reader, line = idle("$", seed)
    with monkeypatch.context() as patch:
        patch.setattr("ringwise.core.updates.awaited_keys.send_lines", lambda *_: None)
        cluster.client()(change)
        wait(cluster, 40)
        reader.start(says(line))
        wait(cluster, 100)
    cluster.client()(f"XADD k {next_id} f w")
    assert cluster.finish([reader])[-1].reply == [["k", [[next_id, ["f", "w"]]]]]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("id_", ["5-0", "$"])
def test_another_type_is_an_error(id_, seed):
    _, reader, line = idle(id_, seed)
    assert reader(f"SET k v;{line}").startswith("-WRONGTYPE")
