"""Sends commands to one particular node. Unlike the Python client, it never tries another one."""

from __future__ import annotations

import contextlib
import re
import ssl
import time
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

import hiredis

from ringwise.client.backends.blocking import Connection
from ringwise.client.commands import pack
from ringwise.core.cluster.formats import RELEASE_BEFORE
from ringwise.runtime.settings import StartError
from ringwise.wire.replies import json_value
from ringwise.wire.resp import ADMIN_CLIENT_NAME

Reply: TypeAlias = "bytes | str | int | float | bool | list[Reply] | dict[bytes, Reply] | None"

TIMEOUT_S = 2.0
DECISION_TIMEOUT_S = 15.0  # the members need up to ten seconds to agree if some are down
_NAME_AUTHORITY = "name the authority of its certificate with --tls-ca"
_TLS_ALERT = b"\x15\x03"  # how a node with TLS answers a client without


class CallError(StartError):
    """A command to a node has failed. `reason` is only the cause, while the message also says what to do."""

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason


class UnreachableError(CallError):
    """The node gave no answer in the Redis protocol. If `sent` is true, the command may have been applied."""

    def __init__(self, reason: str, *, sent: bool = False) -> None:
        super().__init__(reason, f"{reason}; is a node running there? (--host, --port)")
        self.sent = sent


class NodeError(CallError):
    """The node's own error reply."""

    def __init__(self, line: str) -> None:
        advice = "name a file that has it with --password-file, or by RINGWISE_PASSWORD_FILE"
        message = {
            "NOAUTH": f"the node wants a password; {advice}",
            "WRONGPASS": f"the node does not know this password; {advice}, and its user with --user",
        }.get(line.partition(" ")[0], line)
        super().__init__(line, message)


class Credentials(NamedTuple):
    """The password and the TLS settings that nodes require before they answer."""

    password: str | None = None
    tls: ssl.SSLContext | None = None
    # For a caller on the inner side of a port mapping: pairs of an address that clients are told, and the one to dial.
    inner: tuple[tuple[tuple[str, int], tuple[str, int]], ...] = ()
    user: str = ""  # the user whose password it is; "" means the default user


@dataclass(frozen=True)
class NodeClient:
    host: str
    port: int
    credentials: Credentials

    def call(self, *arguments: str | bytes, bucket: str = "", timeout_s: float = TIMEOUT_S) -> Reply:
        """Sends one command to the node on a new connection, and returns the reply. Maps become dicts, since it speaks RESP3.

        Raises UnreachableError if there is no answer, NodeError for an error reply, and CallError if the node's release is too
        old. `timeout_s` limits each silence and not the whole call, because a large value on a slow line takes long.
        """
        address = f"{self.host}:{self.port}"
        password, tls, inner, user = self.credentials
        target = dict(inner).get((self.host, self.port), (self.host, self.port))
        sent = False
        try:
            connection = _Connection.open(target, time.monotonic() + timeout_s, tls)
            with contextlib.closing(connection):
                connection.timeout_s = timeout_s
                # A command is not sent before the node has accepted the password and the bucket, and has told its release.
                if password is not None:
                    connection.ask(("AUTH", user, password) if user else ("AUTH", password))
                if bucket:
                    connection.ask(("SELECT", bucket))
                _check_release(address, *connection.ask(("HELLO", "3", "SETNAME", ADMIN_CLIENT_NAME)))
                sent = True
                (reply,) = connection.ask(arguments)
        except hiredis.ProtocolError as error:
            raise UnreachableError(f"{address} does not speak the Redis protocol") from error
        except OSError as error:
            raise UnreachableError(f"{address}: {_reason(error, tls)}", sent=sent) from error
        return reply  # type: ignore[no-any-return]

    def json(self, *arguments: str | bytes, bucket: str = "", timeout_s: float = TIMEOUT_S) -> Any:
        """Does what `call` does, and decodes the bytes of the reply to text, as for JSON."""
        return json_value(self.call(*arguments, bucket=bucket, timeout_s=timeout_s))

    def info(self, *sections: str) -> dict[str, str]:
        """Returns the fields of these sections of the node's INFO, or of the default sections. Raises CallError if that fails."""
        text = self.call("INFO", *(sections or ["default"]))  # a bare INFO may get a cached reply
        assert isinstance(text, bytes)
        return dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)


class _Connection(Connection):
    timeout_s = TIMEOUT_S
    _has_heard = False  # Later data may begin within a value, and so with any bytes.

    def ask(self, *requests: tuple[str | bytes, ...]) -> list[Any]:
        """Sends the requests, and returns their replies. Raises NodeError for the first error reply, even if the node has
        closed the connection since.
        """
        try:
            return self.exchange(b"".join(map(_packed, requests)), len(requests), time.monotonic() + self.timeout_s)
        finally:
            for reply in self.replies:
                if isinstance(reply, hiredis.ReplyError):
                    raise NodeError(str(reply))

    def _receive(self, deadline: float) -> bytes:
        data = super()._receive(time.monotonic() + self.timeout_s)
        if not self._has_heard and data.startswith(_TLS_ALERT):
            raise ConnectionError(0, f"it wants TLS: {_NAME_AUTHORITY}")
        self._has_heard = True
        return data


def _check_release(address: str, hello: object) -> None:
    """Raises CallError unless the reply to HELLO comes from a Ringwise node of the previous release or a later one (T6). An
    older node would refuse only some of the requests, and answer others with fields or keys missing.
    """
    if not isinstance(hello, dict):
        raise UnreachableError(f"{address} does not speak this protocol; is it a Ringwise node?")
    release = hello.get(b"ringwise", b"").decode()
    if release and _numbers_of(release) < _numbers_of(RELEASE_BEFORE):
        reason = f"{address} runs release {release}, and this command needs {RELEASE_BEFORE} or later"
        raise CallError(reason, f"{reason}; use the ringwise command of that release (docs/operate/upgrade.md)")


def _numbers_of(release: str) -> list[int]:
    return list(map(int, re.findall(r"[0-9]+", release)))


def _packed(words: tuple[str | bytes, ...]) -> bytes:
    # Bytes on the command line that are no UTF-8 are the bytes that are meant.
    return pack(tuple(word.encode("utf-8", "surrogateescape") if isinstance(word, str) else word for word in words))


def _reason(error: OSError, tls: ssl.SSLContext | None) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, ConnectionResetError) and error.strerror and tls is None:
        return f"{error.strerror}; a node with TLS does that: {_NAME_AUTHORITY}"
    return error.strerror or ("no answer in time" if isinstance(error, TimeoutError) else str(error))
