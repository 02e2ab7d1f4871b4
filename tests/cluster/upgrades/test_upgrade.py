"""What the earlier releases have stored opens whole, and the last one runs beside this version (T6).

`python -m checks.upgrades.release_fixtures` has made the archives, and says what is in them.
"""

import json
import re
import socket
import subprocess
import sys
import tarfile
import time
from base64 import b64decode
from contextlib import ExitStack, closing
from itertools import pairwise, product
from pathlib import Path

import pytest
import redis
from checks.upgrades import release_fixtures as fixtures
from checks.upgrades.release_fixtures import BALANCES, DISK_BUCKETS, FLUSHED, LARGE, LOGGED, PENDING, REMAINDERS, info
from checks.upgrades.releases import (
    EIGHTH,
    FAR,
    FIFTH,
    FIRST,
    FOURTH,
    NINTH,
    PASSWORD,
    RELEASES,
    ROOT,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    TRANSFER,
    USER,
    VERSIONS,
    changes,
    check_out,
    creations,
    differences,
    large_changes,
    reads,
    run,
    set_up,
    since,
)
from harness import servers
from tests.admin.mock_s3 import mock_s3
from tests.cluster.backup_commands import ringwise, running
from tests.cluster.conftest import behind_a_false_clock, free_base, until

from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.cli.jobs import document_at
from ringwise.core.cluster.formats import FORMAT_BEFORE, RELEASE_BEFORE
from ringwise.core.consensus.intents import intent_in
from ringwise.core.data import record
from ringwise.core.data.collections.head import is_head
from ringwise.core.data.keys import KEY_AT, key_of, storage_key
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import is_register
from ringwise.core.local.step_rows import JOINT, STEPS, decode_row, steps_in
from ringwise.core.operations.decision import is_commit
from ringwise.core.operations.receipt import decode_receipt
from ringwise.core.peers.chunks import decode_chunk
from ringwise.storage.disk import OsDisk
from ringwise.storage.disk_mark_file import DiskMarkFile
from ringwise.storage.engines.engines import Engines
from ringwise.storage.log.commitlog import read_log, segments_of
from ringwise.storage.memtable.dropped_rows import DroppedRows

# Linearizable keys need only a majority (R7), and a hint of a `memory` bucket may evict the old copy instead (S7).
# A condition makes a key linearizable, except in the buckets whose conditions are ordered. KEYS lists such keys, too.
NOT_BY_HINTS = re.compile(r"^(exact|cache) |^(?!(1|tasks|sessions) ).*(:(lock|released|agreed|added)| KEYS \*)$")
# Exports have no contexts, numbers of buckets or users. Their siblings, rules and functions are compared in the second export.
NOT_EXPORTED = re.compile(r" (RW\.|FUNCTION |FCALL_RO |ACL )")
TOO_OLD, OLDEST_PEER = next(pair for pair in pairwise(RELEASES) if VERSIONS[pair[1]] == RELEASE_BEFORE)
FIRST_FORMS = {record.PLAIN, record.GENERAL, record.ROWS, record.DELTA}
LATER_FORMS = FIRST_FORMS | {record.SUPPLEMENT, record.REGISTER, record.REGISTER_CHANGE}
FORMS = {
    FIRST: FIRST_FORMS,
    SECOND: LATER_FORMS,
    THIRD: LATER_FORMS,
    FOURTH: LATER_FORMS | {record.PAGED, record.PATCH},
    **dict.fromkeys(RELEASES[RELEASES.index(FIFTH) :], FIRST_FORMS | {record.SUPPLEMENT, record.PAGED, record.PATCH}),
}


def unpack(release, directory):
    """Returns the answers of the release."""
    with tarfile.open(fixtures.DIRECTORY / f"{release}.tar.xz") as archive:
        archive.extractall(directory)
    return json.loads((directory / "answers.json").read_text())


def unflushed(directory, with_removals=False):
    """The slot, the row key and the record of each write that is only in the log."""
    chunks = []
    with closing(OsDisk(directory, read_only=True)) as disk, closing(Engines(directory, read_only=True)) as engine:
        assert not engine.empty()
        read_log(disk, segments_of(disk), engine.log_offset, chunks.append, repair=False)
    rows = (zip(each.slots, each.row_keys, each.records, strict=True) for each in map(decode_chunk, chunks))
    return [row for chunk in rows for row in chunk if row[2] or with_removals]


