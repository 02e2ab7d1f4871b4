"""`ringwise repair --watch` ends with exit code 0 only if it has compared all slots with all their owners (R5)."""

import json
from importlib import import_module
from types import SimpleNamespace

import hiredis
import pytest
from click.testing import CliRunner
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate
from tests.core.replacing import lose
from tests.server.fake import Connection

from ringwise.admin.node_client import NodeClient
from ringwise.cli.repair import repair
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL
from ringwise.core.jobs.question import PeerQuestion
from ringwise.core.local.interface import UNREADABLE
from ringwise.core.peers.messages import WriteReply
from ringwise.core.peers.refusals import LACKING
from ringwise.core.timers import SOON

CONFIG = NodeConfig(repair_interval_ms=0, repair_confirm_ms=100, repair_keys_per_s=1_000_000)
KEYS = [b"k%d" % number for number in range(300)]


class Scene:
    """The command asks n1. Time passes while it sleeps."""

    def __init__(self, monkeypatch, nodes=3):
        self.cluster = cluster = Cluster(nodes, CONFIG)
        self.meanwhile = lambda: None
        for number, key in enumerate(KEYS):
            cluster.nodes[0].put(key, b"v", ALL, Heard(), number)
        cluster.run()
        self.whole = [dict(store.records) for store in cluster.stores]
        self.connection = Connection(cluster.nodes[0])
        self.connection.run("HELLO", "3")
        monkeypatch.setattr(NodeClient, "call", lambda _node, *words, **_: self._call(words))
        monkeypatch.setattr(import_module("ringwise.cli.repair"), "time", SimpleNamespace(sleep=self._sleep))

    def _call(self, words):
        reader = hiredis.Reader()
        reader.feed(self.connection.run(*words))
        return reader.gets()

    def _sleep(self, _seconds):
        self.meanwhile()
        self.cluster.pass_time(10)

    def empty(self, number):
        store = self.cluster.stores[number]
        for row_key, record in store.records.items():
            store.tree.apply(slot_of_row(row_key), row_key, record[:8], b"")
        store.records.clear()

    def repair(self, *options):
        return CliRunner().invoke(repair, ["--watch", *options], catch_exceptions=False)


@pytest.fixture
def scene(monkeypatch):
    return Scene(monkeypatch)


@pytest.mark.parametrize("treeless", [[0], [1], [0, 1, 2]], ids=["here", "there", "everywhere"])
@pytest.mark.parametrize("lacking", [0, 1], ids=["lacks-here", "lacks-there"])
def test_slots_without_a_tree_are_compared(scene, treeless, lacking):
    scene.empty(lacking)
    for number in treeless:
        scene.cluster.stores[number].tree.ready[:] = bytes(ALL_SLOTS)
    assert scene.repair().exit_code == 0
    assert [store.records for store in scene.cluster.stores] == scene.whole


def test_only_shared_slots_are_listed(monkeypatch):
    scene = Scene(monkeypatch, nodes=5)
    scene.empty(0)
    for key in KEYS[::2]:
        scene.cluster.stores[0].tree.forget(slot_of(key))
    assert scene.repair().exit_code == 0
    assert [store.records for store in scene.cluster.stores] == scene.whole


def test_one_slot_without_a_tree_is_not_called_equal(scene):
    scene.empty(1)
    scene.cluster.stores[1].tree.ready[:] = bytes(ALL_SLOTS)
    told = json.loads(scene.repair("--slot", str(slot_of(b"k7")), "--json").stdout)
    assert (told["equal"], told["sent"], len(scene.cluster.stores[1].records)) == (1, 1, 1)


def test_keys_that_this_node_cannot_list_are_not_called_repaired(scene):
    store = scene.cluster.stores[0]
    store.tree.forget(slot_of(b"k7"))
    store.digests = lambda start, _end, _limit, _wanted, then: then(None, start) or True
    told = scene.repair()
    assert told.exit_code == 1 and "could not read" in told.stderr


@pytest.mark.parametrize("number", [0, 1], ids=["here", "there"])
def test_a_record_that_only_the_cache_has_is_not_called_repaired(scene, number):
    store = scene.cluster.stores[number]
    store.tree.forget(slot_of(b"k7"))
    digests = store.digests

    def unreadable(start, end, limit, wanted, then):
        return digests(start, end, limit, wanted, lambda page, upto: then([(row, UNREADABLE) for row, _ in page], upto))

    store.digests = unreadable
    told = scene.repair()
    assert told.exit_code == 1 and "could not read" in told.stderr


