"""The earlier releases: their source, which `git archive` takes from this clone, and keys of every kind that they can store."""

from __future__ import annotations

import fcntl
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import redis
from harness.clients import client_of
from harness.servers import BenchmarkError

ROOT = Path(__file__).parents[2]
SOURCES = ROOT / "build" / "releases"
VERSIONS = {
    "0f4377a": "0.1.0",
    "10cd5ed": "0.2.0",
    "3cb55b3": "0.3.0",
    "16d6f7f": "0.4.0",
    "d470ebeb": "0.5.0",
    "e221639d": "0.6.0",
    "44bfb11e": "0.7.0",
    "c63fd7a3": "0.8.0",
    "f20acbe3": "0.9.0",
}  # as `ringwise status` shows them
FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH = RELEASES = tuple(VERSIONS)
FAR = 4102444800  # the year 2100
TIMEOUT_S = 30.0

# The rules of each named bucket. The first release has one engine, one N, and no linearizable keys.
_NAMED = {"carts": "POLICY lww"}
_NAMED_LATER = {
    "pages": "ENGINE btree",
    "cache": "ENGINE memory MAX_MB 16",
    "wide": "N 4",
    "exact": "R linearizable W linearizable",
}
# The third release has lists, scripts, functions and grouped buckets. Libraries use one with a number.
_NAMED_THIRD = {"tasks": "GROUPED yes ENGINE btree", "sessions": "CONDITIONS ordered"}
GROUPED_NUMBER = "1"
# The fifth release has users, quotas, atomic buckets, fields that expire, and steps across groups.
USER, PASSWORD = "shop", "apples-and-pears"
_USER_RULES = f"on >{PASSWORD} db=carts ~*:text +@read +@connection"
TRANSFER = "redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2]))"
_LIBRARY = """#!lua name=jobs
redis.register_function('take', function(keys)
  redis.call('HINCRBY', keys[2], redis.call('LPOP', keys[1]), 1)
  return redis.call('INCR', keys[3])
end)
redis.register_function{function_name='left', flags={'no-writes'}, callback=function(keys)
  return redis.call('LLEN', keys[1])
end}"""
_READS = (
    *("GET text", "GET deleted", "GET expired", "GET session", "EXPIRETIME session", "GET counter", "GET decimal"),
    *("HGETALL hash", "SMEMBERS set", "ZRANGE sorted 0 -1 WITHSCORES", "PFCOUNT visitors", "GET plain"),
)
_MORE_READS = (
    *("RW.GET page", "RW.GET conflict", "GET once", "PFCOUNT crowd", "SMEMBERS S", "HGETALL H", "EXPIRETIME H"),
    *("ZRANGE Z 0 -1 WITHSCORES", "SMEMBERS reborn", "GET lock", "GET released", "HGETALL agreed"),
)
_LIST_READS = ("LRANGE list 0 -1", "LRANGE emptied 0 -1", "BITCOUNT bits", "GET added")
_STREAM_READS = ("XRANGE {0} - +", "XPENDING {0} workers", "XINFO GROUPS @{0}", "XINFO STREAM @{0}")
_STEP_READS = (
    "LRANGE {0}waiting 0 -1",
    "LRANGE {0}running 0 -1",
    "HGETALL {0}taken",
    "MGET {0}count {0}left {0}right",
    "FCALL_RO left 1 {0}waiting",
)


def has_history() -> bool:
    """Whether this clone has the releases. A shallow one has not."""
    found = subprocess.run(["git", "cat-file", "-e", f"{FIRST}:src"], cwd=ROOT, capture_output=True, check=False)
    return found.returncode == 0


def check_out(release: str) -> tuple[str, ...]:
    """Returns the words that go before a `ringwise` command to run a release.

    Its source stays in build/releases, so that Python compiles it only once.
    """
    if not has_history():
        raise BenchmarkError(f"commit {release} is not in this clone; if it is a shallow one: git fetch --unshallow")
    source = SOURCES / release
    SOURCES.mkdir(parents=True, exist_ok=True)
    with (SOURCES / "lock").open("w") as lock, TemporaryDirectory(dir=SOURCES) as unfinished:
        fcntl.flock(lock, fcntl.LOCK_EX)  # several workers may need the same release
        if not source.exists():
            archive = subprocess.check_output(["git", "archive", release, "src"], cwd=ROOT)
            subprocess.run(["tar", "-x", "-C", unfinished], input=archive, check=True)
            Path(unfinished, "src").rename(source)
    return "env", f"PYTHONPATH={source}"