def stored_transfers(directory, intents):
    """Asserts that only the undecided transfers lack a commit. Returns a transfer for each account that n1 to n3 have stored."""
    rows = {
        row_key: slot for chunk in intents.values() for slot, row_key in zip(chunk.slots, chunk.row_keys, strict=True)
    }
    nodes = []
    for name in ("n1", "n2", "n3"):
        with closing(Engines(directory / name, read_only=True)) as engine:
            flushed = engine.get_many([storage_key(slot, row_key) for row_key, slot in rows.items()])
        logged = {row_key: written for _, row_key, written in unflushed(directory / name)}
        nodes.append(dict(zip(rows, flushed, strict=True)) | logged)
    stored = []
    for key, chunk in intents.items():
        decisions, accounts = ([node[row_key] for node in nodes] for row_key in chunk.row_keys)
        assert {is_commit(each) for each in decisions if each} == (set() if "undecided" in key else {True}), key
        stored += [key.partition(":")[0] for each in accounts if each == chunk.records[1]]
    return stored


def test_16d6f7f_has_left_large_collections_with_deltas_and_a_step_that_no_owner_has_stored(tmp_path):
    unpack(FOURTH, tmp_path)
    large = set()
    for name in ("n2", "n3"):  # n1 has flushed when it stopped
        rows = unflushed(tmp_path / name)
        steps = [
            decode_row(written) for _, row_key, written in rows if STEPS in row_key and row_key.endswith(b"pending")
        ]
        assert len(decode_chunk(steps[-1].changes).records) == 6
        assert not any(row_key.startswith(PENDING.encode(), KEY_AT) for _, row_key, _ in rows)
        with closing(Engines(tmp_path / name, read_only=True)) as engine:
            for slot, row_key, written in rows:
                if row_key.startswith(LARGE.encode(), KEY_AT) and written[record.FORM_AT] == record.DELTA:
                    (flushed,) = engine.get_many([storage_key(slot, row_key)])
                    large |= {row_key} if len(flushed) > 30_000 else set()
    assert len(large) == 5 * len(DISK_BUCKETS)


def test_d470ebeb_has_left_pages_intents_and_receipts(tmp_path):
    unpack(FIFTH, tmp_path)
    rows = [row for name in ("n2", "n3") for row in unflushed(tmp_path / name)]
    large = {storage_key(slot, row_key) for slot, row_key, _ in rows if row_key.startswith(LARGE.encode(), KEY_AT)}
    assert len(large) == 5 * len(DISK_BUCKETS)
    for directories in ("n?", "backups/*/n?-*"):
        paged = set()
        for directory in tmp_path.glob(directories):
            with closing(Engines(directory, read_only=True)) as engine:
                paged |= {key for key in large for stored in engine.get_many([key]) if stored and is_head(stored)}
        assert paged == large, directories

    last = {
        (name, row_key): written
        for name in ("n2", "n3")
        for _, row_key, written in unflushed(tmp_path / name, with_removals=True)
    }
    votes = [decode_row(written).changes for (_, row_key), written in last.items() if written and STEPS in row_key]
    intents = [decode_chunk(each) for each in votes if each and intent_in(each)]
    assert {key_of(each.row_keys[1]).decode() for each in intents} == set(BALANCES)
    assert not {key_of(row_key).decode("latin-1") for _, row_key, _ in rows} & set(BALANCES), (
        "no owner has stored a transfer"
    )

    receipts = [versions.newest(written).value for _, row_key, written in rows if row_key.startswith(b"{queue", KEY_AT)]
    assert any(b"job" in decode_receipt(each).reply for each in receipts)


def test_e221639d_has_left_bulk_parts_with_and_without_a_decision(tmp_path):
    balances = unpack(SIXTH, tmp_path)["balances"]
    logged = {row_key: written for _, row_key, written in unflushed(tmp_path / "n3", with_removals=True)}
    votes = [decode_row(written).changes for row_key, written in logged.items() if written and STEPS in row_key]
    accepted = {each: decode_chunk(each) for each in votes if each}
    assert any(PENDING.encode() in each and len(chunk.records) == 6 for each, chunk in accepted.items())
    intents = {key_of(chunk.row_keys[1]).decode(): chunk for each, chunk in accepted.items() if intent_in(each)}
    assert set(intents) == {key for key in balances if key.startswith("bulk-")} and len(intents) == 6
    assert stored_transfers(tmp_path, intents) == ["bulk-half-stored"]


