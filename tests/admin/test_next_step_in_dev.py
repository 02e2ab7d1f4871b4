"""In a cluster of `ringwise dev`, the next step names its commands."""

import pytest

from ringwise.admin.cluster_status import ClusterStatus, MemberStatus
from ringwise.admin.next_step import next_step

DOWN = {"linked": False, "answers": False}


def advice(replicas=3, **of_n3):
    members = [MemberStatus(name, "", "", 0, True, answers=True, name=name) for name in ("n1", "n2", "n3")]
    vars(members[2]).update(of_n3)
    cluster = ClusterStatus("c", 1, True, replicas, 0, 0, members, [], healing_can_refill=True)
    cluster.dev_directory = "my data"
    return next_step(cluster).text


@pytest.mark.parametrize(
    ("state", "words"),
    [
        (DOWN, "start n3"),
        ({**DOWN, "lost": True}, "start n3"),
        ({"lost": True}, "stop n3"),
        ({"outdated": True}, "stop n3"),
        ({"cut_off": True}, "heal"),
        ({"linked": False}, "heal"),
        ({"replicas": 5}, "add"),
    ],
)
def test_the_advice_names_a_dev_command_with_its_directory(state, words):
    text = advice(**state)
    assert f"ringwise dev {words} --data-dir 'my data'" in text and "--join" not in text
