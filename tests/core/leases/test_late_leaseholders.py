"""Each rule of the fence (R11) and of the agreement (R12) has a transcript that goes wrong without it."""

import pytest
from msgspec import structs
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST, LIVE, lose
from tests.core.transcript import Scene, plays_as_written

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.agreement import Agreement
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.proposer import Proposer
from ringwise.core.consensus.racing_sets import RacingSets
from ringwise.core.consensus.recovery import Settling
from ringwise.core.consensus.write_barrier import WriteBarriers
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.keys import HINTS
from ringwise.core.leases.acquirer import Lease
from ringwise.core.leases.granter import Granter
from ringwise.core.local.step_rows import STEPS
from ringwise.core.peers.messages import AcquireLease
from ringwise.core.replication.writes.objections import Objections
from ringwise.core.updates.updates import Updates
from ringwise.server.execute.group_read import _Reader


def ignore_pending(*given, prepare=Agreement.prepare, **named):
    return prepare(*given, **named)._replace(pending=b"")


def end_at_once(self, call, end_if_over=WriteBarriers._end_if_over):
    call.missing.clear()
    return end_if_over(self, call)


def no_floor(self, link, message, receive=WriteBarriers.receive):
    receive(self, link, message)
    self._floors.clear()


def calm_check(self, message, check=StepAcceptor._check_read_only):
    return structs.replace(check(self, message), has_doubt=False)


def forget_at_once(_self, _name, group, _notices):
    group.is_known = True
    return True


PLANTED = {
    "no fence": ("leases/leaseholder_is_late", Lease, "is_safe", lambda _: True),
    "every owner confirms": ("leases/leaseholder_is_late", Granter, "confirm_lease", lambda *_: True),
    "updates have the time of the clock": ("leases/set_overlaps_an_update", LeasedKeys, "_stamp", lambda *_: 0),
    "no write barrier": ("leases/update_after_a_distant_write", WriteBarriers, "join", lambda *_: None),
    "an owner is present at once": ("leases/write_barrier_waits_for_a_set", WriteBarriers, "_end_if_over", end_at_once),
    "a forwarded SET keeps its stamp": (
        "leases/forwarded_set_after_a_write_barrier",
        WriteBarriers,
        "receive",
        no_floor,
    ),
    "no SET is raised": (
        "leases/set_of_an_owner_that_misses_the_write_barrier",
        RacingSets,
        "raise_set",
        lambda *_: None,
    ),
    "a SET waits for no slow owner": (
        "leases/shadowed_set_at_a_granter",
        Objections,
        "_contested",
        lambda *_: (),
    ),
    "a read-only check ignores an open step": (
        "steps/read_only_check_meets_an_open_step",
        StepAcceptor,
        "_check_read_only",
        calm_check,
    ),
    "a read sees a later expiry": ("steps/key_expires_during_a_read", _Reader, "_has_just_expired", lambda *_: False),
    "no agreement": ("steps/next_leaseholder_finishes", Proposer, "_needs_promise", lambda *_, **__: False),
    "pending changes are ignored": ("steps/next_leaseholder_finishes", Agreement, "prepare", ignore_pending),
    "a reader has no doubt": (
        "steps/reader_has_not_seen_it",
        Agreement,
        "has_doubt",
        property(lambda _: False, lambda *_: None),
    ),
    "votes are not logged": ("steps/leaseholder_dies_after_the_choice", StepAcceptor, "_log", lambda *_: None),
    "nobody finishes an idle step": ("steps/leaseholder_dies_after_the_choice", Updates, "finish", lambda *_: None),
    "a ballot is forgotten early": ("steps/owner_comes_back_late", Settling, "_tell_all", forget_at_once),
    "the other lane is ignored": ("steps/other_lane_ends_first", StepAcceptor, "_crossing", lambda *_: NO_BALLOT),
    "a new owner gets no ballots": ("steps/new_owner_knows_the_ballot", Settling, "holds_up", lambda *_: False),
}


