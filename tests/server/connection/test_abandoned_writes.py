"""A write that its client has given up gets no new place in the order, wherever it has waited (R22)."""

from itertools import count

import pytest
from tests.core.nodes import Cluster
from tests.server.fake import Connection
from tests.server.racing import Racing, encoded, parsed, says, script

from ringwise.core.peers.messages import StillWaiting

WRITES = {
    "SET": "SET k old",
    "SET EX": "SET k old EX 100",
    "DEL": "DEL k",
    "GETDEL": "GETDEL k",
    "SET XX": "SET k old XX",
    "APPEND": "APPEND k old",
    "EXPIRE": "EXPIRE k -1",
    "RW.PUT": "RW.PUT k old",
    "MSET": "MSET k old {k}other old",
    "RENAME": "RENAME k elsewhere",
    "shared step": "APPEND k old; APPEND k old",
    "MULTI": "MULTI; SET k old; SET {k}other old; EXEC",
    "MULTI across groups": "MULTI; APPEND k old; SET elsewhere old; EXEC",
    "script": script("return redis.call('SET', KEYS[1], 'old')", "k"),
}
each_write = pytest.mark.parametrize("line", WRITES.values(), ids=list(WRITES))


class Client(Connection):
    """It sends lines at once, and need not wait for their replies."""

    def __init__(self, cluster, node):
        super().__init__(node)
        self._later = cluster.due.setdefault(node.id, [])

    def tell(self, line):
        self._later.append(lambda: self.session.receive(encoded(line)))

    def close(self, reads=True):
        """Closes its sending side. Unless it `reads`, the next reply resets the connection."""
        self.has_closed = True
        self.reads = reads

    @property
    def replies(self):
        return parsed(self.output)


class Scene(Racing):
    """`owner` is the first owner of k, and `node` has no copy."""

    def __init__(self):
        super().__init__(5)
        self.owner, self.node = self.owners[0], self.others[0]
        assert self.client()("RW.AT all SET k first") == "OK"
        self.wait(50)

    def wait(self, ms):
        end_ms = self.now_ms + ms
        self.until(lambda: self.now_ms >= end_ms)

    def send(self, node, line):
        client = Client(self, node)
        client.tell(line)
        return client

    def unload(self, key=b"k", nodes=()):
        for node in nodes or self.owners:
            node.store.cold.add(node.bucket.row_key(key))

    def load(self):
        for node in self.nodes:
            node.store.cold.clear()
            self.due.setdefault(node.id, []).append(node.store.loaded)

    def pause(self, node, ms, is_frozen=False):
        self.frozen.add(node.id)
        self.wait(ms)
        self.frozen.clear()
        assert node.note_gap(self.now_ms, ms)
        node.now.note_delay(ms)
        if not is_frozen:
            node.now.note_arrival(self.now_ms - ms / 2)

    def last_value(self, after_ms=1_500):
        self.wait(after_ms)
        return self.client(self.others[1])("RW.AT all GET k")


def wait_for_disk(scene):
    scene.unload()
    return scene.load


def wait_for_stopped_owner(scene):
    scene.frozen.update(each.id for each in scene.owners)
    return scene.frozen.clear


WAITS = {
    "the disk of its node": ("owner", wait_for_disk),
    "the disk of an owner": ("node", wait_for_disk),
    "owners that are stopped": ("node", wait_for_stopped_owner),
}
each_wait = pytest.mark.parametrize(("through", "hinder"), WAITS.values(), ids=list(WAITS))


@each_write
@each_wait
@pytest.mark.parametrize("closes_after_ms", [0, 300, None], ids=["closes at once", "gives up", "waits"])
def test_a_write_that_has_waited_is_applied_only_if_its_client_is_there(line, through, hinder, closes_after_ms):
    scene = Scene()
    end_wait = hinder(scene)
    client = scene.send(getattr(scene, through), line)
    scene.wait(closes_after_ms or 0)
    client.has_closed = closes_after_ms is not None
    scene.wait(700 - (closes_after_ms or 0))
    end_wait()
    assert (scene.last_value() == "first") == client.has_closed, client.replies


@each_write
@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("gives_up", [False, True], ids=["closes at once", "gives up"])
def test_after_a_short_wait_only_the_write_of_a_client_that_has_waited_is_dropped(line, through, gives_up):
    scene = Scene()
    scene.unload()
    client = scene.send(getattr(scene, through), f"PING; {line}")
    scene.wait(250 * gives_up)
    client.close()
    scene.wait(400 - 250 * gives_up)
    scene.load()
    assert (scene.last_value() == "first") == gives_up


