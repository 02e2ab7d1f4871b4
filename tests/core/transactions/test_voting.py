"""One participant gets its orders from the test, which puts faults between them (R17). Its leaseholder is a, and its usual
voter b."""

from types import SimpleNamespace

import pytest
from tests.core.consensus.wiretap import Wiretap
from tests.core.nodes import change_slots
from tests.core.rebalancing.moves import SLOT

from ringwise.core.consensus.intents import Placement
from ringwise.core.consistency import EACH, EVERYWHERE
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import ACTOR_BYTES
from ringwise.core.errors import Busy, Failure, UnknownOutcome, WritesStopped
from ringwise.core.local.locked_groups import lock_name
from ringwise.core.operations.decision import is_commit
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.messages import AcceptSteps, LockGroups, UnlockGroups
from ringwise.core.replication.writes import batch
from ringwise.core.transactions.changes import KEYS_AT_ONCE
from ringwise.core.transactions.orders import (
    CHECK,
    COMMIT,
    DECIDE,
    LINE_2,
    LOCK,
    PLACE,
    PROMISE,
    STEP_ASIDE,
    UNABLE,
    Conflict,
    Order,
    Report,
    Terms,
)

DECISION = "{k}decision"
PLACEMENT = Placement(bytes(ACTOR_BYTES), b"k")


class Orders(Wiretap):
    """`outcome` is the report or the failure of the last order, or None while the participant waits."""

    def run_part(self, *lines, leaseholder="a", bucket="0", level="strong", avoided=(), repairs=False):
        """Begins the participant, and runs these commands on the leaseholder's records."""
        self.leaseholder = self.node(leaseholder)
        self.shared = self.leaseholder.across_groups.participants._shared
        self.bucket = self.leaseholder.buckets.find(bucket)
        counts = {self.ids[name]: count for name, count in dict(avoided).items()}
        terms = Terms(self.bucket.prefix, level.encode(), counts, repairs, 0, self.wall_ms)
        self.participant = self.leaseholder.across_groups.participants.begin(b"attempt", self.bucket, terms)
        commands = [tuple(line.encode().split()) for line in lines]
        items = [(words[1], (LINE_2, words), 0) for words in commands]
        assert self.serve(Order([words[1] for words in commands], items)) is Report
        self.messages.clear()

    def order(self, kind, decision=DECISION, **fields):
        return self.serve(Order(kind=kind, decision=decision.encode(), **fields))

    def serve(self, order):
        """Returns the class of the outcome, or None."""

        def work():
            try:
                self.outcome = self.participant.serve(order)
            except Failure as failure:
                self.outcome = failure

        self.outcome = None
        self.in_turn(lambda: self.leaseholder.fibers.start(work))
        return self.after()

    def in_turn(self, action):
        self.due.setdefault(self.leaseholder.id, []).append(action)

    def after(self, *lines):
        """Plays these lines, and returns the class of the outcome, or None."""
        self.run()
        self.play(*lines)
        return self.outcome and type(self.outcome)

    def row_key(self, key):
        return self.bucket.row_key(key.encode())

    def asked(self, kind=LockGroups):
        """Returns the messages of a class that a has sent to any node."""
        return [message for way, message in self.messages if way[0] == "a" and type(message) is kind]

    def intents(self):
        """Returns for each request whether it has an intent."""
        return [any(group.intent for group in each.groups) for each in self.asked()]

    def avoided(self):
        return {self.names[node]: count for node, count in self.participant.terms.avoided.items()}

    def do_change(self, *slots):
        """Makes a new topology, for which the leaseholder takes these slots to have other owners."""
        epoch = self.leaseholder.topology.epoch
        self.play(f"a> RW.BUCKET SET 2 TTL {epoch}")
        self.until(lambda: self.leaseholder.topology.epoch > epoch)
        if slots:
            change_slots(self.node("a").topology, *map(int, slots))


def on_keys(command, count):
    return [f"{command} key{number}" for number in range(count)]


# -- the topology


def test_a_node_that_does_not_own_a_key_gives_up():
    scene = Orders(4)
    scene.run_part("INCR k", leaseholder="d")
    assert scene.order(CHECK) is Busy
    assert not any(type(each) is LockGroups for _, each in scene.messages)


