"""`import` and `export` of RDB files, which real servers write and load."""

import gzip
import json
import subprocess
import time
import tracemalloc
from contextlib import closing
from io import BytesIO

import click
import pytest
from checks.fuzzing.rdb_samples import FILES, OTHER_RECORDS, file_of
from harness.servers import free_ports
from tests.cli.in_process import Site
from tests.server.rdb_servers import LATER_MS, LIBRARY, PADDED, PROGRAMS, newest, server, server_of  # noqa: F401

from ringwise.admin.transfer import files, members
from ringwise.admin.transfer.entry import Limits, TransferError
from ringwise.admin.transfer.importer import Findings
from ringwise.admin.transfer.rdb_source import RdbSource
from ringwise.admin.transfer.rdb_writer import RdbWriter
from ringwise.core.data.rdb.primitives import encode_number, encode_time

KEY = b"\0\x01k\x01v"
HUGE = encode_number(2**62)


class Target(Site):
    def command(self, *words, code=0, **options):
        result = self.ringwise(*words, standalone_mode=False, catch_exceptions=False, **options)
        assert result.return_value == code, result.output
        return result

    def load(self, data, code=0):
        return json.loads(self.command("import", "-", "--json", input=data, code=code).stdout)

    def export(self, name, *options):
        return self.command("export", "--rdb", name, *options).stdout_bytes


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr("ringwise.cli.export_import._clock_warnings", lambda *_: [])
    site = Target(monkeypatch, 1)
    site.wall_ms = time.time_ns() // 1_000_000
    return site


@pytest.fixture
def peak_bytes():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()


def reasons(report):
    return {each["key"]: each["reason"] for each in report["keys"]}


def test_every_encoding_goes_in_and_out_unchanged(server, site):  # noqa: F811
    server.do("CONFIG", "SET", "maxmemory-policy", "allkeys-lru" if server.has_field_expiry else "allkeys-lfu")
    for database in 17, 3, 0:
        server.do("SELECT", database)
        server.do("SET", "database", database)
    server.fill()
    server.do("XADD", "padded", "*", "f", PADDED, "g", bytes(2**21 - 6))
    if server.has_functions:
        server.do("FUNCTION", "LOAD", LIBRARY)
    data, wanted = server.save(), server.contents()
    assert site.load(data)["equal"] == len(wanted) + 2
    assert site.ask("PEXPIRETIME zset:large") == LATER_MS and site.ask("SELECT db17; GET database") == "17"
    server.load(site.export(server.name))
    assert server.contents() == wanted
    assert site.load(gzip.compress(server.save()))["written"] == 0
    assert not server.has_functions or server.do("FCALL", "hello", 0) == 1
    server.do("SELECT", 17)
    assert server.do("GET", "database") == b"17"


def test_a_file_of_a_cluster_node_that_redis_cli_has_piped(site, tmp_path_factory):
    port = free_ports([0])
    options = (
        f"--cluster-enabled yes --bind 127.0.0.1 --cluster-port {port} --repl-diskless-sync-delay 0 --rdbchecksum no"
    )
    with server_of("redis-8.8", tmp_path_factory, *options.split()) as node:
        node.load(file_of(KEY))
        words = PROGRAMS["redis-8.8"].with_name("redis-cli"), "-s", node.file.with_name("s"), "--rdb", "-"
        data = subprocess.run(words, capture_output=True, check=True).stdout
    assert site.load(data)["written"] == 1


def test_what_cannot_be_taken_is_named(newest, site):  # noqa: F811
    for line in (
        "VADD vectors VALUES 2 1 2 e",
        "ARINSERT array short 77 1.5 a-much-longer-string",
        "SETRANGE long 20000000 x",
        "XADD s 1-1 f v",
        "XADD s IDMP producer id * f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XNACK s g FAIL IDS 1 1-1",
    ):
        newest.do(*line.split())
    report = site.load(newest.save(), code=3)
    assert reasons(report) == {
        "vectors": "the type vectorset is not supported",
        "array": "the type array is not supported",
        "long": "it has 20,000,001 bytes in one piece; raise --value-bytes-max on all nodes",
    }
    assert report["warnings"] == ["the idempotency ids of XADD are not imported"]
    assert site.ask("XAUTOCLAIM s g d 0 0 COUNT 1 JUSTID")[1] == ["1-1"]


