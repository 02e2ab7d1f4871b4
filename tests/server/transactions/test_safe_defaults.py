"""With default settings, a command keeps Redis's promise or is refused (R23)."""

from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.racing import Client, Connection, Racing, encoded, says

from ringwise.server.execute import used_groups
from ringwise.server.transactions import one_step

REFUSED = "-NOQUORUM"
SMALLER_SIDE = "cut cd"  # It has one owner of k, and a fallback node.


class Cluster(Scene):
    def __init__(self, count=5, datacenters=("",)):
        super().__init__(count, FAST, datacenters)

    def do(self, *lines):
        for line in lines:
            self.command(*line.split())

    def ask(self, name, line):
        replies = []
        self._client(name, line, replies.append)
        self.run()
        self.until(lambda: replies)
        return replies[0]

    def owners_of(self, key):
        node = self.node("a")
        return "".join(sorted(map(self.names.get, node.topology.owners[node.bucket.slot_of(key.encode())])))

    def key_with(self, is_wanted):
        """Returns a key without a hash tag, whose owners' names the function accepts."""
        return next(key for key in map("key{}".format, count()) if is_wanted(self.owners_of(key)))

    def split(self):
        """Cuts c and d off, until all nodes know."""
        self.do(SMALLER_SIDE, "tick 3000")

    def mend(self):
        self.do("heal", "tick 3000", "settle")


class TwoSites(Cluster):
    """`eu` and `us` are the name of a node in each data centre."""

    def __init__(self):
        super().__init__(6, ("eu", "us"))
        self.sites = {"eu": "", "us": ""}
        for name in sorted(self.ids):
            self.sites[self.node(name).member.dc] += name
        self.eu, self.us = self.sites["eu"][0], self.sites["us"][0]

    def _start(self, member, document, store):
        return super(Scene, self)._start(member, document, store)

    def ask_both(self, line):
        """Both data centres begin the command in the same moment."""
        replies = []
        for name in (self.eu, self.us):
            self._client(name, line, replies.append)
        self.until(lambda: len(replies) == 2)
        return replies


def is_refused(reply):
    return isinstance(reply, str) and reply.startswith(REFUSED)


# -- commands that decide

DECIDING = [
    ("RPUSH k job", "LPOP k"),
    ("RPUSH k job", "BLPOP k 1"),
    ("RPUSH k job", "BLPOP {k}other k 1"),
    ("RPUSH k job", "MULTI; LPOP k; LLEN k; EXEC"),
    ("RPUSH k job", "MULTI; LRANGE k 0 0; LTRIM k 1 -1; EXEC"),
    ("SET k job", "MULTI; GET k; DEL k; EXEC"),
    ("SET {k}a 1", "MULTI; GET {k}a; GET {k}b; EXEC"),
    ("SET k job", "MULTI; GETEX k; DEL k; EXEC"),
    ("SET k job", "MULTI; EVAL return%20redis.call('get',KEYS[1]) 1 k; DEL k; EXEC"),
    ("ZADD k 1 job", f"MULTI; {'ZADD k 2 other; ' * 70}ZPOPMIN k; EXEC"),
    ("SADD k job", "SPOP k"),
    ("ZADD k 1 job", "ZPOPMIN k"),
    ("SET k job", "GETDEL k"),
    ("SET k job", "APPEND k more"),
    ("SET k job", "WATCH k; MULTI; SET k mine; EXEC"),
    ("XGROUP CREATE k g 0 MKSTREAM; XADD k * f job", "XREADGROUP GROUP g me STREAMS k >"),
    ("XADD k * f first", "XADD k * f second"),
    ("SET {k}a 1", "MULTI; INCR {k}a; INCR {k}b; EXEC"),
    ("SET {k}a 1", "MSET {k}a 2 {k}b 2"),
]


@pytest.mark.parametrize("name", "cd")
@pytest.mark.parametrize(("setup", "line"), DECIDING)
def test_only_the_larger_side_of_a_partition_decides(setup, line, name):
    cluster = Cluster()
    cluster.ask("a", setup)
    cluster.split()
    assert is_refused(cluster.ask(name, line))
    assert (reply := cluster.ask("e", line)) and not str(reply).startswith("-")


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("SET k v; GET k", "v"),
        ("INCR k", 1),
        ("RPUSH k v", 1),
        ("MULTI; HSET k f v; EXPIRE k 9; EXEC", [1, 1]),
        pytest.param(f"MULTI; {'ZADD k 1 m; ' * 70}EXEC", [1] + [0] * 69, id="a long MULTI"),
        ("SET k v; DEL k {k}other", 1),
        ("SET k v; DEL k OTHER", 1),
        ("SET k v; MGET k OTHER", ["v", None]),
        ("SADD k v; SUNION k OTHER", ["v"]),
        ("SET k v; EVAL return%20redis.call('get',KEYS[1]) 1 k", "v"),
    ],
)
def test_the_smaller_side_still_merges_reads_and_deletes(line, reply):
    cluster = Cluster()
    other = cluster.key_with(lambda owners: "c" in owners and "d" not in owners)
    cluster.split()
    assert cluster.ask("c", line.replace("OTHER", other)) == reply