@pytest.mark.parametrize("through", ["owner", "node"])
def test_a_step_that_has_waited_within_its_run_does_not_replace_a_later_write(through):
    scene = Scene()
    assert scene.client()("RW.AT all SET {k}cold first") == "OK"
    scene.unload(b"{k}cold", [scene.owner])
    client = scene.send(
        getattr(scene, through), script("redis.call('GET', '{k}cold') redis.call('SET', 'k', 'old')", "{k}a")
    )
    scene.wait(250)
    client.close()
    assert scene.client(scene.owners[1])("SET k new") == "OK"
    scene.wait(150)
    scene.load()
    assert scene.last_value() == "new"


@each_write
@pytest.mark.parametrize("closes_after_ms", [0, 300])
@pytest.mark.parametrize("reads", [False, True], ids=["closes", "shuts down"])
def test_a_write_behind_its_own_pipeline_is_dropped_only_if_a_reply_bounces(line, closes_after_ms, reads):
    scene = Scene()
    scene.unload()
    client = scene.send(scene.owner, f"GET k; {line}")
    scene.wait(closes_after_ms)
    client.close(reads)
    scene.wait(600)
    scene.load()
    assert (scene.last_value() != "first") == reads
    assert client.replies[0] == "first"
    assert str(client.replies[-1]).startswith("-TRYAGAIN") != reads


@pytest.mark.parametrize("reads", [False, True], ids=["closes", "shuts down"])
def test_a_queued_write_is_dropped_only_if_a_reply_bounces(reads):
    scene = Scene()
    scene.unload(b"cold", scene.nodes)
    client = scene.send(scene.owner, "SET cold 1; DEL k; SET k old")
    scene.wait(300)
    client.close(reads)
    scene.load()
    assert scene.last_value() == ("old" if reads else "first")


def test_a_client_that_wants_no_replies_never_counts_as_waiting():
    scene = Scene()
    scene.unload()
    client = scene.send(scene.owner, "PING; CLIENT REPLY OFF; APPEND k 1; GET k; APPEND k 2")
    scene.wait(250)
    client.close(reads=False)
    scene.wait(150)
    scene.load()
    assert scene.last_value() == "first12"


@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("line", ["DEL k", "APPEND k old", "GETDEL k"])
def test_a_step_that_waits_for_the_lease_of_a_stopped_owner_is_dropped(line, through):
    scene = Scene()
    holder = scene.owners[2]
    scene.unload(nodes=[holder])
    scene.client(holder).start(says("PERSIST k"))
    scene.wait(20)
    scene.frozen.add(holder.id)
    client = scene.send(getattr(scene, through), line)
    scene.wait(300)
    client.close()
    scene.wait(1_500)
    scene.frozen.clear()
    scene.load()
    assert scene.last_value() == "first"


def test_a_set_that_waits_behind_one_whose_owner_is_lost_is_dropped():
    scene = Scene()
    scene.frozen.add(scene.owner.id)
    scene.send(scene.node, "SET k other")
    scene.wait(20)
    scene.cut(scene.node, scene.owner)
    client = scene.send(scene.node, "SET k old")
    scene.wait(300)
    client.close()
    assert scene.client(scene.owners[1])("SET k new") == "OK"
    scene.wait(1_500)
    scene.frozen.clear()
    scene.connect(scene.node, scene.owner)
    scene.connect(scene.owner, scene.node)
    assert scene.last_value() == "new"


def test_what_follows_a_dropped_write_is_dropped_too():
    scene = Scene()
    scene.unload()
    client = scene.send(scene.owner, "APPEND k old; GET k; SET free old")
    client.close(reads=False)
    scene.wait(700)
    scene.load()
    assert scene.last_value() == "first"
    assert scene.client()("GET free") is None


def test_a_flush_that_has_waited_for_its_majority_is_dropped():
    scene = Scene()
    scene.frozen.update(each.id for each in scene.nodes[1:])
    scene.send(scene.nodes[0], "FLUSHDB")  # Its proposal is under way, and the next one waits.
    scene.wait(20)
    client = scene.send(scene.nodes[0], "FLUSHALL")
    scene.wait(300)
    client.close()
    scene.frozen.clear()
    scene.until(lambda: client.replies)
    assert "may have given it up" in client.replies[0]


