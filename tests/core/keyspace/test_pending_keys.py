"""R21: a scan reads the keys of pending transactions, however many there are."""

from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core import slices
from ringwise.core.consistency import ONE
from ringwise.core.peers.chunks import encode_chunk


def with_pending(keys):
    scene = Scene(3, FAST)
    node = scene.node("a")
    for name in {*map(node.bucket.group_of, keys)}:
        row_keys = [node.bucket.row_key(key) for key in keys if node.bucket.group_of(key) == name]
        rows = [(node.bucket.slot_of(name), row_key, b"", b"new") for row_key in row_keys]
        node.shared.pending_rows.groups[node.bucket.row_key(name)] = encode_chunk(*zip(*rows, strict=True))
    return scene, node


@pytest.mark.parametrize("name", [b"k%d", b"{k}%d"])
def test_many_pending_keys_are_walked_with_pauses(name, monkeypatch):
    monkeypatch.setattr(slices, "PACED_AT_ONCE", 10)
    (scene, node), pages = with_pending([name % number for number in range(50)]), []
    node.shared.slices.clock_ms = count(step=slices.SLICE_MS).__next__
    node.scan(0, 100, ONE, pages.append, names_only=True)
    assert not pages
    scene.command("tick", 200)
    assert pages == [(0, [])]


@pytest.mark.parametrize("names_only", [False, True])
def test_a_page_takes_no_more_pending_keys_than_its_count(names_only):
    keys = [b"k%d" % number for number in range(50)]
    (_, node), pages = with_pending(keys), []
    node.scan(0, 10, ONE, pages.append, names_only=names_only)
    assert pages == [(sorted(map(node.bucket.cursor_of, keys))[9] + 1, [])]


def test_an_owner_names_no_keys_until_it_knows_which_are_pending():
    scene = Scene(3, FAST)
    scene.command("a>", "SET k v")
    for node in scene.nodes[:2]:
        node.shared.pending_rows.begin_loading()
    assert scene.command("a>", "KEYS *") + scene.command("tick", 100) == []
    scene.nodes[1].shared.pending_rows.end_loading()
    assert scene.command("tick", 10) == ["a< [k]"]
