"""V5: an update may find a SET before enough owners have acknowledged it."""

from itertools import count, permutations
from random import Random

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.cluster.document import BucketRules


@pytest.mark.found_a_bug  # seed 1595078 of --races
@pytest.mark.parametrize(("is_hidden_at_all", "before"), [(False, ""), (True, ""), (True, "SET k replaced; ")])
@pytest.mark.parametrize("datacenters", ["xxxx", "xxxxx", "xxyy", "xxyyy"])
def test_a_set_that_an_update_has_found_is_not_written_again(datacenters, is_hidden_at_all, before, monkeypatch):
    """The SET of a reaches only b, which shares it. After each round trip of b in turn, a second SET hides it at the others."""
    n = len(datacenters)
    monkeypatch.setattr(Scene, "first_buckets", (BucketRules(n=n),))
    monkeypatch.setattr(Scene, "owner_count", n)
    others, found = "cde"[: n - 2], []
    for second in others:
        for rounds in count():
            scene = Scene(n, FAST, tuple(datacenters))
            lines = [
                ("a>", "RW.AT quorum SET k old"),
                ("hold", f"a>{others}"),
                ("a>", f"RW.CONSISTENCY quorum; {before}SET k first"),
                ("hold", "b>*"),
            ]
            for line in *lines, ("b>", "RW.AT quorum GETSET k step"):
                scene.command(*line)
            for _ in range(rounds):
                scene.do_deliver("b>*")
                scene.deliver()
                scene.do_hold("b>*")
                scene.run()
            if scene.output:
                break
            lines = [
                ("hold", f"{second}>{'ab' if is_hidden_at_all else '*'}"),
                (f"{second}>", "RW.AT quorum SET k second"),
            ]
            lines += [
                ("deliver", "a>*"),
                ("hold", f"{second}>b"),
                ("deliver", f"{second}>a"),
                ("deliver",),
                ("tick", 300),
            ]
            told = [reply for line in lines for reply in scene.command(*line)]
            assert "a< OK" in told or (n == 5 and {"a< -UNKNOWN", "b< second"} <= {*told}), (second, rounds, told)
            if "b< first" in told:
                found += scene.command("a>", "RW.AT all GET k")
    assert found and "a< first" not in found


def replies_in_random_order(seed, level, up):
    """Some SETs and GETSETs of one key overlap, and each link delivers at random times. A read follows."""
    rng, scene = Random(seed), Scene(3, FAST)
    if "c" not in up:
        scene.command("crash", "c")
        scene.command("tick", 10)
    key, links = rng.choice(["k", "{k}x"]), [">".join(each) for each in permutations(up, 2)]
    commands = [f"{name} {key} v{at}" for at, name in enumerate(rng.sample(["SET", "GETSET"], 5, counts=[3, 3]))]
    told = scene.command("hold", "*>*")
    for _ in range(10 * len(links)):
        if commands and rng.random() < 1 / len(links):
            told += scene.command(f"{rng.choice(up)}>", f"RW.AT {level} {commands.pop()}")
        else:
            told += scene.command("deliver", link := rng.choice(links)) + scene.command("hold", link)
    for line in ("deliver",), ("tick", 200), ("a>", f"RW.AT {level} GET {key}"):
        told += scene.command(*line)
    assert len(told) == 6 - len(commands)
    return [each.partition("< ")[2] for each in told]


@pytest.mark.parametrize(("level", "up"), [("quorum", "ab"), ("quorum", "abc"), ("all", "abc")])
def test_no_value_is_found_twice_in_any_order_of_messages(level, up):
    for seed in range(25):
        replies = replies_in_random_order(seed, level, up)
        values = [each for each in replies if each.startswith("v")]
        assert len(values) == len(set(values)), (seed, replies)
        assert not any(each.startswith("-") for each in replies), (seed, replies)


@pytest.mark.found_a_bug  # seed 1640402 of --mixed
@pytest.mark.parametrize(("leaseholder", "other"), ["ab", "ba"])
def test_a_set_that_a_proposed_step_has_read_is_not_written_again(leaseholder, other):
    """After each round trip of the step in turn, its node gets a SET, and the other owner a later one."""
    found = []
    for rounds in range(4):
        scene, at = Scene(3, FAST, tuple("xxy")), "RW.AT local_quorum"
        there, back = (
            [("deliver", link), ("hold", link)] for link in (f"{leaseholder}>{other}", f"{other}>{leaseholder}")
        )
        lines = [("hold", "*>*"), (f"{leaseholder}>", f"{at} GETSET k step"), *(there + back) * rounds]
        lines += [*there, (f"{leaseholder}>", f"{at} SET k first"), *back, ("tick", 10)]
        lines += [(f"{other}>", f"{at} SET k second"), *there, ("deliver",), ("tick", 100)]
        if f"{leaseholder}< first" in [reply for line in lines for reply in scene.command(*line)]:
            found += scene.command("a>", "RW.AT all GET k")
    assert found and "a< first" not in found


