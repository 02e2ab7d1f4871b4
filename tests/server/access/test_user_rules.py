"""The rules of users, and the rights that each command needs, beside a real Redis."""

import random
from contextlib import suppress

import pytest
import redis
from tests.server.differential import redis_8  # noqa: F401 - a fixture
from tests.server.race_cases import CASES

from ringwise.core.cluster.document import User
from ringwise.core.errors import Refused
from ringwise.server.access.categories import CATEGORIES
from ringwise.server.access.rights import Rights
from ringwise.server.access.rules import Account
from ringwise.server.access.users_file import accounts_in
from ringwise.server.commands.table import TABLE

ROWS = {row.full_name: row for each in TABLE.commands.values() for row in each.subcommands or (each,)}
RULES = (
    "on off nopass resetpass >a >b <a reset allkeys resetkeys ~k ~a* %R~k %W~k %R~* %W~[ab] %RW~b allchannels resetchannels "
    "&k &n* +@all -@all +@read -@read +@write -@write +@hash -@slow -@dangerous +@connection +get -get +set -set +client "
    "-client +client|id -client|list +select|1 clearselectors (+@write,~k) (+@all,%R~*,&k) (+mget,~b)"
)
LINES = (
    "GET k", "SET k v", "SET k v GET", "MGET a b", "MGET k b", "HSET a f v", "COPY k a", "RENAME a b", "STRLEN k", "SELECT 1",
    "SELECT 2", "CLIENT ID", "CLIENT LIST", "PUBLISH k m", "SUBSCRIBE n1 k", "PSUBSCRIBE n*", "FLUSHDB", "EVAL x 1 k", "PING",
)  # fmt: skip


@pytest.fixture(scope="module")
def real(redis_8):  # noqa: F811
    with redis.Redis(unix_socket_path=str(redis_8), protocol=2) as client:
        client.response_callbacks.clear()
        yield client


def set_in_both(real, rules):
    """Returns the rights, or None if both refuse the rules."""
    try:
        account = Account().with_rules(rules)
    except Refused:
        with pytest.raises(redis.ResponseError):
            real.execute_command("ACL", "SETUSER", "u", "reset", *rules)
        return None
    real.execute_command("ACL", "SETUSER", "u", "reset", *rules)
    return Rights(User(b"u", account.rules()))


def expect_same_verdict(real, rights, text):
    command, line = TABLE.innermost(text.encode().split())
    denial = rights.denial(command, line, "0")
    told = "OK" if denial is None else denial.text(b"u", names_all=True)
    assert told == real.execute_command("ACL", "DRYRUN", "u", *line).decode(), (text, rights.account.rules())


def test_random_rules_allow_what_they_allow_in_redis(real):
    rng, words = random.Random(1), [word.replace(",", " ").encode() for word in RULES.split()]
    for _ in range(200):
        rights = set_in_both(real, rng.choices(words, k=rng.randint(1, 9)))
        for line in rng.sample(LINES, 8) if rights else ():
            expect_same_verdict(real, rights, line)


def test_the_categories_are_those_of_redis(real):
    of_redis = {each: set(map(bytes.decode, real.execute_command("ACL", "CAT", each))) for each in CATEGORIES}
    for name in ROWS.keys() & set().union(*of_redis.values()):
        assert ROWS[name].categories == {each for each, names in of_redis.items() if name in names}, name


@pytest.mark.parametrize("keys", ["%R~*", "%W~*", "%R~$k %W~$[ab]", "%W~$k %R~$[ab]"])
def test_commands_need_the_access_to_keys_that_they_need_in_redis(real, keys):
    rights = set_in_both(real, [b"+@all", *keys.encode().split()])
    known = set(map(bytes.decode, real.execute_command("COMMAND", "LIST")))
    lines = {each.strip() for cases in CASES.values() for case in cases for line in case for each in line.split(";")}
    lines |= {
        " ".join([*name.split("|"), *["$k"] * (row.least - len(name.split("|")))])
        for name, row in ROWS.items()
        if row.only_reads and row.keys[0]
    }
    lines |= {"SORT $k STORE $a", "SORT $a STORE $b STORE $k", "SORT $k BY store GET # ALPHA", "SORT_RO $k"}
    lines |= {"GEOSEARCHSTORE $a $k FROMMEMBER m BYRADIUS 1 m", "GEORADIUS $k 1 1 1 m STOREDIST $a"}
    lines |= {"GEORADIUSBYMEMBER $k store 1 m", "GEORADIUSBYMEMBER $a m 1 m STORE $k"}
    for line in sorted(lines):
        if line.split()[0].lower() in known and "IFEQ" not in line:
            expect_same_verdict(real, rights, line)


def test_any_text_is_refused_or_is_listed_as_it_can_be_loaded():
    rng = random.Random(2)
    pieces = [
        *RULES.encode().split(),
        b"user u",
        b"\nuser v",
        b"db=",
        b"db=shop,1",
        b"(",
        b")",
        b"#",
        b"%",
        b"\0",
        b"\xff",
    ]
    pieces += [b"%R~* ~a %W~*", b"(~f(x) +get)"]
    loaded = 0
    for _ in range(3_000):
        text = b"user u " + b"".join(
            rng.choice(pieces) + rng.choice((b" ", b" ", b"")) for _ in range(rng.randint(0, 5))
        )
        with suppress(Refused):
            accounts = accounts_in(text, lambda _: None)
            loaded += 1
            for name, account in accounts.items():
                again = b" ".join((b"user", name, *account.rules()))
                assert Account().with_rules(account.rules()) == account, text
                assert accounts_in(again, lambda _: None) == {name: account}, text
    assert loaded > 500
