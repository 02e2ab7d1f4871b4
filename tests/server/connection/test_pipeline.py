"""Which commands of a connection begin at once, which wait, and how they are counted (B1, B2, B3)."""

import pytest
from tests.server.connection.wires import Site, fields_in
from tests.server.racing import Racing, encoded, parsed
from tests.server.real_node import RealConnection

from ringwise.server.connection.patience import FRESH_MS, HOLD_MS
from ringwise.server.connection.window import WINDOW_MIN

# The keys are those that reach the node before it has answered anything.
PIPELINES = {
    "SET a 1; SET a 2; GET c; SET b 1 EX 9": "a a c b",
    "SET a 1; GET a; SET b 1": "a",
    "RW.AT one MSET a 1 b 1; STRLEN b; SET c 1": "a b",
    "SET a 1; EXPIRE a 9; SET b 1; INCR b; INCR b; SET c 1": "a b c",
    "SET a 1; EVAL return%20redis.call('TYPE',ARGV[1]) 1 s a; SET b 1": "a",
    "INCR s; EVAL return%20redis.call('TYPE',ARGV[1]) 1 s b; SET b 1": "s",
    "GET a; SET a 1; SET b 1": "a",
    "STRLEN a; SET a 1": "a",
    "GET a; INCR a": "a",
    "GET a; STRLEN b; INCR c; NONSENSE; SET d 1": "a b c d",
    "INCR a; GET b; GET a; SET c 1": "a b",
    "INCR a; INCR b; INCR b": "a b",
    "INCR a; INCR a; INCR a; GET a; SET b 1": "a",
    "SET a 1; PUBLISH news 1; SET b 1": "a",
    "SET a 1; PING; PUBLISH news 1; SET b 1": "a",
    "PUBLISH news 1; PUBLISH news 2; SET a 1; PUBLISH news 3; SET b 1": "a",
    "SET a 1; RPUSH q 1; SET b 1": "a b",
    "SET a 1; RPUSH q 1; RPUSH q 2; LPOP q; SET b 1": "a b",
    "SET a 1; RPUSH q 1; LLEN q; SET b 1": "a",
    "SET a 1; RPUSH q 1; PING; SET b 1": "a",
    "SET a 1; RPUSH q 1; NONSENSE; SET b 1": "a",
    "SET a 1; DEL d; GET e; DEL d e; SET b 1": "a e",
    "INCR a; INCR b; INCR a; SET c 1": "a b c",
    "SET a 1; MULTI; INCR b; EXEC; SET c 1": "a",
    "SET a 1; PING; MULTI; INCR b; EXEC": "a",
    "MULTI; INCR a; INCR a; EXEC; SET b 1; SET c 1": "a",
    "MULTI; INCR a; DISCARD; SET b 1": "b",
    "MULTI; MULTI; INCR a; EXEC": "a",
    "GET a; MULTI; INCR a; EXEC": "a",
    "SET a 1; RPUSH q 1; EVAL return%201 1 s": "a",
    "SET a 1; RPUSH q 1; INCR q2; INCR q2; GET q2": "a q2",
    "SET a 1; NONSENSE; PUBLISH news 1; SET b 1": "a",
    "SET a 1; WAIT 2 0; PUBLISH news 1; SET b 1": "a",
    "INCR t; SET {t}a 1; SET b 1": "t",
}


def one_by_one(line):
    wire = Site().open()
    return [reply for command in line.split(";") for reply in wire(command)]


def room_of(site, wire):
    """Returns how many commands begin at once."""
    site.begun()
    wire(";".join(f"SET key{number} 1" for number in range(5 * WINDOW_MIN)))
    return len(site.begun().split())


@pytest.mark.parametrize("count", [1, 5])
def test_no_command_overtakes_a_transaction_on_its_keys(count):
    line = "SET a 0; MSET a 1 b 22; STRLEN b; SET a 3; MGET a b; RENAME b c; GET b; GET c; DEL a c; SET c 4; MGET a c"
    replies = parsed(RealConnection(Racing(count)).send(encoded(line)))
    assert replies == ["OK", "OK", 2, "OK", ["3", "22"], "OK", None, "22", 2, "OK", [None, "4"]]


