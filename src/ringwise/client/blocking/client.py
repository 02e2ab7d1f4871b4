# Generated from ../asynchronous/client.py by scripts/generate_blocking_client.py: change that file.
"""`Client`: the calls that a program makes, and how each finds a node that answers."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Self, Unpack

import hiredis

from ringwise.client import commands, redis_commands
from ringwise.client.access import Access, AccessOptions
from ringwise.client.backends.blocking import MAX_CONNECTIONS, Connection, current_owner, sleep
from ringwise.client.blocking.catalog import Catalog
from ringwise.client.blocking.handles import (
    Counter,
    Leaderboard,
    List,
    Map,
    Set,
    Stream,
)
from ringwise.client.blocking.lock import KeyLock
from ringwise.client.blocking.pool import Pool
from ringwise.client.blocking.watch import states
from ringwise.client.blocking.writing import Writing
from ringwise.client.commands import Command, Text, Value
from ringwise.client.errors import RingwiseError, StillConflicting, after_write
from ringwise.client.exchange import Exchange
from ringwise.client.key_hashing import StoredKey, stored_key
from ringwise.client.pipeline import MERGES_MAX, batches, merged_reply, results_by_key, single_result
from ringwise.client.redis_commands import Word
from ringwise.client.results import UNREAD, Reply, Sibling, Unread, Written
from ringwise.client.routing import Address, Routing

type Replies = list[Any]  # in the class, `list` is a method

MERGED = "a merged value was written"


class Client:
    """A client that uses a cluster through any of its nodes. Threads or tasks may share one client; see docs/use/python.md.

    * `timeout` is the seconds that a whole call may take, including the tries on other nodes. For `get_many` and
      `put_many`, it is the seconds without progress.
    * `level` is the default consistency level. None leaves the choice to the bucket or the node.
    * `bucket` is the name of the bucket that has the keys, or its number from 0 to 15.
    * `spread_reads` sends each read to a random member in the data centre of the node that gets the writes.
    * `hash_keys` stores a key of more than 32 bytes as its 128-bit digest. All clients of such a key need this option.
    * `AccessOptions` lists `password`, `ssl` and the other options of a connection.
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
        self._pool = Pool(self._max_connections, self._access.tls)
        self._catalog = Catalog(self._one, hash_keys)

    def bucket(self, bucket: str | int) -> Client:
        """Returns a client with these settings for another bucket. The new client has its own connections, so close it too."""
        return Client(
            self._access.addresses,
            timeout=self._timeout,
            level=self._level,
            max_connections=self._max_connections,
            bucket=bucket,
            spread_reads=self._routing.spread_reads,
            hash_keys=self._hash_keys,
            **self._access.options,
        )

    def put(
        self,
        key: Text,
        value: Text,
        *,
        seen: Reply | Unread | None = UNREAD,
        ttl: float | None = None,
        keep_ttl: bool = False,
        context: bytes | None = None,
        if_current: bool = False,
        content_type: str = "",
        flags: int = 0,
        level: str | None = None,
        timeout: float | None = None,
    ) -> Written:
        """Writes a value. `seen` is what `get` has returned, also None. The value then replaces only what that read showed,
        and any other value stays as a sibling. `context` does the same with the token of a `Reply` or a `Written`. Without
        either, the value replaces any other, as with SET.

        The value expires after `ttl` seconds, or with `keep_ttl` when the key would have. Without either, it gets the
        bucket's time to live, if there is one.

        With `if_current`, the call raises `ContextOvertaken` and writes nothing if the key was written or deleted after that
        read, as far as the owners that are read first can tell. Of two such puts only one succeeds, unless availability is
        chosen and a partition separates them. A linearizable key, a counter and a collection cannot stay as a sibling, so on
        these a put with `seen` or `context` has this condition anyway.
        """
        writing = Writing(self._one, self._stored(key), level or self._level, self._deadline(timeout))
        new = Value.checked(value, content_type, flags, ttl, keep_ttl)
        return writing.put(new, seen, context, if_current)

    def compare_and_set(
        self,
        key: Text,
        value: Text,
        seen: Reply | None,
        *,
        ttl: float | None = None,
        keep_ttl: bool = False,
        content_type: str = "",
        flags: int = 0,
        timeout: float | None = None,
    ) -> bool:
        """Writes a value if nobody has changed the key since it was read, and returns whether the value was written.

        `seen` is the reply of `get`, which is None if the key did not exist. The other options are those of `put`. The key is
        linearizable from then on (docs/use/locks.md).
        """
        writing = Writing(self._one, self._stored(key), "linearizable", self._deadline(timeout))
        return writing.compare_and_set(Value.checked(value, content_type, flags, ttl, keep_ttl), seen)

    def get(
        self,
        key: Text,
        *,
        resolve: Callable[[tuple[Sibling, ...]], Text] | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> Reply | None:
        """Returns the key with all its siblings, or None if the key does not exist.

        If there are several siblings, `resolve` is called with them, and the value that it returns is written in their place.
        Raises `StillConflicting` if other clients keep adding siblings meanwhile.
        """
        deadline = self._deadline(timeout)
        command = commands.get(self._stored(key), level or self._level)
        reply = single_result(self._run([command], deadline))
        if resolve is None or reply is None or not reply.conflict:
            return reply
        for merges in range(MERGES_MAX):
            value = commands.as_bytes(resolve(reply.siblings), "merged value")
            newest = reply.siblings[0]
            merge = commands.merge(self._stored(key), value, level or self._level, reply)
            with after_write(MERGED if merges else ""):
                written = single_result(self._run([merge], deadline))
            if written.context is not None and written.version is not None:
                return merged_reply(newest, value, written)
            with after_write(MERGED):
                reply = single_result(self._run([command], deadline))
            if reply is None or not reply.conflict:
                return reply
        raise StillConflicting(f"merged {MERGES_MAX} times, and each time somebody else had written meanwhile")

    def delete(
        self,
        key: Text,
        *,
        seen: Reply | Unread | None = UNREAD,
        context: bytes | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> Written:
        """Deletes a key. With `seen` or `context`, as in `put`, it deletes only what that read showed. A missing key is no
        error.
        """
        writing = Writing(self._one, self._stored(key), level or self._level, self._deadline(timeout))
        return writing.delete(seen, context)

    def exists(self, key: Text, *, level: str | None = None, timeout: float | None = None) -> bool:
        """Returns whether a key of any type exists."""
        return self._one(commands.exists(self._stored(key), level or self._level), timeout)

    def ttl(self, key: Text, *, level: str | None = None, timeout: float | None = None) -> float | None:
        """Returns the seconds until a key of any type expires, or None if it never does. If the key has siblings, the first
        counts. Raises `KeyError` if the key does not exist.
        """
        ttl_ms = self._one(commands.ttl_ms(self._stored(key), level or self._level), timeout)
        if ttl_ms == commands.NO_KEY:
            raise KeyError(key)
        return None if ttl_ms == commands.NO_EXPIRY else ttl_ms / 1000

    def expire(self, key: Text, ttl: float, *, level: str | None = None, timeout: float | None = None) -> bool:
        """Lets a key of any type expire `ttl` seconds from now, and returns whether the key exists. Its value stays."""
        return self._one(commands.expire(self._stored(key), ttl, level or self._level), timeout)

    def persist(self, key: Text, *, level: str | None = None, timeout: float | None = None) -> bool:
        """Removes the time to live of a key of any type, if it has one, and returns whether the key exists."""
        deadline = self._deadline(timeout)
        if self._one(commands.persist(self._stored(key), level or self._level), timeout):
            return True
        return self.exists(key, level=level, timeout=deadline - time.monotonic())

    def watch(
        self, key: Text, *, interval: float = 1.0, level: str | None = None, timeout: float | None = None
    ) -> Generator[Reply | None]:
        """Yields the state of a key as `get` returns it: first the present one, and then a new one whenever the key has
        changed. None means that the key is missing, deleted or expired.

        It reads the whole key every `interval` seconds, and compares versions. So it may skip a short-lived state, but never
        the last one. A new time to live is a change; one that merely runs down is not. At the levels `strong`, `all` and
        `linearizable`, it never goes back to an older state. At the others, it may do so where `get` may.

        `timeout` applies to each read. While the cluster does not answer, the watch keeps trying, and logs one warning to the
        logger `ringwise.client`. It raises the errors that waiting cannot mend: `InvalidRequest` with its subclasses, and
        `ConnectionFailed` for a certificate that the client does not trust. It raises ValueError once the client is closed.
        """
        read = commands.get(self._stored(key), level or self._level)
        return states(self._one, key, read, commands.checked_interval(interval), timeout)

    def execute(self, *words: Word, level: str | None = None, timeout: float | None = None) -> Any:
        """Sends a Redis command, such as `execute("SETBIT", "seen", 7, 1)`, and returns its reply in RESP2: bytes, an int,
        None, or a list of these. Each word is a str, bytes, an int or a float.

        A read is repeated at another node if one fails. A command that may write is not, and raises `UnknownOutcome` if it
        was sent but not answered. A script that ends with an error keeps its earlier changes, whichever error is raised.

        `level` applies to commands on keys. The time for which a command such as BLPOP blocks is added to `timeout`. With
        `hash_keys`, the keys among the words are hashed, but patterns are not, and replies have the stored names.

        Raises ValueError for a command that would block for ever, or that belongs to one connection, such as SELECT, MULTI
        or SUBSCRIBE. The user needs the right to run COMMAND, with which the client learns what a command does.
        """
        line = redis_commands.checked_line(words)
        wait = redis_commands.wait_of(line)
        deadline = self._deadline(timeout)
        command = self._catalog.command(line, level or self._level, deadline, wait)
        return single_result(self._run([command], deadline + wait))

    def transaction(self, *lines: Sequence[Word], level: str | None = None, timeout: float | None = None) -> Replies:
        """Runs Redis commands in one MULTI, and returns the list of their replies:
        `transaction(("DECRBY", "ann", 10), ("INCRBY", "bob", 10))`. Words, replies and failover are those of `execute`, but
        no command blocks. At a level without a majority, such as `eventual`, the node may run it in atomic pieces.

        If the node refuses the transaction, or refuses to queue a command, that error is raised, and nothing has run. If a
        command fails while it runs, the others take effect, as in Redis. The call then raises `PartialFailure`, which has
        the errors and the other replies by position.
        """
        checked = [redis_commands.checked_line(words) for words in lines]
        deadline = self._deadline(timeout)
        queued = [self._catalog.command(line, level or self._level, deadline) for line in checked]
        return single_result(self._run([redis_commands.transaction(queued)], deadline))

    def get_many[K: (str, bytes)](
        self, keys: Iterable[K], *, level: str | None = None, timeout: float | None = None
    ) -> dict[K, Reply | None]:
        """Reads many keys in a pipeline, and returns the reply for each key, which is None if the key does not exist.

        `timeout` bounds the time without a successful read, so there may be any number of keys. If some reads fail, it raises
        `PartialFailure`, which has the errors and the other results by key.
        """
        requests = {key: commands.get(self._stored(key), level or self._level) for key in keys}
        return self._many(requests, timeout)

    def put_many[K: (str, bytes)](
        self,
        items: Mapping[K, Text],
        *,
        ttl: float | None = None,
        level: str | None = None,
        timeout: float | None = None,
    ) -> dict[K, Written]:
        """Writes many values in a pipeline, and returns the result for each key.

        `timeout` bounds the time without a successful write, so there may be any number of keys. Each write succeeds or fails
        by itself. Raises `PartialFailure` if some fail.
        """
        requests = {
            key: commands.put(self._stored(key), Value.checked(value, ttl=ttl), level or self._level)
            for key, value in items.items()
        }
        return self._many(requests, timeout)

    def scan(
        self, prefix: Text = b"", *, count: int = 500, level: str | None = None, timeout: float | None = None
    ) -> Iterator[bytes]:
        """Yields the keys that begin with `prefix`, in no particular order.

        The keys are fetched in pages, and `timeout` applies to each page. If a node dies, the scan continues at another node.
        With `hash_keys`, long keys come as their digests, which the other calls accept, and a prefix raises ValueError.
        """
        if prefix and self._hash_keys:
            raise ValueError(
                "with hash_keys, a scan by prefix would miss all long keys; give these keys a bucket instead"
            )
        cursor = 0
        while True:
            cursor, keys = self._one(commands.scan(cursor, prefix, count, level or self._level), timeout)
            for key in keys:
                yield StoredKey(key) if self._hash_keys else key
            if not cursor:
                return

    def counter(self, key: Text, *, session: Text | None = None) -> Counter:
        """Returns a handle for the counter at this key.

        Keep the handle: without a `session`, each handle numbers its own calls of `increment_once`.
        """
        return Counter(self._one, self._stored(key), self._level, session)

    def lock(self, key: Text, *, ttl: float = 30.0, wait: float | None = None) -> KeyLock:
        """Returns a lock that one client can hold at a time: `with kv.lock("job") as lock:`.

        The lock expires `ttl` seconds after it was taken. The `with` statement raises `LockTaken` after `wait` seconds. If
        `wait` is None, it waits as long as it takes.
        """
        return KeyLock(self._one, self._stored(key), ttl, wait)

    def set(self, key: Text) -> Set:
        """Returns a handle for the set at this key."""
        return Set(self._one, self._stored(key), self._level)

    def map(self, key: Text) -> Map:
        """Returns a handle for the hash at this key."""
        return Map(self._one, self._stored(key), self._level)

    def list(self, key: Text) -> List:
        """Returns a handle for the list at this key, which can also serve as a queue."""
        return List(self._one, self._stored(key), self._level)

    def leaderboard(self, key: Text) -> Leaderboard:
        """Returns a handle for the sorted set at this key, whose members are ranked by their scores."""
        return Leaderboard(self._one, self._stored(key), self._level)

    def stream(self, key: Text) -> Stream:
        """Returns a handle for the stream at this key: a log of entries, which groups of consumers can share."""
        return Stream(self._one, self._stored(key), self._level)

    def close(self) -> None:
        """Closes the idle connections now, and the others when their calls end. Later calls raise ValueError."""
        self._pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _stored(self, key: Text) -> Text:
        return stored_key(key) if self._hash_keys else key

    def _deadline(self, timeout: float | None) -> float:
        return time.monotonic() + (self._timeout if timeout is None else commands.checked_timeout(timeout))

    def _one[T](self, command: Command[T], timeout: float | None) -> T:
        return single_result(self._run([command], self._deadline(timeout)))

    def _many[K: (str, bytes), T](self, requests: dict[K, Command[T]], timeout: float | None) -> dict[K, T]:
        deadline = self._deadline(timeout)
        patience = self._timeout if timeout is None else timeout
        outcomes: list[T | RingwiseError] = []
        for batch in batches(list(requests.values())):
            exchange = self._run(batch, deadline, patience)
            deadline = exchange.deadline
            outcomes += exchange.outcomes
        return results_by_key(list(requests), outcomes)

    def _run[T](self, batch: Sequence[Command[T]], deadline: float, patience: float = 0.0) -> Exchange[T]:
        """Asks nodes in turn until each command has an outcome. Each success puts the deadline `patience` seconds off."""
        exchange = Exchange(batch, self._routing, deadline, patience)
        while exchange.pending:
            pause = exchange.begin(time.monotonic())
            if not exchange.pending:
                break
            if pause:
                sleep(pause)
            self._attempt(exchange)
            exchange.renew(time.monotonic())
        return exchange

    def _attempt[T](self, exchange: Exchange[T]) -> None:
        """Sends the pending commands to the node that the exchange has chosen, and tells it the replies or the error."""
        pool = self._current_pool()
        address = exchange.address
        deadline = exchange.attempt_deadline
        connection: Connection | None = None
        prepared = False
        try:
            connection = pool.acquire(address, deadline, exchange.connect_deadline)
            self._greet(connection, deadline)
            self._learn_members(address, connection, deadline)
            if exchange.queued is not None and (refusal := self._queue(connection, exchange.queued, exchange)):
                exchange.answered([refusal])
                return
            connection.sent = False
            prepared = True
            replies = connection.exchange(exchange.payload(), len(exchange.pending), deadline, exchange.patience)
            if isinstance(replies[0], list):  # A refused EXEC may have left its MULTI open.
                connection.in_multi = False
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

    def _queue[T](
        self, connection: Connection, queued: Sequence[Command[Any]], exchange: Exchange[T]
    ) -> hiredis.ReplyError | None:
        """Sends MULTI and the commands, and returns the first refusal, if any. The commands wait for the reply to MULTI, or they
        would run singly if it is refused. EXEC waits for theirs, so a node that fails until then has applied nothing.
        """
        connection.in_multi = True
        replies = connection.exchange(redis_commands.MULTI, 1, exchange.connect_deadline)
        for batch in batches(queued):
            if redis_commands.first_error(replies):
                break
            payload = b"".join(command.wire for command in batch)
            replies = connection.exchange(payload, len(batch), exchange.attempt_deadline)
        return redis_commands.first_error(replies)

    def _current_pool(self) -> Pool:
        """Returns the pool of connections, after replacing it if it belongs to another event loop or process."""
        pool = self._pool
        if pool.owner != current_owner() and not pool.closed:
            pool.abandon()
            pool = self._pool = Pool(self._max_connections, self._access.tls)
        return pool

    def _greet(self, connection: Connection, deadline: float) -> None:
        """Sends AUTH and SELECT, as far as needed, if the connection is new. Raises RingwiseError if the node refuses either."""
        if not connection.greeted:
            for command in self._access.greeting:
                (reply,) = connection.exchange(command.wire, 1, deadline)
                outcome = command.outcome(reply)
                if isinstance(outcome, RingwiseError):
                    raise outcome
            connection.greeted = True

    def _learn_members(self, address: Address, connection: Connection, deadline: float) -> None:
        """Asks the node for the members if a refresh is due, and with `spread_reads` also for their data centres."""
        if self._routing.wants_members(time.monotonic()):
            command = commands.members()
            (reply,) = connection.exchange(command.wire, 1, deadline)
            outcome = command.outcome(reply)
            if not isinstance(outcome, RingwiseError):
                self._routing.learn(outcome)
            if self._routing.spread_reads:
                grouped = commands.datacenters()
                (reply,) = connection.exchange(grouped.wire, 1, deadline)
                groups = grouped.outcome(reply)
                if not isinstance(groups, RingwiseError):  # an earlier version has no data centres
                    self._routing.learn_datacenters(address, groups)
