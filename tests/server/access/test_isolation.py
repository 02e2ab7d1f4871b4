"""A user of one bucket can neither read nor change the data of another (P5). The cases come from the tables of the product.

The user has every right but that to other buckets. Their keys have the names that it uses, and others. What it must not learn
contains the word SECRET.
"""

import asyncio
import json
import random
from functools import partial
from urllib.parse import quote

import pytest
from tests.server.http_client import Headers
from tests.server.race_cases import CASES
from tests.server.terminals import EVERYTHING, SharedCluster

from ringwise.server.access.rights import rights_of
from ringwise.server.commands.table import TABLE
from ringwise.server.http.app import App
from ringwise.server.http.live import LIVE_ROUTES
from ringwise.server.http.message import Refusal
from ringwise.server.http.operations import Operations
from ringwise.server.http.routes import ROUTES
from ringwise.server.monitoring.hot_keys import Use

OTHERS = "0", "1", "theirs"
DATA = "SET k SECRET; SET SECRET 1; HSET a SECRET SECRET; RPUSH b SECRET; SADD s SECRET; ZADD z 1 SECRET; XADD x 1 SECRET v"
OTHER_WORDS = "k a b s z x * -1 2 DB LIST SHOW USAGE SET DROP TOPOLOGY ID USER default ASYNC everything"
WORDS = [*OTHERS, *OTHER_WORDS.split()]
ROWS = {row.full_name: row for each in TABLE.commands.values() for row in each.subcommands or (each,)}
# After these, a connection is silent or is another user's.
ENDING = {"quit", "reset", "client|reply"}


class Teams(SharedCluster):
    def __init__(self):
        super().__init__()
        for line in ("RW.BUCKET CREATE theirs", "RW.BUCKET CREATE mine", "CONFIG SET notify-keyspace-events KEA"):
            self.change(line)
        self.add_user("tenant", f"db=mine {EVERYTHING}")
        self.admin("CONFIG SET slowlog-log-slower-than 0; CLIENT SETNAME SECRET")
        self.owners = [self.open(line=f"SELECT {label}; {DATA}") for label in OTHERS]
        self.open().begin("BLPOP SECRET-queue 0")
        self.open(line="SUBSCRIBE __keyspace@0__:SECRET")
        self.change("ACL SETUSER default resetpass >pw-default")
        self.before = self.state()

    def state(self):
        node = self.nodes[0]
        prefixes = tuple(node.select(label).bucket.prefix for label in OTHERS)
        records = [
            {row_key: each for row_key, each in store.records.items() if row_key.startswith(prefixes)}
            for store in self.stores
        ]
        rules = [node.select(label).bucket.rules for label in OTHERS]
        document = node.topology.document
        return records, rules, document.users, document.members, [each.is_closed for each in (self.admin, *self.owners)]

    def tried(self, line):
        """All that a new connection of the user gets for it."""
        tenant = self.open(user="tenant", line="HELLO 3")
        count, end_ms = len(tenant.replies) + line.count(";"), self.now_ms + 30
        tenant.begin(line)
        self.until(lambda: len(tenant.replies) > count or self.now_ms > end_ms)
        tenant._close()
        return tenant.received[2:]

    def expect_isolated(self, line):
        told = self.tried(line)
        assert "SECRET" not in str(told), line
        return told


@pytest.fixture(scope="module")
def teams():
    return Teams()


def lines_of(row, rng):
    """Lines that make sense, if the tests of races have some, and lines of words that name keys and buckets."""
    for prepare, *lines in CASES.get(row.full_name, ()):
        text = "; ".join(["DEL k a b", prepare, *dict.fromkeys(lines)])
        for name, value in {"$k": "k", "$a": "a", "$b": "b", "$i": "1", "$j": "1", "${j}": "1"}.items():
            text = text.replace(name, value)
        yield text
    name = row.full_name.split("|")
    for count in range(row.least, min(row.most, row.least + 2) + 1):
        for _ in range(3 if count > len(name) else 1):
            yield " ".join([*name, *rng.choices(WORDS, k=count - len(name))])


@pytest.mark.parametrize("group", sorted({row.group for row in ROWS.values()}))
def test_no_command_shows_or_changes_another_bucket(teams, group):
    rng = random.Random(group)
    for row in ROWS.values():
        for line in lines_of(row, rng) if row.group == group else ():
            teams.expect_isolated(line)
            label = rng.choice(OTHERS)
            teams.expect_isolated(rng.choice((f"SELECT {label}; {line}", f"MULTI; SELECT {label}; {line}; EXEC")))
            if row.full_name in ENDING:
                teams.expect_isolated(f"{line}; GET k; FLUSHDB")
        assert row.group != group or teams.state() == teams.before, row.full_name