@pytest.mark.parametrize("is_one_read", [True, False])
@pytest.mark.parametrize(("line", "begun"), PIPELINES.items())
def test_a_command_waits_only_if_it_could_overtake_another(line, begun, is_one_read):
    site = Site(delay=True)
    wire = site.open()
    line = f"PING; {line}" if is_one_read else line  # Its reply lets the backlog go on.
    replies = [reply for part in ([line] if is_one_read else line.split(";")) for reply in wire(part)]
    assert site.begun() == begun
    assert wire.session.busy() and len(site.admission.holders) == 1
    assert replies + wire.rest() == one_by_one(line)
    assert not (wire.session.busy() or site.admission.holders) and wire.reading
    assert site.clients.commands_total == len(line.split(";")) == site.node.bucket.requests
    assert room_of(site, wire) in (WINDOW_MIN, 2 * WINDOW_MIN, 4 * WINDOW_MIN)


def test_the_window_counts_the_commands_of_all_reads():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1; SET b 1")
    assert room_of(site, wire) == WINDOW_MIN - 2


def test_commands_whose_shared_step_is_refused_run_one_by_one_and_later_ones_share_again():
    site = Site()
    wire = site.open("SET text a")
    site.node.fail[b"k"] = site.node.bucket.no_room()
    site.begun()
    assert len(wire("INCR k; INCR k; INCR k")) == 3
    assert site.begun() == "k k k k"
    assert wire("INCR n; INCR n") == [1, 2]
    assert site.begun() == "n"


def test_plain_gets_and_sets_need_no_table():
    site = Site()
    wire = site.open("SET a 1; set b 1 px 900; SETEX c 9 1; GET a; get nothing")
    assert not site.clients.calls and site.clients.commands_by_name() == {"set": 3, "get": 2}
    assert wire("PTTL b; TTL c; TTL a") == [900, 9, -1]
    longest = "k" * site.node.config.key_bytes_max
    assert wire(f"SET {longest} 1; GET {longest}") == ["OK", "1"] and not {"get", "set"} & site.clients.calls.keys()
    for refused in (f"SET {longest}k 1", "SET a 1 EX 0", "SET a 1 EX 1x", f"SET a 1 EX {'9' * 18}", "SET a 1 EX 1 a"):
        assert wire(refused)[0].startswith("-ERR"), refused
    assert wire.run("SET", "", "1").startswith(b"-ERR the key is empty")


def test_a_get_in_a_grouped_bucket_is_a_step():
    site = Site()
    wire = site.open("RW.BUCKET CREATE group GROUPED yes; SELECT group")
    site.node.log.clear()
    assert wire("SET a 1") + wire("GET a") == ["OK", "1"]
    assert wire("GET a; GET b; SET a 2; GET a") == ["1", None, "OK", "2"]
    assert "get" not in {operation for operation, _, _ in site.node.log}
    assert (site.clients.calls["set"], site.clients.calls["get"]) == (2, 0)
    assert wire.run("GET", "").startswith(b"-ERR the key is empty")


@pytest.mark.parametrize("read", ["GET {}", "STRLEN {}"])
def test_many_busy_connections_begin_with_few_reads_each(read):
    site = Site(delay=True)
    counts = []
    for _ in range(6):
        site.open()(";".join(read.format(number) for number in range(WINDOW_MIN)))
        counts.append(len(site.begun().split()))
    assert counts == [32, 8, 4, 2, 2, 1]


