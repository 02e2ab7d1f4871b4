"""R7: a pipeline at `linearizable` keeps its order on a node whose clock is slow, and that lacks the key's last write."""

import pytest
from tests.core.consensus.ballots import Ballots

BEHIND_MS = 500  # This is too little to be corrected (V7), and more than a waits for b.


class Behind(Ballots):
    def begin(self, node):
        node.begin(self.wall_ms - BEHIND_MS * (node.id == self.ids.get("b")), self.now_ms)


@pytest.mark.parametrize(
    ("command", "reply", "value"), [("GET k", 20, 20), ("INCR k", 21, 21), ("GETSET k 30", 20, 30)]
)
def test_a_command_sees_the_set_before_it(command, reply, value):
    scene, level = Behind(), "RW.CONSISTENCY linearizable"
    assert scene.play("tick 100", "hold ac>b", f"a> {level}; SET k 10", "tick 200") == ["a< OK"]
    told = scene.play(f"b> {level}; SET k 20; {command}", "deliver", "tick 300", f"a> {level}; GET k")
    assert told == [f"b< {reply}", f"a< {value}"]
