"""Backups in an S3 server that the test starts, and the restore of one bucket into a running cluster (S8)."""

import json
from contextlib import contextmanager
from importlib import import_module

import pytest
import redis
from checks.durability.backup import connect, value_of
from checks.workloads.keys import using_keys
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running

from ringwise.admin.download import Download
from ringwise.admin.node_client import UnreachableError

VALUES = {f"k{number}": value_of(number, 2_000) for number in range(1_200)}  # an upload of several parts
RANKS = {f"player{number}".encode(): float(number) for number in range(2_000)}


@pytest.fixture(scope="module", autouse=True)
def s3():
    with mock_s3() as client:
        yield client


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with running(tmp_path_factory.mktemp("source"), 3) as cluster:
        ringwise("bucket", "create", "shop", "--quota-mb", 500, "--port", cluster.port)
        with connect(cluster.port, "shop") as client:
            client.set("k0", "forms the cluster")
            client.mset(VALUES)
            client.zadd("ranks", RANKS)
            client.rpush("{q}jobs", "a", "b")
            client.hset("cart", mapping={"apples": 1, "pears": 2})
            client.hexpire("cart", 9_000, "pears")
            client.set("session", "s", ex=9_000)
            client.incrby("visits", 7)
            client.xadd("log", {"f": "v"}, id="5-0")
            client.xgroup_create("log", "workers", "0")
            client.set("gone", 1)
            client.delete("gone")
        ringwise("user", "set", "shop", "on", ">secret", "db=shop", "~*", "+@all", "--port", cluster.port)
        yield cluster


def expect_whole(client):
    assert client.dbsize() == len(VALUES) + 6 and client.mget(list(VALUES)) == list(VALUES.values())
    assert dict(client.zrange("ranks", 0, -1, withscores=True)) == RANKS
    assert client.lrange("{q}jobs", 0, -1) == [b"a", b"b"] and client.get("visits") == b"7"
    assert 8_000 < client.ttl("session") <= 9_000
    assert [left > 8_000 for left in client.httl("cart", "apples", "pears")] == [False, True]
    assert client.xinfo_groups("log")[0]["name"] == b"workers" and client.xlen("log") == 1


def objects(s3, prefix):
    return [each["Key"] for each in s3.list_objects_v2(Bucket="vault", Prefix=prefix).get("Contents", ())]


@contextmanager
def others_writing(cluster):
    """In bucket 0, through each node. They get no error, and lose no write."""
    with using_keys(list(cluster.ports.values()), rate=50) as ledger:
        yield
    with cluster.client(1) as client:
        assert ledger.acknowledged() and not (ledger.errors or ledger.wrong or ledger.lost(client))


def test_a_flushed_bucket_comes_back_from_s3_under_load(source):
    at = "--port", source.port
    with others_writing(source), connect(source.port, "shop") as client:
        assert "saved and verified: s3://vault/load/" in ringwise("backup", "s3://vault/load", *at)
        client.flushdb()
        assert client.dbsize() == 0
        assert "1,206 keys" in ringwise("restore", "s3://vault/load", "--bucket", "shop", *at)
        expect_whole(client)
    logs = "".join(path.read_text() for path in source.directory.glob("data/*.log"))
    audited = [line for line in logs.splitlines() if " audit " in line]
    assert all(
        any(word in line and "user=default" in line for line in audited) for word in ("FLUSHDB", "RW.RESTORE BUCKET")
    )


@pytest.mark.long
def test_a_bucket_comes_back_under_another_name_and_newer_keys_stay(source):
    ringwise("backup", "s3://vault/copy", "--port", source.port)
    restore = "restore", "s3://vault/copy", "--bucket", "shop", "--as", "before", "--port", source.port
    ringwise(*restore)
    with connect(source.port, "before") as client:
        expect_whole(client)
        client.set("k1", "newer")
        assert "k1" in source.command(*map(str, restore), code=4) and client.get("k1") == b"newer"
        ringwise(*restore, "--replace")
        expect_whole(client)
    assert json.loads(ringwise("bucket", "show", "before", "--json", "--port", source.port))["quota_mb"] == 500
    assert "has no bucket typo" in ringwise(*restore[:3], "typo", *restore[4:], code=1)


@pytest.mark.long
def test_a_new_cluster_gets_the_keys_and_the_users(source, tmp_path):
    ringwise("backup", "s3://vault/whole", "--port", source.port)
    assert "has the snapshots of all members" in ringwise("check", "s3://vault/whole")
    with running(tmp_path, 1) as new:
        ringwise("restore", "s3://vault/whole", "--port", new.port)
        with redis.Redis(port=new.port, username="shop", password="secret") as client:
            expect_whole(client)