@pytest.mark.parametrize("release", RELEASES[RELEASES.index(SEVENTH) :])
def test_a_release_has_left_joint_votes_with_and_without_a_decision(release, tmp_path):
    balances = unpack(release, tmp_path)["balances"]
    logged = {row_key: written for _, row_key, written in unflushed(tmp_path / "n3", with_removals=True)}
    joint = [
        steps_in(JOINT, row) for row_key, row in logged.items() if row and row_key.startswith(STEPS + JOINT, KEY_AT)
    ]
    votes = [[decode_chunk(step.changes) for _, step in steps if step.changes] for steps in joint]
    intents = {key_of(each.row_keys[1]).decode(): each for vote in votes for each in vote}
    assert set(intents) == {key for key in balances if key.startswith(("bulk-", "joint-"))}
    assert sorted(map(len, votes)) == [1] * 6 + [2] * 2, "a vote has both keys if they have the same owners"
    assert stored_transfers(tmp_path, intents) == ["bulk-half-stored"]


@pytest.mark.parametrize("release", RELEASES[RELEASES.index(SEVENTH) :])
def test_a_release_has_left_remainders_of_which_one_hides_an_older_value(release, tmp_path):
    unpack(release, tmp_path)
    value, whole, last = fixtures.EXPIRED_VALUE.encode(), set(), {}
    for slot, row_key, written in unflushed(tmp_path / "n3"):
        if (key := key_of(row_key).decode("latin-1")) in REMAINDERS:
            whole |= {key} if value in written else set()
            last[key] = storage_key(slot, row_key), written
    assert whole == REMAINDERS.keys()
    assert not any(value in written for _, written in last.values())
    hidden_at, remainder = last[fixtures.HIDING]
    with closing(Engines(tmp_path / "n4", read_only=True)) as engine:
        (older,) = engine.get_many([hidden_at])
    assert versions.newest(older).value == b"older"
    assert versions.max_stamp(older) < versions.max_stamp(remainder)


def assert_the_user_has_its_rights(port):
    with redis.Redis(port=port, username=USER, password=PASSWORD) as client:
        assert client.get(f"{FLUSHED}text").startswith(b"hello1")
        for denied in (f"DEL {FLUSHED}text", f"GET {FLUSHED}plain", "SELECT 0"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*denied.split())


def assert_held(port, bucket, lock):
    expected = {f"{bucket} SET {lock} other NX": None, f"{bucket} EXPIRETIME {lock}": FAR}
    assert differences(port, expected) == []


@pytest.fixture
def stack():
    """It holds the peer ports in the saved topology, so that no other program gets what the nodes first send there."""
    with ExitStack() as stack:
        for number in range(fixtures.NODES):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                held = stack.enter_context(socket.socket(type=kind))
                held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                held.bind(("127.0.0.1", fixtures.PORT + 2000 + number))
        yield stack