@pytest.mark.parametrize(("slots", "outcome"), [(SLOT, Busy), ("", Report)])
def test_the_check_fails_only_if_a_locked_slot_has_moved(slots, outcome):
    scene = Orders()
    scene.run_part("INCR k", "INCR j")
    assert scene.order(LOCK) is Report
    scene.play(f"change {slots}")
    assert scene.order(CHECK) is outcome


def test_a_move_before_the_lock_does_not_count():
    scene = Orders()
    scene.run_part("INCR k")
    assert scene.order(LOCK) is Report
    locked_in = scene.leaseholder.topology.epoch
    scene.play("change")
    change_slots(scene.leaseholder.topology, SLOT, later=locked_in - scene.leaseholder.topology.epoch)
    assert scene.order(CHECK) is Report


def test_a_slot_that_was_only_read_must_not_move_while_the_others_are_locked():
    scene = Orders()
    scene.run_part("INCR j", "GET k", level="all")
    scene.play("stall b>a StepVote")
    assert scene.order(CHECK) is None
    assert scene.after(f"change {SLOT}", "deliver") is Busy


def test_nothing_is_promised_for_a_slot_that_moves_while_its_record_is_loaded():
    scene = Orders()
    scene.run_part("INCR k")
    scene.play("unload a")
    assert scene.order(CHECK) is None
    assert scene.after(f"change {SLOT}", "load a") is Busy
    assert not scene.participant.frames() and not scene.asked()


def test_nothing_is_accepted_for_a_slot_that_moves_while_its_record_is_loaded_again():
    scene = Orders()
    scene.run_part("INCR k")
    scene.play("stall b>a StepVote")
    scene.order(CHECK)
    assert scene.after("unload a", "deliver") is None
    assert scene.after(f"change {SLOT}", "load a") is Busy
    assert not scene.leaseholder.steps.acceptor.pending_slots()


@pytest.mark.parametrize(("level", "scope"), [("strong", EVERYWHERE), ("each_quorum", EACH)])
def test_the_voters_learn_the_scope_of_the_ballot(level, scope):
    scene = Orders()
    scene.run_part("INCR k", level=level)
    assert scene.order(CHECK, decides=True) is Report
    assert {each.scope for each in scene.asked()} == {scope}
    assert scene.outcome.can_decide is (scope == EVERYWHERE)


# -- conflicts at the leaseholder


def test_no_voter_is_asked_if_the_record_of_the_leaseholder_has_changed():
    scene = Orders()
    scene.run_part("INCR k")
    scene.play("a> SET k 5")
    assert scene.order(CHECK) is Conflict and not scene.asked()


@pytest.mark.parametrize("write", ["a> SET k 5", "c> MSET {k}a 1 {k}b 1"])
def test_a_write_to_a_group_that_the_voter_has_already_checked_is_a_conflict(write):
    scene = Orders()
    scene.run_part("INCR j", "GET k")
    scene.play("stall b>a StepVote")
    assert scene.order(CHECK) is None
    assert scene.after(write, "tick 20", "deliver") is Conflict
    assert not scene.leaseholder.steps.acceptor.checks


@pytest.mark.parametrize(("command", "outcome"), [("INCR", Conflict), ("GET", Report)])
def test_an_inquiry_since_the_run_stops_only_changes(command, outcome):
    scene = Orders()
    scene.run_part(f"{command} k")
    scene.participant.copies.inquiries -= 1
    assert scene.order(CHECK) is outcome


@pytest.mark.parametrize(("command", "outcome"), [("INCR", Conflict), ("GET", Report)])
def test_the_lock_of_another_transaction_stops_only_changes(command, outcome):
    scene = Orders()
    scene.run_part(f"{command} k", "INCR j")
    scene.shared.locked.enforce(b"another", SimpleNamespace(names={lock_name(scene.row_key("k"))}, delays_sets=False))
    assert scene.order(CHECK) is outcome