def test_a_whole_transaction_is_answered_in_one_write():
    site = Site(delay=True)
    wire = site.open()
    assert wire("MULTI; INCR a; EXEC") == [] and wire.rest() == ["OK", "QUEUED", [1]]
    assert wire("MULTI; INCR a; INCR a; EXEC") == [] and wire.rest() == ["OK", "QUEUED", "QUEUED", [2, 3]]
    assert wire("PING; MULTI; INCR a; EXEC") == ["PONG", "OK", "QUEUED"] and wire.rest() == [[4]]
    assert wire("MULTI; INCR a; EXEC; PING") == ["OK", "QUEUED"] and wire.rest() == [[5], "PONG"]


@pytest.mark.parametrize("before", ["", "MULTI;", "SUBSCRIBE news;"])
def test_nothing_runs_behind_quit(before):
    site = Site()
    wire = site.open()
    assert wire(f"{before} QUIT; SET a 1; PING")[-1] == "OK" and wire.is_closed
    assert site.begun() == "" and site.clients.commands_total == 1 + bool(before)


def test_client_reply_drops_the_replies_of_commands_that_have_waited_too():
    site = Site(delay=True)
    wire = site.open()
    replies = wire("GET a; CLIENT REPLY SKIP; SET a 1; GET a; CLIENT REPLY OFF; INCR a; INCR a; CLIENT REPLY ON; GET a")
    assert replies + wire.rest() == [None, "1", "OK", "3"]
    assert wire("CLIENT REPLY SKIP") + wire("ECHO 1; ECHO 2; ECHO 3") == ["2", "3"]


def test_a_subscriber_gets_its_own_message_between_the_right_replies():
    wire = Site().open("HELLO 3; SUBSCRIBE news")
    assert wire("PUBLISH news 1; ECHO after") == [1, ["message", "news", "1"], "after"]


def test_what_follows_subscribe_in_resp2_is_refused_until_the_subscription_ends():
    wire = Site().open()
    _, refused, command, pong, _, echo = wire("SUBSCRIBE a; CLIENT ID; COMMAND; PING; UNSUBSCRIBE; ECHO 1")
    assert "'client|id'" in refused and "'command'" in command and (pong, echo) == (["pong", ""], "1")
    assert wire("SUBSCRIBE a; RESET; ECHO 2")[1:] == ["RESET", "2"]


@pytest.mark.parametrize(
    ("line", "command"), [("GET a; SET b 1", "set"), ("GET a; STRLEN b", "strlen"), ("MULTI; GET a; INCR b", "incr")]
)
def test_client_list_names_the_last_command_and_its_time(line, command):
    site = Site()
    wire = site.open()
    site.node.now.wall_ms += 5_000
    wire(line)
    site.node.now.wall_ms += 2_000
    shown, own = map(fields_in, site.open()("CLIENT LIST")[0].splitlines())
    assert (shown["cmd"], shown["age"], shown["idle"], own["cmd"]) == (command, "7", "2", "NULL")


@pytest.mark.parametrize("line", ["NONSENSE; GET a; SET a 1; GET b", "GET a; MULTI; NONSENSE; SET a 1; EXEC"])
@pytest.mark.parametrize("closes", [False, True])
def test_after_a_pause_the_first_write_of_an_old_connection_waits_for_its_close(line, closes):
    site = Site()
    wire = site.open()
    site.node.now.note_standstill(10, 1_000)
    site.node.now.note_arrival(-500)
    site.node.now.now_ms = 20
    replies = wire(line)
    assert site.begun() == "a"
    assert site.open()("SET new 1") == ["OK"]
    wire.has_closed = closes
    for _ in range(4):
        site.node.pass_time(HOLD_MS)
        replies += wire.rest()
    assert len(replies) == len(line.split(";")) and wire.is_closed == closes
    assert str(replies[-1]).startswith("-TRYAGAIN") == closes
    assert closes or wire("SET a 2") == ["OK"], "it waits only once"


