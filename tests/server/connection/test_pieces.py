"""Replies that are made only when it is their turn, and what a failure or the end of the connection does to them (B3)."""

from functools import partial

import pytest
from tests.server.connection.wires import Site
from tests.server.racing import encoded, parsed

from ringwise.core.errors import OverLimit


def answered_in_pieces():
    """Returns a connection with a GET and a PING, and a list with a callback for each piece that the GET has asked for."""
    wire, asked = Site(delay=True).open(), []
    wire("GET a; PING")
    replies = wire.session.client.replies
    [batch] = replies.batches
    replies.send_pieces(batch, 0, asked.append, partial(batch.fill, 0))
    assert wire.settle() == b""
    return wire, asked


def test_a_failure_before_the_first_piece_is_the_reply():
    wire, asked = answered_in_pieces()
    asked.pop()(OverLimit("too long"))
    failure, pong = parsed(wire.settle())
    assert "too long" in failure and pong == "PONG" and not wire.is_closed


def test_a_failure_behind_the_first_piece_ends_the_connection():
    wire, asked = answered_in_pieces()
    asked.pop()(b"$9\r\nabc")
    assert wire.settle() == b"$9\r\nabc"
    asked.pop()(OverLimit("too long"))
    assert wire.settle() == b"" and wire.is_closed and not asked


def test_a_piece_for_a_closed_connection_is_not_written():
    wire, asked = answered_in_pieces()
    wire.session.closed()
    asked.pop()(b"$9\r\nabc")
    assert wire.settle() == b"" and not asked


def test_a_queued_write_runs_although_nobody_has_read_the_long_reply_of_the_write_before():
    site, asked = Site(delay=True), []
    wire = site.open()
    wire("SET a 1; RPUSH q 1")
    site.node.waiting.clear()  # The SET stands for a write with a long reply.
    wire.session.pause_writing()
    replies = wire.session.client.replies
    replies.send_pieces(replies.batches[0], 0, asked.append, partial(replies.batches[0].fill, 0))
    assert wire.rest() == [] and site.begun() == "a" and not asked
    wire.session.closed()
    assert wire.rest() == [] and site.begun() == "q"
    assert not replies.has_large_replies


@pytest.mark.parametrize("earlier", ["PING", "GET a"])
def test_a_deferred_answer_waits_only_for_unanswered_commands(earlier):
    site = Site(delay=True)
    wire, calls = site.open(), []
    wire.session.receive(encoded(earlier))
    wire.session.receive(encoded("GET b"))
    replies = wire.session.client.replies
    replies.after_earlier(replies.batches[-1], 0, lambda: calls.append("answered"))
    assert bool(calls) == (earlier == "PING")
