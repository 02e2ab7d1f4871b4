"""The setting of key events."""

import pytest

from ringwise.core.events.setting import normalized


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("", ""),
        ("KA", "AK"),
        ("EA", "AE"),
        ("gKE", "gKE"),
        ("$lshzxeKEg", "g$lshzxeKE"),
        ("mnKA", "AnKm"),
        ("KX", None),
    ],
)
def test_the_setting_is_shown_as_in_redis(text, shown):
    assert normalized(text) == shown