@pytest.mark.parametrize("release", RELEASES)
def test_the_directories_of_a_version_before_open_whole(release, stack, tmp_path):
    answers = unpack(release, tmp_path)
    nodes = fixtures.nodes_in(stack, tmp_path, free_base(fixtures.NODES))
    rows = [row for node in nodes for row in unflushed(node.data)]
    assert {written[record.FORM_AT] for *_, written in rows} == FORMS[release]
    locks = {f"{FLUSHED}lock", f"{LOGGED}lock"} if since(SECOND, release) else set()
    registers = {key_of(row_key).decode("latin-1") for _, row_key, written in rows if is_register(written)}
    assert locks <= registers or since(FIFTH, release)
    assert all(answers["hints"])
    for node in nodes:
        ringwise("check", node.data)

    fixtures.start(nodes[:3])
    for bucket, lock in product(DISK_BUCKETS, locks):  # before a read converts their registers
        assert_held(nodes[2].port, bucket, lock)
    if pending := answers.get("pending"):
        until(lambda: not differences(nodes[0].port, pending), "the owners to finish the pending step")
        answers["last"] |= pending
    hints = dict(zip(nodes[:3], answers["hints"], strict=True))  # that step adds some
    until(lambda: all(info(node)["hints_waiting"] >= hints[node] for node in hints), "the hints to be loaded")
    assert differences(nodes[1].port, answers["last"]) == []
    fixtures.start(nodes, running=3)
    until(lambda: not any(info(node)["hints_waiting"] for node in nodes), "n4 to get its hints")
    hinted = {read: answer for read, answer in answers["last"].items() if not NOT_BY_HINTS.search(read)}
    for node in reversed(nodes):
        assert "\n".join(differences(node.port, hinted, "one")) == "", "each owner answers from its own copy"
    assert differences(nodes[0].port, answers["last"], "all") == []

    run(nodes[3].port, changes(release, FLUSHED, 5))
    members = {*answers["last"][f"0 SMEMBERS {FLUSHED}S"], "x5"} - {"m4"}
    expected = {
        f"0 SMEMBERS {FLUSHED}S": sorted(members),
        f"0 GET {FLUSHED}counter": "46",
        f"0 GET {FLUSHED}once": "25",
    }
    if since(THIRD, release):
        expected[f"1 LRANGE {FLUSHED}running 0 -1"] = ["-4", "-3", "-2", "-1", "job49"]
        expected[f"1 HGETALL {FLUSHED}taken"] = {f"job{number}": "1" for number in range(5)}
        for bucket in ("0", "pages", "1"):
            before = answers["last"][f"{bucket} LRANGE {FLUSHED}L 0 -1"]
            expected[f"{bucket} LRANGE {FLUSHED}L -3 -1"] = [*before[-2:], "r5"]
    for bucket in DISK_BUCKETS if since(FOURTH, release) else ():
        run(nodes[3].port, large_changes(bucket, LARGE, 4))
        expected |= {
            f"{bucket} SMISMEMBER {LARGE}S m4 m5 x3 x4": [0, 1, 1, 1],
            f"{bucket} HMGET {LARGE}H m4 m50 m60": [None, "4", "64"],
            f"{bucket} ZMSCORE {LARGE}Z m4 m50 m60": [None, -4, 61],
            f"{bucket} LRANGE {LARGE}L -2 -1": ["r3", "r4"],
            f"{bucket} XLEN {LARGE}X": fixtures.LARGE_MEMBERS - 4,
            f"{bucket} SET {FLUSHED}lock other NX": None,
        }
    if since(FIFTH, release):
        assert_the_user_has_its_rights(nodes[3].port)
        expected |= {f"0 INCR {key}": balance + 1 for key, balance in answers.get("balances", BALANCES).items()}
    assert differences(nodes[0].port, expected, "all") == []


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(SIXTH) :])
def test_the_directory_of_several_processes_opens_whole(release, stack, tmp_path):
    answers = unpack(release, tmp_path)["processes"]
    directories = sorted(tmp_path.glob("processes/p?"))
    assert len(directories) == fixtures.NODES and all(map(unflushed, directories[1:]))
    for directory in directories:
        ringwise("check", directory)
    host, members = fixtures.start_processes(stack, tmp_path, free_base(fixtures.NODES + 1))
    assert sorted(info(each)["node"] for each in members) == ["n1", "n2", "n3", "n4"]
    assert differences(host.port, answers) == differences(host.port, answers, "all") == []
    assert_held(host.port, "0", f"{LOGGED}lock")
    assert_the_user_has_its_rights(host.port)
    run(host.port, changes(release, FLUSHED, 3))
    assert differences(host.port, {f"0 GET {FLUSHED}counter": "44", f"0 GET {FLUSHED}credit": "3"}, "all") == []