def since(earliest: str, release: str) -> bool:
    return RELEASES.index(release) >= RELEASES.index(earliest)


def named_buckets(release: str) -> dict[str, str]:
    return _NAMED | (_NAMED_LATER if since(SECOND, release) else {}) | (_NAMED_THIRD if since(THIRD, release) else {})


def buckets(release: str) -> list[str]:
    """All that get keys."""
    return ["0", "5", *named_buckets(release), *([GROUPED_NUMBER] if since(THIRD, release) else [])]


def numbered(pattern: str, count: int) -> str:
    return " ".join(pattern.format(number) for number in range(count))


def creations(release: str, prefix: str) -> list[str]:
    """Commands that create keys of every kind. S, H, Z, L, X and P are so large that the log gets only their changes."""
    in_each = [
        *("SET text hello", "SET deleted hello", "SET expired hello PX 1", f"SET session alice EXAT {FAR}"),
        *("INCRBY counter 41", "INCRBYFLOAT decimal 1.5", "HSET hash a 1 b 2", "SADD set m1 m2 m3 m4 m5"),
        *("ZADD sorted 1 a 2.5 b", "PFADD visitors a b c"),
    ]
    more = [
        *("RW.PUT page <p>hello</p> TYPE text/html FLAGS 7", "RW.PUT conflict red", "RW.PUT conflict blue"),
        *(f"SADD S {numbered('m{}', 200)}", f"HSET H {numbered('m{0} {0}', 100)}", f"EXPIREAT H {FAR}"),
        *(f"ZADD Z {numbered('{0} m{0}', 100)}", f"PFADD crowd {numbered('{}', 1500)}"),
    ]
    if since(SECOND, release):
        more += [f"SET lock mine NX EXAT {FAR}", "SET released mine NX", "DELIFEQ released mine"]
        more += ["HSETNX agreed a 1", f"HSET agreed {numbered('m{0} {0}', 100)}"]
    if since(THIRD, release):
        in_each += ["RPUSH list a b c d e", "RPUSH emptied a", "SETBIT bits 100 1", "SET added first NX"]
        more += [f"RPUSH L {numbered('{}' + 'e' * 20, 300)}", f"EXPIREAT L {FAR}"]
    if since(FOURTH, release):
        in_each += _stream_creation("stream", 8)
        more += [*_stream_creation("X", 100), "SETRANGE P 10000 end"]
    if since(FIFTH, release):
        more += [f"HEXPIREAT H {FAR - 1} FIELDS 1 m80", f"HSETEX fields EXAT {FAR} FIELDS 2 a 1 b 2"]
    steps = [f"RPUSH {{0}}waiting {numbered('job{}', 50)}"]
    return _in_buckets(release, prefix, in_each, more) + _in_groups(release, prefix, steps)


