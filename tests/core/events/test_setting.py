"""The setting of key events."""

import pytest
from msgspec import structs
from tests.core.nodes import Cluster

from ringwise.core.cluster.document import FORMAT_BEFORE
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.events.setting import normalized, with_key_events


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


def test_events_cannot_be_turned_on_beside_the_previous_release():
    document = structs.replace(Cluster(3).nodes[0].topology.document, format=FORMAT_BEFORE)
    with pytest.raises(ChangeRefused, match="finish the upgrade"):
        with_key_events(document, "KA")