def test_a_move_that_has_taken_its_member_is_finished():
    scene = Scene()
    assert scene.client()("RW.AT all SADD source member") == 1
    client = scene.send(scene.node, "RW.AT one SMOVE source target member")
    scene.until(lambda: b"target" in client.session.client.written.keys)
    client.session.client.permit.patience.has_left = True
    scene.wait(100)
    assert scene.client()("RW.AT all SMEMBERS target") == ["member"]


# -- a node that has stood still


@each_write
@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("closes_after_ms", [0, 50, None], ids=["has closed", "its close follows", "waits"])
def test_after_a_pause_an_old_connection_writes_only_if_it_stays_open(line, through, closes_after_ms):
    scene = Scene()
    node = getattr(scene, through)
    client = Client(scene, node)
    scene.pause(node, 1_200)
    client.tell(f"GET k; {line}")
    scene.wait(closes_after_ms or 0)
    client.has_closed = closes_after_ms is not None
    assert (scene.last_value() == "first") == client.has_closed == client.is_closed
    assert client.replies[0] == "first"
    assert str(client.replies[-1]).startswith("-") == client.has_closed


@pytest.mark.parametrize("closes", [False, True])
def test_after_a_pause_a_transaction_that_was_queued_before_is_executed_only_if_its_client_is_there(closes):
    scene = Scene()
    client = scene.send(scene.node, "MULTI; SET k old")
    scene.wait(20)
    scene.pause(scene.node, 1_200)
    client.tell("EXEC")
    client.has_closed = closes
    assert scene.last_value() == ("first" if closes else "old")


@each_write
@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("pause_ms", [1_200, 4_000])
@pytest.mark.parametrize("closes", [False, True])
def test_after_a_pause_a_write_that_still_waits_is_refused_only_if_its_client_has_closed(
    line, through, pause_ms, closes
):
    scene = Scene()
    node = getattr(scene, through)
    scene.unload()
    client = scene.send(node, line)
    scene.wait(20)
    client.has_closed = closes
    if through == "node" and not closes:
        scene.load()  # Only the client's node is slow, and the owner's answer waits for it.
    scene.pause(node, pause_ms)
    scene.load()
    assert (scene.last_value() == "first") == closes, client.replies
    assert str(client.replies[-1]).startswith("-") == closes, client.replies


def moments_of(line, through):
    """Yields a scene and its client at several moments of the write."""
    for turns in (int(1.7**power) - 1 for power in count(1)):
        scene = Scene()
        client = scene.send(getattr(scene, through), line)
        for _ in range(turns):
            scene.advance()
        if len(client.replies) == len(line.split(";")):
            return
        yield scene, client


@each_write
@pytest.mark.parametrize("through", ["owner", "node"])
def test_a_frozen_machine_lets_no_write_hide_a_later_one_before_the_lost_close_has_come(line, through):
    for scene, client in moments_of(line, through):
        node = getattr(scene, through)
        scene.frozen.add(node.id)
        scene.wait(1_100)
        assert scene.client(scene.owners[1])("SET k new") == "OK"
        scene.pause(node, 1_500, is_frozen=True)
        scene.wait(1_500)
        client.close(reads=False)
        assert scene.last_value() == "new", client.replies


@each_write
@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("is_frozen", [False, True], ids=["process", "machine"])
def test_a_client_that_waits_through_a_pause_is_not_refused_wherever_its_write_was(line, through, is_frozen):
    for scene, client in moments_of(f"{line}; GET k", through):
        scene.pause(getattr(scene, through), 1_200, is_frozen)
        value = scene.last_value(3_000)
        assert len(client.replies) == len(line.split(";")) + 1 and "TRYAGAIN" not in str(client.replies)
        assert "UNKNOWN" in str(client.replies) or client.replies[-1] == value != "first", client.replies


@pytest.mark.parametrize("through", ["owner", "node"])
@pytest.mark.parametrize("is_frozen", [False, True], ids=["process", "machine"])
def test_a_read_stays_behind_the_held_write_of_its_pipeline(through, is_frozen):
    scene = Scene()
    node = getattr(scene, through)
    scene.unload()
    scene.send(node, "GET k")
    scene.wait(10)
    client = scene.send(node, "SET k 1; SET k 2; GET k")
    scene.wait(10)
    if through == "node":
        scene.load()
    scene.pause(node, 1_200, is_frozen)
    scene.load()
    assert scene.last_value(3_000) == "2" and client.replies == ["OK", "OK", "2"]