def test_the_data_of_modules_are_named(site):
    warnings = site.load(file_of(OTHER_RECORDS + KEY), code=3)["warnings"]
    assert "module type AAAAAAAAA" in warnings[0] and "metadata" in warnings[1]
    assert site.ask("SELECT 1; TTL k") == -1


def test_expired_keys_and_fields_are_skipped(site):
    past, field = encode_time(1000), b"\x01\x01f\x01v"
    records = b"\xfc" + past + KEY, b"\x18\x03all" + past + b"\x01" + field, b"\x18\x04some" + past + b"\x02" + field
    report = site.load(file_of(b"".join(records) + b"\0\x01g\x01w"))
    assert reasons(report) == dict.fromkeys(("k", "all"), "its time was over on 1970-01-01 at 00:00:01 UTC")
    assert site.ask("KEYS *") == ["some"] and site.ask("HKEYS some") == ["g"]


@pytest.mark.parametrize("version", [15, 81])
def test_a_file_of_a_later_version_is_read(site, version):
    assert site.load(file_of(KEY, version))["written"] == 1 and site.ask("GET k") == "v"


@pytest.mark.parametrize("name", ["redis-7", "valkey-9.1"])
def test_no_part_of_an_append_only_file_passes_for_the_whole(site, tmp_path_factory, name):
    with server_of(name, tmp_path_factory, "--appendonly", "yes", "--appendfsync", "always") as source:
        source.do("SET", "k", "v")
        folder, snapshot = source.file.with_name("appendonlydir"), source.save()
    base, increment, manifest = sorted(folder.iterdir())
    assert "only the base" in site.load(base.read_bytes(), code=3)["warnings"][0]
    base.write_bytes(snapshot)
    assert "only the base" in site.command("import", str(base), code=3).stdout
    for path in increment, manifest, folder, folder.parent:
        with pytest.raises(TransferError, match=r"append-only file.*--appendonly yes"):
            site.command("import", str(path))


def test_a_directory_and_the_url_of_a_file_get_advice(site, tmp_path):
    (tmp_path / "shop.rdb").touch()
    for origin, advice in (
        (tmp_path, "shop.rdb"),
        ("s3://127.0.0.1/a.rdb", "aws s3 cp"),
        ("https://127.0.0.1/a", "curl"),
    ):
        with pytest.raises(TransferError, match=f"{advice}.*ringwise restore"):
            site.command("import", str(origin))


BAD = {
    "cut off": file_of(KEY)[:-3],
    "checksum is wrong": file_of(KEY).replace(b"v", b"w"),
    "RDB version 5": file_of(KEY, 5),
    "unknown server": b"REDIS0081",
    "opcode 242 .a template of hashes.*start a server": file_of(KEY + b"\xf2\x3f", 15),
    "type 23 .a path hash. is unknown.*81; start a server": file_of(KEY + b"\x17\x01l", 81),
    "append-only": file_of(KEY) + b"*1\r\n$4\r\nPING\r\n",
    "each file by itself": file_of(KEY) * 2,
    "gzip, and damaged": gzip.compress(file_of(KEY))[:-5],
    "same key twice": file_of(KEY * 2),
    "at byte 17: type 99 is unknown": file_of(KEY + b"\x63\x01l"),
    "items are announced": file_of(KEY + b"\x01\x01l" + HUGE),
    "is announced": file_of(KEY + b"\0\x01l" + encode_number(2**30)),
    "impossible length": file_of(KEY + b"\0\x01l\xc3\x01" + HUGE + b"a"),
    "after the migration": file_of(KEY + b"\xf3", 81),
}