@pytest.mark.parametrize("fault", PLANTED)
def test_a_planted_fault_is_found(fault, monkeypatch):
    transcript, *patch = PLANTED[fault]
    if not fault.endswith("raised"):  # that would mend some faults, by a second write
        monkeypatch.setattr(RacingSets, "raise_set", lambda *_: None)
        assert plays_as_written(transcript)
    monkeypatch.setattr(*patch, raising=fault != "a reader has no doubt")
    assert not plays_as_written(transcript)


@pytest.mark.parametrize("is_cut_short", [False, True])
def test_while_an_owner_is_away_the_others_remember_only_groups_with_a_step_that_was_cut_short(is_cut_short):
    scene, row = Scene(3, FAST), HINTS.row_key(STEPS + LIVE.row_key(b"k"))

    def remembered():
        rows = sum(bool(node.store.records.get(row)) for node in scene.nodes)
        return sum(len(node.steps.acceptor.groups) for node in scene.nodes), rows

    if is_cut_short:
        scene.command("drop", "c>*", "AcceptStep")
        scene.command("c>", "MSET {k}a 0 {k}b 0")
    scene.command("cut", "c")
    assert scene.command("a>", "MSET {k}a 1 {k}b 1") == ["a< OK"]
    scene.command("tick", "2500")
    assert remembered() == ((3, 3) if is_cut_short else (0, 0))
    scene.command("heal")
    scene.until(lambda: remembered() == (0, 0))


@pytest.mark.parametrize(
    ("first", "change", "read", "shown"),
    [
        ("SADD {k}a " + " ".join(f"member{at}" for at in range(500)), "SREM {k}a member7", "SCARD {k}a", "499"),
        ("SETRANGE {k}a 5000 x", "SETRANGE {k}a 1 y", "GETRANGE {k}a 1 1", "y"),
        ("SET {k}a 1", "DEL {k}a", "EXISTS {k}a", "0"),
    ],
    ids=["delta", "patch", "tombstone"],
)
def test_another_node_finishes_each_form_of_change(first, change, read, shown):
    scene = Scene(3, FAST)
    scene.command("a>", first)
    scene.command("drop", "c>*", "AcceptStep")
    assert scene.command("c>", f"MULTI; {change}; SET {{k}}b 1; EXEC") == []
    assert scene.command("cut", "c") == ["c< -UNKNOWN"]
    scene.command("crash", "b")
    scene.command("heal", "ac>ac")
    assert scene.command("a>", f"MULTI; {read}; GET {{k}}b; EXEC") == [f"a< [{shown}, 1]"]


def test_a_blocked_pop_that_was_dropped_does_not_deliver_its_element():
    scene = Scene(3, FAST)
    scene.command("a>", "RPUSH {k}q x y")
    scene.command("drop", "c>*", "AcceptStep")
    scene.command("c>", "BLPOP {k}q 0")
    assert scene.command("cut", "c") == []
    assert scene.command("a>", "LPOP {k}q") == ["a< x"]
    assert scene.command("heal") + scene.command("tick", "500") == ["c< -UNKNOWN"]


@pytest.mark.parametrize("count", [1, 1_500], ids=["small", "indexed"])
@pytest.mark.parametrize(("meanwhile", "reply"), [("LPOP k", "-UNKNOWN"), ("LINDEX k 0", "[k, x]")])
def test_a_blocked_pop_of_one_key_delivers_later_only_if_no_other_update_has_come(count, meanwhile, reply):
    scene = Scene(3, FAST)
    scene.command("a>", "RPUSH k x" + " y" * count)
    scene.command("drop", "c>*", "AcceptStep")
    scene.command("c>", "BLPOP k 0")
    assert scene.command("cut", "c") == []
    assert scene.command("a>", meanwhile) == ["a< x"]
    assert scene.command("heal") + scene.command("tick", "500") == [f"c< {reply}"]


def test_a_grant_from_before_a_restart_is_not_renewed_by_the_node_that_waits_for_it():
    scene = Scene(3, FAST)
    a, c = scene.node("a"), scene.node("c")
    a.receive(scene.back[c.id, a.id], AcquireLease(1_000_000, a.topology.epoch, {LIVE.row_key(b"k"): SLOT}, {}))
    assert scene.command("c>", "INCR k") == []
    assert scene.command("tick", "1100") == ["c< 1"]


