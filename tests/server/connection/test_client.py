"""The state of a connection: its user, bucket and level, what RESET undoes, and what is left when it closes."""

import pytest
from tests.server.connection.wires import Site, fields_in
from tests.server.racing import Racing

from ringwise.core.cluster.topology import Topology
from ringwise.server.connection.session import UNAUTHENTICATED_BYTES_MAX
from ringwise.server.monitoring.slow_log import SlowLog

NOAUTH, FULL = "-NOAUTH Authentication required.", "-ERR max number of clients reached"


class Passwords:
    def check(self, user, password, address, done):
        done("" if password in (b"app", b"admin") else "WRONGPASS")


def with_admin_password(**settings):
    return Site(passwords=Passwords(), is_admin_password=lambda password: password == b"admin", **settings)


def change(site, line):
    site.open(line).session.closed()
    site.tell_watchers()


def with_user(rules="~* &* +@all"):
    site = Site()
    change(site, f"ACL SETUSER web on >pw {rules}")
    return site, site.open("AUTH web pw")


def trackers_of(site):
    """Returns a list that has a tracker once for each time that it was added, until it is removed."""
    trackers, tracking = [], site.node.tracking
    tracking.add = lambda tracker, done: (trackers.append(tracker), done())
    tracking.remove = lambda _: trackers.clear()
    tracking.track = lambda _tracker, _bucket, keys: tracking.entries.update(dict.fromkeys(keys))
    return trackers


CHANGES = "HELLO 3; CLIENT SETNAME x; SELECT 1; RW.CONSISTENCY one; CLIENT TRACKING ON; SUBSCRIBE a a; MONITOR; MULTI"


def test_reset_makes_a_connection_as_a_new_one():
    site = Site()
    trackers = trackers_of(site)
    change(site, "RW.BUCKET SET 0 LEVEL all")
    wire, other = site.open("PING"), site.open()
    new = wire.shown()
    wire(CHANGES)
    changed = fields_in(other("CLIENT LIST")[0].splitlines()[0])
    assert [changed[name] for name in ("flags", "db", "sub", "multi", "level")] == ["OPt", "1", "1", "0", "one"]
    assert "LIST" in wire("RESET; PING")[0]
    assert wire.shown() == new and new["level"] == "all"
    assert not trackers and len(site.watchers()) == len(site.node.bucket.watchers) == 2
    assert other("PUBLISH a 1") == [0] and wire.rest() == []


def test_a_closed_connection_leaves_nothing_at_its_node():
    site = Site()
    trackers = trackers_of(site)
    site.open(CHANGES).session.closed()
    assert not (trackers or site.watchers() or site.clients.sessions or site.clients.monitors or site.admission.holders)
    assert site.open()("PUBLISH a 1") == [0]


def test_the_level_follows_the_bucket_unless_the_connection_has_its_own():
    site = Site()
    change(site, "RW.BUCKET SET 1 LEVEL all")
    wire, own = site.open("SELECT 1"), site.open("SELECT 1; RW.CONSISTENCY quorum")
    assert wire("RW.CONSISTENCY") == ["all"]
    change(site, "RW.BUCKET SET 1 LEVEL one")
    assert wire("RW.CONSISTENCY") + own("RW.CONSISTENCY") == ["one", "quorum"]


def test_a_connection_goes_on_with_a_bucket_that_was_dropped_and_created_again():
    site = Site()
    change(site, "RW.BUCKET CREATE team")
    wire = site.open("SELECT team; SET a old")
    change(site, "RW.BUCKET DROP team")
    dropped = site.node.buckets.pop("team")
    site.open("RW.BUCKET CREATE team")
    dropped.topology = site.node.topology
    for watcher in [*dropped.bucket.watchers]:
        watcher()
    assert wire("GET a") == [None]


@pytest.mark.parametrize(
    ("writes", "count", "reads"),
    [
        ("SET a 1", 2, "a"),
        ("SET a 1; RESET", 2, "a"),
        ("SET a 1; COPY a b", 2, "a b"),
        ("SET a 1; COPY a b DB 1", 1, ""),
        ("SET a 1; SELECT 1", 1, ""),
        ("SET a 1; SELECT 1; SELECT 0; SET b 1", 1, ""),
        ("SET a 1; SELECT 1; RESET; SET b 1", 2, "b"),
        (";".join(["SET a 1"] * 64), 2, "a"),
    ],
)
def test_wait_reads_the_written_keys_only_if_they_are_in_the_selected_bucket(writes, count, reads):
    site = Site(ordered=True)
    wire = site.open(writes)
    site.begun()
    assert wire("WAIT 2 0") == [count] and site.begun() == reads


