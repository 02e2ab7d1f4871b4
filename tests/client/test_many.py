"""The timeout of `get_many` and `put_many` bounds the time without progress."""

from __future__ import annotations

import time

import pytest
from tests.client.both import Connect
from tests.client.fake import WRITTEN
from tests.client.scripted import SILENCE, ScriptedNode, missing

from ringwise.client import PartialFailure, TimedOut
from ringwise.client.pipeline import BATCH_COMMANDS
from ringwise.wire.resp import Request

TIMEOUT_S = 1.0


def test_a_call_lasts_while_replies_come(connect: Connect) -> None:
    """The first batch alone takes longer than the timeout."""

    def slowly(_request: Request) -> bytes:
        time.sleep(1.1 * TIMEOUT_S / BATCH_COMMANDS)
        return WRITTEN

    items = dict.fromkeys(map(str, range(BATCH_COMMANDS + 2)), "v")
    with ScriptedNode(slowly) as node:
        assert connect(node.address).put_many(items, timeout=TIMEOUT_S).keys() == items.keys()
        assert len(node.requests) == len(items)


def test_an_overloaded_node_is_asked_again_while_it_serves_some(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringwise.client.routing.Routing.pause", lambda *_: 0.0)

    def grudgingly(request: Request) -> bytes:
        return missing() if node.requests.count(request) == int(request[1]) else b"-TRYAGAIN busy\r\n"

    with ScriptedNode(grudgingly) as node:
        assert connect(node.address).get_many("123456") == dict.fromkeys("123456")


@pytest.mark.parametrize("reply", [SILENCE, b"-NOQUORUM x\r\n"])
def test_a_call_without_progress_gives_up_on_the_rest(connect: Connect, reply: bytes) -> None:
    items = dict.fromkeys(map(str, range(40 * BATCH_COMMANDS)), "v")
    with ScriptedNode(lambda _: reply) as node:
        with pytest.raises(PartialFailure) as failed:
            connect(node.address).put_many(items, timeout=0.2)
        assert failed.value.errors.keys() == items.keys()
        assert type(failed.value.errors[next(reversed(items))]) is TimedOut
        assert len({request[1] for request in node.requests}) < len(items) / 2
