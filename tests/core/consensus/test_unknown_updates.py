"""A read at `strong` beside an update that ends with UNKNOWN, and whose write would not merge with another one (R12)."""

from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consensus.fast_path import FastPath
from ringwise.core.consensus.key_queue import KeyQueue
from ringwise.core.consensus.write_barrier import WriteBarriers
from ringwise.core.replication.reads.late_values import LateValues

SCRIPT = "EVAL " + quote("return redis.call('APPEND', KEYS[1], ARGV[1])") + " 1"
MANY = " ".join(map(str, range(600)))
STRING = "SET KEY first,", "GET KEY"
# The first write, a read, the update of the late leaseholder, and that of the next one.
RACES = {
    "EVAL": (*STRING, f"{SCRIPT} KEY late,", f"{SCRIPT} KEY next,"),
    "APPEND": (*STRING, "APPEND KEY late,", "APPEND KEY next,"),
    "SETRANGE": (*STRING, "SETRANGE KEY 0 L", "SETRANGE KEY 1 N"),
    "SETBIT": (*STRING, "SETBIT KEY 2 0", "SETBIT KEY 10 0"),
    "BITFIELD": (*STRING, "BITFIELD KEY INCRBY u8 0 1", "BITFIELD KEY INCRBY u8 8 1"),
    "GETSET": (*STRING, "GETSET KEY late,", "GETSET KEY next,"),
    "SET GET": (*STRING, "SET KEY late, GET", "SET KEY next, GET"),
    "SET KEEPTTL": (*STRING, "SET KEY late, KEEPTTL", "APPEND KEY next,"),
    "BITOP": ("SET KEY 1", "BITCOUNT KEY", "BITOP NOT KEY KEY", "APPEND KEY 7"),
    "LSET": ("RPUSH KEY x y", "LRANGE KEY 0 -1", "LSET KEY 0 late", "LPOP KEY"),
    "ZADD XX": ("ZADD KEY 1 m", "ZSCORE KEY m", "ZADD KEY XX 9 m", "ZREM KEY m"),
    "ZUNIONSTORE": ("ZADD KEY 1 m", "ZSCORE KEY m", "ZUNIONSTORE KEY 1 KEY WEIGHTS 7", "ZADD KEY GT CH 5 m"),
    "EXPIRE LT": (
        "SET KEY v",
        "EXPIRETIME KEY",
        "EXPIREAT KEY 4000000009 LT",
        "EXPIREAT KEY 4000000005 LT",
    ),
    "HEXPIRE NX": (
        "HSET KEY f v",
        "HEXPIRETIME KEY FIELDS 1 f",
        "HEXPIREAT KEY 4000000009 NX FIELDS 1 f",
        "HEXPIREAT KEY 4000000005 NX FIELDS 1 f",
    ),
}


def played(scene, *lines):
    lines = [line.replace("> ", "> RW.CONSISTENCY strong; ") for line in lines]
    return [output for line in lines for output in scene.command(*line.split())]


def replies(*lines):
    """Those to the lines of one client, without a fault."""
    scene = Scene(3, FAST)
    return [each[3:] for each in played(scene, *(f"a> {line}" for line in lines))]


def has_serial_order(race, key, times):
    """The read has b's copy from before a's update, and c's from after its late one.

    `times`: how often a repeats its update. After the second, its stamp is above that of the late write.
    """
    first, read, late, following = (line.replace(" KEY", f" {key}") for line in RACES[race])
    scene = Scene(3, FAST)
    assert played(scene, f"a> {first}")
    assert not played(scene, "hold a>c", f"c> {late}", "hold c>*", "deliver a>c", "cut a>c")
    assert not played(scene, "hold b>c", "drop b>a Read", f"b> {read}")
    answered = played(scene, *[f"a> {following}", "tick 300"] * times)
    shown = min(played(scene, "drop c>b Write AcceptStep", "deliver", "tick 1500"))
    *_, last = played(scene, "heal", "tick 3000", f"b> RW.AT all {read}")
    assert shown.startswith("b< ") and last.startswith("b< ")
    for at in [None, *range(times + 1)]:
        order = [following] * times if at is None else [*[following] * at, late, *[following] * (times - at)]
        serial = replies(first, read, *(each for line in order for each in (line, read)))
        expected = [f"a< {reply}" for line, reply in zip(order, serial[2::2], strict=True) if line is following]
        if answered == expected and shown[3:] in serial[1::2] and last[3:] == serial[-1]:
            return True
    return False