@pytest.mark.parametrize("label", OTHERS)
def test_commands_that_name_another_bucket_are_denied(teams, label):
    script = quote(f"redis.call('select', '{label}') return redis.call('get', 'k')")
    moving = quote(f"return redis.call('copy', 'k', 'new', 'db', '{label}')")
    for line in (f"COPY k new DB {label}", f"copy k k replace db {label}", f"MOVE k {label}", f"RW.AT all MOVE k {label}",
                 f"RW.BUCKET SHOW {label}", f"RW.BUCKET SET {label} TTL 1", f"RW.BUCKET DROP {label}", "FLUSHALL",
                 "RW.BACKUP TOPOLOGY",
                 f"EVAL {script} 1 k", f"EVAL {moving} 1 k", f"MULTI; MOVE k {label}; EXEC"):  # fmt: skip
        assert str(teams.expect_isolated(f"SET k mine; {line}")[-1]).startswith(("-NOPERM", "-EXECABORT", "-ERR")), line
    assert teams.state() == teams.before


@pytest.mark.parametrize(
    "line",
    [
        "SLOWLOG GET 1000",
        "RW.HOT 100",
        "CLIENT LIST",
        "RW.EXPLAIN k",
        "KEYS *",
        "RW.DUMP k",
        "PUBSUB CHANNELS",
        "ACL LOG",
    ],
)
def test_reports_show_a_user_only_its_own_part(teams, line):
    teams.wait(2_000)  # the slow log has room again
    teams.admin("GET SECRET")
    teams.clients_of(teams.nodes[0]).hot_keys.add(Use("0", b"SECRET", False), 100, teams.wall_ms)
    teams.open(user="default")("ACL SETUSER SECRET off; AUTH SECRET x; ACL DELUSER SECRET")
    teams.expect_isolated(line)
    assert "SECRET" in str(teams.admin(line)), "an unconfined user would see it"


def test_the_patterns_of_sort_stay_in_the_own_bucket(teams):
    line = "DEL names; RPUSH names k a; SORT names ALPHA BY * GET * GET *->SECRET; DEL names"
    assert len(teams.expect_isolated(line)[2]) == 4
    assert teams.admin.all(line)[2].count("SECRET") == 2, "a user of that bucket would see it"
    teams.wait(100)
    teams.before = teams.state()


def test_the_keyspace_of_info_has_only_the_own_bucket(teams):
    told = teams.tried("SET k mine; INFO keyspace; RW.BUCKET USAGE; RW.BUCKET LIST")
    assert "mine" in str(told) and "db0" not in str(told) and "theirs" not in str(told)


def test_events_and_invalidations_of_other_buckets_do_not_arrive(teams):
    listeners = [teams.open(node, "tenant", "HELLO 3; CLIENT TRACKING ON BCAST") for node in teams.nodes]
    for each in listeners:
        each.begin("PSUBSCRIBE * __key*; SUBSCRIBE __keyevent@0__:set; SSUBSCRIBE __keyspace@1__:SECRET-new")
    teams.wait(100)
    for owner in teams.owners:
        owner("SET SECRET-new 1 PX 20; SET SECRET-other 1; DEL SECRET-other")
    teams.wait(2_000)
    teams.tried("SET own 1")
    teams.until(lambda: all({"pmessage", "invalidate"} <= {push[0] for push in each.pushes} for each in listeners))
    assert all("SECRET" not in str(each.pushes) and "own" in str(each.pushes) for each in listeners)
    assert teams.tried("PUBLISH __keyevent@0__:del k")[0].startswith("-NOPERM")
    teams.before = teams.state()


def test_invalidations_cannot_be_sent_to_the_connection_of_another_user(teams):
    assert "does not exist" in teams.tried(f"CLIENT TRACKING ON REDIRECT {teams.admin('CLIENT ID')}")[0]


async def answer_of(teams, method, target, body):
    node, loop = teams.nodes[0], asyncio.get_running_loop()
    operations = Operations(node, partial(teams.begin, node), loop.create_future)
    app = App(operations, lambda: None, lambda: b"SECRET", lambda _rights, _password: asyncio.sleep(0, b"{}"))
    try:
        match = app.match(
            method, target, Headers({"Content-Type": "application/json", "Content-Length": str(len(body))})
        )
    except Refusal as refusal:
        return refusal.answer()
    match.request.body = body
    task = loop.create_task(app.answer(match, rights_of(node.topology.document, b"tenant")))
    while not task.done():
        await asyncio.sleep(0)
        teams.step(node)
        teams.advance()
    return task.result()


@pytest.mark.parametrize("route", [*ROUTES, *LIVE_ROUTES], ids=lambda route: route.name)
def test_no_route_shows_or_changes_another_bucket(teams, route):
    bodies = {"batch_get": {"keys": ["k"]}, "batch_put": {"items": [{"key": "k", "value": "v"}]}, "delete": {}}
    body = bodies.get(route.name, {"value": "v"})
    path, statuses = route.path.replace("{key}", "k"), {}
    for label in (*OTHERS, "mine", ""):
        target = path.replace("/api/v1/", f"/api/v1/buckets/{label}/") if label else path
        target += f"?key=k&bucket={label}".removesuffix("&bucket=") if "key" in route.parameters else ""
        answer = asyncio.run(answer_of(teams, route.method, target, json.dumps(body).encode()))
        assert b"SECRET" not in answer.body and b"U0VDUkVU" not in answer.body, target
        statuses[label] = answer.status
    if path.startswith(("/api/v1/kv", "/api/v1/batch", "/live/key")):
        assert [statuses[label] for label in OTHERS] == [403] * 3 and 403 not in (statuses["mine"], statuses[""])
    assert teams.state() == teams.before
