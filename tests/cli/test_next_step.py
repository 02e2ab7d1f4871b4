"""`status` names one next step, which the cluster accepts, and following it ends every outage."""

import random

import pytest
from sim.nodes import document_of
from sim.small_ring import small_ring
from tests.cli.in_process import Site
from tests.cli.operated import CHANGE, Operated
from tests.core.replacing import FAST

from ringwise.cli import cli

LAYOUTS = [
    ("a b c", 3),
    ("a b c d", 3),
    ("a b c d e", 3),
    ("a b c d e", 5),
    ("a b c d", 2),
    ("a b c", 1),
    ("a b c a b c", 3),
    ("eu/a eu/b eu/c us/d us/e us/f", 3),
]
MISHAPS = ["down", "lost", "empty", "outdated", "outdated and running", "filling", "joining", "leaving", "removed"]
STEPS_MAX = 40
SEEDS = [
    *range(20),
    618,  # The removal of a data centre first gets TRYAGAIN.
    746,  # A lost member and a removed one hold up a move, for which the successor of the lost one waits.
    *(pytest.param(seed, marks=pytest.mark.long) for seed in range(20, 120)),
]


@pytest.fixture(autouse=True)
def few_slots():
    for command in ("status", "heal", "replace", "remove", "recover", "leave"):
        cli.get_command(None, command)  # A module that is first imported with the small ring would keep its constants.
    with small_ring():
        yield


def changes_in(site):
    """Returns the commands on one screen of `status` that change the members."""
    return CHANGE.findall(site.command("status").stdout)


def lose_two(monkeypatch, delay):
    """n3 is being filled when the disk of n2 is emptied."""
    site = Operated(monkeypatch, "a b c")
    site.command(f"heal {delay}")
    site.stop("n3", is_lost=True)
    site.command("replace n3")
    site.slow_down(site.start_on_empty_disk("n3"))
    site.wait(0.1)
    befall(site, "empty", "n2")
    site.wait(10)
    return site


@pytest.mark.parametrize("delay", ["off", "30m"])
def test_a_second_loss_during_a_refill_gets_one_command_that_works(monkeypatch, delay):
    site = lose_two(monkeypatch, delay)
    assert changes_in(site) == ["ringwise recover"]
    assert "acknowledged writes may be lost in 128 slots" in site.command("status").stdout
    told = site.command("recover")
    assert told.exit_code == 0 and "ringwise replace" not in told.output


@pytest.mark.parametrize("is_empty", [False, True])
@pytest.mark.parametrize("places", ["a b c", "a b c d"])
def test_no_command_is_advised_for_what_healing_does(monkeypatch, places, is_empty):
    site = Operated(monkeypatch, places)
    site.command("heal 30m")
    befall(site, "empty" if is_empty else "lost", "n3")
    assert not changes_in(site)
    site.wait(10)
    assert not changes_in(site)


def test_a_refused_snapshot_is_not_taken_for_a_closed_port(monkeypatch):
    site = Operated(monkeypatch, "a b c")
    site.put_back("n3", keeps_running=True)
    site.wait(0.1)
    told = site.command("status").stdout
    assert "peer port" not in told and "next step: stop n3" in told
    site.stop("n3")
    assert changes_in(site) == ["ringwise replace n3"]


def test_a_member_of_a_cluster_without_data_needs_no_command(monkeypatch):
    monkeypatch.setattr("tests.core.nodes.document_of", document_of.__wrapped__)  # Its cache is for the usual ring.
    site = Site(monkeypatch, 3, FAST, False)
    site.kill(2)
    told = site.ringwise("status").stdout
    assert "use an empty directory and --join" in told and not CHANGE.search(told)


def test_old_data_on_a_full_disk_are_to_be_deleted_only_while_all_members_are_up(monkeypatch):
    site = Operated(monkeypatch, "a b c")
    conditions = site.named("n2").conditions
    conditions.set_note("set_aside", "old data take 300 MB")
    assert site.command("status").exit_code == 0
    conditions.set("log_failed", "the disk is full", "free some space")
    assert "next step: delete the set-aside-* folders of n2" in site.command("status").stdout
    site.stop("n3")
    assert site.status()["next_step"]["action"] == "start"


def befall(site, mishap, name):
    """The commands in here are not advised, so the cluster may refuse them."""
    if mishap == "joining":
        site.slow_down(site.add())
    elif mishap.startswith("outdated"):
        site.put_back(name, keeps_running=mishap.endswith("running"))
    elif mishap in ("leaving", "removed"):
        for node in site.nodes:
            site.slow_down(node)
        if mishap == "removed":
            site.stop(name, is_lost=True)
        site.command(f"{'leave' if mishap == 'leaving' else 'remove'} {name}")
    else:
        site.stop(name, is_lost=mishap != "down")
        if mishap == "filling" and not site.status()["has_only_copy"]:
            site.command(f"replace {name}")
        if mishap in ("empty", "filling"):
            site.slow_down(site.start_on_empty_disk(name))


def draw_state(monkeypatch, rng, story):
    places, copies = rng.choice(LAYOUTS)
    site = Operated(monkeypatch, places, copies)
    delay = rng.choice(["off", "off", "1d", "3s"])
    site.command(f"heal {delay}")
    story.append(f"{places}, {copies} copies, healing {delay}")
    spared = rng.choice(site.nodes)
    for _ in range(rng.randint(1, 4)):
        if not (candidates := [node for node in site.members() if node is not spared]):
            break
        victim, mishap = rng.choice(candidates), rng.choice(MISHAPS)
        machine = [node for node in candidates if node.member.host == victim.member.host]
        datacenter = [node for node in candidates if node.member.dc == victim.member.dc != spared.member.dc]
        for node in rng.choice([[victim], machine, datacenter or machine]):
            if node in site.members():
                story.append(f"{node.name}: {mishap}")
                befall(site, mishap, node.name)
        site.wait(rng.choice([0.1, 1, 6]))
    return site


def follow_advice(site, rng, story):
    """Returns the texts of the steps with which the operator has given data up."""
    last_resorts = []
    for _ in range(STEPS_MAX):
        asked = rng.choice(site.members())
        status = site.status(asked)
        step = status["next_step"]
        story.append(f"{asked.name} says {status['attention']}\n    {step and step['text']}")
        if not (status["attention"] or status["change"]):
            assert step is None
            return last_resorts
        assert not CHANGE.search(" ".join(status["attention"])), "only the next step names such a command"
        if step is None:
            site.speed_up()
            site.wait(2)
            continue
        assert CHANGE.findall(step["text"]) == [step["command"]] * bool(step["command"])
        if any("healing_planned" in member["conditions"] for member in status["members"]):
            assert "replace" not in step["command"]
        if "leave it to healing" in step["text"] and status["heal_after_s"] > 60:
            site.command("heal 1s")  # This stands for a day of waiting.
        if site.follow(step, asked):
            last_resorts.append(step["text"])
        site.wait(rng.choice([0.5, 2]))
    raise AssertionError("the advice leads nowhere")


@pytest.mark.parametrize("seed", SEEDS)
def test_following_the_advice_ends_with_a_healthy_cluster_or_a_stated_loss(monkeypatch, seed):
    rng, story = random.Random(seed), []
    try:
        site = draw_state(monkeypatch, rng, story)
        last_resorts = follow_advice(site, rng, story)
        assert not site.missing_keys() or any("all keys in" in text for text in last_resorts)
    finally:
        print(*story, sep="\n")
