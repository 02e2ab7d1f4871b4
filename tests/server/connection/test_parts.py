"""The small parts of a connection: its transport, backlog and login, and what it counts and shows."""

from types import SimpleNamespace

import pytest
from tests.server.connection.wires import Site, fields_in
from tests.server.fake import MEMBERS, FakeNode, formed_topology
from tests.server.racing import encoded

from ringwise.core.fibers import Cancelled, Fibers
from ringwise.core.gossip.packets import State
from ringwise.core.pubsub.subscriptions import CHANNEL
from ringwise.server.access.rights import OF_ADMIN, OF_NOBODY
from ringwise.server.commands.table import TABLE
from ringwise.server.connection.backlog import Backlog
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.login import Login
from ringwise.server.connection.session import BLOCKED_BYTES_MAX, UNAUTHENTICATED_BYTES_MAX, Session
from ringwise.server.monitoring.slow_log import SlowLog

NOAUTH = "-NOAUTH Authentication required."


def with_password(**settings):
    """Returns a site whose default user needs a password, and a connection that needs to send none."""
    site = Site(**settings)
    return site, site.open("ACL SETUSER default resetpass >pw")


def test_a_mistake_in_a_callback_is_reported_and_aborts_the_connection():
    events = []
    session = Session(
        FakeNode(),
        TABLE,
        events.append,
        lambda: events.append("closed"),
        abort=lambda: events.append("aborted"),
        later=lambda callback: callback(),
        pause_reading=list,
        resume_reading=list,
        clients=Clients(report=lambda mistake, _address: events.append(type(mistake))),
    )
    session.client.transport.guarded(int)("no number")
    assert events == [ValueError, "aborted"]


@pytest.mark.parametrize(
    ("closes", "may_cancel", "outcome"), [(False, True, "goes on"), (True, False, "goes on"), (True, True, "cancelled")]
)
def test_a_fiber_ends_with_its_connection_only_if_it_may(closes, may_cancel, outcome):
    wire, outcomes = Site().open(), []

    def work():
        try:
            wire.session.client.transport.wait_for_next_turn(may_cancel)
        except Cancelled:
            outcomes.append("cancelled")
        else:
            outcomes.append("goes on")

    Fibers().start(work)
    if closes:
        wire.session.closed()
    wire.settle()
    assert outcomes == [outcome]


def test_a_backlog_goes_on_once_in_a_turn_and_is_resumed_only_meanwhile():
    wire, seen = Site().open(), []
    backlog = Backlog(wire.session.client.transport, lambda: seen.append(backlog.is_resumed))
    assert not backlog.is_resumed
    backlog.resume_later()
    backlog.resume_later()
    wire.settle()
    assert seen == [True] and not backlog.is_resumed


def test_a_flush_without_replies_writes_nothing():
    wire = Site().open()
    wire.session.flush()
    assert wire.writes == 0 and wire("PING") == ["PONG"]


def test_a_connection_asks_for_one_flush_in_a_turn():
    site = Site()
    wire = site.open()
    wire.session.receive(encoded("PING; PING"))
    assert site.node.dirty == [wire.session]


@pytest.mark.parametrize("authenticated", [False, True])
def test_an_early_client_loses_its_rights_only_if_it_was_let_in_without_a_password(authenticated):
    login = Login(needs_admin_password=False)
    login.reset(None, authenticated)
    assert login.follow(formed_topology().document, needs_no_login=False) == authenticated
    assert (login.rights is OF_NOBODY) == authenticated


def test_an_early_client_that_has_sent_a_password_keeps_its_rights():
    login = Login(needs_admin_password=True)
    login.accept(OF_ADMIN)
    for document in (None, formed_topology().document):
        assert not login.follow(document, needs_no_login=False) and login.rights is OF_ADMIN


def test_commands_wait_while_the_password_before_them_is_checked():
    checks = []
    wire = Site(passwords=SimpleNamespace(check=lambda _user, _password, _address, done: checks.append(done))).open()
    assert wire("AUTH pw; PING") == []
    checks.pop()("")
    assert wire.rest() == ["OK", "PONG"]


def test_a_client_that_needs_a_password_is_told_so_where_all_others_are_admitted():
    site, _ = with_password(admits_all=True)
    wire = site.open()
    assert wire("PING") == [NOAUTH] and not wire.is_closed


def test_a_client_that_came_while_a_password_was_needed_gets_in_by_reset():
    site, admin = with_password()
    wire = site.open()
    admin("ACL SETUSER default nopass")
    assert wire("PING; RESET; PING") == [NOAUTH, "RESET", "PONG"]