def changes(release: str, prefix: str, n: int) -> list[str]:
    """The nth change of these keys, from 1 on."""
    in_each = [
        *("DEL deleted", f"SET plain {n}", f"APPEND text {n}", "INCR counter", f"HSET hash c {n}", "HDEL hash a"),
        *("HINCRBY hash b 1", f"SADD set x{n}", f"SREM set m{n}", "ZINCRBY sorted 0.5 a", f"PFADD visitors {n}"),
    ]
    more = [
        *(f"RW.PUT conflict {n}", f"RW.INCR once 5 SESSION s SEQ {n}", f"SADD S x{n}", "SADD S m99", "SREM S absent"),
        *(f"SREM S m{n - 1}", f"HSET H m50 {n}", f"HDEL H m{n - 1}", "HINCRBY H m60 1", "HINCRBY H sum 2"),
        *(f"ZADD Z -{n} m50", f"ZREM Z m{n - 1}", "ZINCRBY Z 0.25 m60"),
        *("DEL reborn", f"SADD reborn {numbered('m{}', 100)}", f"SADD reborn x{n}"),
    ]
    if since(SECOND, release):
        more += [f"SET lock {n} XX KEEPTTL", f"HSET agreed m50 {n}", f"HDEL agreed m{n}"]
    if since(THIRD, release):
        in_each += [f"RPUSH list r{n} s{n}", "LPOP list", f"LSET list 1 {n}", "RPOP emptied", f"SETBIT bits {n} 1"]
        more += [f"LPUSH L l{n}", f"RPUSH L r{n} s{n}", "RPOP L", f"LSET L 150 {n}", "LTRIM L 2 -1"]
        more += [f"LINSERT L BEFORE 200{'e' * 20} i{n}", f"LREM L 1 {100 + n}{'e' * 20}"]
    if since(FOURTH, release):
        in_each += _stream_changes("stream", n)
        more += [*_stream_changes("X", n), f"APPEND P {n}", f"SETRANGE P {5000 + n} x"]
    if since(FIFTH, release):
        more += [f"HEXPIREAT fields {FAR + n} FIELDS 1 b", f"EVAL {TRANSFER} 2 @debit @credit"]
    steps = [
        "LMOVE {0}waiting {0}running RIGHT LEFT",
        "FCALL take 3 {0}waiting {0}taken {0}count",
        f"MSET {{0}}left {n} {{0}}right -{n}",
        f"EVAL return(redis.call('RPUSH',KEYS[1],redis.call('GET',KEYS[2]))) 2 {{0}}waiting {{0}}right {n}",
    ]
    return _in_buckets(release, prefix, in_each, more) + _in_groups(release, prefix, steps)


def reads(release: str, prefix: str) -> list[str]:
    """Commands that show all of these keys, the rules of their buckets, the functions and the user."""
    rules = [f"0 RW.BUCKET SHOW {name}" for name in named_buckets(release)]
    in_each, more = [*_READS], [*_MORE_READS]
    if since(THIRD, release):
        rules += [f"0 RW.BUCKET SHOW {GROUPED_NUMBER}", "0 FUNCTION LIST WITHCODE"]
        in_each += _LIST_READS
        more += ["LRANGE L 0 -1", "LINDEX L 150", "EXPIRETIME L"]
    if since(FOURTH, release):
        in_each += [each.format("stream") for each in _STREAM_READS]
        more += [*(each.format("X") for each in _STREAM_READS), "GET P"]
    if since(FIFTH, release):
        rules += [f"0 ACL GETUSER {USER}"]
        more += ["HEXPIRETIME H FIELDS 2 m80 m81", "HEXPIRETIME fields FIELDS 2 a b", "MGET @debit @credit"]
    return rules + _in_buckets(release, prefix, in_each, more) + _in_groups(release, prefix, _STEP_READS)


def large_creations(bucket: str, prefix: str, count: int) -> list[str]:
    """Commands that create a collection of each type, with so many members. They need the fourth release."""
    commands = [
        *(f"SADD S {numbered('m{}', count)}", f"HSET H {numbered('m{0} {0}', count)}"),
        *(f"ZADD Z {numbered('{0} m{0}', count)}", f"RPUSH L {numbered('element{}', count)}"),
        *_stream_creation("X", count),
    ]
    return _in_bucket(bucket, prefix, commands)


def large_changes(bucket: str, prefix: str, n: int) -> list[str]:
    """The nth change of these collections, from 1 on."""
    commands = [
        *(f"SADD S x{n}", f"SREM S m{n}", f"HSET H x{n} {n} m50 {n}", f"HDEL H m{n}", "HINCRBY H m60 1"),
        *(f"ZADD Z -{n} m50", f"ZREM Z m{n}", "ZINCRBY Z 0.25 m60", f"RPUSH L r{n}", "LPOP L", f"LSET L 50 {n}"),
        *_stream_changes("X", n),
    ]
    return _in_bucket(bucket, prefix, commands)


def large_reads(bucket: str, prefix: str) -> list[str]:
    commands = ["SMEMBERS S", "HGETALL H", "ZRANGE Z 0 -1 WITHSCORES", "LRANGE L 0 -1"]
    commands += ["SCARD S", "HLEN H", "HGET H m60", "ZRANK Z m60", "LINDEX L 50"]
    return _in_bucket(bucket, prefix, [*commands, *(each.format("X") for each in _STREAM_READS)])


