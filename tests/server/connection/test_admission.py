"""B7: requests wait for a place before they begin, and those that have begun are finished."""

import random

import pytest
from tests.server.fake import Connection, FakeNode, request

from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import ReadNotAnswered
from ringwise.server.connection import admission_control
from ringwise.server.connection.admission_control import KIND_PERMITS_MIN, OLDEST_EVERY, PERMITS_AT_REST, PERMITS_MIN
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.reply_batch import LARGE_BYTES
from ringwise.server.connection.window import READS_MIN, WINDOW_MIN

HALF, THIRD = PERMITS_AT_REST // 2, -(-PERMITS_AT_REST // 3)


class Crowd:
    """Holds the connections of one node, which answers only when the test says so."""

    def __init__(self, load=1.0):
        self.node, self.clients, self.connections, self._later = FakeNode(delay=True), Clients(), [], []
        self.node.store.budget.load = load
        self.control = self.clients.admission_at(self.node)

    def send(self, *lines):
        self.connections.append(connection := Connection(self.node, self.clients))
        connection._later = self._later
        return self.send_on(connection, *lines)

    def send_on(self, connection, *lines):
        connection.session.receive(b"".join(request(*line.split()) for line in lines))
        self.settle()
        return connection

    def send_many(self, line, count):
        return [self.send(line.format(len(self.connections))) for _ in range(count)]

    def settle(self):
        self.node.end_turn()
        while self._later:
            self._later.pop(0)()
            self.node.end_turn()

    def answer(self, which=None):
        self.node.release(which)
        self.settle()

    def finish(self):
        while self.node.waiting:
            self.answer()

    def wait(self, ms):
        for _ in range(0, ms, admission_control.ADJUST_MS):
            self.node.pass_time(min(ms, admission_control.ADJUST_MS))
            self.settle()

    def begun(self):
        return [key.decode() for _, key, _ in self.node.log]


def test_a_crowd_waits_in_order_and_all_of_it_is_served():
    crowd = Crowd()
    connections = crowd.send_many("INCR {}", 300)
    assert len(crowd.node.waiting) == HALF
    crowd.wait(5_000)
    crowd.finish()
    assert crowd.begun() == [str(number) for number in range(300)]
    assert {each.output for each in connections} == {b":1\r\n"}
    assert not crowd.control.holders and not crowd.control.waiting


def test_other_kinds_of_commands_pass_a_crowd():
    crowd = Crowd()
    for name in ("INCR", "DECR", "DEL", "LPOP", "RPOP", "SPOP", "GETDEL"):
        crowd.send_many(name + " {}", 50)
    assert len(crowd.node.waiting) <= PERMITS_AT_REST + 7 * KIND_PERMITS_MIN
    crowd.send("GET other")
    assert crowd.begun()[-1] == "other"
    assert crowd.send("PING").output == b"+PONG\r\n"


def test_a_key_that_stalls_keeps_no_other_key_out():
    crowd = Crowd()
    crowd.send_many("INCR hot", 300)
    assert len(crowd.node.waiting) == THIRD
    crowd.wait(3_000)
    crowd.send("INCR other")
    assert crowd.begun()[-1] == "other"


def test_a_long_script_keeps_no_other_script_out():
    crowd = Crowd()
    crowd.send_many("EVAL return(1) 1 {}", 300)
    assert len(crowd.node.waiting) == THIRD
    crowd.wait(3_000)
    crowd.send("EVAL return(2) 1 other")
    assert crowd.begun()[-1] == "other"


@pytest.mark.parametrize(
    ("stalls", "passes"), [("EVAL return(1) 1 {}", "EVAL return(2) 1 other"), ("INCR hot", "INCR other")]
)
def test_those_that_pass_a_stalled_key_go_on_passing_it_when_they_are_late(stalls, passes):
    crowd = Crowd()
    crowd.send_many(stalls, 300)
    for _ in range(20):
        crowd.send(passes)
        assert len(crowd.node.waiting) == THIRD + 1
        crowd.wait(600)
        crowd.answer(THIRD)
    assert crowd.control.permits < PERMITS_AT_REST


def test_requests_that_wait_for_a_lost_owner_keep_no_others_out_of_an_idle_node():
    crowd = Crowd(load=0.1)
    crowd.send_many("SET {} v", HALF)
    crowd.send("SET other v")
    crowd.wait(100)
    assert crowd.begun()[-1] == "other"


