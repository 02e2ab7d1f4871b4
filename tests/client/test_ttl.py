"""`ttl` does not fetch the value, which may be a large collection."""

from __future__ import annotations

import pytest
from tests.client.both import Connect
from tests.client.scripted import ScriptedNode


def test_only_the_time_is_asked_for(connect: Connect) -> None:
    replies = iter([b":1500\r\n", b":-1\r\n", b":-2\r\n"])
    with ScriptedNode(lambda _: next(replies)) as node:
        kv = connect(node.address)
        assert kv.ttl("k") == 1.5 and kv.ttl("k") is None
        with pytest.raises(KeyError):
            kv.ttl("k")
        assert node.names == "PTTL PTTL PTTL"