@pytest.mark.parametrize(
    ("release", "backup"), [(SECOND, "backups"), *product(RELEASES[2:], ("backups", "backup.tar"))]
)
def test_a_backup_of_the_version_before_is_restored(release, backup, tmp_path):
    saved = unpack(release, tmp_path)["saved"]
    assert re.search(r"B +complete\n", ringwise("backups", tmp_path / "backups"))
    with running(tmp_path, 1) as cluster:
        ringwise("restore", tmp_path / backup, "--port", cluster.port)
        assert differences(cluster.port, saved) == []
        assert_held(cluster.port, "0", f"{FLUSHED}lock")
        if since(FIFTH, release):
            assert_the_user_has_its_rights(cluster.port)


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(EIGHTH) :])
def test_an_incremental_backup_of_the_version_before_is_restored(release, tmp_path):
    saved = unpack(release, tmp_path)["saved"]
    place = f"s3://vault/{release}/{fixtures.INCREMENTAL}"
    with mock_s3() as s3, running(tmp_path, 1) as cluster:
        for file in filter(Path.is_file, (tmp_path / fixtures.INCREMENTAL).rglob("*")):
            s3.put_object(Bucket="vault", Key=f"{release}/{file.relative_to(tmp_path)}", Body=file.read_bytes())
        first, second = json.loads(ringwise("backups", place, "--json"))["backups"]
        assert first["state"] == second["state"] == "complete"
        assert first["name"].encode() in (tmp_path / fixtures.INCREMENTAL / f"{second['name']}.files").read_bytes()
        ringwise("restore", place, "--port", cluster.port)
        assert differences(cluster.port, saved) == []
        assert_held(cluster.port, "0", f"{FLUSHED}lock")
        assert_the_user_has_its_rights(cluster.port)


@pytest.mark.long
def test_an_archive_without_metadata_is_restored_from_s3(tmp_path):
    saved = unpack(SEVENTH, tmp_path)["saved"]
    with tarfile.open(tmp_path / "backup.tar") as archive:
        name = archive.getnames()[0].partition("/")[0]
    with mock_s3() as s3, running(tmp_path, 1) as cluster:
        s3.put_object(Bucket="vault", Key=f"archives/{name}.tar", Body=(tmp_path / "backup.tar").read_bytes())
        (listed,) = json.loads(ringwise("backups", "s3://vault/archives", "--json"))["backups"]
        assert listed["state"] == "complete" and listed["ended"]
        ringwise("restore", "s3://vault/archives", "--port", cluster.port)
        assert differences(cluster.port, saved) == []


@pytest.mark.long
def test_both_commands_undo_a_flush_during_the_upgrade_and_the_older_one_is_refused_afterwards(earlier, tmp_path):
    _, last = earlier

    def undo(version, *words):
        line = [*version, servers.RINGWISE, "undo", "--yes", *words, "--port", str(nodes[0].port)]
        return subprocess.run(line, capture_output=True, text=True)

    def upgrade(node):
        node.stop()
        node.start()
        until(node.takes_writes, f"{node.name} to serve")
        until(lambda: all(int(info(each)["members_up"]) == 3 for each in nodes), "all to have their links")

    def flush_and_undo(version):
        run(nodes[0].port, ["0 FLUSHDB"])
        assert (done := undo(version)).returncode == 0, done.stderr
        assert differences(nodes[1].port, expected) == []

    with ExitStack() as stack:
        nodes = servers.serve(stack, tmp_path / "data", behind=last, count=3)
        run(nodes[0].port, ["0 SET text old", "0 RPUSH list a b"])
        expected = run(nodes[0].port, ["0 GET text", "0 LRANGE list 0 -1"])
        upgrade(nodes[0])
        flush_and_undo(())
        flush_and_undo(last)
        for node in nodes[1:]:
            upgrade(node)
        asked = NodeClient("127.0.0.1", nodes[0].port, Credentials())
        until(lambda: document_at(asked).format > FORMAT_BEFORE, "the upgrade to end")
        assert "use a newer ringwise" in undo(last).stderr
        flush_and_undo(())


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(NINTH) :])
def test_an_interrupted_restore_of_the_version_before_goes_on(release, stack, tmp_path):
    saved = unpack(release, tmp_path)["saved"]
    node = fixtures.nodes_in(stack, tmp_path / fixtures.RESTORING, free_base(fixtures.NODES), "--expect=1")[0]
    fixtures.start([node])
    assert "was restored before" in ringwise("restore", tmp_path / "backups", "--port", node.port)
    assert saved[f"{fixtures.MERGED_BUCKET} GET counter"] == "42"
    assert differences(node.port, saved) == []


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(NINTH) :])
def test_a_resize_of_the_version_before_ends_and_its_hidden_slots_are_purged(release, stack, tmp_path):
    def hidden_slots():
        with closing(Engines(nodes[0].data, read_only=True)) as engine:
            return DroppedRows(engine).slots

    answers = unpack(release, tmp_path)[fixtures.RESIZED]
    nodes = fixtures.nodes_in(stack, tmp_path / fixtures.RESIZED, free_base(fixtures.NODES), "--expect=3")
    assert any(hidden_slots())
    fixtures.start(nodes)
    keys = sum(len(each) for each in run(nodes[0].port, [f"{bucket} KEYS *" for bucket in DISK_BUCKETS]).values())
    until(lambda: sum(info(node)["stored_keys"] for node in nodes) == 3 * keys, "only owners to have the keys")
    assert differences(nodes[0].port, answers, "all") == []
    for node in nodes:
        assert differences(node.port, answers, "one") == []
    nodes[0].stop()
    assert not hidden_slots()
    ringwise("check", nodes[0].data)