@pytest.mark.parametrize(
    ("first", "line", "reply"),
    [
        ("SADD k v", "SMOVE k k v", 1),
        ("SET k v", "RENAME k k", "OK"),
        ("SET k v", "RENAMENX k k", 0),
        ("RPUSH k v", "LMOVE k k LEFT RIGHT", "v"),
    ],
)
def test_a_move_of_a_key_to_itself_is_right_or_refused(first, line, reply):
    cluster = Cluster()
    cluster.split()
    cluster.ask("a", first)
    assert is_refused(cluster.ask("c", line))
    assert cluster.ask("e", line) == reply


@pytest.mark.parametrize(
    "choice",
    ["RW.CONSISTENCY one", "RW.CONSISTENCY local_quorum", "RW.BUCKET SET 0 CONDITIONS ordered"],
)
def test_whoever_has_chosen_availability_pops_and_runs_a_multi_on_the_smaller_side(choice):
    cluster = Cluster()
    other = cluster.key_with(lambda owners: "c" in owners and "d" not in owners)
    cluster.ask("a", f"RPUSH k job; {choice}")
    cluster.split()
    level = choice if "CONSISTENCY" in choice else "PING"
    assert cluster.ask("c", f"{level}; LPOP k") == "job"
    assert cluster.ask("c", f"{level}; MULTI; INCR k; INCR {other}; EXEC") == [1, 1]
    assert cluster.ask("c", f"{level}; MSET k 5 {other} 5") == "OK"


def test_two_healthy_data_centres_take_a_value_once_with_a_multi():
    cluster = TwoSites()
    cluster.ask(cluster.eu, "SET k job")
    cluster.do("tick 100")
    assert sorted(cluster.ask_both("MULTI; GET k; DEL k; EXEC"), key=str) == [["job", 1], [None, 0]]


def test_msetnx_on_one_group_succeeds_in_one_data_centre_only():
    assert sorted(TwoSites().ask_both("MSETNX {k}a 1 {k}b 1")) == [0, 1]


def test_an_exec_does_not_run_behind_a_watch_that_was_refused():
    cluster = Cluster()
    cluster.do("cut d", "tick 3000")
    client = Client(cluster, cluster.node("d"))
    assert is_refused(client("WATCH k"))
    cluster.mend()
    assert client("MULTI; SET k mine; EXEC") is None
    cluster.do("cut d", "tick 3000")
    assert is_refused(client("WATCH k"))
    cluster.mend()
    assert client("WATCH k; MULTI; SET k mine; EXEC") == ["OK"]


def test_two_healthy_data_centres_take_a_job_once():
    cluster = TwoSites()
    for number in range(5):
        cluster.ask(cluster.eu, f"RPUSH k job{number}")
        cluster.do("tick 100")
        assert sorted(cluster.ask_both("LPOP k"), key=str) == [None, f"job{number}"]


def test_a_reader_that_follows_a_stream_misses_no_entry_of_two_data_centres():
    cluster = TwoSites()
    last, seen, added = "0", [], []
    for _ in range(5):
        added += cluster.ask_both("XADD k * f v")
        for _, entries in cluster.ask(cluster.us, f"XREAD STREAMS k {last}") or ():
            seen += [each[0] for each in entries]
            last = seen[-1]
    assert len({*added}) == 10 and sorted(seen) == sorted(added)


def test_while_one_of_two_data_centres_is_down_only_what_decides_stops_unless_local_quorum_is_chosen():
    cluster = TwoSites()
    cluster.do(f"cut {cluster.sites['us']}", "tick 3000")
    assert cluster.ask(cluster.eu, "SET a 1; INCR b; RPUSH k job; MGET a b") == ["1", "1"]
    assert cluster.ask(cluster.eu, "DEL a b") == 2
    for line in ("LPOP k", "MSET a 1 b 2", "MULTI; INCR a; INCR b; EXEC"):
        assert is_refused(cluster.ask(cluster.eu, line))
    assert cluster.ask(cluster.eu, "RW.CONSISTENCY local_quorum; LPOP k") == "job"
    assert cluster.ask(cluster.eu, "RW.CONSISTENCY local_quorum; MULTI; INCR a; INCR b; EXEC") == [1, 1]


