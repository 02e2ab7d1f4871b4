"""An owner's answer counts once for each ordinal, by that owner, whatever a network makes of it: answers come twice, late, over
another peer's link, and for ordinals that nobody asked about."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outages import ROW, isolate, rejoin, settle
from tests.core.outcomes import R3, W3, error, value

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.errors import UnknownOutcome
from ringwise.core.node import Node
from ringwise.core.peers import messages
from ringwise.core.peers.messages import ReadReply, WriteReply

Damage = Callable[[Cluster, WriteReply | ReadReply], None]


def _answer(cluster: Cluster, owner: Node, answer: WriteReply | ReadReply) -> None:
    """Carries an answer to the first node, as if the owner had sent it."""
    first = cluster.nodes[0]
    first.receive(cluster.links[first.id, owner.id], answer)


def twice(cluster: Cluster, answer: WriteReply | ReadReply) -> None:
    _answer(cluster, cluster.nodes[1], answer)
    _answer(cluster, cluster.nodes[1], answer)


def twice_in_one(cluster: Cluster, answer: WriteReply | ReadReply) -> None:
    """As an owner answers a frame that came twice, once its cold keys are loaded."""
    _answer(cluster, cluster.nodes[1], msgspec.structs.replace(answer, ordinals=answer.ordinals * 2))


def of_other_ordinals(cluster: Cluster, answer: WriteReply | ReadReply) -> None:
    _answer(cluster, cluster.nodes[1], msgspec.structs.replace(answer, ordinals=[*answer.ordinals, 2, 99]))


def of_another_request(cluster: Cluster, answer: WriteReply | ReadReply) -> None:
    _answer(cluster, cluster.nodes[1], answer)
    _answer(cluster, cluster.nodes[2], msgspec.structs.replace(answer, id=answer.id + 1000))


def in_parts_and_whole(cluster: Cluster, answer: WriteReply | ReadReply) -> None:
    """A frame that came twice: the second time the owner had all keys in memory."""
    _answer(cluster, cluster.nodes[1], answer)
    _answer(cluster, cluster.nodes[1], msgspec.structs.replace(answer, ordinals=[]))
    _answer(cluster, cluster.nodes[1], msgspec.structs.replace(answer, ordinals=[]))


DAMAGES: Sequence[Damage] = (twice, twice_in_one, of_other_ordinals, of_another_request, in_parts_and_whole)


def _hold_back(cluster: Cluster, number: int) -> list[bytes]:
    """Takes the writes and reads that the first node has sent to an owner off the wire."""
    link = cluster.links[cluster.nodes[0].id, cluster.nodes[number].id]
    decoded = [(frame, messages.decode(memoryview(frame)[8:])) for frame in link.wire]
    held = [frame for frame, message in decoded if isinstance(message, messages.Write | messages.Read)]
    link.wire = [frame for frame in link.wire if frame not in held]
    return held


def _request_id(frame: bytes) -> int:
    message = messages.decode(memoryview(frame)[8:])
    assert isinstance(message, messages.Write | messages.Read)
    return message.id


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_write_waits_for_every_owner_that_its_level_asks_for(damage: Damage) -> None:
    cluster, heard = Cluster(), Heard()
    first = cluster.nodes[0]
    first.put(b"k", b"v", W3, heard, 0)
    first.put(b"other", b"v", W3, heard, 1)
    cluster.step(first)
    (frame,), held = _hold_back(cluster, 1), _hold_back(cluster, 2)
    damage(cluster, WriteReply(_request_id(frame), [0], [], []))
    assert not heard.outcomes, "the third owner has not got it"
    cluster.links[first.id, cluster.nodes[1].id].wire.append(frame)
    cluster.links[first.id, cluster.nodes[2].id].wire.extend(held)
    cluster.run()
    assert [heard.outcomes[i][0] for i in (0, 1)] == ["stored", "stored"]
    assert all(store.records[ROW] for store in cluster.stores)


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_read_waits_for_every_owner_that_its_level_asks_for(damage: Damage) -> None:
    cluster, heard = Cluster(), Heard()
    first, _, third = cluster.nodes
    third.put(b"k", b"old", W3, heard, 0)
    cluster.run()
    third.put(b"k", b"new", QUORUM, heard, 1)
    cluster.step(third)
    for other in cluster.nodes[:2]:
        cluster.links[third.id, other.id].wire.clear()  # so the third owner alone has it
    first.get(b"k", R3, heard, 2)
    first.get(b"other", R3, heard, 3)
    cluster.step(first)
    (frame,), held = _hold_back(cluster, 1), _hold_back(cluster, 2)
    damage(cluster, ReadReply(_request_id(frame), [0], [], []))
    assert 2 not in heard.outcomes and 3 not in heard.outcomes, "the third owner has not been heard"
    cluster.links[first.id, cluster.nodes[1].id].wire.append(frame)
    cluster.links[first.id, third.id].wire.extend(held)
    cluster.run()
    assert value(heard, 2) == b"new"


def test_an_owner_that_got_a_frame_twice_while_its_key_was_cold_counts_once() -> None:
    """The whole way: two frames, one key to load, one answer that names the ordinal twice."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"old", W3, heard, 0)
    cluster.run()
    cluster.stores[1].cold.add(ROW)
    first.put(b"k", b"new", W3, heard, 1)
    first.get(b"other", R3, heard, 2)
    cluster.step(first)
    cluster.links[first.id, second.id].wire *= 2
    held = _hold_back(cluster, 2)
    cluster.run()
    cluster.stores[1].loaded()
    cluster.run()
    assert 1 not in heard.outcomes, "two of three owners have it"
    cluster.links[first.id, third.id].wire.extend(held)
    cluster.run()
    assert heard.outcomes[1][0] == "stored"


def test_an_answer_after_the_deadline_changes_nothing() -> None:
    """The outcome was told as unknown; what the owner has got by then is there, and told to nobody."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"v", W3, heard, 0)
    cluster.step(first)
    late, _ = _hold_back(cluster, 1), _hold_back(cluster, 2)
    cluster.pass_time(NodeConfig().request_timeout_ms + 1)
    assert isinstance(error(heard, 0), UnknownOutcome)
    cluster.links[first.id, second.id].wire.extend(late * 2)
    cluster.run()  # `Heard` takes one answer for each operation
    assert cluster.stores[1].records[ROW] and not cluster.stores[2].records.get(ROW)
    settle(cluster)
    cluster.pass_time(2 * NodeConfig().request_timeout_ms)
    settle(cluster)
    assert cluster.stores[2].records[ROW], "by hint: the third owner never got the frame"
    assert third.hints.waiting == 0


@pytest.mark.parametrize("ordinals", [[0, 0], [0, 99]])
def test_a_hint_is_kept_until_its_owner_has_acknowledged_that_very_key(ordinals: list[int]) -> None:
    cluster, heard = Cluster(), Heard()
    first, _, third = cluster.nodes
    isolate(cluster, third)
    for i, key in enumerate((b"k", b"other", b"third")):
        first.put(key, b"v", QUORUM, heard, i)
    cluster.run()
    rejoin(cluster, third)
    assert first.hints.waiting == 3
    cluster.now_ms += 100
    first.begin(cluster.wall_ms, cluster.now_ms)
    first.run_timers()
    cluster.step(first)
    frame = _hold_back(cluster, 2)[-1]
    answer = WriteReply(_request_id(frame), ordinals, [], [])
    first.receive(cluster.links[first.id, third.id], answer)
    first.receive(cluster.links[first.id, third.id], answer)
    assert first.hints.waiting == 2, "one of three was acknowledged"