@pytest.mark.found_a_bug  # seed 912241 of --mixed
@pytest.mark.parametrize("slow", ["a", "b", "ab", "bc"])
@pytest.mark.parametrize("hidden_at", ["d", "cd"])
def test_a_set_that_an_update_has_replaced_succeeds_although_disks_are_slow(hidden_at, slow, monkeypatch):
    """Two SETs overlap, and a DEL replaces both. Two of the four owners have got the first one first, but are slow to say so."""
    monkeypatch.setattr(Scene, "first_buckets", (BucketRules(n=4),))
    monkeypatch.setattr(Scene, "owner_count", 4)
    scene = Scene(4, FAST)
    lines = [("disk", name, "slow") for name in slow]
    lines += [("hold", f"a>{hidden_at}"), ("a>", "SET k first"), ("tick", 10), ("hold", "d>a"), ("d>", "SET k second")]
    lines += [("deliver", "d>a"), ("a>", "DEL k"), ("deliver",), ("tick", 100)]
    for name in slow:
        lines += [("disk", name, "ok"), ("tick", 10)]
    told = [reply for line in (*lines, ("tick", 100)) for reply in scene.command(*line)]
    assert sorted(told) == ["a< 1", "a< OK", "d< OK"]
    assert scene.command("a>", "RW.AT all GET k") == ["a< nil"]


@pytest.mark.found_a_bug  # seed 950090 of --mixed
def test_a_set_that_a_later_set_has_replaced_succeeds_beside_an_update(monkeypatch):
    """A second SET hides the first one at most owners. A third one is above both, and still under way at the first one's node."""
    monkeypatch.setattr(Scene, "first_buckets", (BucketRules(n=5),))
    monkeypatch.setattr(Scene, "owner_count", 5)
    scene = Scene(5, FAST)
    lines = [("hold", "a>cde"), ("a>", "SET k first"), ("tick", 10), ("d>", "SET k second")]
    lines += [("hold", "cde>a"), ("deliver", "a>cde"), ("hold", "a>*"), ("a>", "SET k third"), ("a>", "GETSET k step")]
    lines += [("deliver", "cde>a"), ("tick", 40), ("deliver",), ("tick", 300)]
    told = [reply for line in lines for reply in scene.command(*line)]
    assert sorted(told) == ["a< OK", "a< OK", "a< third", "d< OK"]
    assert scene.command("a>", "RW.AT all GET k") == ["a< step"]


@pytest.mark.found_a_bug  # seed 10800079 of --mixed
def test_a_set_that_a_majority_hides_is_written_again_at_once_if_the_leaseholder_is_among_them(monkeypatch):
    """Only b gets the first SET before the second. The step of c cannot read the first, and is about to replace both."""
    monkeypatch.setattr(Scene, "first_buckets", (BucketRules(n=5),))
    monkeypatch.setattr(Scene, "owner_count", 5)
    scene = Scene(5, FAST)
    lines = [("hold", "a>cde"), ("a>", "SET k first"), ("tick", 10), ("hold", "d>ab"), ("d>", "SET k second")]
    lines += [("stall", "c>abde", "Read", "PrepareStep"), ("c>", "GETSET k step"), ("deliver", "a>cde")]
    lines += [("deliver",), ("tick", 300)]
    told = [reply for line in lines for reply in scene.command(*line)]
    assert "a< OK" in told and "d< OK" in told
    assert {*told, *scene.command("b>", "RW.AT all GET k")} - {"a< OK", "d< OK"} in (
        {"c< first", "b< step"},
        {"c< second", "b< first"},
    )


@pytest.mark.found_a_bug  # seed 7000003 of --mixed
@pytest.mark.parametrize("far", [("tick", 10), ("crash", "e"), ("cut", "a>e")], ids=lambda line: line[0])
def test_a_hidden_set_waits_for_the_owners_of_its_datacenter_whatever_distant_ones_do(far, monkeypatch):
    """The first answer reports a second SET, and a step replaces both. The next answer shows that the second came later."""
    monkeypatch.setattr(Scene, "first_buckets", (BucketRules(n=4),))
    monkeypatch.setattr(Scene, "owner_count", 5)
    scene, at = Scene(5, FAST, tuple("xxxxy")), "RW.AT local_quorum"
    scene.command(*far)
    lines = [
        ("hold", "a>cd"),
        ("hold", "bc>a"),
        ("a>", f"{at} SET k first"),
        ("tick", 10),
        ("d>", f"{at} SET k second"),
    ]
    lines += [("a>", f"{at} GETSET k step"), ("deliver", "a>d"), ("deliver", "a>c"), ("deliver", "c>a")]
    told = [reply for line in (*lines, ("deliver",), ("tick", 300)) for reply in scene.command(*line)]
    assert sorted(told) == ["a< OK", "a< second", "d< OK"]
    assert scene.command("a>", f"{at} GET k") == ["a< step"]


@pytest.mark.found_a_bug  # seed 7040040 of --mixed
@pytest.mark.parametrize(("update", "value"), [("DEL k", "nil"), ("GETSET k late", "late")])
def test_a_set_that_has_ended_in_another_datacenter_is_not_written_again_above_an_update(update, value, monkeypatch):
    """The owners in y get the SET while another step has the lease there, so they report it to whoever hides it."""
    monkeypatch.setattr(Scene, "owner_count", 6)
    scene = Scene(6, FAST, tuple("xxxyyy"))
    lines = [("tick", 10), ("hold", "abc>def"), ("hold", "def>abc"), ("stall", "d>ef", "AcquireLease")]
    lines += [("d>", "PERSIST k"), ("f>", "SET k early"), ("tick", 10), ("a>", update)]
    lines += [("deliver", "abc>def"), ("deliver",), ("tick", 300)]
    told = [reply for line in lines for reply in scene.command(*line)]
    assert told[0] == "f< OK" and len(told) == 3
    assert scene.command("a>", "RW.AT all GET k") == [f"a< {value}"]
