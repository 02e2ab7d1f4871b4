"""R17: the intents of a frame share one vote, which behaves as a vote on each group does."""

from random import Random

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consensus import vote_loader
from ringwise.core.consensus.joint_votes import JointVotes
from ringwise.core.consistency import EVERYWHERE, LOCAL
from ringwise.core.local.step_rows import STEPS
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import BulkGroup, PrepareStep, UnlockGroups
from ringwise.core.transactions import voting
from ringwise.core.transactions.voter import TransactionLease


def multi(value, keys=2):
    return "; ".join(["MULTI", *[f"SET key{at} {value}" for at in range(keys)], "EXEC"])


def rows(node):
    return sum(STEPS in row_key for row_key, row in node.store.records.items() if row)


def test_the_rows_do_not_grow_with_the_groups_and_are_removed():
    scene = Scene(3, FAST)
    scene.command("b>", multi(1, 90))
    assert [rows(scene.node(name)) for name in "ab"] == [3, 3]  # The others are the decision and the ceiling.
    scene.command("tick", FAST.request_timeout_ms)
    for node in map(scene.node, "ab"):
        assert rows(node) == 1 and not (node.steps.acceptor.joint.all or node.steps.acceptor.joint.settled)


@pytest.mark.parametrize("is_logged", [True, False])
def test_a_start_brings_back_the_last_intent_of_each_group(is_logged, monkeypatch):
    if not is_logged:
        monkeypatch.setattr(JointVotes, "log", lambda *_: None)
    scene = Scene(3, FAST)
    monkeypatch.setattr(voting, "KEYS_AT_ONCE", 2)
    monkeypatch.setattr(vote_loader, "GROUPS_AT_ONCE", 2)
    assert scene.command("b>", multi("old", 6)) + scene.command("tick", 40)
    assert scene.command("b>", "APPEND key4 er") == ["b< 5"]
    scene.command("drop", "b>ac", "Write")
    assert not scene.command("b>", multi("new", 6)) + scene.command("tick", 5)
    for words in (("crash", "b"), ("crash", "a"), ("start", "a"), ("tick", 5), ("crash", "a"), ("start", "a")):
        scene.command(*words)
    output = scene.command("c>", "MGET key0 key4 key5") + scene.command("tick", 100)
    assert (output == ["c< [new, new, new]"]) is is_logged


def four_groups(bucket):
    places = [(bucket.row_key(key), bucket.slot_of(key)) for key in (b"w", b"x", b"y", b"z")]
    intents = [encode_chunk([0, slot], [b"decision", name], [b"", b""], [b"", b""]) for name, slot in places]
    return [BulkGroup(*place, [place[0]], [b""], intent) for place, intent in zip(places, intents, strict=True)]


def test_old_changes_do_not_stay_in_a_new_row():
    scene = Scene(3, FAST)
    scene.command("a>", "APPEND k x")
    node, acceptor = scene.node("a"), scene.node("a").steps.acceptor
    lease, group = (
        TransactionLease(scene.ids["b"], acceptor.new_ballot(), 1, EVERYWHERE, False, 0.0),
        four_groups(node.bucket)[0],
    )
    node.across_groups.voter.accept(lease, [group])
    scene.command("tick", 20)
    assert acceptor.votes_on(group.name).changes
    node.across_groups.voter.let_go(lease, UnlockGroups(lease.ballot, [group.name], True, False))
    assert group.name not in acceptor.logged_ms


def history(seed, keeps_joint):
    """Yields all that an owner tells about four groups, while transactions and other steps use them."""
    scene, rng = Scene(3, FAST), Random(seed)
    node, leaseholder, leases = scene.node("a"), scene.ids["b"], []
    acceptor, voter, epoch = node.steps.acceptor, node.across_groups.voter, node.topology.epoch
    scene.command("a>", "APPEND k x")
    groups = four_groups(node.bucket)
    unused = [acceptor.new_ballot() for _ in range(100)]
    for _ in range(80):
        some, ballot, choice = rng.sample(groups, 2), unused.pop(rng.randrange(4)), rng.random()
        if choice < 0.4 and not voter.unfit(some, ballot):
            leases.append((TransactionLease(leaseholder, ballot, epoch, EVERYWHERE, rng.random() < 0.5, 0.0), some))
            voter.take(*leases[-1])
        elif choice < 0.7 and leases and not voter.unfit(leases[0][1], leases[0][0].ballot):
            voter.accept(*leases[0])
        elif choice < 0.9 and leases:
            lease, _ = leases.pop(0)
            voter.let_go(lease, UnlockGroups(lease.ballot, [*lease.names], True, False))
        elif choice >= 0.9:
            terms = {
                "name": some[0].name,
                "slot": some[0].slot,
                "scope": rng.choice([EVERYWHERE, LOCAL]),
                "ballot": ballot,
            }
            yield (
                vote := acceptor.vote(
                    leaseholder,
                    PrepareStep(
                        1, epoch, **terms, settled=b"", row_keys=[], checksums=[], only_reads=False, keeps=False
                    ),
                )
            )
            if not vote.refused:
                acceptor.settle(**terms)
        for each in groups:
            if not keeps_joint:
                acceptor.votes_on(each.name)
            yield (
                acceptor.is_open(each.name),
                acceptor.settled(each.name, EVERYWHERE),
                each.name in node.shared.guarded,
            )
        yield {*acceptor.pending_slots()}, voter.unfit(groups, unused[0])


@pytest.mark.parametrize("seed", range(20))
def test_it_makes_no_difference_when_a_vote_is_taken_apart(seed):
    assert [*history(seed, True)] == [*history(seed, False)]
