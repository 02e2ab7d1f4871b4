"""B5: owners send their commands on a contended key to the first one."""

from dataclasses import replace
from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Racing, says

from ringwise.core.operations import bundle

FAULTS = {"crash": "start", "pause": "resume", "cut": "heal"}


def pop_together(scene):
    scene.send_in_one_turn("b", ["LPOP k"] * 3)


def contended():
    """b has waited for c. The list has 4 to 9."""
    scene = Scene(3, replace(FAST, request_timeout_ms=100))
    scene.command("a>", "RPUSH k", *"0123456789")
    scene.command("hold", "a>c")
    scene.command("c>", "LPOP k")
    pop_together(scene)
    scene.run()
    assert scene.command("deliver") == ["c< 0", "b< 1", "b< 2", "b< 3"]
    return scene


def test_the_commands_of_a_turn_share_a_message_until_the_key_is_calm():
    scene = contended()
    pop_together(scene)
    assert scene.command("trace", "Forward") == ["b>a Forward", "b< 4", "b< 5", "b< 6"]
    scene.command("tick", "600")
    assert scene.command("b>", "LPOP k") == ["b< 7"]


@pytest.mark.parametrize(("pops", "is_bundled"), [(3, False), (4, True)])
def test_a_node_needs_one_more_command_for_each_other_key_that_it_updates(pops, is_bundled):
    scene = Scene(3, replace(FAST, request_timeout_ms=100))
    scene.command("a>", "RPUSH k", *"0123456789")
    scene.command("hold", "a>c")
    scene.send_in_one_turn("c", ["LPOP k", "INCR other"])
    scene.run()
    scene.send_in_one_turn("b", ["LPOP k"] * pops + ["INCR other"])
    scene.run()
    scene.command("deliver")
    pop_together(scene)
    assert ("b>a Forward" in scene.command("trace", "Forward")) is is_bundled


def test_commands_that_come_one_by_one_soon_run_at_their_own_node_again():
    scene = contended()
    scene.command("trace", "Forward")
    assert ["b>a Forward" in scene.command("b>", "LPOP k") for _ in range(6)] == [True] * 4 + [False] * 2


@pytest.mark.parametrize("fault", FAULTS)
def test_each_runs_once_and_gets_its_reply_whenever_the_leaseholder_fails(fault):
    for hops in count():
        pop_together(scene := contended())
        for _ in range(hops):
            scene.hop()
        if scene.output:
            assert hops > 4
            return
        output = scene.command(fault, "a") + scene.command("tick", "600")
        assert output + scene.command(FAULTS[fault], "a") + scene.command("tick", "300") == ["b< 4", "b< 5", "b< 6"]
        assert scene.command("c>", "LRANGE k 0 -1") == ["c< [7, 8, 9]"]


def test_those_behind_long_replies_run_at_their_own_node(monkeypatch):
    monkeypatch.setattr(bundle, "REPLIES_BYTES_MAX", 1)
    pop_together(scene := contended())
    assert scene.command("trace", "Forward") == ["b>a Forward", "b< 4", "b< 5", "b< 6"]


def test_a_blocking_pop_stays_at_its_node_which_can_keep_its_job():
    scene = contended()
    scene.command("trace", "Forward")
    assert scene.command("b>", "BLPOP k 0") == ["b< [k, 4]"]


def test_none_passes_a_set_of_its_connection():
    scene = contended()
    scene.command("drop", "b>a", "Write")
    scene.command("hold", "b>c")
    assert scene.command("b>", "SET k 1; GETDEL k") + scene.command("deliver") + scene.command("tick", "200") == [
        "b< 1"
    ]


@pytest.mark.parametrize("key", ["jobs", "{all}jobs"])
@pytest.mark.parametrize("nodes", [3, 5])
def test_many_clients_get_each_element_once(nodes, key, monkeypatch):
    cluster, runs = Racing(nodes), []
    monkeypatch.setattr(bundle.Bundle, "run", lambda *given, run=bundle.Bundle.run: runs.append(1) or run(*given))
    names = [[f"{client}.{at}" for at in range(8)] for client in range(5 * nodes)]
    history = cluster.race(
        [says(*[line for at in own for line in (f"LPUSH {key} {at}", f"RPOP {key}")]) for own in names]
    )
    popped = [each.reply for each in history if each.line.startswith("RPOP")]
    assert runs and sorted(popped) == sorted(name for own in names for name in own)