@pytest.mark.parametrize("writes", ["MSET a 1 b 2", "SET a 1; COPY a b", "MULTI; SET a 1; SET b 2; EXEC"])
def test_wait_counts_the_copies_of_all_keys_of_a_transaction(writes):
    client = Racing(3).client()
    client(writes)
    assert sorted(client.session.client.written.keys) == [b"a", b"b"]
    assert client("WAIT 2 0") == 2


@pytest.mark.parametrize("writes", ["RW.AT one SET a 1", "RW.CONSISTENCY one; SET a 1; RW.CONSISTENCY quorum"])
def test_wait_counts_on_the_lowest_level_of_the_writes(writes):
    assert Site().open(f"SET b 1; {writes}")("WAIT 0 0") == [0]


@pytest.mark.parametrize("rules", ["-get -set -incr", "resetkeys ~other", "db=team"])
def test_a_loss_of_rights_holds_on_every_path(rules):
    site, wire = with_user()
    change(site, "RW.BUCKET CREATE group GROUPED yes")
    grouped = site.open("AUTH web pw; SELECT group")
    change(site, f"ACL SETUSER web {rules}")
    for each in (wire, grouped):
        assert [reply[:7] for reply in each("GET a; SET a 1; INCR a")] == ["-NOPERM"] * 3


def test_a_full_bucket_refuses_a_plain_set():
    site = Site()
    wire = site.open("SET a 1")
    site.node.bucket.is_full, site.node.quotas.full = True, {0}
    site.tell_watchers()
    refused, value = wire("SET a 2; GET a")
    assert refused.startswith("-OOM") and value == "1"
    assert wire("SELECT 1; SET a 2; SELECT 0; SET a 2") == ["OK", "OK", "OK", refused]


def test_a_user_begins_in_its_first_bucket_as_soon_as_that_exists():
    site, wire = with_user("db=team ~* +@all")
    assert wire("GET a")[0].startswith("-NOPERM")
    change(site, "RW.BUCKET CREATE team")
    assert wire("SET a 1") == ["OK"] and site.open("AUTH web pw")("GET a") == ["1"]
    assert site.open()("GET a") == [None]


def test_a_confined_user_sees_only_its_own_connections():
    site, wire = with_user("db=0 ~* +@all")
    site.open("PING")
    assert [fields_in(line)["user"] for line in wire("CLIENT LIST")[0].splitlines()] == ["web"]


@pytest.mark.parametrize(
    "line", ["ACL DELUSER web", "ACL DELUSER web; ACL SETUSER web on >pw", "ACL SETUSER web resetchannels"]
)
def test_a_connection_ends_with_its_user_or_with_the_right_to_a_subscription(line):
    site, wire = with_user()
    trackers = trackers_of(site)
    wire("CLIENT TRACKING ON; SUBSCRIBE news")
    change(site, line)
    assert not trackers and site.open()("PUBLISH news 1") == [0]
    assert wire.rest() == [] and wire.is_closed


def test_other_changes_of_users_end_no_connection():
    site, wire = with_user()
    default = site.open("PING")
    change(site, "ACL SETUSER default resetpass >pw; ACL SETUSER web -del")
    site.tell_watchers()
    assert wire("PING") + default("PING") == ["PONG"] * 2 and not (wire.is_closed or default.is_closed)


@pytest.mark.parametrize(("rules", "is_closed"), [("resetpass >pw", True), ("-del", False)])
def test_a_client_that_came_before_the_users_were_known_stays_only_if_it_needs_no_password(rules, is_closed):
    site = Site()
    change(site, f"ACL SETUSER default {rules}")
    known, site.node.topology = site.node.topology, Topology()
    wire = site.open()
    site.node.topology = known
    site.tell_watchers()
    wire.rest()
    assert wire.is_closed == is_closed
    if not is_closed:
        change(site, "ACL SETUSER default resetpass >pw")
        assert wire("PING") == ["PONG"] and not wire.is_closed


