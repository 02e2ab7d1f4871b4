"""When replies and messages leave, what the slow log gets of them, and when a connection gives its permit back."""

import pytest
from tests.server.connection.wires import Site
from tests.server.racing import encoded, parsed, script

from ringwise.server.connection.admission_control import PERMITS_AT_REST
from ringwise.server.connection.permit import READ_AHEAD_BYTES
from ringwise.server.connection.reply_queue import UNREAD_BYTES_MAX
from ringwise.server.connection.session import BLOCKED_BYTES_MAX
from ringwise.server.monitoring.slow_log import SlowLog

LARGE = b"x" * 300_000


def with_large_value():
    site = Site()
    wire = site.open()
    wire.run("SET", "large", LARGE)
    site.begun()
    return site, wire


@pytest.mark.parametrize(
    ("line", "logged"),
    [
        ("GET a", "GET a"),
        ("PING; GET a; GET b", "GET a"),
        ("GET a; INCR b; GET c", "GET a"),
        ("INCR a; INCR a", "INCR a"),
        ("MULTI; INCR a; EXEC", "EXEC"),
        ("MULTI; INCR a; INCR a; EXEC", "EXEC"),
        ("RW.AT one GET a", "RW.AT one GET a"),
    ],
)
def test_the_slow_log_names_the_command_for_which_the_others_have_waited(line, logged):
    site = Site(delay=True, slow_log=SlowLog(lambda: site.node.now.now_ms))
    wire, log = site.open(), site.clients.slow_log
    wire(line)
    site.node.now.now_ms += 50
    log.next_turn(site.node.now.now_ms)
    site.node.release(0)
    wire.settle()
    [entry] = log.entries
    assert b" ".join(entry.arguments).decode().startswith(logged) and entry.duration_us == 50_000


@pytest.mark.parametrize(
    ("line", "logged"),
    [
        ("BLPOP q 0.001", []),
        ("WAIT 0 0", []),
        ("RW.AT one pw", [[b"RW.AT", b"one", b"(redacted)"]]),
        ("RW.AT", [[b"RW.AT"]]),
    ],
)
def test_the_slow_log_has_no_command_that_is_meant_to_wait_and_no_unknown_word(line, logged):
    site = Site(slow_log=SlowLog(slower_than_us=0))
    wire = site.open()
    site.clients.slow_log.next_turn(0)
    wire(line)
    site.node.pass_time(10)
    wire.settle()
    assert wire.writes == 1 and [entry.arguments for entry in site.clients.slow_log.entries] == logged


@pytest.mark.parametrize("closes", [False, True])
def test_the_message_of_a_script_waits_for_the_earlier_commands_of_its_connection(closes):
    site = Site(delay=True)
    line = script("return redis.call('publish', 'news', 'x')", "k")
    wire, subscriber = site.open(f"SCRIPT LOAD {line.split()[1]}"), site.open("SUBSCRIBE news")
    wire(f"SET a 1; {line}")
    site.node.release(1)
    assert wire.settle() + subscriber.settle() == b""
    if closes:
        wire.session.closed()
    wire.rest()
    assert parsed(subscriber.settle()) == [["message", "news", "x"]]


def test_a_blocked_command_stops_waiting_when_its_connection_closes():
    site, waiters = Site(), set()
    site.node.waiters.add, site.node.waiters.remove = waiters.add, waiters.remove
    wire = site.open("BLPOP q 0")
    assert waiters
    wire.session.closed()
    assert not waiters


def test_a_message_passes_a_blocked_command_but_no_earlier_reply():
    site = Site(delay=True)
    wire, publisher = site.open("HELLO 3; SUBSCRIBE news"), site.open()
    wire("GET a")
    publisher("PUBLISH news 1")
    assert wire("BLPOP q 0") == [] and wire.rest() == [None, ["message", "news", "1"]]
    publisher("PUBLISH news 2; PUBLISH news 3")
    assert [message[2] for message in wire.rest()] == ["2", "3"] and site.node.dirty == []


def test_messages_before_and_behind_an_unanswered_command_share_one_limit():
    site = Site(delay=True)
    wire, publisher = site.open("HELLO 3; SUBSCRIBE news"), site.open()
    wire.unsent_bytes = UNREAD_BYTES_MAX - 1_000
    for slow_subscribers in (0, 1):
        wire("GET a")
        publisher(f"PUBLISH news {'x' * 600}")
        assert site.clients.slow_subscribers == slow_subscribers


