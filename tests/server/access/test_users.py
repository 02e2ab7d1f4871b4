"""Users and their rights on a cluster (P5), and the audit log."""

from urllib.parse import quote

import pytest
from tests.server.terminals import EVERYTHING, SharedCluster

NO_KEY = "-NOPERM No permissions to access a key"


@pytest.fixture
def site():
    return SharedCluster(5)


def test_a_user_holds_on_every_node_and_only_the_hash_is_stored(site):
    site.add_user("web", "~web:* +@read +@write -del")
    for node in site.nodes:
        web = site.open(node, "web")
        assert web.all("SET web:a 1; GET web:a; GET other; SET other 1; MGET web:a other") == ["OK", "1", *[NO_KEY] * 3]
        assert web("DEL web:a") == "-NOPERM User web has no permissions to run the 'del' command"
        assert web("RW.AT one GET other") == NO_KEY
        assert site.open(node)("AUTH web pw-wrong").startswith("-WRONGPASS")
        assert b"pw-web" not in node.topology.document.encode()
    assert site.admin("ACL LOG 1")[0][:8] == ["count", 1, "reason", "auth", "context", "toplevel", "object", "AUTH"]


@pytest.mark.parametrize("rules", ["+@all -@dangerous", "db=1 +@all -@admin"])
def test_a_user_without_dangerous_commands_finds_the_master(site, rules):
    site.add_user("web", rules)
    web = site.open(user="web")
    for question in ("GET-MASTER-ADDR-BY-NAME ringwise", "MASTERS", "REPLICAS ringwise", "SENTINELS ringwise"):
        assert isinstance(web(f"SENTINEL {question}"), list), question
    assert web("CONFIG SET timeout 1").startswith("-NOPERM")


def test_a_change_applies_to_open_connections_on_the_hot_path_too(site):
    site.add_user("web")
    web = site.open(site.nodes[3], "web", "SET k 1; GET k")
    site.change("ACL SETUSER web -set -incr resetkeys ~a")
    assert [reply[:7] for reply in web.all("SET a 2; INCR a; GET k")] == ["-NOPERM"] * 3
    site.change("ACL SETUSER web allkeys +@all")
    assert web.all("SET k 2; INCR k") == ["OK", 3]


def test_a_removed_user_is_cut_off_everywhere(site):
    site.add_user("web")
    idle, listening, blocked, in_bucket = (site.open(node, "web") for node in site.nodes[1:])
    listening("SUBSCRIBE news")
    in_bucket("SELECT 3")
    blocked.begin("BLPOP queue 0")
    assert site.change("ACL DELUSER web") == 1
    site.until(lambda: all(each.is_closed for each in (idle, listening, blocked, in_bucket)))
    assert site.admin.all("RPUSH queue job; PUBLISH news x") == [1, 0]
    site.wait(500)
    assert site.admin("LLEN queue") == 1


def test_a_node_that_missed_the_removal_does_not_take_a_new_user_for_the_old_one(site):
    site.add_user("web")
    away = site.nodes[4]
    old = site.open(away, "web")
    site.split(away)
    assert site.admin.all(f"ACL DELUSER web; ACL SETUSER web on >other {EVERYTHING}") == [1, "OK"]
    site.heal()
    site.until(lambda: old.is_closed)


def test_a_restarted_node_knows_the_users(site):
    site.add_user("web", "+ping")
    site.change("ACL SETUSER default off")
    node = site.restart(site.nodes[2], 9500)
    assert site.open(node)("PING").startswith("-NOAUTH")
    assert site.open(node, "web")("PING") == "PONG"


def test_no_rule_restricts_the_default_user_while_nodes_need_no_password(site):
    site.clients_of(site.nodes[0]).guards_peer_port = lambda: False
    rules = ["off", ">pw", "resetpass", "reset", "-@all", "-flushall", "resetkeys", "resetchannels", "db=1"]
    lines = [f"ACL SETUSER default {each}" for each in rules]
    for line in (*lines, f"ACL LOAD {quote('user default on >pw ~* &* +@all')}"):
        assert "first start all nodes with one --password-file" in site.admin(line), line
    assert not site.nodes[0].topology.document.users
    assert site.admin.all(f"ACL SETUSER default on nopass {EVERYTHING}; ACL SETUSER web on >pw") == ["OK", "OK"]


def test_a_subscriber_that_loses_its_channel_is_closed(site):
    site.add_user("web", "&news &sport +@all")
    news, sport = (site.open(site.nodes[1], "web", f"SUBSCRIBE {name}") for name in ("news", "sport"))
    site.change("ACL SETUSER web resetchannels &sport")
    site.until(lambda: news.is_closed)
    assert not sport.is_closed and sport("PSUBSCRIBE *") == "-NOPERM No permissions to access a channel"


@pytest.mark.parametrize("keys", ["{t}a {t}b", "a b"])
@pytest.mark.parametrize("call", ["'get', '{t}secret'", "'del', KEYS[1]", "'publish', 'news', 'x'"])
def test_a_script_has_the_rights_of_its_user_on_any_node(site, keys, call):
    site.add_user("web", "~*a ~*b +@all -del")
    for node in site.nodes:
        reply = site.open(node, "web")(f"EVAL {quote(f'return redis.call({call})')} 2 {keys}")
        assert reply.startswith("-ERR ACL failure in script"), reply
    assert site.open(user="web")(f"EVAL {quote('return redis.call(ARGV[1], KEYS[1])')} 2 {keys} incr") == 1


