"""A backup has a step across groups as a whole or not at all (S8, R17)."""

from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.storage.snapshots import snapshot_of

from ringwise.core.consensus.intents import Intent, Placement
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.reading import value_of
from ringwise.core.data.merging.versions import context_of
from ringwise.core.fibers import Future
from ringwise.core.transactions.coordinator import Attempt
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in


def restored(scene, path):
    records = records_in(Backup([snapshot_of(node, path / node.name) for node in scene.nodes]))
    return sorted(key_of(row_key) for _, row_key, record in records if value_of(record, 0))


@pytest.mark.long
def test_a_restore_finishes_an_intent_only_if_its_step_has_committed(tmp_path):
    scene, seen = Scene(3, FAST), []
    scene.send("c", "MSETNX x 1 y 2")
    while not scene.output:
        scene.hop()
        has_intent = any(len(node.steps.acceptor.pending_slots()) > 1 for node in scene.nodes)
        seen += [(restored(scene, tmp_path / str(len(seen))))] if has_intent else []
    assert seen[0] == [] and seen[-1] == [b"x", b"y"] and all(each in (seen[0], seen[-1]) for each in seen)


@pytest.mark.parametrize("is_placed", [False, True])
def test_a_restore_finishes_an_undecided_intent_if_its_copy_was_placed(is_placed, tmp_path, monkeypatch):
    scene = Scene(3, FAST)
    scene.send("c", "SET target 1")
    scene.command("tick", "5")
    node = scene.nodes[0]
    ((actor, _),) = context_of(node.store.find(node.bucket.slot_of(b"target"), node.bucket.row_key(b"target"))).vector
    placement = Placement(actor if is_placed else actor[::-1], b"target")
    monkeypatch.setattr(Intent, "as_row", lambda intent, row=Intent.as_row: row(intent._replace(placement=placement)))
    monkeypatch.setattr(Attempt, "commit", lambda *_: Future().get())
    scene.send("c", "MSETNX x 1 y 2")
    scene.command("tick", "5")
    assert restored(scene, tmp_path) == [b"target", *[b"x", b"y"] * is_placed]


def test_the_pause_of_a_backup_begins_whatever_the_step_has_reached():
    for hops in count():
        scene, paused = Scene(3, FAST), []
        scene.send("c", "MSETNX x 1 y 2")
        for _ in range(hops):
            scene.hop()
        if scene.output:
            break
        for node in scene.nodes:
            node.steps.keys.pause.begin(lambda paused=paused: paused.append(True))
        output = scene.command("tick", "30")
        assert len(paused) == 3 and not any(node.steps.acceptor.pending_slots() for node in scene.nodes)
        for node in scene.nodes:
            node.steps.keys.pause.end()
        assert output + scene.command("tick", "50") == ["c< 1"]
    assert hops > 3
