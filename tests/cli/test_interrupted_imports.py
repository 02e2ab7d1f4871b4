"""`import` and `restore --bucket`, refused or interrupted at each of their writes: a key is the old one or the new one (S8)."""

import json
import re
import time
from contextlib import closing
from itertools import count

import pytest
from tests.cli.in_process import Site
from tests.storage.snapshots import snapshot_of

from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.admin.transfer import cluster, replacement
from ringwise.admin.transfer.cluster import BucketClient, Cluster
from ringwise.admin.transfer.importer import Importer
from ringwise.admin.transfer.journal import Journal
from ringwise.admin.transfer.json_lines import FileSource, key_lines
from ringwise.client.errors import QuotaReached
from ringwise.storage.backups.backup import snapshot_name

LATER_MS = 4102444800000
READS = b"SCAN", b"RW.DUMP"
NAMES = ["a", "b", "c"]  # two pages
VALUES = {
    "string": {"value": "new"},
    "siblings": {"value": "new", "siblings": [{"value": "older", "flags": 3}]},
    "many siblings": {"value": "new", "siblings": [{"value": "older"}, {"value": "oldest"}]},
    "short": {"type": "list", "value": ["a", "a"], "expires_at_ms": LATER_MS},
    "list": {"type": "list", "value": NAMES},
    "staged": {"type": "set", "value": [name * 700 for name in NAMES]},
    "zset": {"type": "zset", "value": [[name, 1.5] for name in NAMES], "expires_at_ms": LATER_MS},
    "hash": {"type": "hash", "value": [[name, "v"] for name in NAMES], "fields_expire_at_ms": [["a", LATER_MS]]},
    "stream": {"type": "stream", "value": {"entries": [["1-0", ["f", "v"]]], "groups": [{"name": "g"}]}},
}
FEW = ["siblings", "zset"]


class Shop(Site):
    """Has the bucket `shop`. `before` is called with each command that writes an entry, and may return its reply."""

    def __init__(self, monkeypatch, rules="", nodes=3):
        super().__init__(monkeypatch, nodes)
        self.wall_ms = time.time_ns() // 1_000_000
        self.ask(f"RW.BUCKET CREATE shop {rules}")
        self.before, self.send = lambda _client, _words: None, BucketClient._ask
        monkeypatch.setattr(BucketClient, "_ask", lambda *arguments, **options: self._ask(*arguments, **options))
        monkeypatch.setattr(replacement, "PAGE_MEMBERS", 2)
        monkeypatch.setattr("ringwise.server.execute.large_copies.FROM_BYTES", 2_000)
        monkeypatch.setattr("ringwise.cli.export_import._clock_warnings", lambda *_: [])
        self.cluster = Cluster(NodeClient("127.0.0.1", self.nodes[0].member.port, Credentials()), "strong", print)

    def _ask(self, client, requests, **options):
        if not requests or requests[0][0] in READS:
            return self.send(client, requests, **options)
        return [self.before(client, words) or self.send(client, [words], **options)[0] for words in requests]

    def contents(self, keys):
        with self.cluster.open("shop") as client:
            return {
                entry.key: list(key_lines("shop", entry)) if entry.versions else None
                for entry in client.read([*map(str.encode, keys)])
            }

    def reset(self, keys, exist):
        self.ask("SELECT shop; DEL " + " ".join(names := [key.replace(" ", "%20") for key in keys]))
        if exist:
            self.ask("SELECT shop; " + "; ".join(f"ZADD {name} 1 old 2 a" for name in names))
        return self.contents(keys)

    def fail_from(self, stage, fault):
        """Returns a list that gets the commands which the fault meets."""
        numbers, met = count(), []

        def before(client, words):
            if next(numbers) >= stage:
                met.append(words)
                return fault(client, words)
            return None

        self.before = before
        return met

    def recover(self):
        self.before = lambda _client, _words: None

    def transfer(self, command, keys, directory=None):
        """Returns a function that runs the command with some options, and the contents that it should leave."""
        words, lines = ("import", "-"), lines_of(keys)
        if command == "restore":
            assert self.ringwise(*words, input=lines).exit_code == 0
            words = self.back_up(directory)
        with closing(FileSource()) as source:
            source.load(lines.encode().splitlines())
            wanted = {each.key: list(key_lines("shop", each)) for each in source.read("shop", [*map(str.encode, keys)])}
        return lambda *options: self.ringwise(*words, "--json", *options, input=lines, standalone_mode=False), wanted

    def back_up(self, directory):
        """Returns the command that restores the bucket."""
        for node in self.nodes:
            snapshot_of(node, directory / snapshot_name(node.name, node.id))
        return "restore", str(directory), "--bucket", "shop"


