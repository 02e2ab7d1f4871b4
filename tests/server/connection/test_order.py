"""What may pass an unanswered command of the same connection, and what shares a step (B1, B2, B5)."""

import pytest
from tests.server.connection.wires import Site
from tests.server.racing import encoded, parsed, script

from ringwise.core.errors import UnknownOutcome
from ringwise.server.connection.patience import HOLD_MS, WAITING_MS
from ringwise.server.connection.pipeline import CLOSED_CHECK_MS, CLOSED_WAIT_MS

GROUPED = "RW.BUCKET CREATE group GROUPED yes; SELECT group"


@pytest.mark.parametrize(
    ("before", "line", "begun"),
    [
        ("", "INCR {t}a; INCR b; INCR {t}a; SET c 1", "{t}a b c"),
        ("HELLO 3; SUBSCRIBE news", "INCR a; INCR b; INCR a; SET c 1", "a b"),
        (GROUPED, "SET a 1; RPUSH q 1", "a q"),
        (GROUPED, "GET a; SET a 1", "a"),
    ],
)
def test_these_commands_begin_before_any_is_answered(before, line, begun):
    site = Site(delay=True)
    wire = site.open(before)
    wire(f"PING; {line}")
    assert site.begun() == begun


def test_updates_share_a_step_beside_an_unanswered_write():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1; INCR k; INCR k")
    assert wire.rest() == ["OK", 1, 2] and site.begun() == "a k"


@pytest.mark.parametrize(("before", "steps"), [("", 1), ("SET a 1;", 2)])
def test_scripts_across_groups_share_a_step_only_if_all_earlier_commands_are_answered(before, steps):
    site, attempts = Site(delay=True), []

    def attempt(*arguments):
        attempts.append(arguments)
        raise UnknownOutcome(2, 1)

    site.node.transactions.attempt = attempt
    site.node.scripts.note_crossing(b"return 1", [])
    wire = site.open("SCRIPT LOAD return%201")
    wire(f"{before} {script('return 1', 'x', 'y')}; {script('return 1', 'x', 'y')}")
    assert bool(attempts) != bool(before)
    wire.rest()
    assert len(attempts) == steps


def test_a_shared_step_may_end_after_its_connection():
    site = Site(delay=True)
    wire = site.open()
    wire("INCR k; INCR k")
    wire.session.closed()
    assert wire.rest() == []
    other = site.open()
    assert other("GET k") + other.rest() == ["2"]


@pytest.mark.parametrize(
    "reads",
    [
        ["SET a 1", "PING; PUBLISH news 1"],
        ["FLUSHDB; PUBLISH news 1"],
        ["XREAD STREAMS s 0; PUBLISH news 1"],
    ],
)
def test_a_message_is_published_only_when_all_earlier_commands_are_answered(reads):
    site = Site(delay=True)
    wire, subscriber = site.open(), site.open("SUBSCRIBE news")
    for line in reads:
        wire(line)
    assert subscriber.settle() == b""
    wire.rest()
    assert subscriber.rest() == [["message", "news", "1"]]


def test_only_reset_waits_for_an_unconfirmed_subscription():
    site, unconfirmed = Site(), []
    wire = site.open("SUBSCRIBE a")
    site.node.pubsub.confirm = unconfirmed.append
    assert wire("SUBSCRIBE b; SUBSCRIBE c; RESET") == [] and len(unconfirmed) == 2
    assert site.open()("PUBSUB CHANNELS c") == [["c"]]
    for confirm in unconfirmed:
        confirm(None)
    assert wire.rest()[-1] == "RESET"


def test_a_message_follows_the_replies_to_all_commands_that_have_begun():
    site = Site(delay=True)
    wire, publisher = site.open("HELLO 3; SUBSCRIBE news"), site.open()
    for number in "12":
        wire("GET a")
        publisher(f"PUBLISH news {number}")
    assert wire.rest() == [None, ["message", "news", "1"], None, ["message", "news", "2"]]