def test_a_key_with_a_proposal_of_another_step_is_a_conflict():
    scene = Orders()
    scene.run_part("INCR k")
    scene.shared.proposals[scene.row_key("k")] = b"", b"its result"
    assert scene.order(CHECK) is Conflict


def test_a_key_with_a_step_that_has_no_lease_is_a_conflict():
    scene = Orders(5)
    assert not scene.play("cut bc", "hold de>a", "a> INCR k", "heal")
    scene.run_part("INCR k")
    assert scene.order(CHECK) is Conflict


def test_a_plain_set_does_not_get_the_dot_of_an_intent():
    scene = Orders()
    scene.play("a> SET k 0")
    scene.run_part("SET k 1")
    scene.play("stall b>a StepVote")
    scene.order(CHECK)
    scene.play("a> RW.AT one SET k 2")
    intended = decode_chunk(scene.asked()[0].groups[0].intent).records[1]
    assert versions.newest(scene.leaseholder.store.records[scene.row_key("k")]).dot != versions.newest(intended).dot


def test_the_leaseholder_logs_its_promise_before_it_asks():
    scene = Orders()
    scene.run_part("INCR k")
    scene.play("disk a slow", "a> SET j 1")
    assert scene.order(CHECK) is None and not scene.asked()
    assert scene.after("disk a ok") is Report


def test_after_a_start_the_ballot_and_the_voters_are_chosen_when_the_votes_are_loaded():
    scene = Orders()
    scene.play("a> MSET {k}a 1 {k}b 1")
    store = scene.node("a").store
    scene.play("crash a")
    store.slow_walks = True
    scene.play("start a")
    scene.run_part("INCR j")
    assert scene.order(CHECK) is None
    scene.play("crash b", "change")
    store.slow_walks = False
    scene.in_turn(store.walked)
    assert scene.after() is Report


# -- the voters


def test_one_voter_gets_intents_and_checks_in_one_request():
    scene = Orders()
    scene.run_part("INCR k", "GET j")
    assert scene.order(CHECK) is Report
    assert [len(each.groups) for each in scene.asked()] == [2]


@pytest.mark.parametrize(
    ("fault", "count"), [("disk b failed", UNABLE), ("disk b overloaded", 1), ("stall b>a StepVote", 1)]
)
def test_only_a_voter_that_cannot_write_is_ruled_out(fault, count):
    scene = Orders()
    scene.run_part("INCR k")
    scene.play(fault)
    scene.order(CHECK)
    assert scene.after("tick 150") is Busy and scene.avoided() == {"b": count}


def test_a_voter_that_was_slow_is_asked_if_there_is_no_other():
    scene = Orders()
    scene.run_part("INCR k", avoided={"b": 1, "c": UNABLE})
    assert scene.order(CHECK) is Report


@pytest.mark.parametrize(("repairs", "avoided"), [(False, {}), (True, {"b": 1})])
def test_a_voter_that_differs_is_avoided_only_after_a_repair(repairs, avoided):
    scene = Orders()
    scene.run_part("INCR k", repairs=repairs)
    scene.play("drop b>a Write", "b> SET k 5")
    assert scene.order(CHECK) is Conflict and scene.avoided() == avoided


@pytest.mark.parametrize(
    ("lines", "avoided", "patience_ms"),
    [
        (["INCR k"], {}, 30),
        (["INCR k"], {"c": 1}, 90),
        (["INCR k"], {"c": 9}, 810),
        (on_keys("GET", 50), {}, 80),
        (on_keys("INCR", 50), {}, 130),
    ],
)
def test_the_patience_with_a_voter_grows_with_failures_and_keys(lines, avoided, patience_ms):
    scene = Orders(hedge_ms=10, request_timeout_ms=10_000)
    scene.run_part(*lines, avoided=avoided)
    scene.play("hold b>a")
    scene.order(CHECK)
    assert scene.after(f"tick {patience_ms - 10}") is None
    assert scene.after("tick 30") is Busy


def test_a_slow_machine_has_more_patience():
    scene = Orders(hedge_ms=10)
    scene.run_part("INCR k")
    scene.play("hold b>a")
    scene.leaseholder.now.slowness = 4.0
    scene.order(CHECK)
    assert scene.after("tick 80") is None
    assert scene.after("tick 100") is Busy


