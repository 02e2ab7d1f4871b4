"""Conditions (core/status_conditions.py)."""

from __future__ import annotations

from ringwise.core.status_conditions import Condition, Conditions


def test_a_condition_is_there_until_it_is_cleared_and_only_changes_count() -> None:
    conditions = Conditions()
    conditions.set("log_failed", "the commit log cannot be written", "free some space", severe=True)
    conditions.set("clock_skew", "the clock is 10 minutes ahead", "set the clock")
    revision = conditions.changed.count
    conditions.set("clock_skew", "the clock is 10 minutes ahead", "set the clock")
    assert conditions.changed.count == revision
    assert [each.name for each in conditions.all()] == ["log_failed", "clock_skew"]
    conditions.clear("log_failed")
    conditions.clear("log_failed")
    assert conditions.changed.count == revision + 1
    assert conditions.all() == [Condition("clock_skew", "the clock is 10 minutes ahead", "set the clock", False)]


def test_the_text_is_one_line() -> None:
    assert Condition("log_failed", "No space\nleft", "free  some", True).text == "No space left / free some"