def lines_of(keys):
    return "\n".join(json.dumps({"bucket": "shop", "key": key, **VALUES[key]}) for key in keys)


def counts_of(result):
    assert not (result.exit_code or result.return_value), (result.output, result.exception)
    return json.loads(result.stdout)


def interrupt(_client, _words):
    raise KeyboardInterrupt


def refuse(_client, words):
    return None if words[0] == b"DEL" else QuotaReached("OOM")


@pytest.mark.parametrize("options", [[], ["--replace"]], ids=["absent", "replaced"])
@pytest.mark.parametrize("fault", [interrupt, refuse])
@pytest.mark.parametrize(("command", "keys"), [*(("import", [key]) for key in VALUES), ("restore", FEW)], ids=str)
def test_a_key_is_old_or_new_whichever_write_fails(monkeypatch, tmp_path, command, keys, fault, options):
    shop = Shop(monkeypatch, "TTL 9000", nodes=1)
    run, new = shop.transfer(command, keys, tmp_path)
    for stage in count():
        old, met = shop.reset(keys, bool(options)), shop.fail_from(stage, fault)
        result = run(*options)
        shop.recover()
        present = shop.contents(keys)
        assert all(present[key] in (old[key], new[key]) for key in new), met[:1]
        written = sum(present[key] == new[key] for key in new)
        if not met:
            break
        assert result.exit_code or result.return_value
        if fault is refuse:
            printed = json.loads(result.stdout)
            assert (printed["written"], printed["left_out"]) == (written, len(keys) - written)
        assert counts_of(run(*options))["written"] == len(keys) - written
        assert shop.contents(keys) == new and len(shop.ask("SELECT shop; KEYS *")) == len(keys)
    assert stage and counts_of(result)["written"] == written == len(keys)


@pytest.mark.parametrize("options", [[], ["--replace"], ["--replace", "--level", "one"]], ids=str)
@pytest.mark.parametrize("rules", ["TTL 9000", "GROUPED yes TTL 9000", "LEVEL linearizable", "ENGINE memory"])
def test_every_write_may_be_applied_twice(monkeypatch, rules, options):
    shop = Shop(monkeypatch, rules, nodes=4)
    run, new = shop.transfer("import", VALUES)
    if rules in ("LEVEL linearizable", "ENGINE memory"):  # they keep only the newest sibling
        new = {key: [re.sub(rb',"siblings":.*]', b"", line) for line in lines] for key, lines in new.items()}
    shop.reset(VALUES, bool(options))

    def lose_reply(client, words):
        shop.send(client, [words])

    shop.before = lose_reply
    assert json.loads(run(*options).stdout)["written"] == len(VALUES) and shop.contents(VALUES) == new


@pytest.mark.parametrize("command", ["import", "restore"])
def test_a_full_bucket_keeps_its_keys(monkeypatch, tmp_path, command):
    shop = Shop(monkeypatch, "QUOTA_MB 1")
    run, _ = shop.transfer(command, VALUES, tmp_path)
    old = shop.reset(VALUES, exist=True)
    shop.ask(f"SELECT shop; SET filler {'v' * 2**20}")
    for _ in range(20):
        shop.pass_time(100)
    printed = json.loads(run("--replace").stdout)
    assert (printed["written"], printed["left_out"]) == (0, len(VALUES)) and shop.contents(VALUES) == old


def test_a_temporary_key_that_has_filled_the_bucket_keeps_no_later_run_out(monkeypatch):
    shop = Shop(monkeypatch, "QUOTA_MB 1")
    monkeypatch.setattr(cluster.time, "sleep", lambda seconds: shop.pass_time(1000 * seconds))
    shop.ask(f"SELECT shop; RPUSH {replacement.temporary_name(b'list', 99).decode()} {'v' * 2**20}")
    for _ in range(20):
        shop.pass_time(100)
    assert shop.ask("SELECT shop; SET k v").startswith("-OOM") and '"key"' not in shop.ringwise("export").stdout
    assert counts_of(shop.transfer("import", ["list"])[0]())["written"] == 1


