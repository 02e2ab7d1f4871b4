"""`AsyncClient`: the calls that a program makes, and how each finds a node that answers."""

from __future__ import annotations

import random
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack

import hiredis

from ringwise.client import commands
from ringwise.client.access import Access, AccessOptions
from ringwise.client.asynchronous.handles import (
    AsyncCounter,
    AsyncLeaderboard,
    AsyncList,
    AsyncMap,
    AsyncSet,
    AsyncStream,
)
from ringwise.client.asynchronous.lock import AsyncKeyLock
from ringwise.client.asynchronous.pool import AsyncPool
from ringwise.client.backends.asynchronous import MAX_CONNECTIONS, Connection, current_owner, sleep
from ringwise.client.commands import Command, Text
from ringwise.client.errors import ContextOvertaken, RingwiseError, StillConflicting, after_write
from ringwise.client.exchange import Exchange
from ringwise.client.key_hashing import StoredKey, stored_key
from ringwise.client.pipeline import MERGES_MAX, batches, merged_reply, results_by_key, single_result
from ringwise.client.results import Reply, Sibling, Written
from ringwise.client.routing import Address, Routing

T = TypeVar("T")
K = TypeVar("K", str, bytes)

MERGED = "a merged value was written"


class AsyncClient:
    """A cluster, through any of its nodes. Threads or tasks may share one client; see docs/use/python.md.

    `timeout`: seconds for a whole call, tries on other nodes included. `level`: the default consistency level; None leaves
    it to the bucket, or the node. `bucket`: the name of the bucket that has the keys, or its number from 0 to 15.
    `spread_reads`: each read goes to a random member in the data centre of the node that gets the writes.
    `hash_keys`: a key of more than 32 bytes is stored as its 128-bit digest. All clients of such a key need this option.
    `password`, `ssl` and the other options of a connection: see `AccessOptions`.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] = ("127.0.0.1:7379",),
        *,
        timeout: float = 5.0,
        level: str | None = None,
        max_connections: int = MAX_CONNECTIONS,
        bucket: str | int = 0,
        spread_reads: bool = False,
        hash_keys: bool = False,
        **access: Unpack[AccessOptions],
    ) -> None:
        self._timeout = commands.checked_timeout(timeout)
        self._level = level
        self._hash_keys = hash_keys
        self._access = Access(addresses, access, bucket)
        self._routing = Routing(self._access.addresses, random.Random(), spread_reads)
        self._max_connections = commands.checked_count(max_connections, "max_connections", 1)
        self._pool = AsyncPool(self._max_connections, self._access.tls)

    def bucket(self, bucket: str | int) -> AsyncClient:
        """A client of another bucket, with the same settings. It has connections of its own, so it is closed by itself."""
        return AsyncClient(
            self._access.addresses,
            timeout=self._timeout,
            level=self._level,
            max_connections=self._max_connections,
            bucket=bucket,
            spread_reads=self._routing.spread_reads,
            hash_keys=self._hash_keys,
            **self._access.options,
        )

    async def put(
        self,
        key: Text,
        value: Text,
        *,
        ttl: float | None = None,
        context: bytes | None = None,
        if_current: bool = False,
        content_type: str = "",
        flags: int = 0,
        level: str | None = None,
        timeout: float | None = None,
    ) -> Written:
        """Writes a value. With the `context` of a read it replaces exactly what that read showed. `ttl` is in seconds.

        `if_current`: raises `ContextOvertaken`, and writes nothing, where the key was written or deleted after that read, as far
        as the owners that are read first can tell. Of two such puts, one succeeds, except in a partition.
        """
        options: dict[str, Any] = {"ttl": ttl, "context": context, "content_type": content_type, "flags": flags}
        command = commands.put(self._stored(key), value, level or self._level, if_current=if_current, **options)
        return await self._one(command, timeout)

    async def compare_and_set(
        self, key: Text, value: Text, seen: Reply | None, *, ttl: float | None = None, timeout: float | None = None
    ) -> bool:
        """Writes a value if nobody has changed the key since `seen`: a reply of `get`, or None where the key did not exist.

        Returns whether it was written. The key is linearizable from then on (docs/use/locks.md).
        """
        if seen is None:
            return await self._one(commands.create(self._stored(key), value, ttl), timeout)
        command = commands.put(self._stored(key), value, "linearizable", ttl=ttl, context=seen.context, if_current=True)
        try:
            await self._one(command, timeout)
        except ContextOvertaken:
            return False
        return True

    async def get(
        self,
        key: Text,
        *,
        resolve: Callable[[tuple[Sibling, ...]], Text] | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> Reply | None:
        """The key with all its siblings, newest first; None where it does not exist.

        `resolve`: where there are siblings, it is called with them, and the value that it returns is written in their place.
        """
        deadline = self._deadline(timeout)
        command = commands.get(self._stored(key), level or self._level)
        reply = single_result(await self._run([command], deadline))
        if resolve is None or reply is None or not reply.conflict:
            return reply
        for merges in range(MERGES_MAX):
            value = commands.as_bytes(resolve(reply.siblings), "merged value")
            newest = reply.siblings[0]
            merge = commands.merge(self._stored(key), value, level or self._level, reply)
            with after_write(MERGED if merges else ""):
                written = single_result(await self._run([merge], deadline))
            if written.context is not None and written.version is not None:
                return merged_reply(newest, value, written)
            with after_write(MERGED):
                reply = single_result(await self._run([command], deadline))
            if reply is None or not reply.conflict:
                return reply
        raise StillConflicting(f"merged {MERGES_MAX} times, and each time somebody else had written meanwhile")

    async def delete(
        self, key: Text, *, context: bytes | None = None, level: str | None = None, timeout: float | None = None
    ) -> Written:
        """Deletes what the read of `context` showed; without one, what a read shows now. A missing key is no error."""
        return await self._one(commands.delete(self._stored(key), level or self._level, context), timeout)

    async def exists(self, key: Text, *, level: str | None = None, timeout: float | None = None) -> bool:
        return await self._one(commands.exists(self._stored(key), level or self._level), timeout)

    async def ttl(self, key: Text, *, level: str | None = None, timeout: float | None = None) -> float | None:
        """Seconds until the newest sibling expires; None: never. Raises `KeyError` where the key does not exist."""
        reply = await self.get(key, level=level, timeout=timeout)
        if reply is None:
            raise KeyError(key)
        return reply.ttl

    async def get_many(
        self, keys: Iterable[K], *, level: str | None = None, timeout: float | None = None
    ) -> dict[K, Reply | None]:
        """The replies by key, pipelined. Raises `PartialFailure`, with errors and results by key, where some fail."""
        requests = {key: commands.get(self._stored(key), level or self._level) for key in keys}
        return await self._many(requests, timeout)

    async def put_many(
        self,
        items: Mapping[K, Text],
        *,
        ttl: float | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> dict[K, Written]:
        """Many puts, pipelined; each succeeds or fails by itself. Raises `PartialFailure` where some fail."""
        requests = {
            key: commands.put(self._stored(key), value, level or self._level, ttl=ttl) for key, value in items.items()
        }
        return await self._many(requests, timeout)

    async def scan(
        self, prefix: Text = b"", *, count: int = 500, level: str | None = None, timeout: float | None = None
    ) -> AsyncIterator[bytes]:
        """The keys that begin with `prefix`, in no order; page by page, with `timeout` for each. A node may die meanwhile.

        With `hash_keys`, long keys come as their digests, which the other calls accept, and a prefix raises ValueError.
        """
        if prefix and self._hash_keys:
            raise ValueError(
                "with hash_keys, a scan by prefix would miss all long keys; give these keys a bucket instead"
            )
        cursor = 0
        while True:
            cursor, keys = await self._one(commands.scan(cursor, prefix, count, level or self._level), timeout)
            for key in keys:
                yield StoredKey(key) if self._hash_keys else key
            if not cursor:
                return

    def counter(self, key: Text, *, session: Text | None = None) -> AsyncCounter:
        """A number that any node adds to. Keep the handle: without a `session`, `increment_once` numbers its calls by handle."""
        return AsyncCounter(self._one, self._stored(key), self._level, session)

    def lock(self, key: Text, *, ttl: float = 30.0, wait: float | None = None) -> AsyncKeyLock:
        """A lock that one client has at a time: `async with kv.lock("job") as lock:`. It ends by itself after `ttl` seconds.

        `wait`: raises `LockTaken` after so many seconds; None: waits as long as it takes.
        """
        return AsyncKeyLock(self._one, self._stored(key), ttl, wait)

    def set(self, key: Text) -> AsyncSet:
        """A set that any node changes."""
        return AsyncSet(self._one, self._stored(key), self._level)

    def map(self, key: Text) -> AsyncMap:
        """A hash that any node changes, each field by itself."""
        return AsyncMap(self._one, self._stored(key), self._level)

    def list(self, key: Text) -> AsyncList:
        """Elements in an order, such as a queue."""
        return AsyncList(self._one, self._stored(key), self._level)

    def leaderboard(self, key: Text) -> AsyncLeaderboard:
        """Members ranked by their scores."""
        return AsyncLeaderboard(self._one, self._stored(key), self._level)

    def stream(self, key: Text) -> AsyncStream:
        """A log of entries, which groups of consumers can share."""
        return AsyncStream(self._one, self._stored(key), self._level)

    async def close(self) -> None:
        """Closes the connections; those in use are closed when their calls end. Calls after it raise ValueError."""
        await self._pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def _stored(self, key: Text) -> Text:
        return stored_key(key) if self._hash_keys else key

    def _deadline(self, timeout: float | None) -> float:
        return time.monotonic() + (self._timeout if timeout is None else commands.checked_timeout(timeout))

    async def _one(self, command: Command[T], timeout: float | None) -> T:
        return single_result(await self._run([command], self._deadline(timeout)))

    async def _many(self, requests: dict[K, Command[T]], timeout: float | None) -> dict[K, T]:
        deadline = self._deadline(timeout)
        outcomes: list[T | RingwiseError] = []
        for batch in batches(list(requests.values())):
            exchange = await self._run(batch, deadline)
            outcomes += exchange.outcomes
        return results_by_key(list(requests), outcomes)

    async def _run(self, batch: Sequence[Command[T]], deadline: float) -> Exchange[T]:
        exchange = Exchange(batch, self._routing, deadline)
        while exchange.pending:
            pause = exchange.begin(time.monotonic())
            if not exchange.pending:
                break
            if pause:
                await sleep(pause)
            await self._attempt(exchange)
        return exchange

    async def _attempt(self, exchange: Exchange[T]) -> None:
        """Sends what is pending to one node, and gives the exchange its replies, or the reason why there are none."""
        pool = self._current_pool()
        address = exchange.address
        deadline = exchange.attempt_deadline
        connection: Connection | None = None
        prepared = False
        try:
            connection = await pool.acquire(address, deadline, exchange.connect_deadline)
            await self._greet(connection, deadline)
            await self._learn_members(address, connection, deadline)
            connection.sent = False
            prepared = True
            replies = await connection.exchange(exchange.payload(), len(exchange.pending), deadline)
        except RingwiseError as error:
            exchange.unsent(error)
        except (OSError, hiredis.HiredisError) as error:
            if not isinstance(error, TimeoutError):
                pool.drop(address)
            sent = prepared and connection is not None and connection.sent
            exchange.lost(connection.replies if connection and sent else [], error, time.monotonic(), sent=sent)
        else:
            exchange.answered(replies)
        finally:
            if connection is not None:
                pool.release(address, connection)

    def _current_pool(self) -> AsyncPool:
        pool = self._pool
        if pool.owner != current_owner() and not pool.closed:
            pool.abandon()
            pool = self._pool = AsyncPool(self._max_connections, self._access.tls)
        return pool

    async def _greet(self, connection: Connection, deadline: float) -> None:
        """Sends the password and the bucket, once for each connection. Raises RingwiseError where the node refuses one."""
        if not connection.greeted:
            for command in self._access.greeting:
                (reply,) = await connection.exchange(command.wire, 1, deadline)
                outcome = command.outcome(reply)
                if isinstance(outcome, RingwiseError):
                    raise outcome
            connection.greeted = True

    async def _learn_members(self, address: Address, connection: Connection, deadline: float) -> None:
        """Asks now and then, before a request, for the addresses of all nodes."""
        if self._routing.wants_members(time.monotonic()):
            command = commands.members()
            (reply,) = await connection.exchange(command.wire, 1, deadline)
            outcome = command.outcome(reply)
            if not isinstance(outcome, RingwiseError):
                self._routing.learn(outcome)
            if self._routing.spread_reads:
                grouped = commands.datacenters()
                (reply,) = await connection.exchange(grouped.wire, 1, deadline)
                groups = grouped.outcome(reply)
                if not isinstance(groups, RingwiseError):  # an earlier version has no data centres
                    self._routing.learn_datacenters(address, groups)