def test_a_message_passes_a_blocked_command_but_not_the_unwritten_reply_before_it():
    site = Site()
    wire, publisher = site.open("HELLO 3; SUBSCRIBE news"), site.open()
    wire.session.receive(encoded("PUBLISH other 1; BLPOP q 0"))
    publisher("PUBLISH news 1")
    publisher("PUBLISH news 2")
    assert wire.rest() == [0, ["message", "news", "1"], ["message", "news", "2"]]


def test_only_the_replies_of_a_whole_transaction_wait_for_its_exec():
    site = Site(delay=True)
    wire = site.open("MULTI")
    assert wire("INCR a; INCR a; EXEC") == ["QUEUED"] * 2 and wire.rest() == [[1, 2]]
    wire.session.receive(encoded("PING"))
    assert wire("MULTI; INCR a; EXEC") == ["PONG", "OK", "QUEUED"]


def test_in_a_grouped_bucket_no_other_command_of_two_words_is_taken_for_a_get():
    assert Site().open(GROUPED)("INCR a; STRLEN a; GET a") == [1, 1, "1"]


def test_a_linearizable_get_in_a_grouped_bucket_is_no_plain_one():
    site = Site()
    site.open(f"{GROUPED}; RW.CONSISTENCY linearizable; GET a")
    assert site.clients.calls["get"] == 1


def left_amid_a_wait(line):
    """Returns a connection whose client has waited and left. Its first command is answered."""
    site = Site(delay=True)
    wire = site.open()
    for command in line.split(";"):
        wire(command)
    site.node.now.now_ms += 2 * WAITING_MS
    site.node.peers.timers.run()
    wire.has_closed, wire.reads = True, False
    site.node.release(0)
    assert parsed(wire.settle()) == [1]
    site.node.pass_time(HOLD_MS)
    site.begun()
    return site, wire


def test_the_write_of_a_client_that_has_left_is_not_queued_behind_an_update():
    site, wire = left_amid_a_wait("INCR a; INCR b")
    count, refused = wire("INCR b") + wire.rest()
    assert count == 1 and refused.startswith("-TRYAGAIN") and site.begun() == ""


def test_a_client_that_has_left_gets_its_reads_before_the_refusal_of_its_write():
    _, wire = left_amid_a_wait("INCR a")
    value, refused = wire("GET a; SET a 2") + wire.rest()
    assert value == "1" and refused.startswith("-TRYAGAIN") and wire.is_closed


def test_a_client_that_gets_replies_does_not_count_as_waiting():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1; SET b 1")
    site.node.now.now_ms += 2 * WAITING_MS
    site.node.release(0)
    wire.settle()
    site.node.peers.timers.run()
    wire.has_closed = True
    assert wire.rest() + wire("SET c 1") + wire.rest() == ["OK", "OK"]


def test_after_a_pause_an_exec_without_multi_is_only_an_error():
    site = Site()
    wire = site.open()
    site.node.now.note_standstill(10, 10)
    site.node.now.now_ms = 20
    assert wire("EXEC") == ["-ERR EXEC without MULTI"] and not wire.is_closed


@pytest.mark.parametrize("ends", [False, True])
def test_a_closed_connection_checks_its_queued_writes_until_they_begin_or_it_gives_up(ends):
    site, delays_ms = Site(delay=True), []
    after = site.node.after
    site.node.after = lambda delay_ms, call: (delays_ms.append(delay_ms), after(delay_ms, call))
    wire = site.open()
    wire("PING; SET a 1; RPUSH q 1")
    assert not delays_ms
    wire.session.closed()
    wire.settle()
    if ends:
        site.node.release()
    else:
        site.node.now.wall_ms += CLOSED_WAIT_MS
    site.node.pass_time(CLOSED_CHECK_MS)
    assert delays_ms.count(CLOSED_CHECK_MS) == 1 and site.begun() == ("a q" if ends else "a")