@pytest.mark.parametrize("key", ["string", "short", "list", "staged"])
def test_what_a_client_writes_meanwhile_stays(monkeypatch, key):
    shop = Shop(monkeypatch)

    def client_writes(_client, words):
        if words[0] in (b"RW.LOAD", b"RW.PLACE"):
            shop.ask(f"SELECT shop; RPUSH {key} job")

    shop.before = client_writes
    printed = json.loads(shop.transfer("import", [key])[0]().stdout)
    assert (printed["written"], printed["different"], printed["left_out"]) == (0, 1, 0)
    assert shop.ask(f"SELECT shop; LRANGE {key} 0 -1") == ["job"] and shop.ask("SELECT shop; KEYS *") == [key]


def test_the_rest_of_an_evicted_temporary_key_is_not_placed(monkeypatch):
    shop = Shop(monkeypatch)

    def evict(client, words):
        if words[0] == b"RW.MERGE":
            shop.send(client, [(b"DEL", words[1])])

    old, shop.before = shop.reset(["list"], exist=True), evict
    assert "evicted" in shop.transfer("import", ["list"])[0]("--replace").stdout and shop.contents(["list"]) == old


def test_the_journal_of_an_interrupted_run_tells_its_keys_from_those_of_clients(monkeypatch):
    shop = Shop(monkeypatch)

    def copy(value):
        with closing(FileSource()) as source, shop.cluster.open("shop") as target:
            source.load(json.dumps({"bucket": "shop", "key": key, "value": value}).encode() for key in NAMES)
            Importer(source, journal, shop.cluster.limits, print, replace=False, listed_max=None).copy(target)

    with closing(Journal()) as journal:
        copy("first")
        shop.fail_from(1, interrupt)
        with pytest.raises(KeyboardInterrupt):
            copy("second")
        shop.recover()
        assert shop.ask("SELECT shop; SET c ours; MGET a b c") == ["second", "first", "ours"]
        copy("third")
    assert shop.ask("SELECT shop; MGET a b c") == ["third", "third", "ours"]


@pytest.mark.parametrize("rules", ["", "LEVEL linearizable"])
@pytest.mark.parametrize("loss", ["FLUSHDB", "RW.BUCKET DROP shop"])
def test_a_restored_counter_knows_its_sequence_numbers(monkeypatch, tmp_path, rules, loss):
    shop = Shop(monkeypatch, rules)

    def increment(number):
        return shop.ask(f"SELECT shop; RW.INCR n 5 SESSION s SEQ {number}")[1]

    assert [increment(1), increment(2)] == [5, 10]
    restore = shop.back_up(tmp_path)
    shop.ask(f"SELECT shop; {loss}")
    assert counts_of(shop.ringwise(*restore, "--json"))["written"] == 1
    assert [increment(1), increment(2), increment(3)] == [10, 10, 15]


def test_a_wrong_load_changes_nothing(monkeypatch):
    shop = Shop(monkeypatch)
    context = shop.ask("SET k old; RPUSH l a; SADD s a; RW.DUMP k")[0]
    values = "hash 0 f", "zset 0 nan m", "set -1 m", "stream 0 m", "hyperloglog 0 x", f"string {context} v t 0 0"
    sources = ("absent", 0), ("k", 0), ("l", "STRING"), ("s", "STRING"), ("s", "soon")
    for line in (
        *(f"RW.LOAD k {context} {value}" for value in values),
        *(f"RW.PLACE {source} k {context} {expiry}" for source, expiry in sources),
        "RW.LOAD k typo set 0 m",
        f"WATCH k; MULTI; RW.PLACE s k {context} 0; EXEC",
        f"MULTI; RW.PLACE s k {context} 0; SMEMBERS k; EXEC",
    ):
        assert shop.ask(line).startswith("-") and "internal" not in shop.ask(line), line
    assert shop.ask("GET k") == "old"
    assert shop.ask(f"RW.CONSISTENCY local_quorum; MULTI; RW.PLACE s k {context} 0; SMEMBERS k; EXEC") == ["OK", ["a"]]