@pytest.mark.parametrize("line", ["APPEND k x", "LPOP k", "MULTI; APPEND k x; INCR other; EXEC", "MSET k 1 other 2"])
def test_a_step_at_the_default_level_needs_a_majority_of_its_own_data_centre_too(line):
    cluster = TwoSites()
    away = cluster.sites["eu"][1:]
    cluster.do("tick 3000", f"cut {away}", "tick 3000")
    assert cluster.ask(away[0], "SET k acknowledged") == "OK"
    assert is_refused(cluster.ask(cluster.eu, line))  # It would miss that SET, and reads in eu would miss the step.
    assert not is_refused(cluster.ask(cluster.us, line))


@pytest.mark.timeout(30)
@pytest.mark.parametrize("line", ["APPEND k x", "EVAL return(redis.call('INCR',KEYS[1])) 1 {k}n", "MSET k 1 other 2"])
def test_a_step_is_refused_if_most_disks_of_its_data_centre_have_failed(line):
    cluster = TwoSites()
    cluster.do("tick 3000", *(f"disk {name} failed" for name in cluster.sites["eu"][1:]))
    assert is_refused(cluster.ask(cluster.eu, line))


@pytest.mark.parametrize("line", ["APPEND k x", "MSET k x other x"])
def test_a_step_at_the_default_level_goes_on_without_one_owner_in_each_data_centre(line):
    cluster = TwoSites()
    cluster.do("tick 3000", *(f"crash {names[1]}" for names in cluster.sites.values()), "tick 3000")
    assert cluster.ask(cluster.eu, line) in (1, "OK")
    assert cluster.ask(cluster.sites["eu"][2], "GET k") == "x"


# -- commands that change several keys

CHANGING_SEVERAL = [
    ("SET A 10", "MULTI; DECRBY A 3; INCRBY B 3; EXEC"),
    ("SET A 10", "MSET A 1 B 1"),
    ("SET A v", "RENAME A B"),
    ("SET A v", "COPY A B REPLACE"),
    ("SADD A v", "SMOVE A B v"),
    ("SADD A v", "SUNIONSTORE B A"),
    ("RPUSH A v", "LMOVE A B LEFT LEFT"),
    ("RPUSH A v", "SORT A BY nosort GET x* STORE B"),
]


@pytest.mark.parametrize("name", "ac")
@pytest.mark.parametrize(("setup", "line"), CHANGING_SEVERAL)
def test_a_change_of_keys_on_both_sides_of_a_partition_is_refused_and_changes_nothing(setup, line, name):
    cluster = Cluster()
    first, second = "k", cluster.key_with(lambda owners: "c" in owners and "d" in owners)
    setup, line = (each.replace(" A", f" {first}").replace(" B ", f" {second} ") for each in (setup, f"{line} "))
    line = line.replace(f" {second} nosort", " BY nosort")
    cluster.ask("a", setup)
    before = cluster.ask("a", f"DUMP {first}")
    cluster.split()
    assert is_refused(cluster.ask(name, line.strip()))
    cluster.mend()
    assert cluster.ask("a", f"DUMP {first}") == before
    assert cluster.ask("a", f"EXISTS {second}") == 0
    assert not str(cluster.ask(name, line.strip())).startswith("-")


@pytest.mark.parametrize("down", "ad")
@pytest.mark.parametrize(("setup", "line"), CHANGING_SEVERAL[:-1] + DECIDING)
def test_nothing_is_refused_while_one_node_is_down(setup, line, down):
    cluster = Cluster()
    cluster.ask("b", setup)
    cluster.do(f"crash {down}")
    assert not str(cluster.ask("e", line)).startswith("-")


@pytest.mark.parametrize("name", "be")
@pytest.mark.parametrize(("line", "reply"), [("MGET", ["1"] * 3), ("DEL", 3), ("MSET", "OK")])
def test_a_transaction_leaves_an_owner_whose_disk_hangs(line, reply, name):
    cluster = Cluster()
    keys = ["k", cluster.key_with("abe".__eq__), cluster.key_with(lambda owners: "a" not in owners)]
    cluster.ask("a", "; ".join(f"SET {key} 1" for key in keys))
    cluster.do("tick 3000", "disk b slow", "a> SET {k}unsynced 1")
    began_ms = cluster.now_ms
    assert cluster.ask(name, " ".join([line, *(f"{key} 2" if line == "MSET" else key for key in keys)])) == reply
    assert cluster.now_ms - began_ms < 2 * FAST.request_timeout_ms


