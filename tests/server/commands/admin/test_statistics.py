"""What monitoring tools read: the counters of INFO, refused commands, and the slow log."""

import hiredis
import pytest
from tests.core.tombstones.deletions import cluster_of, until
from tests.server.fake import Connection, request
from tests.server.terminals import SharedCluster

from ringwise.server.commands.table import TABLE
from ringwise.server.connection.clients import Clients
from ringwise.server.monitoring.info_cache import BURST, REFILL_MS
from ringwise.server.monitoring.slow_log import ENTRIES_A_TURN, Sender, SlowLog
from ringwise.server.monitoring.statistics import CODES_MAX, NAMES_MAX, Errors


class Watched:
    """Three nodes, and a client of the first. `busy_ms` is how long its present turn has taken."""

    def __init__(self):
        self.cluster, self.busy_ms = cluster_of(3), 0
        self.node = self.cluster.nodes[0]
        self.clients = Clients(slow_log=SlowLog(lambda: self.node.now.now_ms + self.busy_ms))
        self.connection = Connection(self.node, self.clients)

    def send(self, *lines):
        self.cluster.begin(self.node)
        self.clients.slow_log.next_turn(float("inf"))
        self.reader = hiredis.Reader(replyError=str, encoding="utf-8")
        self.reader.feed(self.connection.send(b"".join(request(*line.split()) for line in lines)))

    def finish(self):
        for _ in range(4):
            self.cluster.run()
            self.reader.feed(self.connection.settle())
        return self.reader.gets()

    def __call__(self, *lines):
        self.send(*lines)
        return self.finish()

    def info(self, section):
        return dict(line.split(":", 1) for line in self(f"INFO {section}").splitlines() if ":" in line)


@pytest.fixture
def ask():
    return Watched()


def test_commands_hits_and_misses_are_counted_until_a_reset(ask):
    for line in ("SET k v", "SET k v EX 100", "HSET h a 1", "SADD s a", "SREM s a", "SET gone v", "DEL gone", "INCR k"):
        ask(line)
    ask("GET k", "GET absent", "GET gone", "MGET k gone absent", "HGET h a", "HGET h b", "SMEMBERS s")
    stats, commands = ask.info("stats"), ask.info("commandstats")
    assert (stats["keyspace_hits"], stats["keyspace_misses"], stats["total_error_replies"]) == ("4", "5", "1")
    assert [commands[f"cmdstat_{name}"].split(",")[0] for name in ("get", "set", "hget")] == ["calls=3"] * 2 + [
        "calls=2"
    ]
    assert commands["cmdstat_incr"].endswith("rejected_calls=0,failed_calls=1")
    assert ask.info("errorstats") == {"errorstat_ERR": "count=1"}
    assert "cmdstat_get" in ask.info("all") and "cmdstat_get" not in ask.info("")
    ask("CONFIG RESETSTAT")
    assert set(ask.info("commandstats")) == {"cmdstat_info"} and ask.info("stats")["keyspace_hits"] == "0"
    assert ask.clients.plain_hits == 1, "the metrics never go back"


def test_expired_keys_are_counted_once_and_deleted_ones_are_not(ask):
    ask("SET brief v PX 5", "SET gone v", "DEL gone", "HSET h a 1", "PEXPIRE h 5")
    until(ask.cluster, lambda: sum(node.maintenance.tombstones.collected for node in ask.cluster.nodes) == 3)
    assert sum(node.maintenance.tombstones.expired for node in ask.cluster.nodes) == 2


def test_refused_commands_are_counted_by_name(ask):
    ask("SWAPDB 0 1", "swapdb 0 1", "JSON.SET k . 1", "CLIENT PAUSE 1", "Pa55word", "GET", "MULTI", "LASTSAVE", "EXEC")
    assert ask.info("stats")["refused_commands"] == "swapdb=2,json.set=1,client|pause=1,other=1,lastsave=1"
    assert ask.info("commandstats")["cmdstat_swapdb"].endswith("rejected_calls=2,failed_calls=0")


def test_a_refused_subcommand_is_told_from_those_that_are_served():
    errors, families = Errors(), [name for name, command in TABLE.commands.items() if command.subcommands]
    for name in families:
        errors.note(b"-ERR unknown subcommand 'x'\r\n", [name.encode(), b"x"])
    assert set(errors.refused) == {f"{name}|x" for name in families}


def test_the_error_of_a_script_counts_by_its_own_code():
    errors = Errors()
    errors.note(b"-OUT_OF_STOCK_2 no more\r\n", [b"EVAL"])
    assert errors.by_code == {"OUT_OF_STOCK_2": 1}


