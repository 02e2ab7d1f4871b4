"""A connection to one server of a source: a Redis, a Valkey or a Sentinel."""

from __future__ import annotations

import re
import ssl
import time
from typing import Any, NamedTuple

import hiredis

from ringwise.admin.transfer.entry import TransferError, Words
from ringwise.client.backends.blocking import Connection
from ringwise.client.commands import pack
from ringwise.client.routing import Address

CONNECT_TIMEOUT_S = 10.0
TIMEOUT_S = 60.0
PAUSE_S = 0.2  # before a request is repeated
SENTINEL_PASSWORD = "RINGWISE_SENTINEL_PASSWORD"  # the name of the variable
_PASSWORD_ADVICE = f"; put the password into the URL or into REDISCLI_AUTH, and a Sentinel's into {SENTINEL_PASSWORD}"
_TRANSIENT = ("BUSY ", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "TRYAGAIN", "ERR max number of clients")


class Unavailable(TransferError):
    """A server cannot answer now. After a failover, another one may."""


class NotReady(Unavailable):
    """A server runs, but refuses requests for a reason that passes."""


class CommandRefused(TransferError):
    """A server has answered with an error that will not pass. `reply_code` is the first word of its reply."""

    def __init__(self, message: str, reply_code: str = "") -> None:
        super().__init__(message)
        self.reply_code = reply_code


class Login(NamedTuple):
    username: str | None
    password: str | None
    sentinel_password: str | None
    tls: ssl.SSLContext | None


class RedisServer:
    """One connection to a server. It never reconnects, so scan cursors stay valid. All methods raise TransferError."""

    def __init__(self, address: Address, login: Login, kind: type[Connection] = Connection) -> None:
        self.address = address
        self.name = f"{address[0]}:{address[1]}"  # journals of earlier runs have it in this form
        self.is_open = True
        self._bucket = "0"
        self._alive_s = 0.0  # when the last request that it has answered was sent
        try:
            self.connection = kind.open(address, time.monotonic() + CONNECT_TIMEOUT_S, login.tls)
        except OSError as error:
            raise self._unreachable(error) from error
        try:
            self.greeting = self._log_in(login)
        except TransferError:
            self.close()
            raise

    def close(self) -> None:
        self.is_open = False
        self.connection.close()

    def info(self, *sections: bytes) -> dict[str, str]:
        return _fields(self.call(b"INFO", *sections))

    def probe(self) -> None:
        """Raises NotReady unless the server serves reads. PING would not do: it also fails while Redis cannot write to disk."""
        self.call(b"DBSIZE")

    def call(self, *words: bytes, bucket: str = "") -> Any:
        return self.checked(words, *self.exchange([words], bucket))

    def exchange(self, requests: list[Words], bucket: str = "") -> list[Any]:
        """Sends the requests to the database of `bucket`, if one is named, and returns the replies, including errors. While a
        script keeps the server busy, all requests are repeated, for up to TIMEOUT_S.
        """
        if bucket and bucket != self._bucket:
            self.call(b"SELECT", bucket.removeprefix("db").encode())
            self._bucket = bucket
        deadline_s = time.monotonic() + TIMEOUT_S
        while any(map(_is_busy, replies := self._exchange_once(requests))) and time.monotonic() < deadline_s:
            time.sleep(PAUSE_S)
        return replies

    def _exchange_once(self, requests: list[Words]) -> list[Any]:
        sent_s = time.monotonic()
        try:
            replies = self.connection.exchange(b"".join(map(pack, requests)), len(requests), sent_s + TIMEOUT_S)
        except (OSError, hiredis.HiredisError) as error:
            self.close()
            raise self._unreachable(error) from error
        self._alive_s = sent_s
        return replies

    def continues(self, earlier: RedisServer) -> bool:
        """Returns whether this server has the same data set as the server that an `earlier` connection to this address
        reached. That holds for the same process, and for a running replica that has taken over the address, as in a hosted
        service.
        """
        if self.greeting.get("run_id") == earlier.greeting.get("run_id"):
            return True
        info = self.info()
        ran_beside = int(info.get("uptime_in_seconds", 0)) - 1 > time.monotonic() - earlier._alive_s
        return ran_beside and info.get("master_replid2") == earlier.greeting.get("master_replid", "")

    def checked(self, words: Words, reply: Any) -> Any:
        """Returns the reply to `words`. For an error, it raises NotReady if the cause is temporary, and else CommandRefused."""
        if not isinstance(reply, hiredis.ReplyError):
            return reply
        text = str(reply).rstrip(".")
        advice = _PASSWORD_ADVICE if text.startswith(("NOAUTH", "WRONGPASS")) else ""
        message = f"Redis at {self.name} refuses {words[0].decode()}: {text}{advice}"
        raise NotReady(message) if text.startswith(_TRANSIENT) else CommandRefused(message, text.partition(" ")[0])

    def _log_in(self, login: Login) -> dict[str, str]:
        """Logs in, and returns the server's INFO. A Sentinel may have the password of its master, another one, or none."""
        auth = (b"AUTH", *(word.encode() for word in (login.username, login.password) if word))
        verdict = self.exchange([auth])[0] if login.password else None
        if str(verdict).startswith(_TRANSIENT):  # a server with too many clients says so only once
            self.checked(auth, verdict)
        (info,) = self.exchange([(b"INFO",)])
        if isinstance(info, hiredis.ReplyError) and login.sentinel_password:
            _, info = self.exchange([(b"AUTH", login.sentinel_password.encode()), (b"INFO",)])
        if not (isinstance(info, bytes) and is_sentinel(_fields(info))):
            self.checked(auth, verdict)
        return _fields(self.checked((b"INFO",), info))

    def _unreachable(self, error: Exception) -> TransferError:
        advice = "is it running? If it uses TLS, write rediss:// and name its authority with --source-tls-ca"
        kind = TransferError if isinstance(error, ssl.SSLCertVerificationError) else Unavailable
        return kind(f"Redis at {self.name}: {error}; {advice}")


def is_sentinel(info: dict[str, str]) -> bool:
    return "sentinel_masters" in info


def _is_busy(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError) and str(reply).startswith("BUSY ")


def _fields(info: bytes) -> dict[str, str]:
    return dict(re.findall(r"^([\w|]+):([^\r\n]*)", info.decode(errors="replace"), re.MULTILINE))