def test_a_large_request_gets_more_time():
    scene = Orders(request_timeout_ms=100_000)
    scene.run_part(f"SET k {'v' * 40_000}")
    scene.play("hold b>a")
    scene.order(CHECK)
    assert scene.after("tick 200") is None
    assert scene.after("tick 150") is Busy


def test_many_groups_are_locked_and_released_in_portions():
    scene = Orders()
    scene.run_part(*on_keys("INCR", 2 * KEYS_AT_ONCE + 1))
    scene.order(CHECK)
    assert [len(each.groups) for each in scene.asked()] == [KEYS_AT_ONCE, KEYS_AT_ONCE, 1]
    scene.participant.end(is_settled=True)
    assert len(scene.leaseholder.replication.granter.names) == KEYS_AT_ONCE
    scene.play("tick 20")
    assert not any(node.replication.granter.names for node in scene.nodes)


def test_a_single_owner_pauses_between_the_portions(monkeypatch):
    scene = Orders()
    scene.play("a> RW.BUCKET SET 1 N 1", "tick 1000")
    leaseholder, paused = scene.node("a"), []
    bucket, serving = leaseholder.buckets.find("1"), leaseholder.topology.serving
    keys = [f"key{number}" for number in range(600) if leaseholder.id in serving[bucket.slot_of(b"key%d" % number)]]
    scene.run_part(*[f"GET {key}" for key in keys[: KEYS_AT_ONCE + 1]], bucket="1")
    monkeypatch.setattr(leaseholder.slices, "later", paused.append)
    assert scene.order(CHECK) is None
    scene.in_turn(paused.pop())
    assert scene.after() is Report


def test_a_step_at_the_leaseholder_waits_as_long_as_the_part_lives():
    scene = Orders(request_timeout_ms=100)
    scene.run_part("INCR k", "INCR j")
    scene.order(CHECK, decides=True)
    assert not scene.play("a> INCR k", "tick 400")
    assert scene.order(DECIDE) is Report
    assert scene.play("tick 10") == ["a< 2"]


# -- the group of a large copy


def promised_copy():
    scene = Orders()
    scene.run_part("SET k 1")
    assert scene.order(PROMISE, placement=PLACEMENT) is Report
    return scene


def test_a_copy_is_compared_twice_and_then_accepted_by_the_leaseholder_first():
    scene = promised_copy()
    assert scene.intents() == [False, False] and scene.participant.frames()
    assert not any(node.steps.acceptor.pending_slots() for node in scene.nodes)
    scene.play("stall b>a StepVote")
    assert scene.order(PLACE) is None
    assert all(scene.node(name).steps.acceptor.pending_slots() for name in "ab")
    assert scene.after("deliver") is Report
    assert scene.play("show") == ["a: 1", "b: 1", "c: 1"]


def test_a_copy_is_not_sent_if_its_target_has_changed_since_the_promise():
    scene = promised_copy()
    scene.play("a> RW.AT one SET k 5")
    assert scene.order(PLACE) is Conflict and not any(scene.intents())


# -- the decision


def prepared(*lines, scene=None, **terms):
    scene = scene or Orders()
    scene.run_part(*lines, **terms)
    assert scene.order(CHECK, decides=True) is Report and scene.outcome.can_decide
    return scene


def rows_with_the_decision(scene):
    return {len(decode_chunk(each.chunk).row_keys) for each in scene.asked(AcceptSteps)}


def test_a_leaseholder_that_does_not_own_the_decision_does_not_decide():
    scene = Orders(4)
    scene.run_part("INCR k")
    serving = scene.leaseholder.topology.serving
    keys = (f"key{number}" for number in range(100))
    foreign = next(key for key in keys if scene.leaseholder.id not in serving[scene.bucket.slot_of(key.encode())])
    assert scene.order(CHECK, foreign, decides=True) is Report and not scene.outcome.can_decide


def test_a_leaseholder_does_not_decide_while_the_slot_of_the_decision_moves():
    scene = Orders(4)
    scene.copy(*map(scene.node, "abd"))
    scene.run_part("INCR k")
    assert scene.order(CHECK, decides=True) is Report and not scene.outcome.can_decide