@pytest.mark.parametrize(("race", "key"), [*((each, "k") for each in RACES), ("EVAL", "{k}a"), ("APPEND", "{k}a")])
def test_no_read_shows_the_write_of_a_leaseholder_that_was_overtaken(race, key):
    """Seed 7066 of `--races` found it."""
    assert has_serial_order(race, key, 1) and has_serial_order(race, key, 2)


@pytest.mark.parametrize("race", RACES)
def test_a_fence_is_not_enough(race, monkeypatch):
    monkeypatch.setattr(FastPath, "promised_record", lambda *_: None)
    monkeypatch.setattr(KeyQueue, "must_agree", lambda _: False)
    monkeypatch.setattr(WriteBarriers, "is_needed", lambda *_: False)  # its stamp would hide some late writes
    monkeypatch.setattr(LateValues, "_has_old_news", lambda *_: False)  # R3 would keep some late values from the reader
    assert not (has_serial_order(race, "k", 1) and has_serial_order(race, "k", 2))


@pytest.mark.parametrize(
    ("update", "key"),
    [("APPEND", "k"), pytest.param(SCRIPT, "k", id="EVAL k"), pytest.param(SCRIPT, "{k}a", id="EVAL {k}a")],
)
def test_the_write_of_a_dead_leaseholder_hides_no_set_that_was_read_since(update, key):
    """The SET takes over a request timeout, so an update that misses it has the greater stamp. Seed 6448 found it."""
    scene = Scene(3, FAST)
    assert played(scene, "hold a>*", f"a> SET {key} first,", "tick 1500") == ["a< -UNKNOWN"]
    assert not played(scene, "cut a>c", "drop c>* Write AcceptStep", f"c> {update} {key} late,", "crash c")
    [read] = played(scene, "deliver", "tick 10", f"b> GET {key}")
    assert played(scene, "start c", "heal", "tick 10", f"c> {update} {key} next,")
    [last] = played(scene, "heal", "tick 3000", f"b> RW.AT all GET {key}")
    assert read.startswith("b< first,") and last.startswith(read)


@pytest.mark.parametrize("race", [each for each in RACES if each != "EVAL"])
def test_without_a_majority_it_is_refused_unless_availability_is_chosen(race):
    first, _, update, _ = (line.replace(" KEY", " k") for line in RACES[race])
    scene = Scene(5, FAST)
    assert played(scene, f"a> RW.AT all {first}", "cut bc", "tick 100")
    assert played(scene, f"a> {update}", "tick 3000") == ["a< -NOQUORUM"]
    assert scene.command("a>", update) == ["a< -NOQUORUM"]
    assert scene.command("a>", "RW.AT local_quorum", update) == ["a< " + replies(first, update)[1]]


@pytest.mark.parametrize("level", ["quorum", "strong"])
@pytest.mark.parametrize(
    ("first", "step", "read"),
    [
        (f"RPUSH {{k}}a {MANY}", "LPOP {k}a", "LLEN {k}a"),
        (f"ZADD {{k}}a {MANY}", "ZPOPMIN {k}a", "ZCARD {k}a"),
        (f"SET {{k}}a {'x' * 100_000}", "APPEND {k}a y", "STRLEN {k}a"),
        ("SET {k}a x", "APPEND {k}a y", "GET {k}a"),
    ],
    ids=["large list", "large sorted set", "large string", "string"],
)
def test_a_step_that_its_finisher_has_stored_already_reaches_a_majority_before_it_is_settled(level, first, step, read):
    scene = Scene(3, FAST)
    played(scene, f"a> {first}", "tick 100", "cut c", "tick 3000")
    scene.command("stall", "a>b", "AcceptStep")
    played(scene, f"a> {step}")
    only_b_stores = "hold b>a", "deliver a>b", "cut a", "heal bc>bc"
    for line in (*only_b_stores, f"b> RW.AT {level} APPEND {{k}}b x", "tick 3000"):
        scene.command(*line.split())
    assert scene.command("c>", "RW.AT", "one", *read.split())[-1] == f"c< {replies(first, step, read)[-1]}"
