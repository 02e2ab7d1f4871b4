"""V5, R7: a pipeline keeps its order on a node whose clock is slow, and that lacks the key's last write."""

import pytest
from tests.core.consensus.ballots import Ballots
from tests.server.racing import script

BEHIND_MS = 500  # This is too little to be corrected (V7), and more than a waits for b.
SETS = ["SETEX k 99 20", "RW.AT quorum SET k 20", "MSET k 20 other 1", "RW.PUT k 20"]
# The commands behind the SET, the last reply, and the value that they leave.
COMMANDS = [
    ("GET k", 20, 20),
    ("MGET k", "[20]", 20),
    ("INCR k", 21, 21),
    ("INCR k; INCR k", 22, 22),
    ("GETSET k 30", 20, 30),
    ("EXPIRE k 99", 1, 20),
    ("MULTI; INCR k; EXEC", "[21]", 21),
    (script("return redis.call('INCR', 'k')"), 21, 21),
]


class Behind(Ballots):
    def begin(self, node):
        node.begin(self.wall_ms - BEHIND_MS * (node.id == self.ids.get("b")), self.now_ms)


def replies_after(level, first, command):
    scene, level = Behind(), f"RW.CONSISTENCY {level}"
    assert scene.play("tick 100", "hold ac>b", f"a> {level}; SET k 10", "tick 200") == ["a< OK"]
    return scene.play(f"b> {level}; {first}; {command}", "deliver", "tick 300", f"a> {level}; GET k")


@pytest.mark.parametrize(("command", "reply", "value"), COMMANDS)
@pytest.mark.parametrize("level", ["quorum", "strong", "linearizable"])
def test_a_command_sees_the_set_before_it(level, command, reply, value):
    assert replies_after(level, "SET k 20", command) == [f"b< {reply}", f"a< {value}"]


@pytest.mark.parametrize("first", SETS)
def test_that_holds_for_each_way_to_set_a_key(first):
    assert replies_after("quorum", first, "INCR k") == ["b< 21", "a< 21"]
