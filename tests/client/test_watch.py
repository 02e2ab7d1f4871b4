"""`watch` yields changes alone, and waits only where waiting helps."""

from __future__ import annotations

import ssl

import pytest
from tests.client.both import Connect
from tests.client.scripted import HANG_UP, ScriptedNode, found, missing

from ringwise.client import ConnectionFailed, NotAuthenticated
from ringwise.client.backends import asynchronous, blocking

END = b"-NOPERM no more\r\n"


def watched(connect: Connect, *replies: bytes | None) -> list[str | None]:
    """Returns the values that a watch yields if its reads get these replies."""
    script = iter([*replies, END])
    values: list[str | None] = []
    with ScriptedNode(lambda _: next(script)) as node, pytest.raises(NotAuthenticated, match="no more"):
        values.extend(reply and reply.text for reply in connect(node.address).watch("k", interval=0.001))
    return values


def test_a_running_ttl_and_another_tombstone_are_no_changes(connect: Connect) -> None:
    replies = missing(), missing("d"), found("a", ttl_ms=900), found("a", ttl_ms=800), missing()
    assert watched(connect, *replies) == [None, "a", None]


def test_a_version_a_context_or_a_value_alone_is_a_change(connect: Connect) -> None:
    replies = found("a"), found("a", "a:2"), found("a", "a:2", "d"), found("b", "a:2", "d")
    assert watched(connect, *replies) == ["a", "a", "a", "b"]


def test_a_final_state_that_was_there_before_is_not_missed(connect: Connect) -> None:
    assert watched(connect, found("old"), found("new", "a:2", "d"), found("old")) == ["old", "new", "old"]


def test_an_outage_is_ridden_out_with_one_warning(
    connect: Connect, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ringwise.client.exchange.ROUNDS", 1)
    outage = HANG_UP, b"-NOQUORUM x\r\n", b"-CLUSTERDOWN x\r\n", b"-ERR max number of clients reached\r\n"
    assert watched(connect, found("a"), *outage, found("a"), found("b", "a:2")) == ["a", "b"]
    assert [record.name for record in caplog.records] == ["ringwise.client"]


def test_a_wrong_password_is_raised(connect: Connect) -> None:
    with ScriptedNode(lambda _: b"-WRONGPASS x\r\n") as node, pytest.raises(NotAuthenticated):
        next(connect(node.address, password="wrong").watch("k"))


def test_an_untrusted_certificate_is_raised(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise ssl.SSLCertVerificationError("unknown authority")

    monkeypatch.setattr("ringwise.client.exchange.ROUNDS", 1)
    for backend in (asynchronous, blocking):
        monkeypatch.setattr(backend.Connection, "open", refuse)
    with ScriptedNode(lambda _: END) as node, pytest.raises(ConnectionFailed, match="unknown authority"):
        next(connect(node.address, ssl=True).watch("k"))


def test_it_reads_at_its_level_and_ends_with_its_client(connect: Connect) -> None:
    with ScriptedNode(lambda _: missing()) as node:
        kv = connect(node.address)
        with pytest.raises(ValueError, match="interval"):
            kv.watch("k", interval=0)
        states = kv.watch("k", interval=0.001, level="strong")
        assert next(states) is None
        assert node.requests == [[b"RW.AT", b"strong", b"RW.GET", b"k"]]
        kv.close()
        with pytest.raises(ValueError, match="closed"):
            next(states)
