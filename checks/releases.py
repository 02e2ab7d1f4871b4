"""The earlier releases: their source, which `git archive` takes from this clone, and keys of every kind that they can store."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import redis
from harness.servers import BenchmarkError
from redis.backoff import NoBackoff
from redis.retry import Retry

ROOT = Path(__file__).parent.parent
FIRST, BEFORE = RELEASES = "0f4377a", "10cd5ed"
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
_READS = (
    *("GET text", "GET deleted", "GET expired", "GET session", "EXPIRETIME session", "GET counter", "GET decimal"),
    *("HGETALL hash", "SMEMBERS set", "ZRANGE sorted 0 -1 WITHSCORES", "PFCOUNT visitors", "GET plain"),
)
_MORE_READS = (
    *("RW.GET page", "RW.GET conflict", "GET once", "PFCOUNT crowd", "SMEMBERS S", "HGETALL H", "EXPIRETIME H"),
    *("ZRANGE Z 0 -1 WITHSCORES", "SMEMBERS reborn", "GET lock", "GET released", "HGETALL agreed"),
)


def has_history() -> bool:
    """Whether this clone has the releases. A shallow one has not."""
    found = subprocess.run(["git", "cat-file", "-e", f"{FIRST}:src"], cwd=ROOT, capture_output=True, check=False)
    return found.returncode == 0


def check_out(release: str, directory: Path) -> tuple[str, ...]:
    """Writes a release there. Returns the words that go before a `ringwise` command to run it."""
    if not has_history():
        raise BenchmarkError(f"commit {release} is not in this clone; if it is a shallow one: git fetch --unshallow")
    directory.mkdir()
    archive = subprocess.run(["git", "archive", release, "src"], cwd=ROOT, capture_output=True, check=True).stdout
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive, check=True)
    return "env", f"PYTHONPATH={directory / 'src'}"


def named_buckets(release: str) -> dict[str, str]:
    return _NAMED if release == FIRST else _NAMED | _NAMED_LATER


def numbered(pattern: str, count: int) -> str:
    return " ".join(pattern.format(number) for number in range(count))


def creations(release: str, prefix: str) -> list[str]:
    """Commands that create keys of every kind. S, H and Z are so large that a change of them is logged as a delta."""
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
    if release != FIRST:
        more += [f"SET lock mine NX EXAT {FAR}", "SET released mine NX", "DELIFEQ released mine"]
        more += ["HSETNX agreed a 1", f"HSET agreed {numbered('m{0} {0}', 100)}"]
    return _in_buckets(release, prefix, in_each, more)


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
    if release != FIRST:
        more += [f"SET lock {n} XX KEEPTTL", f"HSET agreed m50 {n}", f"HDEL agreed m{n}"]
    return _in_buckets(release, prefix, in_each, more)


def reads(release: str, prefix: str) -> list[str]:
    """Commands that show all of these keys, and the rules of their buckets."""
    rules = [f"0 RW.BUCKET SHOW {name}" for name in named_buckets(release)]
    return rules + _in_buckets(release, prefix, _READS, _MORE_READS)


def _in_buckets(release: str, prefix: str, in_each: Iterable[str], more: Iterable[str]) -> list[str]:
    """`more` are for one bucket of each engine."""
    return [
        f"{bucket} {command.replace(' ', ' ' + prefix, 1)}"
        for bucket in ("0", "5", *named_buckets(release))
        for command in (*in_each, *(more if bucket in ("0", "pages", "cache") else ()))
    ]


def create_buckets(port: int, release: str) -> None:
    run(port, [f"0 RW.BUCKET CREATE {name} {rules}" for name, rules in named_buckets(release).items()])


def run(port: int, commands: Iterable[str], level: str = "") -> dict[str, Any]:
    """The answer to each command. Its first word is its bucket. Raises BenchmarkError."""
    answers, selected = {}, "0"
    once = Retry(NoBackoff(), 0)
    with redis.Redis(port=port, protocol=3, decode_responses=True, socket_timeout=TIMEOUT_S, retry=once) as client:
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
            answers[command] = sorted(answer) if words[0] == "SMEMBERS" else answer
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