@pytest.mark.parametrize("excess_bytes", [0, 1])
def test_a_stranger_may_send_exactly_the_limit(excess_bytes):
    wire = with_password()[0].open()
    size_bytes = UNAUTHENTICATED_BYTES_MAX + excess_bytes
    wire.send(b"*1\r\n$99999\r\n".ljust(size_bytes, b"x"))
    assert wire.is_closed == bool(excess_bytes)


def test_without_an_admin_password_no_connection_is_a_spare_one():
    site = Site(connections_max=1)
    site.open(), site.open()
    assert site.clients.sockets_max == 1 and not site.clients.make_room()
    assert site.clients.connections_total == 2


def test_a_command_that_is_still_trying_is_busy_and_not_blocked():
    site = Site(delay=True)
    wire = site.open()
    wire("BLPOP q 0")
    for is_trying in (True, False):
        shown = fields_in(site.open()("CLIENT LIST")[0].splitlines()[0])
        assert wire.session.busy() == is_trying and shown["flags"] == ("N" if is_trying else "b")
        wire.rest()


@pytest.mark.parametrize(("size_bytes", "is_read"), [(BLOCKED_BYTES_MAX - 1, True), (BLOCKED_BYTES_MAX, False)])
def test_the_socket_is_read_behind_a_blocked_command_below_the_limit(size_bytes, is_read):
    wire = Site().open("BLPOP q 0")
    wire.send(b"PING\r\n*1\r\n$99999\r\n".ljust(size_bytes, b"x"))
    assert wire.reading == is_read


def test_a_closed_connection_subscribes_to_nothing():
    site = Site()
    wire = site.open()
    wire.session.closed()
    wire.session.client.subscriber.subscribe(CHANNEL, b"news")
    assert site.open()("PUBLISH news 1") == [0]


def test_hello_names_the_mode_of_a_standalone_port():
    assert "standalone" in Site(standalone=True).open()("HELLO 2")[0]


def test_reset_ends_readonly():
    wire = Site().open("READONLY")
    assert wire.session.client.profile.reads_replicas
    wire("RESET")
    assert not wire.session.client.profile.reads_replicas


def test_cluster_slots_follows_the_death_of_a_member():
    site = Site()
    wire = site.open()
    before = wire("CLUSTER SLOTS")
    site.node.liveness.states[MEMBERS[1].id] = State.DEAD
    site.node.down.add(MEMBERS[1].id)
    assert wire("CLUSTER SLOTS") != before


def test_a_transaction_in_parts_is_counted_and_logged():
    warned = []
    clients = Clients(warn_of_parts=lambda **fields: warned.append(fields))
    clients.note_cut("127.0.0.1:50000", "too large")
    assert clients.transactions_in_parts == 1 and warned == [{"client": "127.0.0.1:50000", "reason": "too large"}]


def test_changes_between_two_levels_take_no_memory():
    wire = Site().open("RW.CONSISTENCY one; RW.CONSISTENCY all")
    levels = [*wire.session.client.written.levels]
    wire("RW.CONSISTENCY one; RW.CONSISTENCY all")
    assert wire.session.client.written.levels == levels


@pytest.mark.parametrize(("line", "command"), [("", b""), ("INCR a", b"INCR"), ("MULTI; INCR a", b"INCR")])
def test_a_connection_remembers_its_last_command(line, command):
    assert Site().open(line).session.client.activity.last_command == command


def test_client_info_in_a_transaction_names_exec():
    wire = Site().open("MULTI; CLIENT INFO")
    assert fields_in(wire("EXEC")[0][0])["cmd"] == "exec"


def test_a_client_that_tracks_only_on_request_keeps_its_plain_gets():
    site = Site()
    site.node.tracking.add = lambda _tracker, done: done()
    site.open("HELLO 3; CLIENT TRACKING ON OPTIN; GET a")
    assert (site.clients.calls["get"], site.clients.plain_misses) == (0, 1)


def logging_all(slow_log=None, **settings):
    site = Site(slow_log=slow_log or SlowLog(slower_than_us=0), **settings)
    site.clients.slow_log.next_turn(0)
    return site


def test_the_slow_log_takes_each_answered_command_and_no_message():
    site = logging_all(delay=True)
    subscriber, publisher = site.open("SUBSCRIBE news"), site.open()
    publisher("PUBLISH news 1")
    assert subscriber.settle() and publisher("GET a; PING") == []
    assert [entry.arguments[0] for entry in site.clients.slow_log.entries] == [b"PUBLISH", b"SUBSCRIBE"]


def test_a_mistake_of_the_slow_log_ends_only_the_connection():
    reported = []

    class Broken(SlowLog):
        def add(self, _node, _arguments, keys, *_, **__):
            raise LookupError(*keys)

    site = logging_all(Broken(slower_than_us=0), report=lambda mistake, _address: reported.append(mistake.args))
    assert site.open("GET a").is_closed and reported == [(b"a",)]