def test_open_watches_hold_no_permit_on_an_idle_node():
    crowd = Crowd(load=0.1)
    connections = crowd.send_many("WATCH {}", 300)
    crowd.finish()
    assert {each.output for each in connections} == {b"+OK\r\n"}


def test_a_bulk_load_that_waits_is_not_read_without_a_bound():
    crowd = Crowd()
    crowd.send_many("RPUSH {} v", 100)
    loader, sent = crowd.send("RPUSH list v"), 0
    for _ in range(10):
        while loader.reading:
            crowd.send_on(loader, *["RPUSH list v"] * 1_000)
            sent += 1_000
        crowd.answer()
        crowd.send_many("RPUSH {} v", HALF)
    assert sent <= 2_000


@pytest.mark.parametrize("before", [[], ["SET a 1"]])
def test_a_blocking_pop_whose_client_has_left_is_refused_with_what_follows(before):
    crowd = Crowd()
    crowd.send_many("SET {} v" if before else "BLPOP {} 0", HALF)
    leaving = crowd.send(*before, "BLPOP jobs 0", "SET b 2" if before else "BLPOP more 0")
    assert leaving.session.hung_up()
    crowd.finish()
    assert {"a", "jobs", "b", "more"}.intersection(crowd.begun()) == ({"a"} if before else set())
    assert [line[:9] for line in leaving.output.splitlines()] == [b"+OK"] * len(before) + [b"-TRYAGAIN"] * 2
    assert leaving.is_closed


def test_one_client_that_closes_early_does_not_change_the_order():
    crowd = Crowd()
    crowd.send_many("INCR {}", 100)[50].session.hung_up()
    crowd.wait(400)
    crowd.finish()
    assert crowd.begun() == [str(number) for number in range(100)]


def test_blocked_commands_hold_no_permit():
    crowd = Crowd()
    connections = crowd.send_many("BLPOP {} 0", 300)
    crowd.finish()
    assert all(each.session.client.replies.is_blocked for each in connections)
    assert not crowd.control.holders


def test_a_client_that_closes_at_once_gets_its_writes_applied():
    crowd = Crowd()
    crowd.send_many("SET {} v", 100)
    leaving = crowd.send("SET a 1", "SET b 2")
    assert leaving.reading and leaving.session.hung_up() and not leaving.reading
    crowd.wait(1_400)
    crowd.finish()
    assert leaving.output == b"+OK\r\n+OK\r\n"
    assert not crowd.control.dropped_total and not crowd.node.conditions.all()


def test_a_request_whose_client_has_left_is_dropped_with_the_rest_of_its_connection():
    crowd = Crowd()
    crowd.send_many("INCR {}", 100)
    leaving = crowd.send("SET a 1", "INCR b")
    crowd.send_on(leaving, "SET c 3")
    assert leaving.session.hung_up()
    crowd.wait(1_550)
    crowd.finish()
    assert [line[:9] for line in leaving.output.splitlines()] == [b"-TRYAGAIN"] * 3
    assert leaving.is_closed
    assert sorted(crowd.begun()) == sorted(map(str, range(100)))


def test_a_node_says_that_it_sheds_load_until_the_load_has_fallen():
    crowd = Crowd()
    crowd.send_many("INCR {}", 100)[-1].session.hung_up()
    crowd.wait(1_550)
    assert [each.name for each in crowd.node.conditions.all()] == ["shedding_load"]
    crowd.finish()
    crowd.wait(admission_control.SHEDDING_SHOWN_MS)
    assert not crowd.node.conditions.all()
    assert crowd.control.permits == PERMITS_AT_REST and not crowd.node._calls_later


def test_while_clients_leave_the_newest_go_first_and_the_oldest_keep_a_share():
    crowd = Crowd()
    crowd.send_many("INCR {}", 300)[200].session.hung_up()
    crowd.wait(500)
    for _ in range(2 * OLDEST_EVERY):
        crowd.answer(0)
    numbers = [*map(int, crowd.begun()[HALF:])]
    assert [each for each in numbers if each < 200] == [HALF, HALF + 1]
    assert [each for each in numbers if each > 200] == [*range(299, 301 - 2 * OLDEST_EVERY, -1)]