def test_clients_cannot_make_names_without_end():
    errors = Errors()
    for number in range(1_000):
        name = bytes(97 + int(digit) for digit in str(number))
        errors.note(b"-%b unknown command\r\n" % name.upper(), [name])
    errors.note(b"-\xff unknown command\r\n", [b"XADD"])
    assert len(errors.refused) == NAMES_MAX + 2 and errors.refused["xadd"] == 1
    assert len(errors.by_code) == CODES_MAX + 1 and errors.by_code.total() == errors.refused.total() == 1_001


@pytest.mark.parametrize("line", ["SET k v", "GET k", "INCR k"])
def test_the_slow_log_names_the_owner_that_was_late(ask, line):
    ask("RW.CONSISTENCY all")
    ask(line)
    assert ask("SLOWLOG LEN") == 0
    link = ask.node.peers.links[ask.cluster.nodes[2].id]
    link.flush = lambda: True  # its frames stay in the outbox
    ask.send("PING", line)
    ask.cluster.run()
    ask.cluster.pass_time(40)
    del link.flush
    link.flush()
    ask.clients.slow_log.next_turn(float("inf"))
    ask.finish()
    ((number, _, duration_us, arguments, address, _),) = ask("SLOWLOG GET")
    assert (number, duration_us, address) == (0, 40_000, "127.0.0.1:50000")
    assert arguments == [*line.split(), "(late: n3 40 ms)"]


def test_the_slow_log_names_this_node_if_its_turn_was_long(ask):
    ask.busy_ms = 15
    ask("PING")
    ask.busy_ms = 0
    assert ask("SLOWLOG GET 1")[0][3] == ["PING", "(late: n1 15 ms)"]


def test_the_slow_log_names_the_exec_of_a_transaction(ask):
    ask("CONFIG SET slowlog-log-slower-than 0")
    ask.send("MULTI", "INCR k", "INCR k", "EXEC")
    ask.cluster.run()
    assert b"EXEC" in Connection(ask.node, ask.clients).run("SLOWLOG", "GET", "1")


def test_the_slow_log_keeps_little_and_no_password(ask):
    assert "must be between" in ask("CONFIG SET slowlog-max-len x")
    ask("CONFIG SET slowlog-max-len 3 slowlog-log-slower-than 0")
    for line in ("PING", "AUTH secret", "HELLO 2 AUTH default secret", "secret", "MGET " + "k" * 130 + " k" * 40):
        ask(line)
    long, hello, auth = (entry[3] for entry in ask("SLOWLOG GET -1"))
    assert (hello, auth) == (["HELLO", "(redacted)"], ["AUTH", "(redacted)"])
    assert (len(long), long[1][126:], long[-1]) == (32, "kk... (2 more bytes)", "... (11 more arguments)")
    ask("CONFIG SET slowlog-log-slower-than -1")
    assert ask("SLOWLOG RESET") == "OK" and ask("SLOWLOG LEN") == 0


def test_a_turn_notes_only_a_few_slow_commands(ask):
    ask.busy_ms = 15
    ask.clients.slow_log.next_turn(float("inf"))
    for _ in range(20):
        Connection(ask.node, ask.clients).run("PING")
    assert len(ask.clients.slow_log.entries) == ENTRIES_A_TURN


def test_a_long_overload_notes_fifty_slow_commands_a_second(ask):
    now_ms = [0.0]
    log = SlowLog(lambda: now_ms[0])
    noted = []
    for now_ms[0] in range(5_000):
        log.next_turn(now_ms[0])
        while log.is_slow(now_ms[0] - 15):
            log.add(ask.node, [b"PING"], [], now_ms[0], Sender("", b"", b"default", is_private=False))
            noted.append(now_ms[0])
    assert noted[:400] == sorted(list(range(100)) * ENTRIES_A_TURN) and 45 < sum(each >= 4_000 for each in noted) < 55


def test_the_histogram_of_a_command_is_cumulative(ask):
    for duration_s, count in ((0.001, 16), (0.000_1, 4)):
        ask.clients.durations.add("get", duration_s, count)
    assert ask("LATENCY HISTOGRAM GET set") == ["get", ["calls", 20, "histogram_usec", [128, 4, 1024, 20]]]


def test_many_new_connections_share_a_recent_info():
    site = SharedCluster()
    site.add_user("shop", "~* +@all db=1")
    site.admin("SET k v")
    replies = [site.open()("INFO") for _ in range(2 * BURST)]
    assert len(set(replies)) == BURST and "db0:keys=1" in replies[-1]
    assert site.open()("INFO; INFO") not in replies and site.open()("INFO default") not in replies
    assert "db0:" not in site.open(user="shop")("INFO")
    assert "cluster_enabled:0" in site.open()("SELECT 2; INFO")
    site.wait(REFILL_MS)
    assert site.open()("INFO") not in replies


def test_info_computes_only_the_sections_that_are_named():
    site = SharedCluster(1)
    site.clients_of(site.nodes[0]).usage = pytest.fail
    assert "redis_version" in site.admin("INFO server replication")
