"""What the earlier releases have stored opens whole, and the last one runs beside this version (T6).

`python -m checks.release_fixtures` has made the archives, and says what is in them.
"""

import json
import re
import socket
import subprocess
import sys
import tarfile
from contextlib import ExitStack, closing

import pytest
from checks import release_fixtures as fixtures
from checks.release_fixtures import FLUSHED, info
from checks.releases import BEFORE, FIRST, RELEASES, ROOT, changes, differences, run
from tests.cluster.backup_commands import ringwise, running

from ringwise.core.data import record
from ringwise.core.peers.messages import decode_chunk
from ringwise.storage.commitlog import read_log, segments_of
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines import Engines

from .conftest import free_base, until

# Linearizable keys need only a majority (R7), and a hint of a `memory` bucket may evict the old copy instead (S7).
NOT_BY_HINTS = re.compile(r"^(exact|cache) |:(lock|released|agreed)$")
FIRST_FORMS = {record.PLAIN, record.GENERAL, record.ROWS, record.DELTA}
FORMS = {
    FIRST: FIRST_FORMS,
    BEFORE: FIRST_FORMS | {record.SUPPLEMENT, record.REGISTER, record.REGISTER_CHANGE},
}


def unpack(release, directory):
    """Returns the answers of the release."""
    with tarfile.open(fixtures.DIRECTORY / f"{release}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # from Python 3.11.4 on
        archive.extractall(directory)
    return json.loads((directory / "answers.json").read_text())


def unflushed_forms(directory):
    chunks = []
    with closing(OsDisk(directory, read_only=True)) as disk, closing(Engines(directory, read_only=True)) as engine:
        assert not engine.empty()
        read_log(disk, segments_of(disk), engine.position, chunks.append, repair=False)
    return {each[record.FORM_AT] for chunk in chunks for each in decode_chunk(chunk).records if each}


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
    assert {form for node in nodes for form in unflushed_forms(node.data)} == FORMS[release]
    assert all(answers["hints"])
    for node in nodes:
        ringwise("check", node.data)

    fixtures.start(nodes[:3])
    until(lambda: [info(node)["hints_waiting"] for node in nodes[:3]] == answers["hints"], "the hints to be loaded")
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
    assert differences(nodes[0].port, expected, "all") == []


def test_a_backup_of_the_version_before_is_restored(tmp_path):
    saved = unpack(BEFORE, tmp_path)["saved"]
    with running(tmp_path, 1) as cluster:
        ringwise("restore", tmp_path / "backups", "--port", cluster.port)
        assert differences(cluster.port, saved) == []


def test_an_export_of_the_version_before_is_imported(tmp_path):
    saved = unpack(BEFORE, tmp_path)["saved"]
    with running(tmp_path, 1) as cluster:
        ringwise("import", tmp_path / "export.jsonl", "--port", cluster.port)
        # An export has no contexts, and no numbers of buckets. Its siblings and rules are in the second export.
        assert differences(cluster.port, {read: saved[read] for read in saved if " RW." not in read}) == []
        ringwise("export", tmp_path / "again.jsonl", "--port", cluster.port)
    assert sorted((tmp_path / "again.jsonl").read_text().splitlines()) == sorted(
        (tmp_path / "export.jsonl").read_text().splitlines()
    )


def test_clients_notice_nothing_while_a_cluster_is_upgraded_node_by_node():
    done = subprocess.run(
        [sys.executable, "-m", "checks.upgrade"], cwd=ROOT, capture_output=True, text=True, timeout=280, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "5 nodes upgraded" in done.stdout and ": 0 failures" in done.stdout