def test_a_command_keeps_its_permit_when_its_client_leaves():
    crowd = Crowd()
    for each in crowd.send_many("INCR {}", 100)[:HALF]:
        each.session.closed()
    crowd.settle()
    assert len(crowd.begun()) == HALF
    crowd.answer()
    assert len(crowd.begun()) == 2 * HALF


def test_an_exec_does_not_wait_again_after_its_watch():
    crowd = Crowd()
    watcher = crowd.send("WATCH k")
    for number in range(100):
        crowd.send("MULTI", f"INCR {{{number}}}", "EXEC")
    crowd.answer(0)
    assert watcher.take() == b"+OK\r\n" and crowd.control.waiting
    crowd.send_on(watcher, "MULTI", "INCR k", "EXEC")
    assert crowd.begun()[-1] == "k"


@pytest.mark.parametrize(
    ("load", "took_ms", "least", "most"),
    [(1.0, 550, PERMITS_MIN, PERMITS_MIN), (1.0, 150, 44, 90), (0.1, 400, 600, 2000), (1.0, 10, 800, 1400)],
    ids=["slow requests on a busy node", "middling ones", "distant owners", "quick requests on a busy node"],
)
def test_the_permits_follow_the_time_that_requests_take(load, took_ms, least, most):
    crowd = Crowd(load)
    connections = crowd.send_many("SET {} v", 300)
    for _ in range(max(15, 800 // took_ms)):
        crowd.wait(took_ms)
        crowd.answer()
        for number, each in enumerate(connections):
            if each.take():
                crowd.send_on(each, f"SET {number} v")
    assert least <= crowd.control.permits <= most


@pytest.mark.parametrize("seed", range(5))
def test_no_permit_is_lost_and_no_pipeline_gets_a_gap(seed):
    crowd, rng, sent = Crowd(1.0), random.Random(seed), {}
    for step in range(1_500):
        name, choice = f"c{rng.randrange(step // 10 + 40)}", rng.random()
        connection = sent[name][0] if name in sent else None
        if choice < 0.55 and (
            connection is None or (connection.reading and not connection.session.client.transport.closing)
        ):
            lines = [f"RPUSH {name} x"] * rng.choice((1, 1, 2)) + ["GET hot"] * rng.choice((0, 0, 1))
            connection = crowd.send_on(connection, *lines) if connection else crowd.send(*lines)
            sent[name] = connection, sent.get(name, (None, 0))[1] + len(lines)
        elif choice < 0.58 and connection and connection.reading and not connection.session.hung_up():
            connection.session.closed()
        elif choice > 0.97:
            crowd.wait(100)
        elif choice > 0.7 and crowd.node.waiting:
            crowd.answer(rng.randrange(len(crowd.node.waiting)))
    crowd.finish()
    crowd.wait(300)
    assert not crowd.control.holders and not crowd.control.waiting
    for connection, count in sent.values():
        refused = [line.startswith(b"-") for line in connection.output.splitlines()]
        assert refused == sorted(refused)
        assert len(refused) == count or connection.session.client.transport.gone


def test_b3_connections_with_large_values_read_a_few_at_a_time():
    crowd = Crowd()
    for number in range(WINDOW_MIN):
        crowd.node._write(b"%d" % number, Write(bytes(2 * LARGE_BYTES)))
    readers = [crowd.send(*(f"GET {number}" for number in range(WINDOW_MIN))) for _ in range(10)]
    assert len(crowd.node.waiting) < 2 * WINDOW_MIN + READS_MIN * len(readers)
    crowd.finish()
    assert {len(each.take()) for each in readers} == {WINDOW_MIN * (2 * LARGE_BYTES + 11)}


def test_b3_errors_do_not_let_a_connection_read_more_at_a_time():
    crowd = Crowd()
    crowd.send_many("INCR {}", 10)
    crowd.node.fail_level["quorum"] = ReadNotAnswered(needed=2, acknowledged=1)
    reader = crowd.send(*(f"GET {number}" for number in range(WINDOW_MIN)))
    for _ in range(3):
        assert len(crowd.node.waiting) == 10 + READS_MIN
        crowd.answer(10)
    assert reader.take().count(b"-NOQUORUM") == 3
