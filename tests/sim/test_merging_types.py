"""The checks of types that merge by themselves find each broken promise in histories written by hand, and no other."""

import pytest
from sim.checks.merging_types import check_merging
from sim.history import Operation

from ringwise.core.data.types.hyperloglog import as_redis, of_elements


class Story:
    """Operations on one key, one after another, each acknowledged at `quorum` unless the test says otherwise."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []

    def add(
        self,
        kind: str,
        value: bytes = b"",
        *,
        amount: int = 0,
        result: bytes | None = None,
        siblings: tuple[bytes, ...] = (),
        outcome: str = "ok",
        level: int = 2,
    ) -> None:
        number = len(self.operations)
        operation = Operation(number, 0, "n1", kind, b"k", "quorum", level, level, number * 10.0)
        operation.ended_ms, operation.value, operation.amount = number * 10.0 + 5, value, amount
        operation.result, operation.siblings = result, list(siblings)
        operation.outcome = outcome  # type: ignore[assignment]
        self.operations.append(operation)

    def violations(self) -> list[tuple[str, tuple[int, ...]]]:
        """Each check that fails, with the numbers of the operations that show it."""
        return [(each.check, tuple(one.number for one in each.operations)) for each in check_merging(self.operations)]


@pytest.fixture
def story() -> Story:
    return Story()


@pytest.mark.parametrize(("kind", "read"), [("hincr", "fields"), ("zincr", "scores"), ("incr", "count")])
def test_a_read_misses_an_increment(story: Story, kind: str, read: str) -> None:
    story.add(kind, amount=1, result=b"1")
    story.add(kind, amount=2, result=b"3")
    story.add(read, result=b"3")
    assert story.violations() == []
    story.add(read, result=b"2")
    assert story.violations() == [("counted", (0, 3))]


def test_the_reply_to_an_increment_does_not_include_it(story: Story) -> None:
    story.add("hincr", amount=1, result=b"0")
    assert story.violations() == [("counted", (0, 0))]


def test_a_refused_increment_counts(story: Story) -> None:
    story.add("hincr", amount=1, result=b"1")
    story.add("hincr", amount=2, outcome="refused")
    story.add("fields", result=b"3")
    story.add("fields", result=b"2")
    assert story.violations() == [("counted", (2,)), ("counted", (3,))]


def test_small_quorums_and_unknown_outcomes_promise_nothing(story: Story) -> None:
    story.add("zincr", amount=1, result=b"1", level=1)
    story.add("zincr", amount=2, outcome="unknown")
    story.add("scores", result=None)
    story.add("scores", result=b"2")
    assert story.violations() == []


@pytest.mark.parametrize(
    ("kind", "shown"),
    [("hincr", b'{"n":"2","x":"v"}'), ("zincr", b'[["n",2.0],["x",1.0]]')],
)
def test_the_last_read_shows_a_collection_as_json(story: Story, kind: str, shown: bytes) -> None:
    story.add(kind, amount=1, result=b"1")
    story.add(kind, amount=2, outcome="unknown")
    story.add("hset" if kind == "hincr" else "zadd", b"x")
    story.add("inspect", siblings=(shown,))
    assert story.violations() == [("counted", (0, 3))]
    story.operations[3].siblings = []
    assert story.violations() == [("counted", (0, 3)), ("member", (2, 3))]


@pytest.mark.parametrize(
    ("addition", "removal", "read"),
    [("hset", "hdel", "fields"), ("zadd", "zrem", "scores"), ("add", "remove", "members")],
)
def test_a_read_misses_a_member_and_shows_a_removed_one(story: Story, addition: str, removal: str, read: str) -> None:
    story.add(addition, b"x")
    story.add(addition, b"y")
    story.add(read, siblings=(b"x", b"y"))
    story.add(removal, b"x")
    story.add(read, siblings=(b"y",))
    assert story.violations() == []
    story.add(read, siblings=(b"x",))
    assert story.violations() == [("member", (3, 5)), ("member", (1, 5))]


def test_a_read_shows_a_refused_member_and_one_that_no_client_added(story: Story) -> None:
    story.add("hset", b"x", outcome="refused")
    story.add("fields", siblings=(b"x", b"z"))
    assert story.violations() == [("member", (1,)), ("member", (0, 1))]


@pytest.mark.parametrize("kind", ["estimate", "inspect"])
def test_a_read_misses_an_element_of_a_hyperloglog(story: Story, kind: str) -> None:
    def read(*elements: bytes) -> None:
        shown = as_redis(of_elements(elements))
        if kind == "estimate":
            story.add(kind, result=shown)
        else:
            story.add(kind, siblings=(shown,))

    story.add("pfadd", b"a")
    story.add("pfadd", b"b", outcome="unknown")
    story.add("pfadd", b"c", level=1)
    read(b"a", b"b", b"c")
    read(b"a")
    assert story.violations() == [], "an unknown outcome, and a small quorum, promise nothing"
    read(b"b")
    assert story.violations() == [("member", (0, 5))]
    story.add("estimate")
    assert story.violations()[1:] == [("member", (0, 6))], "the read shows nothing at all"