def test_a_long_reply_is_not_interrupted_and_in_a_transaction_it_is_whole():
    site, wire = with_large_value()
    wire("HELLO 3; SUBSCRIBE news")
    wire.session.receive(encoded("MGET large large; PING"))
    publisher = site.open()
    while len(wire.output) < len(LARGE) // 2:
        site.node.end_turn()
        wire._later.pop(0)()
    publisher("PUBLISH news 1")
    both = [LARGE.decode()] * 2
    assert wire.rest() == [both, "PONG", ["message", "news", "1"]]
    assert wire("MULTI; MGET large large; EXEC")[-1] == [both]


def test_after_a_large_value_only_a_few_reads_are_under_way():
    site, wire = with_large_value()
    assert wire("GET large") == [LARGE.decode()]
    site.node.delay = True
    for _ in range(6):
        site.open()("SET busy 1")
    site.begun()
    wire(";".join(f"GET {number}" for number in range(20)))
    assert site.begun() == "0 1 2"


def test_a_queued_write_does_not_wait_for_a_large_reply_that_nobody_will_read():
    site, wire = with_large_value()
    site.node.delay = True
    wire.session.receive(encoded("GET large; SET a 1; RPUSH q 1"))
    site.node.release(0)
    wire.session.closed()
    site.node.release()
    assert wire.settle() == b"" and site.begun() == "large a q"


def test_the_socket_is_read_behind_a_blocked_command_up_to_a_limit():
    site = Site()
    wire = site.open()
    assert not wire.session.hung_up()
    wire("BLPOP q 0; PING")
    assert wire.reading and not wire.session.hung_up()
    wire(f"ECHO {'x' * BLOCKED_BYTES_MAX}")
    assert not wire.reading


def crowded():
    """Returns a site at which no further INCR of the key k gets a permit, and the connections that have one."""
    site = Site(delay=True)
    holders = [site.open() for _ in range(PERMITS_AT_REST // 3)]
    for wire in holders:
        wire("INCR k")
    site.begun()
    return site, holders


def test_the_socket_is_read_behind_a_command_that_waits_for_a_permit_up_to_a_limit():
    site, _ = crowded()
    wire = site.open()
    half = f"ECHO {'x' * (READ_AHEAD_BYTES // 2)}"
    wire(f"INCR k; {half}; INCR k")
    wire(half)
    assert site.begun() == "" and wire.reading
    wire(half)
    assert not wire.reading


@pytest.mark.parametrize("closes", [False, True])
def test_a_permit_goes_to_the_next_connection_when_the_commands_of_its_holder_end(closes):
    site, holders = crowded()
    leaving, waiting = site.open(), site.open()
    leaving("INCR k"), waiting("INCR k")
    leaving.session.closed()
    if closes:
        holders[0].session.closed()
    assert parsed(waiting.settle()) == [] and site.begun() == "" and len(site.admission.waiting) == 1
    site.node.release(0)
    waiting.settle()
    assert site.begun() == "k" and not site.admission.waiting


def test_a_closed_connection_whose_command_never_ends_loses_its_permit():
    site, holders = crowded()
    holders[0].session.closed()
    site.node.pass_time(site.node.config.request_timeout_ms)
    assert len(site.admission.holders) == len(holders) - 1


@pytest.mark.parametrize("line", ["", "SET b 1"])
def test_a_closed_connection_has_its_permit_until_its_last_command_ends(line):
    site = Site(delay=True)
    wire = site.open()
    wire("GET a")
    site.node.release()
    if line:
        wire.session.receive(encoded(line))
    wire.session.closed()
    wire.settle()
    assert len(site.admission.holders) == bool(line)
    wire.rest()
    assert not site.admission.holders


def test_a_client_that_hangs_up_while_it_waits_gets_all_but_a_blocking_pop():
    site, _ = crowded()
    wire = site.open()
    wire("NONSENSE; INCR k")
    wire("XREAD BLOCK 1 STREAMS s 0; BLPOP q 0; INCR k")
    assert wire.session.hung_up()
    replies = wire.rest()
    site.node.pass_time(10)
    _, count, entries, *refused = replies + wire.rest()
    assert count > 0 and entries is None
    assert [reply[:9] for reply in refused] == ["-TRYAGAIN"] * 2 and wire.is_closed


def test_a_holder_begins_more_only_while_nobody_waits():
    site, holders = crowded()
    site.open()("SET other 1")
    holders[0]("SET a 1")
    assert site.begun() == "other a"
    site.open()("INCR k")
    holders[1]("SET b 1")
    assert site.begun() == ""
