"""A node for clients that answers as a test says. It describes commands as a real node does."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress

from tests.client.fake import FakeNode

from ringwise.server.commands.admin.server_info import _info
from ringwise.server.commands.table import TABLE
from ringwise.wire.replies import encode
from ringwise.wire.resp import Request, RequestParser

OK = b"+OK\r\n"
SILENCE = b""
HANG_UP = None


class ScriptedNode(FakeNode):
    """`answer` returns the bytes of a reply, or HANG_UP. `requests` are those that it has got, and `described` the names that
    COMMAND INFO was asked about.
    """

    def __init__(self, answer: Callable[[Request], bytes | None]) -> None:
        super().__init__()
        self.described: list[bytes] = []
        self.connections = 0
        self._answer = answer

    @property
    def names(self) -> str:
        return b" ".join(request[0] for request in self.requests).decode()

    def _serve(self, connection: socket.socket) -> None:
        self.connections += 1
        parser = RequestParser()
        with connection, suppress(ConnectionError):  # The client may give up first.
            while data := connection.recv(65536):
                for request in parser.feed(data):
                    if (reply := self._reply(request)) is HANG_UP:
                        return
                    connection.sendall(reply)

    def _reply(self, request: Request) -> bytes | None:
        if request[0] == b"RW.MEMBERS":
            return b"*0\r\n"
        if request[:2] == [b"COMMAND", b"INFO"]:
            self.described.append(request[2])
            command = TABLE.find(request[2])
            return encode([command and _info(command)], 2)
        self.requests.append(request)
        return self._answer(request)


def found(value: str, version: str = "a:1", context: str = "c", ttl_ms: int = -1) -> bytes:
    """The reply to RW.GET for a key with one value."""
    sibling = {"value": value, "version": version, "stamp": 1, "ttl_ms": ttl_ms, "type": "", "flags": 0}
    return encode({"siblings": [sibling], "context": context, "clock": ""}, 2)


def missing(context: str = "c") -> bytes:
    return encode({"siblings": [], "context": context, "clock": ""}, 2)
