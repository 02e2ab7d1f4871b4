"""MONITOR."""

import re

import pytest
from tests.server.terminals import EVERYTHING, SharedCluster

from ringwise.server.connection import reply_queue, session


@pytest.fixture
def site():
    return SharedCluster()


def shown(watcher):
    """The database and the words of each line."""
    watcher.site.wait(20)
    lines = [line for line in watcher.replies if line != "OK"]
    return [re.fullmatch(r"\d+\.\d{6} \[(\d+) 127.0.0.1:50000\] (.*)", line).expand(r"\1 \2") for line in lines]


def test_it_shows_each_command_of_one_node_once_with_its_database(site):
    watchers = [site.open(line="MONITOR") for _ in range(2)]
    site.admin("SET k 1; INCR k; INCR k; SELECT 2; GET k")
    site.open(site.nodes[1], line="GET elsewhere")
    site.open(line="MULTI; DEL k; EXEC")
    words = ["0 SET k 1", "0 INCR k", "0 INCR k", "2 SELECT 2", "2 GET k", "0 MULTI", "0 DEL k", "0 EXEC"]
    for watcher in watchers:
        assert [line.replace('"', "") for line in shown(watcher)] == words
    assert site.admin("CLIENT LIST").count("flags=O") == 2
    assert [fields["command"] for _, fields in site.audit_log] == ["MONITOR"] * 2


def test_any_bytes_stay_on_one_short_line(site):
    watcher = site.open(line="MONITOR")
    site.admin(f"ECHO a%0D%0A%22%5C%1B%00; ECHO {'x' * 1030}; DEL {' '.join('k' * 130)}")
    odd, long, many = shown(watcher)
    assert odd == r'0 "ECHO" "a\r\n\"\\\x1b\x00"'
    assert long.endswith('x... (6 more bytes)"') and many.endswith('"k" "... (3 more arguments)"')


def test_it_shows_no_password(site):
    watcher = site.open(line="MONITOR")
    for line in ("auth web secret", "HELLO 2 AUTH web secret", "ACL SETUSER web >secret", "ACL SETUSR web >secret", "secret",
                 "ACL LOAD user%20a%20>secret", "AUHT secret", "CONFIG SET requirepass secret", "RW.RESTORE BEGIN secret",
                 "MIGRATE host 1 k 0 0 AUTH secret", "ACL DRYRUN web AUTH secret"):  # fmt: skip
        site.open()(f"{line}; RW.AT one {line}; RW.AT one RW.AT one {line}")
    assert shown(watcher)[0] == '0 "auth" "(redacted)"' and "secret" not in str(shown(watcher))


@pytest.mark.parametrize("rule", ["-@admin", "-@dangerous", "-monitor", "db=0"])
def test_it_ends_with_the_right_to_it(site, rule):
    site.add_user("ops")
    site.add_user("web", f"{EVERYTHING} {rule}")
    assert site.open(user="web")("MONITOR").startswith("-NOPERM")
    watchers = [site.open(user="ops", line="MONITOR"), site.open(line="MONITOR; AUTH web pw-web")]
    site.change(f"ACL SETUSER ops {rule}")
    site.admin("GET secret")
    site.until(lambda: all(each.is_closed for each in watchers))
    assert "secret" not in str([each.replies for each in watchers])


@pytest.mark.parametrize(
    "line", ["MONITOR; RESET", "MONITOR; QUIT", "MULTI; MONITOR; EXEC", "EVAL redis.call('monitor') 0"]
)
def test_without_a_monitor_no_request_is_looked_at(site, monkeypatch, line):
    site.open()(line)
    site.wait(20)
    monkeypatch.delattr(session, "show_to_monitors")
    assert site.admin("PING") == site.open()("PING") == "PONG"


def test_a_monitor_that_falls_behind_is_closed(site, monkeypatch):
    monkeypatch.setattr(reply_queue, "UNREAD_BYTES_MAX", 100)
    watcher = site.open(line="MONITOR")
    assert site.admin(f"SET k {'v' * 100}") == "OK"
    site.until(lambda: watcher.is_closed)
