"""A node that owns no copy forwards the increments and additions of a turn in one frame (R1)."""

from __future__ import annotations

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, Moves

from ringwise.core.consistency import ALL, LINEARIZABLE, QUORUM, Level
from ringwise.core.data.merging import reading
from ringwise.core.errors import Failure
from ringwise.core.operations.table import Arguments
from ringwise.core.sink import Sink


class Scene(Moves, Sink):
    def __init__(self) -> None:
        super().__init__(4)
        self.node = self.others[0]
        self.states: dict[int, tuple[bytes, bytes]] = {}
        self.errors: dict[int, Failure] = {}

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self.states[index] = before, after

    def failed(self, index: int, error: Failure) -> None:
        self.errors[index] = error

    def forward(self, *updates: tuple[str, Arguments]) -> None:
        """Begins these in one turn."""
        for index, (name, arguments) in enumerate(updates):
            self.node.update(KEY, name, arguments, QUORUM, self, index)
        self.step(self.node)

    def sums(self) -> list[int]:
        self.until(lambda: not self.node.forwarding.order.is_busy(KEY, self.node.bucket))
        return [int(reading.value_of(after, self.wall_ms) or 0) for _, (_, after) in sorted(self.states.items())]


def increments(*amounts: int) -> list[tuple[str, Arguments]]:
    return [("increment", (b"%d" % amount, 0)) for amount in amounts]


@pytest.mark.parametrize("level", [ALL, LINEARIZABLE], ids=lambda level: level.name)
def test_each_increment_gets_its_own_sum(level: Level) -> None:
    scene = Scene()
    assert scene.write(scene.owners[0], b"100", level)
    scene.forward(*increments(1, 5, 1, -2, -3))
    assert scene.sums() == [101, 106, 107, 105, 102]


def test_no_increment_overtakes_another_operation_or_takes_another_level() -> None:
    scene = Scene()
    scene.node.update(KEY, *increments(1)[0], ALL, Heard(), 0)
    scene.forward(*increments(1, 1), ("delete", ()), *increments(1))
    assert scene.sums() == [2, 3, 0, 1]


def test_only_the_increments_that_overflow_are_refused() -> None:
    scene = Scene()
    assert scene.write(scene.owners[0], b"%d" % (2**63 - 3), ALL)
    scene.forward(*increments(1, 1, 1, 1))
    assert scene.sums() == [2**63 - 2, 2**63 - 1]
    assert ["overflow" in str(error) for error in scene.errors.values()] == [True, True]


def test_a_member_of_a_linearizable_set_is_new_for_one_client_only() -> None:
    scene, heard = Scene(), Heard()
    scene.owners[0].update(KEY, "set_add", (10_000, b"first"), LINEARIZABLE, heard, 0)
    assert scene.is_acknowledged(heard)
    members = [b"a", b"b", b"a", b"b", b"c"]
    scene.forward(*[("set_add", (10_000, member)) for member in members])
    scene.until(lambda: len(scene.states) == len(members))
    before = [reading.members(scene.states[index][0], scene.wall_ms) or () for index in range(len(members))]
    assert [member not in each for member, each in zip(members, before, strict=True)] == [
        True,
        True,
        False,
        False,
        True,
    ]