def _stream_creation(key: str, count: int) -> list[str]:
    """Half of the entries are pending in a consumer group."""
    return [
        *(f"XADD {key} {number}-1 job {number}" for number in range(count)),
        f"XGROUP CREATE @{key} workers 0",
        f"XREADGROUP GROUP workers alice COUNT {count // 2} STREAMS @{key} >",
    ]


def _stream_changes(key: str, n: int) -> list[str]:
    return [
        *(f"XADD {key} {FAR}-{n} job late{n}", f"XREADGROUP GROUP workers bob COUNT 1 STREAMS @{key} >"),
        *(f"XACK {key} workers {n}-1", f"XCLAIM {key} workers carol 0 {n + 1}-1"),
        *(f"XDEL {key} {n + 80}-1", f"XTRIM {key} MINID {n}"),
    ]


def _in_bucket(bucket: str, prefix: str, commands: Iterable[str]) -> list[str]:
    """The key of a command is its second word, or the word that begins with @."""
    marked = (command if "@" in command else command.replace(" ", " @", 1) for command in commands)
    return [f"{bucket} {command.replace('@', prefix)}" for command in marked]


def _in_buckets(release: str, prefix: str, in_each: Iterable[str], more: Iterable[str]) -> list[str]:
    """`more` are for one bucket of each engine, and a grouped one."""
    with_more = "0", "pages", "cache", GROUPED_NUMBER
    return [
        command
        for bucket in buckets(release)
        for command in _in_bucket(bucket, prefix, (*in_each, *(more if bucket in with_more else ())))
    ]


def _in_groups(release: str, prefix: str, steps: Sequence[str]) -> list[str]:
    """Steps on several keys, whose names begin with `{0}`: with a hash tag, and in the grouped buckets."""
    groups = {"0": f"{prefix}{{jobs}}", GROUPED_NUMBER: prefix, "tasks": prefix} if since(THIRD, release) else {}
    return [f"{bucket} {step.format(start)}" for bucket, start in groups.items() for step in steps]


def set_up(port: int, release: str) -> None:
    """Creates the buckets and the user, and loads the functions."""
    run(port, [f"0 RW.BUCKET CREATE {name} {rules}" for name, rules in named_buckets(release).items()])
    if since(THIRD, release):
        run(port, [f"0 RW.BUCKET SET {GROUPED_NUMBER} GROUPED yes"])
        with client_of(port, TIMEOUT_S) as client:
            client.function_load(_LIBRARY)
    if since(FIFTH, release):
        run(port, [f"0 ACL SETUSER {USER} {_USER_RULES}", "0 RW.BUCKET SET carts QUOTA_MB 64 ATOMIC yes"])


def run(port: int, commands: Iterable[str], level: str = "") -> dict[str, Any]:
    """The answer to each command. Its first word is its bucket. Raises BenchmarkError."""
    answers, selected = {}, "0"
    with client_of(port, TIMEOUT_S) as client:
        client.response_callbacks.clear()  # the answers as they come
        if level:
            client.execute_command("RW.CONSISTENCY", level)
        for command in commands:
            bucket, *words = command.split(" ")
            if bucket != selected:
                client.execute_command("SELECT", selected := bucket)
            try:
                answer = client.execute_command(*words)
            except redis.RedisError as error:
                raise BenchmarkError(f"{command:.80} at {port}: {error}") from error
            answers[command] = sorted(answer) if words[0] in ("SMEMBERS", "KEYS") else answer
    return answers


def differences(port: int, expected: Mapping[str, Any], level: str = "") -> list[str]:
    """The commands to which a node answers something else than a release did. A bucket may have more rules by now."""
    found = []
    for command, answer in run(port, expected, level).items():
        if " RW.BUCKET " in command:
            answer = {rule: answer.get(rule) for rule in expected[command]}
        elif " RW.GET " in command and answer and expected[command]:
            answer["clock"] = expected[command]["clock"]  # the context as text; a restored cluster lacks the old names
        if answer != expected[command]:
            found.append(f"{command} at {port}: {answer!r:.300}, and was {expected[command]!r:.300}")
    return found
