"""What a leaseholder concludes from the grants and acknowledgements of its lease (R11)."""

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY
from tests.core.replacing import LIVE
from tests.core.transcript import Scene

from ringwise.core.consistency import level_named
from ringwise.core.data.record import CHECKSUM, UNKNOWN
from ringwise.core.peers.messages import AcquireLease

ROW = LIVE.row_key(KEY)


@pytest.fixture
def scene():
    return Scene(3, FORGETFUL)


def lease_of_a(scene, lost, level=b"quorum"):
    """Returns the lease of an increment at a, whose messages of this kind are lost. The granter is b."""
    scene.command("drop", "a>*", lost)
    scene.node("a").update(KEY, "increment", (b"1",), level_named(level), Heard(), 0)
    scene.run()
    return scene.node("a").steps.updates.leaseholder.by_name[ROW].lease


@pytest.mark.parametrize("fault", [None, "other owner", "earlier write", "later term", "own grant has ended"])
def test_only_the_granter_confirms_a_lease_and_only_while_all_grants_stand(scene, fault):
    """A write from before the request may have been stored before the grant, so it shows nothing about the lease."""
    lease = lease_of_a(scene, "Write")
    granter, request_id, term = lease.grant
    owner = scene.ids["c"] if fault == "other owner" else granter
    batch_id = request_id - 1 if fault == "earlier write" else request_id + 1
    lease.note_acknowledgement(owner, batch_id, term + (fault == "later term"))
    if fault == "own grant has ended":
        lease.lapse()
    assert bool(lease.is_safe()) == (fault is None)


@pytest.mark.parametrize(("own", "is_doubted"), [(b"another", False), (UNKNOWN, True)])
def test_records_that_only_differ_leave_no_doubt_about_an_earlier_leaseholder(scene, own, is_doubted):
    lease = lease_of_a(scene, "Write")
    assert not lease.compare(own)
    assert lease.is_doubted == is_doubted


@pytest.mark.parametrize(("level", "is_read"), [(b"quorum", True), (b"all", False), (b"r=2,w=1", False)])
def test_a_check_without_grants_is_a_read_only_if_the_level_reads_and_writes_a_majority(scene, level, is_read):
    assert lease_of_a(scene, "AcquireLease", level).forgo_grants() == is_read


@pytest.mark.parametrize(
    ("level", "missing", "reply"),
    [("quorum", "", "1"), ("quorum", "b", "1"), ("w=3", "c", "-UNKNOWN")],
    ids=["confirmed", "granter lacks it", "failed"],
)
def test_a_release_names_the_write_unless_the_granter_has_confirmed_a_success(scene, level, missing, reply):
    granter, released = scene.node("b"), []
    receive = granter.receive

    def note_release(link, message):
        if isinstance(message, AcquireLease):
            released.extend(message.released.values())
        receive(link, message)

    granter.receive = note_release
    scene.command("drop", f"a>{missing}", "Write")
    assert scene.command("a>", f"RW.AT {level} INCR k") + scene.command("tick", "1200") == [f"a< {reply}"]
    assert released == [scene.node("a").store.records[ROW][CHECKSUM] if missing else b""]