def test_a_grouped_bucket_is_read_while_all_logs_have_failed():
    scene = Scene(3, FAST)
    scene.command("a>", "RW.BUCKET SET 1 GROUPED yes")
    scene.command("a>", "SELECT 1; SET n 1")
    for name in "abc":
        scene.command("disk", name, "failed")
    scene.command("tick", "1100")
    assert scene.command("b>", "SELECT 1; GET n") == ["b< 1"]


def test_a_chosen_step_is_stored_although_a_key_has_left_the_memory():
    scene = Scene(3, FAST)
    store = scene.node("a").store
    scene.command("hold", "b>a")
    scene.command("a>", "MSET {k}a 1 {k}b 2")
    while not scene.node("a").writes.batches.proposed:
        scene.command("hold", "a>b")
        scene.command("deliver", "b>a")
        if not scene.node("a").writes.batches.proposed:
            scene.command("hold", "b>a")
            scene.command("deliver", "a>b")
    store.cold.add(LIVE.row_key(b"{k}b"))
    assert scene.command("deliver") == []
    store.loaded()
    assert scene.command("tick", "10") == ["a< OK"]


def test_an_owner_that_gives_up_its_place_stores_the_step_that_it_has_begun():
    scene = Scene(4, FAST)
    a, d = scene.node("a"), scene.node("d")
    scene.command("move", "ab")
    scene.command("settle")
    scene.copy(scene.node("b"), d)
    scene.command("disk", "a", "unlistable")  # so the move does not end
    scene.command("drop", "a>*", "AcceptStep")
    assert scene.command("a>", "MSET {k}a 1 {k}b 2") == []
    scene.switch(d, a)
    assert scene.command("heal") + scene.command("tick", "200") == ["a< OK"]


@pytest.mark.parametrize("level", ["local_strong", "each_quorum"])
@pytest.mark.parametrize(("leaseholder", "shown"), [("b", "[1, 1]"), ("c", "[0, 0]")], ids=["pending", "promised"])
def test_a_step_that_needs_a_lost_owner_ends_after_its_replacement(level, leaseholder, shown):
    scene = Scene(3, FAST, ("x", "y", "y"))
    scene.command("b>", "MSET {k}a 0 {k}b 0")
    scene.command("drop", "b>c" if leaseholder == "b" else "c>*", "AcceptStep")
    assert scene.command(f"{leaseholder}>", f"RW.AT {level} MSET {{k}}a 1 {{k}}b 1") == []
    scene.command("crash", "c")
    lost = scene.crashed["c"].member
    lose(scene, scene.node("a"), lost.name)
    new = scene.start_empty(2, lost)
    scene.names[new.id], new.store.sync_mode = "c", "off"
    scene.ask_to_join(new, scene.node("a"))
    scene.until(lambda: all(new.id in node.topology.serving[SLOT] for node in scene.nodes))
    assert scene.command("b>", f"RW.AT {level} MGET {{k}}a {{k}}b") + scene.command("tick", "100") == [f"b< {shown}"]


@pytest.mark.found_a_bug  # seed 1640404 of --mixed
@pytest.mark.parametrize("step", ["APPEND k x", "MULTI; APPEND k x; APPEND {k}b x; EXEC"])
def test_a_step_that_is_proposed_is_stored_although_new_writes_are_refused(step, monkeypatch):
    scene = Scene(3, FAST)
    monkeypatch.setattr(type(scene.node("a").store), "is_full", False)
    told = scene.command("hold", "*>*") + scene.command("a>", step)
    while not scene.node("a").writes.batches.proposed:
        for link in "a>*", "*>a":
            told += scene.command("deliver", link) + scene.command("hold", link)
    told += scene.command("disk", "a", "overloaded") + scene.command("deliver")
    assert "1" in told[-1] and "-" not in told[-1], told
    assert scene.command("a>", "SET other 1") == ["a< -TRYAGAIN"]
