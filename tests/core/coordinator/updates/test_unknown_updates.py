"""A read at `strong` beside an update that ends with UNKNOWN. The expected failures are open bugs: no serial order fits."""

from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

SCRIPT = "EVAL " + quote("return redis.call('APPEND', KEYS[1], ARGV[1])") + " 1"


class NoSerialOrder(AssertionError):
    """Only this is expected. A scenario that no longer plays fails its test."""


def open_bug(update, key, reason):
    mark = pytest.mark.xfail(strict=True, raises=NoSerialOrder, reason=reason)
    return pytest.param(update, key, marks=mark, id=f"{update.split()[0]} {key}")


def played(scene, *lines):
    lines = [line.replace("> ", "> RW.CONSISTENCY strong; ") for line in lines]
    return [output for line in lines for output in scene.command(*line.split())]


def expect_kept(scene, key, read):
    """After the only SET, the value can only grow."""
    [last] = played(scene, "heal", "tick 3000", f"b> RW.AT all GET {key}")
    assert read.startswith("b< first,") and not last.startswith("b< -")
    if not last.startswith(read):
        raise NoSerialOrder(f"{read} and then {last}")


@pytest.mark.parametrize(
    ("update", "key"),
    [
        pytest.param(SCRIPT, "k", id="EVAL k"),
        open_bug("APPEND", "k", "a fenced write is an ordinary record at once, and two APPENDs do not merge"),
        pytest.param(SCRIPT, "{k}a", id="EVAL {k}a"),
        ("APPEND", "{k}a"),
    ],
)
def test_no_read_shows_the_write_of_a_holder_that_was_overtaken(update, key):
    """The read has b's copy from before a's update, and c's from after its late one. Seed 7066 of `--races` found it."""
    scene = Scene(3, FAST)
    assert played(scene, f"a> SET {key} first,") == ["a< OK"]
    assert not played(scene, "hold a>c", f"c> {update} {key} late,", "hold c>*", "deliver a>c", "cut a>c")
    assert not played(scene, "hold b>c", "drop b>a Read", f"b> GET {key}")
    assert played(scene, f"a> {update} {key} next,", "tick 300") == ["a< 11"]
    read, *_ = sorted(played(scene, "drop c>b Write AcceptStep", "deliver", "tick 1500"))
    expect_kept(scene, key, read)


@pytest.mark.parametrize(
    ("update", "key"),
    [
        open_bug("APPEND", "k", "a fenced write cannot be dropped, and only its holder raises a SET that it hides"),
        pytest.param(SCRIPT, "k", id="EVAL k"),
        pytest.param(SCRIPT, "{k}a", id="EVAL {k}a"),
    ],
)
def test_the_write_of_a_dead_holder_hides_no_set_that_was_read_since(update, key):
    """The SET takes over a request timeout, so an update that misses it has the greater stamp. Seed 6448 found it."""
    scene = Scene(3, FAST)
    assert played(scene, "hold a>*", f"a> SET {key} first,", "tick 1500") == ["a< -UNKNOWN"]
    assert not played(scene, "cut a>c", "drop c>* Write AcceptStep", f"c> {update} {key} late,", "crash c")
    [read] = played(scene, "deliver", "tick 10", f"b> GET {key}")
    assert played(scene, "start c", "heal", "tick 10", f"c> {update} {key} next,")
    expect_kept(scene, key, read)