def test_a_login_as_another_user_ends_the_subscriptions_that_it_may_not_have():
    site, _ = with_user("~* &a* +@all")
    wire = site.open("HELLO 3; SUBSCRIBE a1 b1; PSUBSCRIBE a* a1*; AUTH web pw")
    assert (wire.shown()["sub"], wire.shown()["psub"]) == ("1", "1")


def test_a_blocked_command_ends_when_its_user_loses_the_right_to_it():
    site, wire = with_user()
    assert wire("BLPOP q 0") == [] and not wire.session.busy()
    change(site, "ACL SETUSER web -blpop")
    assert wire.rest()[0].startswith("-NOPERM")


def test_tracking_sees_plain_gets_and_follows_the_buckets_of_the_user():
    site, wire = with_user()
    trackers = trackers_of(site)
    wire("HELLO 3; CLIENT TRACKING ON; GET a; AUTH web pw")
    change(site, "ACL SETUSER web -del")
    assert [*site.node.tracking.entries] == [b"a"] and len(trackers) == 1
    change(site, "ACL SETUSER web db=0")
    assert len(trackers) == 2
    wire("AUTH default any")
    assert len(trackers) == 3
    wire("GET b; CLIENT TRACKING OFF; GET c")
    assert [*site.node.tracking.entries] == [b"a", b"b"] and site.clients.calls["get"] == 2


@pytest.mark.parametrize("admits_all", [False, True])
def test_a_full_node_takes_only_an_admin(admits_all):
    site = with_admin_password(connections_max=1, admits_all=admits_all)
    first = site.open("PING" if admits_all else "AUTH app")
    application, admin = site.open(), site.open()
    assert application("PING" if admits_all else "AUTH app") == [FULL] and application.is_closed
    assert admin("AUTH admin; PING") == ["OK", "PONG"] and first("PING") == ["PONG"]
    assert site.clients.connections_refused == 1 and site.clients.logged_in == 2 and site.clients.sockets_max > 1


def test_an_application_sees_itself_but_no_connection_that_may_be_an_admin_s():
    site = with_admin_password()
    site.open("AUTH admin"), site.open(), site.open()("PING")
    assert len(site.open("AUTH app")("CLIENT LIST")[0].splitlines()) == 1
    assert len(with_admin_password(admits_all=True).open()("CLIENT LIST")[0].splitlines()) == 1


def test_an_application_sees_no_slow_command_of_a_connection_that_was_an_admin_s():
    site = with_admin_password(slow_log=SlowLog(slower_than_us=0))
    wires = site.open("AUTH admin; AUTH app"), site.open("AUTH app")
    for name, wire in zip(("admin", "app"), wires, strict=True):
        site.clients.slow_log.next_turn(0)
        wire(f"ECHO {name}")
    assert [entry[3] for entry in wires[1]("SLOWLOG GET")[0]] == [["ECHO", "app"]]


def test_client_list_shows_the_defaults_and_the_number_of_a_named_bucket():
    shown = Site().open("RW.BUCKET CREATE team; SELECT team").shown()
    assert (shown["fd"], shown["multi"], shown["flags"], shown["age"], shown["idle"]) == ("-1", "-1", "N", "0", "0")
    assert shown["db"].isdigit()


def test_a_subscriber_that_changes_its_protocol_gets_the_commands_of_that_one():
    wire = Site().open("HELLO 3; SUBSCRIBE news; HELLO 3; GET a; HELLO 2")
    assert wire("GET a")[0].startswith("-ERR Can't execute 'get'")


def test_a_stranger_may_send_only_so_much_between_logins():
    site = with_admin_password()
    wire = site.open()
    half = f"ECHO {'x' * (UNAUTHENTICATED_BYTES_MAX // 2)}"
    assert wire(half) == [NOAUTH]
    assert wire("AUTH app; PING; RESET; NONSENSE") == ["OK", "PONG", "RESET", NOAUTH]
    assert site.clients.commands_total == 5
    assert wire(half) == [NOAUTH] and not wire.is_closed
    assert wire(half)[-1].endswith("bytes without AUTH") and wire.is_closed