@pytest.mark.long
@pytest.mark.parametrize(("fault", "options"), [("node", []), ("store", []), ("member", ["--partial"])])
def test_an_upload_that_breaks_removes_no_good_backup(s3, source, monkeypatch, fault, options):
    backup, read = ("backup", f"s3://vault/{fault}", "--keep", 1, *options, "--port", source.port), Download._read
    s3.put_object(Bucket="vault", Key=f"{fault}/notes.txt", Body=b"not ours")
    ringwise(*backup)
    good, asked = objects(s3, fault), set()

    def breaking(self, client, name, offset):
        asked.add(client.port)
        if len(asked) == source.nodes and fault != "store":
            raise UnreachableError("the connection broke")
        for upload in s3.list_multipart_uploads(Bucket="vault").get("Uploads", ()) if fault == "store" else ():
            s3.abort_multipart_upload(Bucket="vault", Key=upload["Key"], UploadId=upload["UploadId"])
        return read(self, client, name, offset)

    with monkeypatch.context() as patch:
        patch.setattr(Download, "_read", breaking)
        patch.setattr("ringwise.admin.object_store.PART_BYTES_MIN", 5 << 20)
        patch.setattr("ringwise.admin.object_store.PATIENCE_S", 1.0)  # the parts of an aborted upload are tried again
        patch.setattr("ringwise.admin.object_store.SLOWEST_BYTES_PER_S", 1 << 30)
        ringwise(*backup, code=1)
    assert objects(s3, fault) == good and not s3.list_multipart_uploads(Bucket="vault").get("Uploads")
    assert "removed: " in ringwise(*backup)
    assert len(objects(s3, fault)) == 2 and objects(s3, fault)[0] > good[0]


@pytest.mark.parametrize(
    ("fault", "options"),
    [
        ("RequestTimeout", []),
        pytest.param("RequestTimeout", ["--incremental"], marks=pytest.mark.long),
        pytest.param("InternalError", [], marks=pytest.mark.long),
    ],
)
def test_one_failed_request_ends_no_backup_and_each_part_has_a_checksum(source, monkeypatch, fault, options):
    from moto.s3.responses import S3Response  # It takes long to import.

    put, faults, checksums = S3Response._key_response_put, iter([fault]), []

    def failing_once(self, *arguments):
        checksums.append(self.headers.get("x-amz-checksum-sha256"))
        if int(self.headers["Content-Length"]) > 1 << 20 and next(faults, None):
            return 400 if fault == "RequestTimeout" else 500, {}, f"<Error><Code>{fault}</Code></Error>"
        return put(self, *arguments)

    monkeypatch.setattr(S3Response, "_key_response_put", failing_once)
    monkeypatch.setattr("ringwise.admin.object_store.PART_BYTES_MIN", 5 << 20)
    monkeypatch.setattr("ringwise.admin.object_store.PATIENCE_S", 0.0)  # So each answer comes late.
    url = f"s3://vault/{fault.lower()}{len(options)}"  # obstore takes a reply with "InternalError" in its key for an error.
    told = ringwise("backup", url, *options, "--port", source.port)
    assert not list(faults) and all(checksums)
    assert ("uploading" in told) == (fault == "RequestTimeout")
    assert "has the snapshots of all members" in ringwise("check", url)


@pytest.mark.long
@pytest.mark.parametrize("options", [[], ["--incremental"]])
def test_keep_says_that_a_versioned_bucket_frees_nothing(s3, source, options):
    s3.create_bucket(Bucket=(bucket := f"versioned{len(options)}"))
    backup = "backup", f"s3://{bucket}/x", "--keep", 1, *options, "--port", source.port
    assert "keeps versions" not in ringwise(*backup) + ringwise(*backup)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    assert "expires noncurrent versions" in ringwise(*backup)


def test_a_wrong_url_gets_a_quick_error(source):
    assert "does not exist" in ringwise("backup", "s3://typo/x", "--port", source.port, code=1)
    assert "has no backup" in ringwise("restore", "s3://vault/empty", "--bucket", "shop", "--port", source.port, code=1)


@pytest.mark.long
def test_keep_prunes_a_directory(source, tmp_path):
    for _ in range(3):
        ringwise("backup", tmp_path, "--download", "--keep", 2, "--port", source.port)
    assert len(list(tmp_path.iterdir())) == 2 and "has the snapshots of all members" in ringwise("check", tmp_path)


@pytest.mark.long
def test_no_older_backup_stands_in_for_a_newest_one_that_lacks_a_member(tmp_path, monkeypatch):
    module, directory = import_module("ringwise.cli.backup"), tmp_path / "backups"
    places = {directory: [], "s3://vault/archives": [], "s3://vault/files": ["--incremental"]}
    finish_on_nodes = module._finish_on_nodes

    def n3_dies_first(*arguments):
        """Its unfinished snapshot stays in the directory."""
        cluster.kill(3)
        return finish_on_nodes(*arguments)

    def back_up():
        results = (ringwise("backup", place, "--partial", *more, "--json", *at) for place, more in places.items())
        return [json.loads(result)["backup"] for result in results]

    (tmp_path / "new").mkdir()
    with running(tmp_path, 3) as cluster, running(tmp_path / "new", 1) as new, connect(cluster.port) as client:
        at = "--port", cluster.port
        client.set("friday", 1)
        complete = back_up()
        client.set("saturday", 1)
        monkeypatch.setattr(module, "_finish_on_nodes", n3_dies_first)
        back_up()
        for number, (place, older) in enumerate(zip(places, complete, strict=True), 1):
            bucket = "--bucket", 0, "--as", number, *at
            for options in (("--port", new.port), bucket):
                told = ringwise("restore", place, *options, code=1)
                assert "lacks the snapshot of n3" in told and "say --partial" in told and older in told
            assert "n3" in ringwise("check", place, code=3)
            assert json.loads(ringwise("backups", place, "--json"))["backups"][-1]["state"] == "partial-all-writes"
            assert "2 keys" in ringwise("restore", place, *bucket, "--partial")
            assert "1 key" in ringwise("restore", older, "--bucket", 0, "--as", number + 3, *at)
        ringwise("restore", place, "--partial", "--port", new.port)
        with connect(new.port) as restored:
            assert restored.dbsize() == 2
