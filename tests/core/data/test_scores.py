"""Scores are parsed as Redis parses them."""

import pytest

from ringwise.core.data.types.sorted_set import score_of


@pytest.mark.parametrize("text", [b"-0", b"0.0", b".0e5", b"0E-9999", b"0X0p1", b"0x0.0p-9999", b"+0x0"])
def test_zero_may_have_any_form(text):
    assert score_of(text) == 0


@pytest.mark.parametrize("text", [b"1e-9999", b"0.01E-9999", b"0x1p-9999", b"0Xep-9999"])
def test_a_number_that_is_too_small_for_a_double_is_refused(text):
    assert score_of(text) is None
