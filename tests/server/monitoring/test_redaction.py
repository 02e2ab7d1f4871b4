"""No log shows a password, however its command is wrapped or refused (server/monitoring/redaction.py)."""

import pytest
from tests.server.terminals import SharedCluster

from ringwise.server.commands.table import TABLE
from ringwise.server.monitoring import statistics

LINES = [
    "AUTH secret", "auth web secret", "AUTH secret web", "AUTH web my secret", "HELLO 2 AUTH web secret", "HELLO 2 secret",
    "HELLO 2 AUTH secret web", "AUHT secret", "MIGRATE host 1 k 0 0 AUTH secret", "SELECT 0 AUTH secret",
    "CONFIG SET requirepass secret", "config set maxmemory 0 MASTERAUTH secret", "CONFIG SET requirepass my secret word",
    "CONFIG SET secret", "CONFIG SET requirepass%20secret x", "CONFIG SET tls-key-file-pass secret", "CONFIG requirepass secret",
    "CONFIG SET timeout requirepass secret timeout 5", "CONFIG GET requirepass secret", "SENTINEL SET main auth-pass secret",
    "ACL SETUSER web >secret", "ACL SETUSER web <secret", "ACL SETUSER web > -secret", "ACL SETUSER web >my own ~secret",
    "ACL SETUSER web ~*>secret", "ACL SETUSER web>secret", "ACL SETUSER web (~* secret", "ACL SETUSR web >secret",
    "ACL >secret", "ACL DELUSER web >secret", "ACL LOAD user%20web%20>%20secret", "ACL LOAD user%20web%20(+get%20secret",
    "ACL DRYRUN web AUTH secret", "COMMAND GETKEYS MIGRATE host 1 k 0 0 AUTH secret", "COMMAND GETKEYSANDFLAGS AUTH secret",
    "RW.RESTORE END 20260101-000000.000 secret", "EVAL redis.call('auth','secret') 0",
    "EVAL redis.pcall(\"CONFIG\",'SET','requirepass',ARGV[1]) 0 secret", "SCRIPT LOAD redis.call('acl','setuser','a','>secret')",
]  # fmt: skip


@pytest.fixture
def site():
    site = SharedCluster()
    site.add_user("web")
    site.admin("CONFIG SET slowlog-log-slower-than 0")
    return site


@pytest.mark.parametrize("wrapper", ["{}", "RW.AT one {}", "rw.at all RW.AT one {}", "RW.AT {}", "MULTI; {}; EXEC"])
def test_no_log_has_a_password(site, wrapper):
    watcher, client = site.open(line="MONITOR"), site.open()
    leaks = []
    for line in map(wrapper.format, LINES):
        for command in line.split("; "):
            client(command)
            site.wait(20)  # The slow log takes so many entries.
        asked = site.admin.all("SLOWLOG GET; ACL LOG; CLIENT LIST; INFO everything; SLOWLOG RESET; ACL LOG RESET")
        if "secret" in str([asked, site.audit_log, watcher.replies]):
            leaks.append(line)
        site.audit_log.clear()
        watcher.replies.clear()
    assert leaks == []


def test_a_password_without_its_command_is_not_the_last_command_of_its_client(site):
    site.open()("Secret-1")
    assert "secret" not in str(site.admin.all("CLIENT LIST; INFO everything")).lower()
    assert all(map(statistics.is_command_name, TABLE.commands))


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("RW.AT r=1,w=2 SET auth config", None),
        ("EVAL return%20redis.call('get',KEYS[1]) 1 k argument", None),
        ("OBJECT ENCODING k", None),
        ("CLIENT SETNAME shop", None),
        ("PUBLISH news text", None),
        ("CONFIG SET requirepass x slowlog-max-len 5", "CONFIG SET requirepass (redacted) slowlog-max-len 5"),
        ("ACL SETUSER app on >x ~app:* +get", "ACL SETUSER app on (redacted) ~app:* +get"),
        ("RW.AT one ACL SETUSER app >x", "RW.AT one ACL SETUSER app (redacted)"),
    ],
)
def test_the_slow_log_shows_the_rest(site, line, shown):
    site.admin(line)
    words = [word for word in site.admin("SLOWLOG GET 1")[0][3] if not word.startswith("(late")]
    assert " ".join(words) == (shown or line.replace("%20", " "))


def test_the_audit_log_still_tells_why_a_command_with_a_password_has_failed(site):
    site.admin("ACL SETUSER web >secret +nonsense")
    assert site.audit_log[-1][1]["error"].endswith("'(redacted)': Unknown command or category name in ACL")


@pytest.mark.parametrize(
    "words", ["'auth','x'", "'hello','2'", "'acl','setuser','a','>x'", "'config','set','timeout','0'"]
)
def test_a_script_reaches_no_command_that_takes_a_password(site, words):
    """So the arguments of scripts are data, which logs may show."""
    assert "not allowed from script" in site.admin(f"EVAL return%20redis.call({words}) 0")
