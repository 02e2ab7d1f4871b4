"""A running Redis as the source of an import. It gets only reads, and none that takes long.

It gets no MULTI, in which Redis up to 7.0 refuses even reads while it is above its `maxmemory`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from ringwise.admin.transfer import libraries, streams
from ringwise.admin.transfer.entry import (
    COLLECTIONS,
    Collector,
    Entry,
    Limits,
    Rules,
    TransferError,
    Version,
    Words,
)
from ringwise.admin.transfer.members import next_count, sizes_of
from ringwise.admin.transfer.redis_layout import Primary
from ringwise.admin.transfer.redis_router import Answer, RedisRouter
from ringwise.admin.transfer.redis_server import CommandRefused, Login, NotReady, RedisServer
from ringwise.client.access import Access
from ringwise.core.cluster.document import NUMBERED_BUCKETS
from ringwise.core.data.types.hyperloglog import as_redis_dense

REDIS_PORT = 6379
# The first read of a collection asks for so many members. Their size decides how many are read next.
FIRST_MEMBERS = 64
READS_MAX = 20  # so often a key is read again if it has another type or expiry each time
EXPIRY_JITTER_MS = 100  # between two readings of the same expiry
SILENCE_S_MAX = 15  # by default, a primary pings its replicas every 10 s, and they call a silent link up for 60 s
_NO_FIELD = -2  # in the reply of HPEXPIRETIME
_FIELD_EXPIRIES = re.compile(r"(subexpiry|keys_with_volatile_items)=[1-9]")  # in INFO of Redis, and of Valkey


class Replication(NamedTuple):
    """How recent the data of a source are. A primary has the defaults."""

    silence_s: int = 0  # the replica has heard from its primary within this time, unless there is a problem
    problem: str = ""


class _Reading(NamedTuple):
    server: RedisServer
    kind: str  # the key's type after the read; empty if the read has met another type
    expiry_ms: int | None  # 0: never. None if it has changed during the read, or the key has come or gone
    reply: Any


class RedisSource:
    """A running Redis as the `Source` of an import. Database 3 goes to bucket 3, and database 16 to a bucket `db16`."""

    def __init__(
        self,
        url: str,
        password: str | None,
        tls_ca: Path | None,
        limits: Limits,
        master: str | None = None,
        sentinel_password: str | None = None,
    ) -> None:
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
        self._libraries_refusal = ""
        self._with_field_expiries: set[str] = set()  # the buckets in which some hash fields expire
        login = Login(access.options.get("username"), access.options.get("password"), sentinel_password, access.tls)
        self.router = RedisRouter((host, port), login, master)

    def greet(self) -> list[str]:
        """Finds the servers, logs in, and returns the `warnings`. Raises TransferError."""
        self.router.open()
        return self.warnings()

    def warnings(self, problem: str = "") -> list[str]:
        """Returns warnings about data that the import may miss. `problem` is an earlier fault of the source's replication,
        which gets a warning even if it is over.
        """
        warnings = []
        infos = self._infos()
        if problem := problem or self.replication().problem:
            warnings.append(f"{problem}, so its data may be old; import from the primary")
        if self.router.may_have_missed_keys:
            warnings.append("slots of Redis kept moving or had no primary, so keys may be missing; import again")
        if self._libraries_refusal and any(int(info.get("number_of_libraries", 0)) for info in infos):
            warnings.append(f"the libraries of functions are not imported: {self._libraries_refusal}")
        return warnings

    def replication(self) -> Replication:
        """Returns how recent the source's data are, which matters if it is a replica. Only a single server can be a replica,
        because for other sources the router finds the primaries.
        """
        for info in self.router.on_primaries(lambda primary: primary.server.info(b"replication")):
            if info.get("master_link_status") == "down":
                return Replication(problem="this Redis is a replica that has lost its primary")
            if (silence_s := int(info.get("master_last_io_seconds_ago", -1))) > SILENCE_S_MAX:
                return Replication(problem="this Redis is a replica whose primary is silent")
            if silence_s >= 0:
                return Replication(silence_s + 1)  # Redis counts whole seconds
        return Replication()

    def libraries(self) -> list[tuple[bytes, bytes]] | None:
        """Returns the name and code of each library, or None if Redis has no functions, or the user may not list them."""
        try:
            replies = self.router.on_primaries(lambda primary: primary.server.call(*libraries.LIST))
        except CommandRefused as error:
            self._libraries_refusal = str(error)
            return None
        return [library for reply in replies for library in libraries.libraries_in(reply)]

    def close(self) -> None:
        self.router.close()

    def buckets(self) -> dict[str, Rules]:
        return {bucket: {} for bucket in self._sizes()}

    def count(self) -> int:
        return self._sizes().total()

    def empty_primaries(self) -> list[Primary]:
        infos = self.router.on_primaries(lambda primary: (primary, _loaded_info(primary)))
        return [primary for primary, info in infos if primary.slots and not self._keyspace(info)]

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        self.survey()
        return self.router.pages(bucket)

    def survey(self) -> set[str]:
        """Returns the buckets that have keys now, and notes in which of them `read` must ask for the expiries of fields."""
        lines = [pair for info in self._infos() for pair in self._keyspace(info).items()]
        self._with_field_expiries = {bucket for bucket, line in lines if _FIELD_EXPIRIES.search(line)}
        return {bucket for bucket, _ in lines}

    def stream_states(self, bucket: str, keys: list[bytes]) -> dict[bytes, bytes]:
        """Returns the `streams.state_digest` of each stream, by key. A stream is left out if it, or one of its consumer
        groups, is deleted during the read.
        """
        found = {key: Collector("stream") for key in keys}
        readers = {key: streams.read_state(key, found[key].stream) for key in keys}
        reads = {key: next(reader) for key, reader in readers.items()}
        digests = {}
        while reads:
            answers = self.router.ask(bucket, [(key, [read]) for key, read in reads.items()])
            asked = reads
            reads = {}
            for key, (_, (reply,)) in zip(asked, answers, strict=True):
                if not isinstance(reply, Exception):
                    try:
                        reads[key] = readers[key].send(reply)
                    except StopIteration:
                        digests[key] = streams.state_digest(found.pop(key).members)
        return digests

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        return [key for key, kind in self._types(bucket, keys) if kind == "none"]

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        for _ in range(READS_MAX):
            typed = self._types(bucket, keys)
            answers = self._ask([self._first_read(key, kind) for key, kind in typed], bucket)
            keys = []
            for (key, kind), answer in zip(typed, answers, strict=True):
                entry = self._entry(bucket, key, kind, answer)
                if entry is None:
                    keys.append(key)
                else:
                    yield entry
            if not keys:
                return
        yield from (Entry(key, refusal="its type or expiry changes all the time; stop the writes") for key in keys)

    def _first_read(self, key: bytes, kind: str) -> Words:
        if kind == "string":  # one byte over the limit is enough to refuse it
            return (b"GETRANGE", key, b"0", b"%d" % self._limits.value_bytes)
        return _scan(key, kind, b"0", FIRST_MEMBERS) if kind in COLLECTIONS and kind != "stream" else (b"EXISTS", key)

    def _entry(self, bucket: str, key: bytes, kind: str, first: _Reading) -> Entry | None:
        """Builds a key's entry from its `first` read, and reads the rest of a collection. Returns None if the key has changed
        its type, expiry or server meanwhile.
        """
        _, kind_now, expiry_ms, reply = first
        if kind_now != kind or expiry_ms is None:
            return None
        if kind == "none":
            return Entry(key)
        if kind == "string":
            dense = as_redis_dense(reply)
            return Entry(key, [Version("hyperloglog" if dense else kind, dense or reply, expiry_ms)])
        if kind not in COLLECTIONS:
            return Entry(key, refusal=f"the type {kind} is not supported")
        found = Collector(kind)
        is_read = (
            self._read_stream(bucket, key, found) if kind == "stream" else self._read_pages(bucket, key, first, found)
        )
        return Entry(key, [version]) if is_read and (version := found.version(expiry_ms)) else None

    def _read_pages(self, bucket: str, key: bytes, first: _Reading, found: Collector) -> bool:
        """Adds all pages of a collection to `found`, up to the cluster's limit. Returns False if its type or server changes."""
        kind = found.kind
        reply = first.reply
        cursor = b"0"
        count = FIRST_MEMBERS
        while True:
            if kind == "list":  # its cursor is an index, and a short page is the last one
                page = reply
                cursor = b"%d" % (int(cursor) + count if len(page) == count else 0)
            else:
                cursor, page = reply
            if not (kind == "hash" and page and bucket in self._with_field_expiries):
                found.add(page)
            elif not self._add_expiring(bucket, key, page, found):
                return False
            if cursor == b"0" or self._is_too_large(found):
                return True
            count = next_count(count, sum(map(len, page)))
            ((server, kind_now, _, reply),) = self._ask([_scan(key, kind, cursor, count)], bucket)
            if kind_now != kind or server is not first.server:  # a cursor means nothing to another server
                return False

    def _add_expiring(self, bucket: str, key: bytes, page: list[bytes], found: Collector) -> bool:
        """Adds a page of hash fields with their expiries, or returns False if the key is no longer a hash. A field that has gone
        since the page was read is left out, or it would stay for ever.
        """
        read = b"HPEXPIRETIME", key, b"FIELDS", b"%d" % (len(page) // 2), *page[::2]
        ((_, kind, _, times),) = self._ask([read], bucket)
        if kind != "hash":
            return False
        left = [at for at, expiry_ms in enumerate(times) if expiry_ms != _NO_FIELD]
        found.add([part for at in left for part in page[2 * at : 2 * at + 2]], [max(0, times[at]) for at in left])
        return True

    def _read_stream(self, bucket: str, key: bytes, found: Collector) -> bool:
        """Reads a stream into `found`, up to the cluster's limit. Returns False if it or one of its groups has gone meanwhile."""
        reads = streams.read_from_redis(key, FIRST_MEMBERS, found.stream)
        reply = None
        while not self._is_too_large(found):
            try:
                read = reads.send(reply)
            except StopIteration:
                break
            (answer,) = self.router.ask(bucket, [(key, [read])])
            if isinstance(reply := answer.replies[0], Exception):
                return False
        return True

    def _is_too_large(self, found: Collector) -> bool:
        """Returns whether the members so far exceed the cluster's limit. Such a key is refused, so its rest need not be read."""
        limit = self._limits.collection_bytes
        return found.members.added_bytes > limit and sizes_of(found.members)[0] > limit

    def _infos(self) -> list[dict[str, str]]:
        return self.router.on_primaries(_loaded_info)

    def _keyspace(self, info: dict[str, str]) -> dict[str, str]:
        """Returns, by bucket, the line that INFO has for each database that is to be imported, such as `keys=3,expires=0`."""
        lines = {_bucket_of(name[2:]): line for name, line in info.items() if re.fullmatch(r"db\d+", name)}
        return {bucket: line for bucket, line in lines.items() if self.only_bucket in (None, bucket)}

    def _sizes(self) -> Counter[str]:
        sizes: Counter[str] = Counter()
        for info in self._infos():
            for bucket, line in self._keyspace(info).items():
                sizes[bucket] += int(line.removeprefix("keys=").partition(",")[0])
        return sizes

    def _types(self, bucket: str, keys: list[bytes]) -> list[tuple[bytes, str]]:
        answers = self.router.ask(bucket, [(key, [(b"TYPE", key)]) for key in keys])
        return [(key, answer.replies[0].decode()) for key, answer in zip(keys, answers, strict=True)]

    def _ask(self, reads: list[Words], bucket: str) -> list[_Reading]:
        """Sends commands that read one key each, and returns each reply with the key's type and expiry. It asks for the
        expiry before and after each read, because another client may change the key in between.
        """
        requests: list[tuple[bytes, list[Words]]] = []
        for read in reads:
            expiry = (b"TIME",), (b"PTTL", key := read[1])
            requests.append((key, [*expiry, read, (b"TYPE", key), *expiry]))
        return list(map(_reading_of, self.router.ask(bucket, requests)))


def _reading_of(answer: Answer) -> _Reading:
    clock, ttl_ms, reply, kind, later_clock, later_ttl_ms = answer.replies
    if min(ttl_ms, later_ttl_ms) < 0:
        expiry_ms = 0
        is_steady = ttl_ms == later_ttl_ms
    else:
        expiry_ms = milliseconds_of(clock) + ttl_ms
        is_steady = abs(milliseconds_of(later_clock) + later_ttl_ms - expiry_ms) <= EXPIRY_JITTER_MS
    kind = "" if isinstance(reply, Exception) else kind.decode()
    return _Reading(answer.server, kind, min(expiry_ms, 2**63 - 1) if is_steady else None, reply)


def _loaded_info(primary: Primary) -> dict[str, str]:
    """Returns the INFO of a primary. Raises NotReady while it loads its data, since INFO then lacks keys and databases."""
    if (info := primary.server.info()).get("loading") == "1":
        raise NotReady(f"Redis at {primary.server.name} is loading its data")
    return info


def milliseconds_of(clock: Any) -> int:
    """Returns the Unix time in a reply of TIME, in milliseconds."""
    return int(clock[0]) * 1000 + int(clock[1]) // 1000


def _scan(key: bytes, kind: str, cursor: bytes, count: int) -> Words:
    """Returns the command that reads about `count` members from `cursor` on. For a list, the cursor is an index."""
    words = (b"%d" % (int(cursor) + count - 1),) if kind == "list" else (b"COUNT", b"%d" % count)
    return (COLLECTIONS[kind].scan, key, cursor, *words)


def _bucket_of(database: str) -> str:
    number = int(database)
    return str(number) if number < NUMBERED_BUCKETS else f"db{number}"
