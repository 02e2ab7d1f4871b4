"""When a connection keeps, borrows and loses its permit while others wait for one (B7)."""

from types import SimpleNamespace

import pytest
from tests.server.connection.wires import Site
from tests.server.racing import encoded, parsed

from ringwise.server.connection.patience import WAITING_MS
from ringwise.server.connection.permit import READ_AHEAD_BYTES


def crowd(site):
    """Begins so many INCRs of the key k that no further one gets a permit. Returns a connection that waits with another."""
    while not site.admission.waiting:
        wire = site.open()
        wire("INCR k")
    site.begun()
    return wire


def holds(wire):
    return wire.session.client.permit.is_held


def test_a_shared_step_keeps_its_permit_when_the_replies_before_it_are_written():
    site = Site(delay=True)
    crowd(site)
    wire = site.open()
    assert wire("PING; INCRBY a 1; INCRBY a 1") == ["PONG"] and site.begun() == "a"
    assert holds(wire)


def test_the_commands_of_a_refused_shared_step_wait_behind_other_connections():
    site = Site(delay=True)
    wire = site.open()
    site.node.fail[b"k"] = site.node.bucket.no_room()
    wire("INCR k; INCR k")
    site.node.fail.clear()
    waiting = crowd(site)
    site.node.release(0)
    assert wire.settle() == b"" and holds(waiting) and not holds(wire)
    waiting.settle()
    assert [type(reply) for reply in wire.rest()] == [int, int]


def test_a_holder_with_an_unanswered_set_begins_no_more_while_another_waits():
    site = Site(delay=True)
    wire = site.open()
    wire("SET a 1")
    crowd(site)
    wire("SET b 1")
    assert site.begun() == "" and holds(wire)
    assert wire.rest() == ["OK", "OK"]


def test_a_connection_that_has_waited_begins_its_whole_window():
    site = Site(delay=True)
    first = crowd(site)
    wire = site.open()
    wire("INCR a; INCR b; INCR k")
    first.session.closed()
    site.open()("INCR k")
    site.node.release(0)
    wire.settle()
    assert site.begun() == "a b k" and site.admission.waiting


def test_a_connection_whose_loan_has_ended_goes_on_beside_its_unanswered_command():
    site = Site(delay=True)
    wire = site.open()
    wire("INCR a")
    wire.session.pause_writing()
    site.node.pass_time(site.node.config.request_timeout_ms)
    assert not holds(wire)
    wire.session.resume_writing()
    wire("SET b 1")
    assert site.begun() == "a b" and holds(wire)


def watching_on_a_busy_node():
    site = Site()
    site.node.store.budget = SimpleNamespace(load=1.0)
    wire = site.open("WATCH w")
    site.node.delay = True
    crowd(site)
    return site, wire


@pytest.mark.parametrize(("early_ms", "is_lent"), [(1, True), (0, False)])
def test_a_watch_keeps_a_permit_between_commands_for_one_request_timeout(early_ms, is_lent):
    site, wire = watching_on_a_busy_node()
    site.node.now.now_ms += site.node.config.request_timeout_ms - early_ms
    assert wire("PING") == ["PONG"] and holds(wire) == is_lent


def test_a_lent_permit_is_used_although_others_wait():
    site, wire = watching_on_a_busy_node()
    wire("PING")
    wire("INCR k")
    assert site.begun() == "k"


@pytest.mark.parametrize("hangs_up", [False, True])
def test_a_client_that_has_hung_up_before_its_wait_for_a_permit_is_dropped_in_the_end(hangs_up):
    site = Site(delay=True)
    wire = site.open()
    wire("INCR k")
    crowd(site)
    wire("GET k; INCR k")
    if hangs_up:
        assert wire.session.hung_up()
    site.node.release(0)
    assert parsed(wire.settle()) == [1] and not holds(wire)
    site.node.pass_time(2 * site.node.config.request_timeout_ms)
    refused = [reply for reply in wire.rest() if str(reply).startswith("-TRYAGAIN")]
    assert len(refused) == 2 * hangs_up and wire.is_closed == hangs_up


def test_a_client_that_has_given_up_its_wait_for_a_permit_writes_nothing():
    site = Site(delay=True)
    wire = crowd(site)
    site.node.now.now_ms += 2 * WAITING_MS
    site.node.peers.timers.run()
    wire.has_closed = True
    assert [reply[:9] for reply in wire.rest()] == ["-TRYAGAIN"] and site.begun() == ""


@pytest.mark.parametrize(("size_bytes", "is_read"), [(READ_AHEAD_BYTES - 1, True), (READ_AHEAD_BYTES, False)])
def test_the_socket_of_a_waiting_connection_is_read_below_the_limit(size_bytes, is_read):
    wire = crowd(Site(delay=True))
    wire.send(b"ECHO ".ljust(size_bytes, b"x"))
    assert wire.reading == is_read


def test_a_transaction_counts_as_an_exec_on_its_last_key():
    wire = Site(delay=True, ordered=True).open()
    wire("MULTI; INCR a; INCR b; EXEC")
    assert wire.session.client.permit.label() == ("exec", b"b")


def test_a_closed_connection_whose_commands_are_answered_frees_its_permit_at_once():
    wire = Site().open()
    wire.session.receive(encoded("SET a 1"))
    assert holds(wire)
    wire.session.closed()
    assert not holds(wire)


def test_a_closed_connection_keeps_its_permit_for_its_last_batch():
    site = Site(delay=True)
    wire = site.open()
    wire.session.receive(encoded("PING"))
    wire.session.receive(encoded("SET a 1"))
    wire.session.closed()
    wire.settle()
    assert holds(wire)
    wire.rest()
    assert not holds(wire)