@pytest.mark.long
def test_the_command_sends_nothing_to_a_node_of_an_older_release(earlier, tmp_path):
    with ExitStack() as stack:
        (node,) = servers.serve(stack, tmp_path / "data", behind=earlier[0], count=1)
        for words in (["status"], ["put", "key", "value"], ["backup", tmp_path / "backups"]):
            told = ringwise(*words, "--port", node.port, code=1)
            assert f"runs release {VERSIONS[TOO_OLD]}, and this command needs {RELEASE_BEFORE} or later" in told
        assert differences(node.port, {"0 EXISTS key": 0}) == []


def lineage_in(directory):
    with closing(OsDisk(directory, read_only=True)) as disk:
        return DiskMarkFile(disk).lineage


@pytest.mark.long
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(EIGHTH) :])
def test_a_kept_flush_of_the_version_before_is_undone_and_its_disk_marks_go_on(release, stack, tmp_path):
    answers = unpack(release, tmp_path)
    # The nodes start an hour after the flush, because they would erase an old one.
    (offset := tmp_path / "offset").write_text(f"{answers['flushed_s'] + 3_600 - round(time.time()):+}")
    nodes = fixtures.nodes_in(stack, tmp_path, free_base(fixtures.NODES))
    marks = [lineage_in(node.data).last for node in nodes]
    assert all(mark.counter for mark in marks)

    fixtures.start(nodes, behind=tuple(behind_a_false_clock(offset)))
    assert differences(nodes[0].port, {f"{fixtures.UNDONE_BUCKET} KEYS *": []}) == []
    ringwise("undo", "--bucket", fixtures.UNDONE_BUCKET, "--yes", "--port", nodes[0].port)
    assert differences(nodes[1].port, answers["undone"]) == []

    for node, mark in zip(nodes, marks, strict=True):
        node.stop()
        lineage = lineage_in(node.data)
        assert lineage.contains(mark) and lineage.last.counter > mark.counter


@pytest.mark.parametrize("release", RELEASES[1:])
def test_an_export_of_the_version_before_is_imported(release, tmp_path):
    saved = unpack(release, tmp_path)["saved"]
    with running(tmp_path, 1) as cluster:
        ringwise("import", tmp_path / "export.jsonl", "--port", cluster.port)
        exported = {read: answer for read, answer in saved.items() if not NOT_EXPORTED.search(read)}
        assert differences(cluster.port, exported) == []
        ringwise("export", tmp_path / "again.jsonl", "--port", cluster.port)
    assert lines_in(tmp_path / "again.jsonl") == lines_in(tmp_path / "export.jsonl")


def lines_in(export):
    """The lines of an export, whether they have a value as text or as Base64."""

    def as_text(fields):
        return b64decode(fields["base64"]).decode(errors="surrogateescape") if "base64" in fields else fields

    return sorted(json.dumps(json.loads(line, object_hook=as_text)) for line in export.read_bytes().splitlines())


@pytest.fixture(scope="module")
def earlier():
    """Returns the words that run the last two releases."""
    return [check_out(release) for release in (TOO_OLD, OLDEST_PEER)]


