"""Members wait for each other before and after they cut their snapshots (S8)."""

from tests.core.nodes import Cluster

from ringwise.core.peers.backup_stages import CUT, PAUSED


def have_reached(cluster, stage):
    stages = cluster.nodes[0].backup_stages
    stages.poll(stage)
    cluster.run()
    return stages.poll(stage)


def test_a_stage_is_reached_with_the_last_member():
    cluster = Cluster(3)
    for backup in ("first", "second"):
        for node in cluster.nodes:
            node.backup_stages.begin(backup)
        for stage, nodes in ((PAUSED, cluster.nodes), (CUT, cluster.nodes[::-1])):
            for node in nodes:
                assert not have_reached(cluster, stage)
                node.backup_stages.reach(stage)
            assert have_reached(cluster, stage)


def test_nobody_waits_for_a_member_that_is_down_or_takes_no_part():
    cluster = Cluster(3)
    first, second, _ = cluster.nodes
    for node in (first, second):
        node.backup_stages.begin("backup")
    first.backup_stages.reach(PAUSED)
    assert not have_reached(cluster, PAUSED)
    cluster.cut(first, second)
    assert have_reached(cluster, PAUSED)