def test_a_deletion_of_several_keys_does_not_wait_long_for_an_overloaded_owner():
    cluster = Cluster()
    cluster.do("disk a overloaded")
    began_ms = cluster.now_ms
    cluster.ask("a", f"DEL k {cluster.key_with('abe'.__eq__)}")
    assert cluster.now_ms - began_ms < FAST.request_timeout_ms


@pytest.mark.parametrize("seed", range(3))
def test_racing_msets_leave_no_mixture_and_show_none(seed):
    cluster = Racing(5, seed)
    keys = [f"key{number}" for number in range(10)]
    writers = [says(*[f"MSET {f' {value} '.join(keys)} {value}"] * 3) for value in "xy"]
    read = f"MGET {' '.join(keys)}"
    history = cluster.race([*writers, says(*[read] * 8), says(f"DEL {' '.join(keys)}")])
    replies = [each.reply for each in history if each.line == read] + [cluster.client()(read)]
    assert [len({*each}) for each in replies] == [1] * 9
    assert {each.reply for each in history if each.line.startswith("DEL")} <= {0, 10}


@pytest.mark.parametrize("seed", range(3))
def test_a_member_that_moves_is_always_in_exactly_one_set(seed):
    cluster = Racing(5, seed)
    cluster.client()("SADD left member")
    mover = says(*["SMOVE left right member", "SMOVE right left member"] * 5)
    history = cluster.race([mover, says(*["SUNION left right"] * 25), says(*["EXISTS left right"] * 25)])
    assert {str(each.reply) for each in history} == {"1", "['member']"}


def test_move_is_refused_and_names_its_replacement():
    client = Racing(3).client()
    assert "COPY key key DB" in client("SET k v; MOVE k 1")
    assert client("GET k") == "v"
    assert client("RW.AT one MOVE k 1") == 1


# -- what a MULTI may contain


@pytest.mark.parametrize("line", ["SELECT 1", "FLUSHDB", "FLUSHALL", "COPY a a DB 1", "MOVE a 1"])
def test_a_multi_that_cannot_be_whole_is_refused_and_names_a_plain_pipeline(line):
    client = Racing(5).client()
    client("SET c 0")
    assert "send a plain pipeline" in client(f"MULTI; SET a 1; {line}; SET b 1; EXEC")
    assert client("MGET a b c") == [None, None, "0"]


def test_the_availability_of_one_bucket_cuts_no_multi_on_another():
    client = Racing(5).client()
    client("RW.BUCKET SET 1 CONDITIONS ordered; RW.BUCKET SET 3 CONDITIONS ordered; SELECT 1")
    assert "send a plain pipeline" in client("MULTI; SELECT 2; INCR a; INCR b; EXEC")
    assert client("MULTI; SELECT 3; INCR a; INCR b; EXEC") == ["OK", 1, 1]


def test_a_multi_may_select_its_own_bucket_list_its_keys_or_only_flush():
    client = Racing(5).client()
    replies = client("MULTI; SET a 1; SELECT 0; KEYS *; SET b 2; DBSIZE; SCAN 0 MATCH b; DEL a; RANDOMKEY; EXEC")
    assert replies == ["OK", "OK", ["a"], "OK", 2, ["0", ["b"]], 1, "b"]
    assert client("MULTI; FLUSHDB; EXEC") == ["OK"]
    assert client("DBSIZE") == 0
    assert client.session.client.clients.transactions_in_parts == 0


def test_beyond_the_limit_on_keys_only_deletions_and_reads_go_key_by_key(monkeypatch):
    for module in (used_groups, one_step):
        monkeypatch.setattr(module, "GROUPS_MAX", 3)
    client = Racing(5).client()
    client("SET a 1; SET b 1; SET c 1; SET d 1")
    assert "send a plain pipeline" in client("MULTI; DEL a; DEL b; DEL c; SET d 2; EXEC")
    assert "plain pipeline" in client("MSET a 2 b 2 c 2 d 2")
    assert client("MGET a b c d") == ["1"] * 4
    assert client("MULTI; DEL a; DEL b; UNLINK c; DEL e; EXEC") == [1, 1, 1, 0]
    assert client("DEL a b c d") == 1


# -- a write that had ended before

