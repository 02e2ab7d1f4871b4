"""Addresses and decoded requests, for tests of the client without sockets."""

from __future__ import annotations

import hiredis

ADDRESSES = ["a:1", "b:2", "c:3"]


def decoded(reply: bytes) -> object:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()