@pytest.mark.parametrize("problem", BAD)
def test_a_bad_file_is_refused_in_little_memory_before_any_key_is_written(problem, site, peak_bytes):
    with pytest.raises(TransferError, match=f"nothing was imported: .*{problem}"):
        site.load(BAD[problem])
    assert site.ask("EXISTS k") == 0 and peak_bytes() < 10_000_000


def test_a_file_that_is_cut_anywhere_is_refused():
    for data in FILES:
        for size in range(len(data)):
            with pytest.raises(TransferError), files.loaded(BytesIO(data[:size]), Limits(99, 99, 99), None):
                pass


@pytest.mark.parametrize("command", ["RPUSH k", "XADD k * f"])
def test_a_large_collection_goes_both_ways_in_bounded_memory(command, newest, tmp_path, monkeypatch, peak_bytes):  # noqa: F811
    monkeypatch.setattr(members, "MEMORY_BYTES_MAX", 100_000)
    newest.do("EVAL", "for _ = 1, 1000 do redis.call(unpack(ARGV)) end", 0, *command.split(), "v" * 20_000)
    digest = newest.do("DEBUG", "DIGEST")
    with closing(RdbSource(20_000)) as source, (tmp_path / "out").open("wb") as output:
        source.load(BytesIO(newest.save()))
        writer = RdbWriter(output, "redis-8.8", {}, Findings(None))
        writer.key("0", *source.read("0", [b"k"]))
        writer.end()
    assert peak_bytes() < 5_000_000
    newest.load((tmp_path / "out").read_bytes())
    assert newest.do("DEBUG", "DIGEST") == digest


def test_an_export_names_what_its_server_has_no_place_for(site, tmp_path_factory):
    lines = [
        {"library": "hello", "code": LIBRARY},
        {"key": "cart", "value": "new", "flags": 1, "siblings": [{"value": "old"}]},
        {"key": "h", "type": "hash", "value": [["f", "v"]], "fields_expire_at_ms": [["f", LATER_MS]]},
    ]
    site.load("\n".join(map(json.dumps, lines)))
    result = site.command("export", "--rdb", "redis-6", code=3)
    assert all(each in result.stderr for each in ("no functions", "older siblings", "flags", "expiries of its fields"))
    with server_of("redis-6", tmp_path_factory) as old:
        old.load(result.stdout_bytes)
        assert (old.do("GET", "cart"), old.do("HGET", "h", "f")) == (b"new", b"v")


def test_twins_get_the_next_free_ids(newest, site):  # noqa: F811
    entries = [[id_, ["n", str(at)]] for at, id_ in enumerate(["1-0", "1-0", "1-1", "2-0", "2-0"])]
    site.load(json.dumps({"key": "s", "type": "stream", "value": {"entries": entries}}))
    newest.load(site.export("redis-8.8"))
    found = [(id_.decode(), int(fields[1])) for id_, fields in newest.do("XRANGE", "s", "-", "+")]
    assert found == [("1-0", 0), ("1-1", 2), ("1-2", 1), ("2-0", 3), ("2-1", 4)]
    assert newest.do("XADD", "s", "2-*", "n", 5) == b"2-2"


def test_a_named_bucket_needs_a_database_of_its_own(newest, site):  # noqa: F811
    site.ask("SET k 0; RW.BUCKET CREATE unused; RW.BUCKET CREATE shop; SELECT shop; SET k 1")
    problems = {"0=0": "shop needs the number", "shop=0": "their own", "shop": "NUMBER", "shoq=1": "no bucket"}
    for choice, problem in problems.items():
        with pytest.raises((TransferError, click.UsageError), match=problem):
            site.export("redis-8.8", "--database", choice)
    newest.load(site.export("redis-8.8", "--database", "shop=1"))
    assert [newest.do("GET", "k"), newest.do("SELECT", 1), newest.do("GET", "k")] == [b"0", b"OK", b"1"]