@pytest.mark.parametrize("line", ["SET b 1; GET b", "INCR b; INCR b"])
@pytest.mark.parametrize("reads", [False, True])
def test_a_client_that_has_waited_and_closed_writes_more_only_if_it_takes_its_reply(line, reads):
    site = Site(delay=True)
    wire = site.open()
    wire("INCR a")
    site.node.now.now_ms += 200
    site.node.peers.timers.run()
    wire.has_closed, wire.reads = True, reads
    assert wire.rest() == [1] and site.begun() == "a"
    assert wire(line) == [] and site.begun() == ""
    site.node.pass_time(HOLD_MS)
    assert [str(reply).startswith("-TRYAGAIN") for reply in wire.rest()] == [not reads] * 2
    assert bool(site.begun()) == reads != wire.is_closed


@pytest.mark.parametrize("has_waited", [False, True], ids=["one read", "many reads"])
@pytest.mark.parametrize("age_ms", [FRESH_MS - 1, FRESH_MS])
def test_a_pipeline_whose_replies_bounce_goes_on_only_while_it_is_fresh(age_ms, has_waited):
    site = Site(delay=True)
    wire = site.open()
    sets = [f"SET key{number} 1" for number in range(3 * WINDOW_MIN)]
    wire(";".join(sets[:WINDOW_MIN] if has_waited else sets))
    wire.has_closed, wire.reads = True, False
    site.node.now.now_ms += age_ms
    wire.rest()
    if has_waited:
        wire.session.receive(encoded(";".join(sets[WINDOW_MIN:])), has_waited)
    site.node.pass_time(HOLD_MS * (age_ms == FRESH_MS))
    wire.rest()
    assert len(site.begun().split()) == (len(sets) if age_ms < FRESH_MS else WINDOW_MIN)


@pytest.mark.parametrize("line", ["SET a 1", "INCR a; SET b 1", "MULTI; INCR a; EXEC", "SET a 1; RPUSH q 1"])
def test_a_client_that_has_shut_its_sending_side_gets_all_replies_before_the_end(line):
    wire = Site(delay=True).open()
    replies = wire(line)
    wire.has_closed = True
    assert wire.session.hung_up() and not (wire.reading or wire.is_closed)
    assert replies + wire.rest() == one_by_one(line)
    assert wire.is_closed or (wire.reading and not wire.session.hung_up())


def test_queued_writes_run_after_their_connection_is_closed_and_then_its_permit_is_free():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1; RPUSH q 1")
    wire.session.closed()
    assert wire.settle() == b"" and site.begun() == "a" and site.admission.holders
    for _ in range(3):
        site.node.release()
        site.node.pass_time(10)
        wire.settle()
    assert site.begun() == "q" and not site.admission.holders


def test_after_a_pause_a_write_behind_an_update_is_not_queued():
    site = Site(delay=True)
    wire = site.open()
    wire("INCR a")
    site.node.now.note_standstill(10, 1_000)
    site.node.now.note_arrival(-500)
    site.node.now.now_ms = 20
    wire.has_closed = True
    assert wire("INCR a") + wire.rest() == [1]
    replies = []
    for _ in range(4):
        site.node.pass_time(HOLD_MS)
        replies += wire.rest()
    assert replies[0].startswith("-TRYAGAIN") and wire.is_closed and site.begun() == "a"


def test_the_commands_of_a_transaction_are_queued_while_its_exec_waits_for_earlier_ones():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1; MULTI; INCR a; INCR a; EXEC")
    assert site.clients.commands_total == 4 and wire.rest() == ["OK", "OK", "QUEUED", "QUEUED", [2, 3]]


def test_garbage_ends_the_connection_and_another_protocol_is_logged():
    for garbage, warnings in ((b"*1\r\n:5\r\n", 0), (b"POST / HTTP/1.1\r\n", 1)):
        for before in (b"", encoded("PING")):
            warned = []
            wire = Site(warn_of_protocol=lambda warned=warned, **fields: warned.append(fields)).open()
            assert parsed(wire.send(before + garbage))[-1].startswith("-ERR Protocol error")
            assert wire.is_closed and len(warned) == warnings