@pytest.mark.found_a_bug  # seed 10800005 of --mixed
def test_a_read_behind_a_held_write_loads_its_record_again_if_that_has_left_memory():
    scene = Scene()
    scene.unload(b"k", [scene.owner])
    client = scene.send(scene.owner, "SET k 1")
    scene.wait(10)
    reader = scene.send(scene.owners[1], "RW.AT all GET k")
    scene.wait(10)
    scene.pause(scene.owner, 1_200, is_frozen=True)
    scene.load()
    scene.wait(10)
    scene.unload(b"k", [scene.owner])
    scene.wait(2_000)
    scene.load()
    assert scene.last_value() == "1" and client.replies == ["OK"] and reader.replies


def test_the_writes_of_one_key_that_a_paused_owner_has_refused_are_sent_again_in_their_order():
    scene = Scene()
    scene.unload()
    client = scene.send(scene.node, "SET k 1; SET k 2")
    scene.wait(20)
    scene.pause(scene.owner, 1_010)
    scene.load()
    assert scene.last_value() == "2" and client.replies == ["OK", "OK"]


def test_a_queued_write_waits_for_no_reply_that_is_behind_it():
    scene = Scene()
    scene.unload(b"cold", scene.nodes)
    client = scene.send(scene.owner, "CLIENT REPLY SKIP; SET cold 1; DEL k; RENAME a b")
    scene.wait(300)
    client.close()
    scene.load()
    scene.until(lambda: len(client.replies) == 2)


def test_no_write_is_held_for_longer_than_tcp_waits():
    node = Cluster(3).nodes[0]
    assert node.note_gap(0, 8 * 3_600_000) and node.now.closes_until_ms == 120_000


def test_after_a_pause_a_set_is_not_written_again_above_a_later_one():
    scene = Scene()
    others = scene.owners[1:]
    scene.frozen.update(each.id for each in others)
    client = scene.send(scene.owner, "SET k old")
    scene.wait(10)
    held = [(link, link.wire) for link in (scene.links[scene.owner.id, each.id] for each in others)]
    for link, _ in held:
        link.wire = []
    scene.frozen = {scene.owner.id}
    assert scene.client(others[0])("SET k new") == "OK"
    for link, wire in held:
        link.wire[:0] = wire
    client.close()
    scene.pause(scene.owner, 1_200)
    assert scene.last_value() == "new"
    assert client.replies[0].startswith("-UNKNOWN")


def test_readers_new_connections_and_later_writes_are_not_disturbed_by_a_pause():
    scene = Scene()
    old = Client(scene, scene.node)
    scene.pause(scene.node, 1_200)
    old.tell("GET k")
    scene.wait(20)
    assert scene.client(scene.node)("SET k new") == "OK"
    scene.wait(2_200)
    old.tell("SET k newer")
    assert scene.last_value() == "newer"
    assert old.replies == ["first", "OK"] and not old.is_closed


def test_a_pop_whose_answer_was_lost_in_a_pause_is_still_found_by_its_receipt():
    scene = Scene()
    assert scene.client()("RPUSH {k}jobs a b") == 2
    client = scene.send(scene.node, "LPOP {k}jobs")
    answers = scene.back[scene.node.id, scene.owner.id]
    scene.until(lambda: any(b"a" in frame and b"$1" in frame for frame in answers.wire))
    answers.wire.clear()
    scene.pause(scene.node, 1_200)
    scene.until(lambda: client.replies)
    assert client.replies == ["a"]
    assert scene.client()("LRANGE {k}jobs 0 -1") == ["b"]


@pytest.mark.parametrize(
    ("members", "gap_ms", "busy_ms", "is_pause"),
    [
        (3, 900, 0, False),
        (3, 1_100, 0, True),
        (3, 3_000, 2_500, False),
        (3, 11_000, 11_000, True),
        (1, 5_000, 0, False),
    ],
)
def test_only_a_member_among_others_that_has_stood_still_distrusts_its_connections(members, gap_ms, busy_ms, is_pause):
    node = Cluster(members).nodes[0]
    assert node.note_gap(20_000, gap_ms, busy_ms) == is_pause


def test_an_owner_that_has_not_heard_of_a_longer_wait_gets_the_write_again():
    scene = Scene()
    scene.unload()
    client = scene.send(scene.node, "APPEND k !")
    scene.wait(20)
    scene.owner._receivers[StillWaiting] = lambda _link, _message: None
    for node in scene.nodes:
        node.now.note_delay(2_000)
    scene.wait(1_400)
    scene.load()
    assert scene.last_value() == "first!"
    assert client.replies == [6]
