"""A running Redis as the source of an import. It gets only reads, and none that takes long."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import hiredis

from ringwise.cli.transfer.entry import (
    COLLECTIONS,
    PAGE_KEYS,
    PAGE_MEMBERS,
    Entry,
    Limits,
    Rules,
    TransferError,
    Version,
    Words,
    members_of,
)
from ringwise.client.access import Access
from ringwise.client.backends.blocking import Connection
from ringwise.client.commands import pack
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.hyperloglog import as_redis_dense

REDIS_PORT = 6379
TIMEOUT_S = 60.0
READS_MAX = 20  # of a key that has another type each time
_PASSWORD_ADVICE = "; put the password into the URL or into REDISCLI_AUTH"


class RedisSource:
    """A `Source`. Database 3 goes to bucket 3, and database 16 to a bucket `db16`."""

    def __init__(self, url: str, password: str | None, tls_ca: Path | None, limits: Limits) -> None:
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port or REDIS_PORT
            if not host or not re.fullmatch(r"/?[0-9]*", parts.path):
                raise ValueError
            authority = str(tls_ca) if tls_ca else None
            access = Access(parts._replace(path="").geturl(), {"password": password, "ssl_ca_certs": authority}, 0)
        except ValueError:  # its message may quote the password
            raise TransferError("a URL is redis://[[USER]:PASSWORD@]HOST[:PORT][/DB], or rediss://… for TLS") from None
        except OSError as error:
            raise TransferError(f"--source-tls-ca {tls_ca}: {error.strerror}") from error
        self.address = f"{host}:{port}"
        self.only_bucket = _bucket_of(parts.path[1:]) if parts.path[1:] else None
        self._limits = limits
        self._bucket = "0"
        self._login = [access.options.get("username"), access.options.get("password")]
        try:
            self._connection = Connection.open((host, port), time.monotonic() + TIMEOUT_S, access.tls)
        except OSError as error:
            raise self._unreachable(error) from error

    def greet(self) -> list[str]:
        """Logs in, and returns warnings about data that the import will miss. Raises TransferError."""
        if self._login[1]:
            self._ask([(b"AUTH", *(word.encode() for word in self._login if word))])
        info = self._info()
        if "ringwise_version:" in info:
            raise TransferError(f"{self.address} is a Ringwise node; use: ringwise export | ringwise import -")
        warnings = {
            "cluster_enabled:1": "this Redis is one node of a cluster; import each of its primaries",
            "master_link_status:down": "this Redis is a replica that has lost its primary, so its data may be old",
            "subexpiry=[1-9]": "some fields of hashes have a time to live of their own; they are copied without it",
        }
        return [warning for pattern, warning in warnings.items() if re.search(pattern, info)]

    def close(self) -> None:
        self._connection.close()

    def wall_ms(self) -> int:
        """The clock of Redis."""
        return milliseconds_of(self._ask([(b"TIME",)])[0])

    def buckets(self) -> dict[str, Rules]:
        return {bucket: {} for bucket in self._sizes()}

    def count(self) -> int:
        return sum(self._sizes().values())

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        cursor = b""
        while cursor != b"0":
            ((cursor, keys),) = self._ask([(b"SCAN", cursor or b"0", b"COUNT", b"%d" % PAGE_KEYS)], bucket)
            yield list(dict.fromkeys(keys))

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        replies = self._ask([(b"EXISTS", key) for key in keys], bucket)
        return [key for key, exists in zip(keys, replies, strict=True) if not exists]

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        for _ in range(READS_MAX):
            kinds = [kind.decode() for kind in self._ask([(b"TYPE", key) for key in keys], bucket)]
            typed = list(zip(keys, kinds, strict=True))
            # In a transaction, so that a value and its expiry belong together.
            reads = [
                ((b"MULTI",), (b"TYPE", key), (b"PTTL", key), (b"TIME",), self._first_read(key, kind), (b"EXEC",))
                for key, kind in typed
            ]
            replies = self._ask([words for read in reads for words in read], bucket)[5::6]
            keys = []
            for (key, kind), (kind_now, ttl_ms, clock, value) in zip(typed, replies, strict=True):
                expiry_ms = min(milliseconds_of(clock) + ttl_ms, 2**63 - 1) if ttl_ms >= 0 else 0
                entry = self._entry(key, kind, value, expiry_ms) if kind_now.decode() == kind else None
                if entry is None:
                    keys.append(key)
                else:
                    yield entry
            if not keys:
                return
        yield from (Entry(key, refusal="its type changes all the time; stop the writes") for key in keys)

    def _first_read(self, key: bytes, kind: str) -> Words:
        if kind == "string":  # one byte over the limit is enough to refuse it
            return (b"GETRANGE", key, b"0", b"%d" % self._limits.value_bytes)
        return _scan(key, kind, b"0") if kind in COLLECTIONS else (b"EXISTS", key)

    def _entry(self, key: bytes, kind: str, reply: Any, expiry_ms: int) -> Entry | None:
        """The entry that begins with the reply to `_first_read`; None if the key has changed its type since."""
        if kind == "none":
            return Entry(key)
        if kind == "string":
            dense = as_redis_dense(reply)
            return Entry(key, [Version("hyperloglog" if dense else kind, dense or reply, expiry_ms)])
        if kind not in COLLECTIONS:
            return Entry(key, refusal=f"the type {kind} is not supported")
        cursor, members, size_bytes = reply[0], members_of(kind, reply[1]), 0
        while cursor != b"0" and size_bytes <= self._limits.collection_bytes:  # a larger one is refused anyway
            *_, (kind_now, reply) = self._ask([(b"MULTI",), (b"TYPE", key), _scan(key, kind, cursor), (b"EXEC",)])
            if kind_now.decode() != kind:
                return None
            cursor = reply[0]
            for name, value in members_of(kind, reply[1]).items():
                if name not in members:
                    members[name] = value
                    size_bytes += len(name) + len(value)
        return Entry(key, [Version(kind, members, expiry_ms)]) if members else None

    def _info(self) -> str:
        return str(self._ask([(b"INFO",)])[0], errors="replace")

    def _sizes(self) -> dict[str, int]:
        sizes = {_bucket_of(number): int(keys) for number, keys in re.findall(r"\ndb(\d+):keys=(\d+)", self._info())}
        return {bucket: size for bucket, size in sizes.items() if self.only_bucket in (None, bucket)}

    def _ask(self, requests: list[Words], bucket: str = "") -> list[Any]:
        if bucket and bucket != self._bucket:
            self._ask([(b"SELECT", bucket.removeprefix("db").encode())])
            self._bucket = bucket
        if not requests:
            return []
        try:
            payload = b"".join(map(pack, requests))
            replies = self._connection.exchange(payload, len(requests), time.monotonic() + TIMEOUT_S)
        except (OSError, hiredis.HiredisError) as error:
            raise self._unreachable(error) from error
        for words, reply in zip(requests, replies, strict=True):
            if isinstance(reply, hiredis.ReplyError):
                advice = _PASSWORD_ADVICE if str(reply).startswith(("NOAUTH", "WRONGPASS")) else ""
                raise TransferError(
                    f"Redis at {self.address} refuses {words[0].decode()}: {str(reply).rstrip('.')}{advice}"
                )
        return replies

    def _unreachable(self, error: Exception) -> TransferError:
        advice = "is it running? If it uses TLS, write rediss:// and name its authority with --source-tls-ca"
        return TransferError(f"Redis at {self.address}: {error}; {advice}")


def milliseconds_of(clock: Any) -> int:
    """The Unix time in a reply of TIME."""
    return int(clock[0]) * 1000 + int(clock[1]) // 1000


def _scan(key: bytes, kind: str, cursor: bytes) -> Words:
    return (COLLECTIONS[kind].scan, key, cursor, b"COUNT", b"%d" % PAGE_MEMBERS)


def _bucket_of(database: str) -> str:
    number = int(database)
    return str(number) if number < NUMBERED_BUCKETS else f"db{number}"
