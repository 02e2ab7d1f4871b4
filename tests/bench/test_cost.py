"""With what `make cost` compares."""

from bench import cost
from checks.releases import RELEASES


def test_the_figures_of_the_last_release_hold_only_for_their_python():
    assert RELEASES[-1] == cost.RELEASE
    assert cost.released_figures("3.11.2").keys() >= {"GET", "SET", "INCR"}
    assert not cost.released_figures("2.7")
