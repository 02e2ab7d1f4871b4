"""`checks.consistency.locks` in small: nobody has a lock that another one has, and a fenced resource refuses who is late."""

from __future__ import annotations

from pathlib import Path

from checks.consistency.locks import Holder, Result, judge
from tests.cluster.conftest import run_program


def test_a_lock_has_one_holder_while_nodes_are_killed_and_paused(tmp_path: Path) -> None:
    told, _ = run_program("checks.consistency.locks", tmp_path / "figures.json", "--clients", "12", "--seconds", "8")
    assert told["holders"] > 10 and len(told["faults"]) > 1
    assert told["out_of_order"] == told["together"] == []


def test_the_judgement() -> None:
    first, late = Holder(1, 10, 0.0, 0.1, 2.0), Holder(2, 20, 2.5, 2.6, 3.0)
    good = Result()
    judge(good, [first, late], [10, 20])
    assert good.out_of_order == good.together == []
    wrong = Result()
    judge(wrong, [first, late], [20, 10])
    assert len(wrong.out_of_order) == 1 and not wrong.together
    judge(wrong, [first, Holder(3, 15, 1.0, 1.1, 1.5)], [])
    assert len(wrong.together) == 1