@pytest.mark.long
def test_beside_an_older_release_a_node_ends_and_the_way_through_the_last_release_loses_nothing(earlier, tmp_path):
    older = TOO_OLD
    old, last = earlier

    def restart(node, version=()):
        node.stop()
        node.start(version)

    def wait_for(node):
        until(node.takes_writes, f"{node.name} to serve")
        until(lambda: all(int(info(each)["members_up"]) == 3 for each in nodes), "all to have their links")

    with ExitStack() as stack:
        n1, n2, n3 = nodes = servers.serve(stack, tmp_path / "data", behind=old, count=3)
        set_up(n1.port, older)
        run(n1.port, creations(older, "k:"))

        for node in (n2, n1):  # with seeds, and without
            restart(node)
            until(lambda node=node: node.ended() is not None, f"{node.name} to end")
            assert "older version" in node.log.read_text() and "upgrade.md" in node.log.read_text()
            restart(node, last)
            wait_for(node)
        run(n3.port, changes(older, "k:", 1))
        expected = run(n3.port, reads(older, "k:"))

        for node, version in [(n3, last), *((node, ()) for node in nodes)]:
            restart(node, version)
            wait_for(node)
        assert differences(n1.port, expected, "all") == []


@pytest.mark.long
@pytest.mark.parametrize("first", ["lock", "transfer"])
def test_a_lock_stays_held_if_a_member_has_been_down_since_the_release_before_the_last(first, earlier, tmp_path):
    """So the nodes of the last release still use the older format, which the first write of this version raises."""
    old, last = earlier

    def formats():
        return {document_at(NodeClient("127.0.0.1", node.port, Credentials())).format for node in (n1, n3)}

    with ExitStack() as stack:
        n1, _, n3, n4 = nodes = servers.serve(stack, tmp_path / "data", behind=old, count=4)
        for node in nodes:
            node.stop()
        fixtures.start(nodes[:3], behind=last)
        run(n1.port, [f"0 SET lock mine NX EXAT {FAR}"])
        assert formats() == {FORMAT_BEFORE - 1}
        n3.stop()
        fixtures.start(nodes[:3], running=2)
        if first != "lock":  # Among so many keys, n3 lacks some, and asks another node to hold them.
            transfers = {f"0 EVAL {TRANSFER} 2 debit{number} credit{number}": 1 for number in range(30)}
            assert differences(n3.port, transfers) == []
            assert FORMAT_BEFORE in formats()
        for node in (n3, n1):
            assert_held(node.port, "0", "lock")
        assert formats() == {FORMAT_BEFORE}
        fixtures.start(nodes, running=3)
        assert differences(n4.port, {"0 DELIFEQ lock mine": 1, "0 SET lock next NX": "OK"}) == []


@pytest.mark.long
def test_no_node_is_taken_for_a_copy_in_an_upgrade_that_is_rolled_back_and_repeated(earlier, tmp_path):
    def restart(node, version=()):
        node.stop()
        node.start(version)
        until(node.takes_writes, f"{node.name} to serve")
        until(lambda: all(int(info(each)["members_up"]) == 3 for each in nodes), "all to have their links")

    last = earlier[1]
    with ExitStack() as stack:
        n1, n2, n3 = nodes = servers.serve(stack, tmp_path / "data", behind=last, count=3)
        run(n1.port, ["0 SET key value"], "all")
        for node, version in [(n1, ()), (n2, ()), (n1, last), (n1, ())]:
            restart(node, version)
        assert len(list(tmp_path.rglob("marks"))) == 3
        restart(n3)
        restart(n1)
        assert differences(n1.port, {"0 STRLEN key": 5}, "all") == []
        assert not [node.name for node in nodes if re.search("outdated|second process", node.log.read_text())]


@pytest.mark.alone
@pytest.mark.timeout(1200)
def test_clients_notice_nothing_while_a_cluster_is_upgraded_node_by_node():
    command = [sys.executable, "-m", "checks.upgrades.upgrade"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as check:
        try:
            output, _ = check.communicate()
        finally:
            check.terminate()  # it then stops its nodes, which SIGKILL would leave running
    assert check.returncode == 0, output
    assert f"5 nodes upgraded from {RELEASES[-1]}" in output and ": 0 failures" in output