@pytest.mark.parametrize(("rules", "evicts"), [("N 3", False), ("ENGINE memory MAX_MB 8", True)])
def test_the_decision_is_a_commit_that_is_never_evicted(rules, evicts):
    scene = Orders()
    scene.play(f"a> RW.BUCKET SET 1 {rules}")
    prepared("INCR k", scene=scene, bucket="1")
    assert scene.order(DECIDE) is Report
    record = scene.node("b").store.records[scene.row_key(DECISION)]
    assert is_commit(record) and bool(is_linearizable(record)) is evicts


def test_reads_find_no_pending_rows_after_the_commit():
    scene = prepared("INCR k")
    assert scene.shared.pending_rows.has(scene.row_key("k"))
    assert scene.order(DECIDE) is Report and not scene.shared.pending_rows.groups


def test_the_leaseholder_does_not_accept_a_decision_after_a_move():
    scene = prepared("INCR k")
    scene.play(f"change {SLOT}")
    assert scene.order(DECIDE) is Busy
    assert [each.is_settled for each in scene.asked(UnlockGroups)] == [True]


def test_the_leaseholder_does_not_send_a_decision_after_a_move():
    scene = prepared("INCR k")
    scene.play("disk a slow")
    assert scene.order(DECIDE) is None
    assert scene.after(f"change {SLOT}", "disk a ok") is Busy and not scene.asked(AcceptSteps)


def test_the_leaseholder_does_not_decide_if_another_node_has_outbid_it():
    scene = Orders()
    scene.run_part("INCR k")
    scene.order(CHECK, "decision", decides=True)
    assert scene.play("c> SET decision 1 NX", "tick 20") == ["c< OK"]
    assert scene.order(DECIDE) is UnknownOutcome and not scene.asked(AcceptSteps)


def test_the_leaseholder_does_not_send_a_decision_that_it_could_not_log():
    scene = prepared("INCR k")
    scene.play("disk a failing")
    assert scene.order(DECIDE) is WritesStopped and not scene.asked(AcceptSteps)


def test_no_changes_go_with_the_decision_to_several_voters():
    scene = prepared("INCR k", level="all")
    assert scene.order(DECIDE) is Report and rows_with_the_decision(scene) == {1}


def test_a_change_that_is_only_offered_does_not_go_with_the_decision(monkeypatch):
    for module in (collection_sync, batch):
        monkeypatch.setattr(module, "RECORD_BYTES_MAX", 1_000)
    scene = Orders()
    scene.play("a> SADD {k}source " + " ".join(f"member{number}" for number in range(300)))
    prepared("COPY {k}source k", "INCR j", scene=scene)
    scene.order(DECIDE)
    assert rows_with_the_decision(scene) == {2}


def test_the_voter_may_lack_changes_even_if_it_has_stored_the_last_one():
    scene = Orders()
    scene.run_part("INCR k", "INCR j")
    scene.order(CHECK)
    scene.participant.frames()[0].groups[-1].changes[0].stored_at = scene.ids["b"]
    assert scene.order(COMMIT) is Report
    assert [each.may_lack for each in scene.asked(UnlockGroups)] == [True]


@pytest.mark.parametrize(("timeout_ms", "patience_ms"), [(1000, 80), (240, 60)])
def test_with_many_groups_the_third_owner_is_asked_for_the_decision_later(timeout_ms, patience_ms):
    scene = prepared(*on_keys("INCR", 80), scene=Orders(hedge_ms=10, request_timeout_ms=timeout_ms))
    scene.play("stall a>b AcceptStep")
    scene.order(DECIDE)
    scene.play(f"tick {patience_ms - 10}")
    assert not scene.sent("a>c", AcceptSteps)
    scene.play("tick 10")
    assert scene.sent("a>c", AcceptSteps)


def test_a_leaseholder_that_steps_aside_releases_only_the_decision():
    scene = prepared("INCR k")
    assert scene.order(STEP_ASIDE) is Report
    assert [each.names for each in scene.asked(UnlockGroups)] == [[scene.row_key(DECISION)]]