def test_a_record_that_the_peer_does_not_take_is_not_called_repaired(scene, monkeypatch):
    scene.empty(1)
    answer = PeerQuestion.answer

    def lacking(question, link, message):
        if isinstance(message, WriteReply):
            message.refused.append((0, LACKING))
        answer(question, link, message)

    monkeypatch.setattr(PeerQuestion, "answer", lacking)
    told = scene.repair()
    assert told.exit_code == 1 and "still differ" in told.stderr


def test_rounds_that_the_node_begins_by_itself_are_not_counted(scene):
    call, own = scene._call, scene.cluster.nodes[0].maintenance.repair

    def after_a_comparison(words):
        if not own.is_requested:
            own._begin_round()
            scene.cluster.pass_time(10)
        return call(words)

    scene._call = after_a_comparison
    told = json.loads(scene.repair("--json").stdout)
    assert (told["running"], told["comparisons"], told["equal"]) == (0, 2, 2) and own.tally.comparisons > 3


def test_trees_that_are_dropped_during_the_round(scene):
    scene.empty(1)
    scene.empty(2)
    tree = scene.cluster.stores[0].tree
    real_root = tree.root

    def root(shared):
        tree.ready[:] = bytes(ALL_SLOTS)  # so its hashes are those of an empty node
        return real_root(shared)

    tree.root = root
    assert scene.repair().exit_code == 0
    assert [store.records for store in scene.cluster.stores] == scene.whole


def test_progress_is_shown(scene, monkeypatch):
    monkeypatch.setattr("ringwise.cli.jobs.LINE_EVERY_S", 0)
    scene.cluster.stores[0].tree.ready[:] = bytes(ALL_SLOTS)
    percents = [int(line.split()[1].rstrip("%,")) for line in scene.repair().stderr.splitlines()]
    assert percents == sorted(percents) and len(set(percents)) > 5


@pytest.mark.parametrize(("options", "slots"), [((), "16,384 slots"), (("--slot", "7"), "1 slot")])
def test_a_peer_that_is_down_is_named(scene, options, slots):
    isolate(scene.cluster, scene.cluster.nodes[2])
    told = scene.repair(*options)
    assert told.exit_code == 1
    assert told.stderr.startswith(f"left out: {slots} with n3: it is down") and "n2" not in told.stderr


def test_a_peer_that_owns_no_copy_of_the_slot_is_not_missed(monkeypatch):
    scene = Scene(monkeypatch, nodes=5)
    asked, away = scene.cluster.nodes[0], scene.cluster.nodes[4]
    owners = asked.topology.owners
    slot = next(slot for slot in range(16384) if asked.id in owners[slot] and away.id not in owners[slot])
    isolate(scene.cluster, away)
    assert scene.repair("--slot", str(slot)).exit_code == 0


def test_a_peer_that_is_being_filled_is_named(scene):
    cluster = scene.cluster
    dead = cluster.die(2)
    lose(cluster, cluster.nodes[0], "n3")
    new = cluster.start_empty(2, dead.member)
    new.maintenance.bootstrap.timer.call = lambda: SOON
    cluster.ask_to_join(new, cluster.nodes[0])
    told = scene.repair("--json")
    assert told.exit_code == 1
    assert [(each["peer"], each["reason"]) for each in json.loads(told.stdout)["left_out"]] == [("n3", "filling")]


@pytest.mark.parametrize(
    ("digests", "text"),
    [(lambda *_: False, "overloaded"), (lambda start, *rest: rest[-1](None, start) or True, "could not read")],
)
def test_slots_that_a_peer_cannot_list_are_named(scene, digests, text):
    scene.empty(1)
    scene.cluster.stores[1].digests = digests
    told = scene.repair()
    assert told.exit_code == 1
    assert f"left out: {len({slot_of(key) for key in KEYS})} slots with n2" in told.stderr and text in told.stderr


def test_a_record_that_cannot_be_fetched_is_named(scene):
    scene.empty(0)
    for store in scene.cluster.stores[1:]:
        row_key = min(store.records)
        store.records[row_key] = store.records[row_key][:-1] + b"\xff"
    told = scene.repair()
    assert told.exit_code == 1 and "1 slot with n2: one of the two could not read" in told.stderr


def test_a_round_that_a_smaller_one_has_replaced_is_no_success(scene):
    def replace():
        scene.cluster.nodes[0].maintenance.repair.begin(7)
        scene.meanwhile = lambda: None

    scene.meanwhile = replace
    told = scene.repair()
    assert told.exit_code == 1 and "another repair took the place of this one" in told.stderr
