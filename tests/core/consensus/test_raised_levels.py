"""R11: a step of a client at a sloppy level is later than the writes that have ended, even if it runs without fallback nodes."""

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consistency import (
    LOCAL_STRONG,
    QUORUM,
    RAISED_LOCAL_QUORUM,
    RAISED_QUORUM,
    STRONG,
    Level,
    covering,
    level_named,
    with_majority,
)

# Each has a command, a read, and what that shows after the command.
WRITES = {
    "string": ("SET k late", "GET k", "late"),
    "counter": ("INCRBY k 7", "GET k", "7"),
    "hash": ("HSET k field late", "HGET k field", "late"),
    "set": ("SADD k late", "SMEMBERS k", "[late]"),
    "sorted set": ("ZADD k 1 late", "ZRANGE k 0 -1", "[late]"),
    "list": ("RPUSH k late", "LRANGE k 0 -1", "[late]"),
    "stream": ("XADD k * field late", "XLEN k", "1"),
    "HyperLogLog": ("PFADD k late", "PFCOUNT k", "1"),
}


def after_a_hidden_deletion():
    """c and d have deleted the key on their side of a partition. e is no owner, and reaches a and b."""
    scene = Scene(5, FAST)
    scene.command("cut", "cd>abe")
    assert scene.command("c>", "SET k early; DEL k") == ["c< 1"]
    scene.command("tick", 10)
    return scene


def read_after_healing(scene, read):
    scene.command("heal")
    scene.command("settle")
    return scene.command("c>", f"RW.AT all {read}")


def as_script(command):
    name, _key, *arguments = command.split()
    return f"EVAL return(redis.call('{name}',KEYS[1],unpack(ARGV))) 1 k {' '.join(arguments)}"


@pytest.mark.found_a_bug  # seed 912238 of --mixed
@pytest.mark.parametrize("kind", WRITES)
def test_a_write_with_a_receipt_survives_an_earlier_deletion_on_the_other_side(kind):
    scene, (write, read, shown) = after_a_hidden_deletion(), WRITES[kind]
    (reply,) = scene.command("e>", f"MULTI; EXISTS k; {write}; EXEC")
    assert reply.startswith("e< [0, ")
    assert read_after_healing(scene, read) == [f"c< {shown}"]


@pytest.mark.parametrize(
    ("node", "line", "reply"),
    [
        ("e", "APPEND k 7", "1"),
        ("e", "RW.AT local_quorum APPEND k 7", "1"),
        ("a", as_script("SET k 7"), "OK"),
        ("e", as_script("SET k 7"), "OK"),
        ("a", f"RW.CONSISTENCY one; {as_script('SET k 7')}", "OK"),
        ("a", "RW.INCR k 7 SESSION s SEQ 1", "[value, 7, again, 0]"),
        ("a", "RW.AT local_quorum RW.INCR k 7 SESSION s SEQ 1", "[value, 7, again, 0]"),
    ],
)
def test_a_step_that_needs_a_majority_survives_an_earlier_deletion_on_the_other_side(node, line, reply):
    scene = after_a_hidden_deletion()
    assert scene.command(f"{node}>", line) == [f"{node}< {reply}"]
    assert read_after_healing(scene, "GET k") == ["c< 7"]


def test_a_bundle_survives_an_earlier_deletion_on_the_other_side():
    """Pops of b have waited for a, so b sends its commands on the key to a."""
    scene = after_a_hidden_deletion()
    scene.command("stall", "a>b", "Write", "AcceptStep")
    scene.command("a>", "SADD k member")
    scene.send_in_one_turn("b", ["SPOP k"] * 3)
    scene.run()
    scene.command("deliver")
    scene.send_in_one_turn("b", ["SPOP k"] * 3)
    assert "b>a Forward" in scene.command("trace", "Forward")
    scene.command("trace")
    scene.command("tick", 10)
    assert scene.command("c>", "SET k early; DEL k") + scene.command("tick", 10) == ["c< 1"]
    assert scene.command("b>", "APPEND k 7") == ["b< 1"]
    assert read_after_healing(scene, "GET k") == ["c< 7"]


@pytest.mark.parametrize(("raised", "strict"), [(RAISED_QUORUM, STRONG), (RAISED_LOCAL_QUORUM, LOCAL_STRONG)])
def test_only_a_peer_can_name_a_raised_level(raised, strict):
    assert level_named(raised.name.encode()) is raised
    assert Level.parse(raised.name.encode()) is strict
    assert raised.code != strict.code


def test_a_step_stays_raised_unless_one_of_its_commands_asks_for_more():
    assert covering((QUORUM, RAISED_QUORUM), 3, False) is with_majority(RAISED_QUORUM, 3, False) is RAISED_QUORUM
    assert covering((RAISED_QUORUM, STRONG), 3, False) is with_majority(STRONG, 3, False) is STRONG


def test_a_strong_read_shows_a_set_that_a_strong_update_has_missed():
    """The SET is still under way, and c would not answer a write barrier. So the update has to keep its old stamp."""
    scene = Scene(4, FAST)
    lines = [("a>", "SET k old"), ("crash", "d"), ("tick", 10), ("hold", "c>ab"), ("c>", "RW.AT strong SET k out")]
    lines += [
        ("tick", 10),
        ("stall", "a>bc", "Write"),
        ("a>", "RW.CONSISTENCY strong; MULTI; GET k; SET k update; EXEC"),
    ]
    for line in *lines, ("tick", 50):
        scene.command(*line)
    assert scene.command("deliver", "c>b") == ["c< OK"]
    scene.command("hold", "b>a")
    scene.command("deliver", "a>b")
    assert scene.command("b>", "RW.AT strong GET k") + scene.command("tick", 50) == ["b< out"]