@pytest.mark.parametrize("keys", ["0", "1 a", "2 a b"])
def test_a_script_asks_for_the_rights_of_its_user_and_runs_nothing(site, keys):
    site.add_user("web", "~*a ~*b +@all -del")
    ask = site.open(user="web")

    def check(call):
        return ask(f"EVAL {quote(f'return redis.acl_check_cmd({call})')} {keys}")

    assert [check(each) for each in ("'set', 'a', 1", "'del', 'a'", "'get', 'secret'")] == [1, None, None]
    assert check("'unknown'").startswith("-ERR Invalid command passed to redis.acl_check_cmd()")
    assert check("'get'").startswith("-ERR Wrong number of args")
    assert ask("GET a") is None


def test_a_transaction_with_a_denied_command_runs_no_part(site):
    site.add_user("web", "~a ~b +@all")
    web = site.open(site.nodes[1], "web")
    assert web("MULTI; SET a 1; SET secret 1; EXEC").startswith("-EXECABORT")
    web("MULTI; SET a 1; SET b 1")
    site.change("ACL SETUSER web resetkeys ~a")
    assert web("EXEC").startswith("-EXECABORT") and site.admin("EXISTS a b secret") == 0


def test_a_script_in_a_transaction_has_the_rights_of_its_user(site):
    site.add_user("web", "~{t}a ~b +@all")
    script = quote("return redis.call('set', '{t}secret', 1)")
    for other in ("{t}a", "b"):
        replies = site.open(site.nodes[1], "web")(f"MULTI; SET {other} 1; EVAL {script} 1 {{t}}a; EXEC")
        assert "ACL failure" in replies[1] and site.admin("EXISTS {t}secret") == 0


def test_a_user_begins_in_its_first_bucket(site):
    site.add_user("shop", f"db=shop,2 {EVERYTHING}")
    early = site.open(site.nodes[1], "shop")
    site.change("RW.BUCKET CREATE shop")
    shop = site.open(site.nodes[2], "shop", "SET k mine")
    assert early("GET k") == "mine"
    assert site.admin.all("GET k; SELECT shop; GET k") == [None, "OK", "mine"]
    assert shop("SELECT 0") == "-NOPERM User shop has no permissions to access the '0' bucket"
    assert shop("COPY k k DB 2") == 1 and shop("FLUSHDB") == "OK" and shop("SELECT 2; GET k") == "mine"


def test_a_bad_rule_or_line_changes_no_user(site):
    site.add_user("web", "+get")
    before = site.admin("ACL LIST")
    assert "Unknown command" in site.admin("ACL SETUSER web +set +nonsense")
    told = site.admin("ACL LOAD " + quote("user web off\nuser new on >secret %X~a\n"))
    assert "line 2" in told and "secret" not in told and site.admin("ACL LIST") == before


def test_users_that_are_set_at_once_on_several_nodes_all_count(site):
    terminals = [site.open(node) for node in site.nodes]
    for number, each in enumerate(terminals):
        each.begin(f"ACL SETUSER web ~p{number}")
    site.until(lambda: all(each.replies for each in terminals))
    done = {f"~p{number}" for number, each in enumerate(terminals) if each.replies == ["OK"]}
    site.change("ACL SETUSER web on")
    assert done and done <= set(site.admin("ACL LIST")[1].split())


@pytest.mark.parametrize(
    "line",
    ["FLUSHDB", "FLUSHALL", "RW.BUCKET CREATE shop", "RW.BUCKET SET 1 TTL 5", "RW.MEMBERS PACE 500", "ACL DELUSER x",
     "CONFIG SET slowlog-max-len 5", "SCRIPT FLUSH", "RW.RESTORE BUCKET 20260101-000000.000 0 1"],
)  # fmt: skip
def test_the_audit_log_names_user_and_address(line):
    site = SharedCluster()
    site.add_user("ops")
    ops = site.open(site.nodes[1], "ops")
    site.audit_log.clear()
    reply = ops(f"GET k; RW.BUCKET LIST; CONFIG GET save; ACL LIST; {line}")
    [(event, fields)] = site.audit_log
    assert (event, fields["user"], fields["client"], fields["command"]) == ("audit", "ops", "127.0.0.1:50000", line), (
        reply
    )


def test_the_audit_log_tells_of_failures_and_no_log_has_a_password(site):
    site.admin("CONFIG SET slowlog-log-slower-than 0; ACL SETUSER web >secret +nonsense")
    assert [event for event, _ in site.audit_log[1:]] == ["audit", "audit_failed"]
    site.admin("ACL SETUSER web on secret; ACL SETUSER >secret on; ACL LOAD user%20a%20>%20secret")
    site.admin("ACL SETUSER web >secret; ACL LOAD user%20a%20>secret; AUTH web secret")
    assert site.audit_log[-1][1]["command"] == "ACL LOAD (redacted) a"
    slow = site.admin("SLOWLOG GET")
    assert len(slow) > 3 and "secret" not in str(
        [site.audit_log, slow, site.admin("ACL LOG"), site.admin("CLIENT LIST")]
    )


@pytest.mark.parametrize(
    ("line", "replies"),
    [("MULTI; FLUSHDB; EXEC", ["OK"]), ("RW.CONSISTENCY one; MULTI; SET k 1; FLUSHDB; EXEC", ["OK", "OK"])],
)
def test_a_flush_in_a_transaction_is_in_the_audit_log(site, line, replies):
    assert site.admin(line) == replies
    assert [fields["command"] for _, fields in site.audit_log] == ["FLUSHDB"]
