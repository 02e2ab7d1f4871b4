"""V5: with more than three owners, an update may find a SET before enough owners have acknowledged it."""

from functools import cache, partial
from itertools import count

import pytest
from tests.core import nodes
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.cluster.document import BucketRules


@pytest.mark.found_a_bug  # seed 1595078 of --races
@pytest.mark.parametrize(("is_hidden_at_all", "before"), [(False, ""), (True, ""), (True, "SET k replaced; ")])
@pytest.mark.parametrize("datacenters", ["xxxx", "xxxxx", "xxyy", "xxyyy"])
def test_a_set_that_an_update_has_found_is_not_written_again(datacenters, is_hidden_at_all, before, monkeypatch):
    """The SET of a reaches only b, which shares it. After each round trip of b in turn, a second SET hides it at the others."""
    n = len(datacenters)
    monkeypatch.setattr(nodes, "first_document", partial(nodes.first_document, buckets=[BucketRules(n=n)]))
    monkeypatch.setattr(nodes, "_document", cache(nodes._document.__wrapped__))  # other tests share the usual cache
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