READ_FIRST = ["GETSET k later", "MULTI; GET k; SET k later; EXEC", "MULTI; GET k; SET k later; INCR OTHER; EXEC"]
BLIND = ["MULTI; SET k later; INCR OTHER; EXEC", "MSET k later OTHER 1", "MSET k later {k}other 1"]


def after_an_earlier_set(cluster, line):
    cluster.do("tick 10")
    other = cluster.key_with(lambda owners: owners == "abe")
    assert not str(cluster.ask("a", line.replace("OTHER", other))).startswith("-")
    cluster.mend()
    return cluster.ask("a", "RW.AT all GET k")


@pytest.mark.parametrize("level", ["quorum", "strong"])
@pytest.mark.parametrize("line", READ_FIRST + BLIND)
def test_a_stored_value_wins_over_a_set_that_had_ended_on_the_smaller_side(line, level):
    cluster = Cluster()
    cluster.split()
    assert cluster.ask("c", "SET k earlier") == "OK"
    assert after_an_earlier_set(cluster, f"RW.CONSISTENCY {level}; {line}") == "later"


@pytest.mark.parametrize("line", BLIND)
def test_key_events_do_not_make_a_blind_write_lose_to_an_earlier_set(line):
    cluster = TwoSites()
    cluster.ask(cluster.eu, "CONFIG SET notify-keyspace-events EA")
    Connection(cluster.node(cluster.eu)).session.receive(encoded("SUBSCRIBE __keyevent@0__:set"))
    cluster.ask(cluster.eu, "RW.AT all SET k first")
    away = cluster.sites["us"][:2]
    cluster.do("tick 3000", f"cut {away}", "tick 3000")
    assert cluster.ask(away[0], "SET k earlier") == "OK"
    cluster.do("tick 10")
    reply = cluster.ask(cluster.eu, "RW.CONSISTENCY strong; " + line.replace("OTHER", "other"))
    assert not str(reply).startswith("-")
    cluster.mend()
    assert cluster.ask(cluster.eu, "RW.AT all GET k") == "later"


@pytest.mark.parametrize("line", BLIND)
def test_a_value_that_depends_on_no_read_wins_before_the_larger_side_has_noticed_the_partition(line):
    cluster = Cluster()
    cluster.do("tick 3000", "hold cd")
    assert cluster.ask("c", "RW.AT one SET k earlier") == "OK"
    assert not cluster.node("a").steps.updates._write_barriers.is_on
    cluster.do("tick 10")
    assert not str(cluster.ask("a", line.replace("OTHER", cluster.key_with("abe".__eq__)))).startswith("-")
    cluster.do("deliver")
    cluster.mend()
    assert cluster.ask("a", "RW.AT all GET k") == "later"


def test_a_field_that_is_set_at_strong_wins_over_one_that_was_set_before_on_the_smaller_side():
    cluster = Cluster()
    cluster.ask("a", "HSET k f first")
    cluster.split()
    cluster.ask("c", "HSET k f earlier")
    cluster.do("tick 10")
    cluster.ask("a", "RW.AT strong HSET k f later")
    cluster.mend()
    assert cluster.ask("a", "RW.AT all HGET k f") == "later"


@pytest.mark.parametrize("line", READ_FIRST + BLIND)
def test_a_stored_value_wins_over_a_set_that_had_ended_in_the_other_data_centre(line):
    cluster = TwoSites()
    us = cluster.sites["us"]
    asked = [name for name in us if cluster.ids[name] == min(map(cluster.ids.get, us))]
    unasked = "".join(sorted({*us} - {*asked}))
    cluster.do("tick 3000", f"hold {unasked}")
    assert cluster.ask(unasked[0], "SET k earlier") == "OK"
    cluster.do("tick 10")
    assert not str(cluster.ask(cluster.eu, line.replace("OTHER", "other"))).startswith("-")
    cluster.do("deliver")
    cluster.mend()
    assert cluster.ask(cluster.eu, "RW.AT all GET k") == "later"


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("line", [*READ_FIRST[1:], "MULTI; MGET k OTHER; SET k later; EXEC"])
def test_a_transaction_that_has_read_a_key_hides_no_set_that_is_under_way(line, is_down):
    cluster = Cluster()
    other = cluster.key_with("abe".__eq__)
    cluster.do(*["crash d"] * is_down, "tick 3000", "hold c", "c> SET k concurrent", "tick 10")
    assert cluster.ask("e", line.replace("OTHER", other))[0] in (None, [None, None])
    cluster.do("deliver", "tick 3000")
    assert cluster.ask("a", "RW.AT all GET k") == "concurrent"
