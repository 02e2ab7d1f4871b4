"""`ringwise user`, and the quota in `ringwise bucket`."""

import json

import pytest
from tests.cli.in_process import Site

USERS = "# Our teams\nuser shop on >sécret db=1 ~* +@all\n\nuser report on nopass %R~* +@read (+set ~tmp:*)\n"


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch, 3)


def run(site, line, code=0, **options):
    told = site.ringwise(*line.split(), **options)
    assert told.exit_code == code, (told.output, told.exception)
    return told.output if code == 0 else told.output + str(told.exception)


def test_a_new_user_can_log_in_and_is_removed(site, tmp_path):
    (tmp_path / "password").write_text(run(site, "user set shop on db=1 ~* +@all -del --new-password"))
    login = f"--user shop --password-file {tmp_path / 'password'}"
    assert len(json.loads(run(site, f"bucket list --json {login}"))) == 1
    assert "no permissions" in run(site, f"user list {login}", 1)
    run(site, "user remove shop")
    assert "no user shop" in run(site, "user remove shop", 1)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_a_file_as_people_save_it_reads_like_a_clean_one(site, tmp_path, encoding, newline):
    (tmp_path / "users").write_text(USERS, encoding, newline=newline)
    assert "2 users" in run(site, f"user load {tmp_path / 'users'}")
    assert site.ask("AUTH shop s%C3%A9cret; ACL WHOAMI", 2) == "shop"


def test_the_list_can_be_loaded_again_and_prune_removes_the_others(site):
    run(site, "user load -", input=USERS)
    listed = run(site, "user list")
    run(site, "user set extra on")
    run(site, "user load - --prune", input=listed)
    assert run(site, "user list") == listed and "sécret" not in listed


def test_unprintable_characters_survive_the_list_and_do_not_reach_the_terminal(site):
    odd = ["می\u200cخواهم", "\x1b[2J\x9b", "\u202e\ufeff\xa0", "\\*\u200c", r"\u200c", r'"\x41"']
    for number, text in enumerate(odd):
        name = text if text.startswith(('"', "می")) else f"u{number}"
        assert site.ringwise("user", "set", name, f"~{text}*", f"(&{text} +get)").exit_code == 0
    assert site.ask("ACL SETUSER binary ~%FF") == "OK"
    before = site.nodes[0].topology.document.users
    listed = run(site, "user list")
    assert listed.replace("\n", "").isprintable() and r'"~می\xe2\x80\x8cخواهم*"' in listed
    run(site, "user load - --prune", input=listed)
    assert site.nodes[0].topology.document.users == before


def test_a_bad_file_names_its_lines_and_changes_nothing(site):
    told = run(site, "user load -", 1, input=USERS + "user shop off\nusr x\nuser y +nonsense\nuser z\xa0on\n")
    assert all(f"line {number}" in told for number in (5, 6, 7, "8: it has a no-break space")) and site.ask(
        "ACL USERS"
    ) == ["default"]


def test_a_bucket_shows_its_use_and_its_quota(site):
    run(site, "bucket create shop --quota-mb 5")
    site.ask("SELECT shop; SET a 1; SET b 2")
    shown = json.loads(run(site, "bucket show shop --json"))
    assert (shown["quota_mb"], shown["keys"]) == (5, 2) and shown["bytes"] > 0 and shown["requests"] >= 2
