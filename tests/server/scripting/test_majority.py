"""What a script needs of the owners of its keys."""

from hashlib import sha1
from urllib.parse import quote

import pytest
from tests.server.differential import ADD, REPLACE
from tests.server.racing import Racing, says

from ringwise.core.consistency import STRONG, Level, covering

LATE_REPLACE = b"redis.call('ttl', KEYS[1]) " + REPLACE
LIMIT = b"local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
READ = b"return redis.call('get', KEYS[1])"
HIDDEN_WRITE = b"pcall(redis.call, 'persist', KEYS[1] or ARGV[1]) return 1"
REFUSAL = "-NOQUORUM a script that writes needs a majority"


def line(script, arguments, command="EVAL"):
    return f"{command} {quote(script)} {arguments}"


def by_digest(script, arguments):
    return f"EVALSHA {sha1(script).hexdigest()} {arguments}"


def lose_two_owners(cluster):
    for owner in cluster.owners[1:]:
        cluster.die(cluster.nodes.index(owner))


@pytest.mark.parametrize("level", ["one", "quorum", "r=1,w=3"])
@pytest.mark.parametrize("script", [REPLACE, LATE_REPLACE], ids=["first", "second"])
def test_one_of_several_scripts_compares_and_sets_and_the_key_stays_ordinary(script, level):
    cluster = Racing(5)
    cluster.client()("RW.AT all SET k old")
    history = cluster.race(says(f"RW.CONSISTENCY {level};" + line(script, f"1 k {new} old")) for new in range(5))
    assert sorted(str(each.reply) for each in history) == ["0", "0", "0", "0", "OK"]
    assert not cluster.is_linearizable("k")


@pytest.mark.parametrize("level", ["one", "quorum"])
@pytest.mark.parametrize("key", ["k", "{k}a"])
def test_a_minority_runs_only_scripts_that_do_not_write(key, level):
    cluster = Racing(5)
    ask = cluster.client(cluster.owners[0])
    ask(f"RW.AT all SET {key} 1; RW.CONSISTENCY {level}")
    lose_two_owners(cluster)
    ask(f"SET {key} 1")  # on a fallback node, too
    for script, arguments in ((REPLACE, "2 1"), (LATE_REPLACE, "2 1"), (ADD, "1"), (LIMIT, ""), (HIDDEN_WRITE, "")):
        text, known = line(script, f"1 {key} {arguments}"), by_digest(script, f"1 {key} {arguments}")
        for lines in (text, known):
            assert ask(lines).startswith(REFUSAL), lines
        for lines in (f"MULTI; {text}; APPEND {key} 0; EXEC", f"WATCH {key}; MULTI; {text}; EXEC"):
            assert ask(lines).startswith(REFUSAL if level == "one" else "-NOQUORUM"), lines
    assert ask(line(HIDDEN_WRITE, f"0 {key}")).startswith(REFUSAL)
    reads = [line(READ, f"1 {key}"), by_digest(READ, f"1 {key}"), line(READ, f"1 {key}", "EVAL_RO")]
    assert [ask(each) for each in reads] == ["1"] * 3
    reply = ask(f"MULTI; {reads[0]}; INCR {key}; EXEC")
    assert reply == ["1", 2] if level == "one" else reply.startswith("-NOQUORUM")


def test_in_an_ordered_bucket_a_script_follows_its_level():
    cluster = Racing(5)
    ask = cluster.client(cluster.owners[0])
    ask("SET k 1; RW.BUCKET SET 0 CONDITIONS ordered")
    cluster.run()
    lose_two_owners(cluster)
    assert [ask("RW.CONSISTENCY one;" + line(LIMIT, "1 k")), ask(by_digest(LIMIT, "1 k"))] == [2, 3]
    assert ask("RW.CONSISTENCY strong;" + by_digest(LIMIT, "1 k")).startswith("-NOQUORUM")


def test_a_condition_in_a_script_makes_its_key_linearizable():
    cluster = Racing(3)
    assert cluster.client()(line(b"return redis.call('set', KEYS[1], 'mine', 'nx')", "1 k")) == "OK"
    assert cluster.is_linearizable("k")


def test_a_script_does_not_overtake_a_write_at_a_lower_level():
    cluster = Racing(5)
    for number, node in enumerate(cluster.nodes, 1):
        assert cluster.client(node)(f"RW.CONSISTENCY one; SET k {number}0; {line(ADD, '1 k 1')}") == number * 10 + 1


@pytest.mark.parametrize(
    ("asked", "raised"),
    [
        ("one", "strong"),
        ("local_strong", "strong"),
        ("r=2,w=3", "strong"),
        ("r=1,w=4", "r=strong,w=4"),
        ("r=all,w=local_one", "r=all,w=strong"),
        ("r=local_quorum,w=each_quorum", "r=strong,w=each_quorum"),
        ("each_quorum", "each_quorum"),
        ("all", "all"),
    ],
)
def test_a_raised_level_asks_for_no_less(asked, raised):
    level = covering((Level.parse(asked.encode()), STRONG), 5, False)
    assert level.name == raised and level == Level.parse(raised.encode()) and not level.sloppy
