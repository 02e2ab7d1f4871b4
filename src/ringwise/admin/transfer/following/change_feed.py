"""Tells what changes at the primaries of a Redis, without PSYNC or CONFIG.

CLIENT TRACKING in broadcast mode names the changed keys, though not their databases. Some writes name no key: those to the groups
of a stream, to libraries of functions, and SWAPDB. The counters of INFO commandstats show that one of them has run.

Invariant: when `synchronize` returns, the feed has each write that Redis has acknowledged before that call.
"""

from __future__ import annotations

import re
import threading
from contextlib import ExitStack, closing
from socket import socket
from typing import NamedTuple

from ringwise.admin.transfer.entry import TransferError
from ringwise.admin.transfer.redis_router import RedisRouter
from ringwise.admin.transfer.redis_server import CommandRefused, RedisServer
from ringwise.client.backends.blocking import Connection
from ringwise.client.routing import Address

DRAIN_EVERY_S = 0.2
# Any command on streams counts unless it is known to be harmless, because new versions of Redis keep adding some.
_changes_streams = re.compile(r"x(?!add|len|range|revrange|read$|info|pending)").match
_changes_libraries = re.compile(r"function\|(load|delete|flush|restore)").match
_CHANGE_ANY_KEY = {"swapdb", "sflush", "cluster|flushslot", "replicaof", "slaveof", "failover"}
_RIGHTS = "--follow needs the rights +hello +client|tracking"
_NO_TRACKING = "--follow needs CLIENT TRACKING, which some hosted services and Redis before 6 do not offer"
_OTHER_WAYS = (
    "Two ways remain: import without --follow, stop the writes, and import again to catch up; "
    "or stop the writes, and import an RDB file of the server"
)


class ChangesLost(TransferError):
    """The feed has missed changes, so any key may have changed."""


class Untracked(NamedTuple):
    """Says whether the groups of streams, or libraries of functions, may have changed. CLIENT TRACKING reports neither."""

    streams: bool
    libraries: bool


class ChangeFeed:
    """Collects the names of changed keys. A thread keeps reading them, so that they do not pile up in Redis. All methods raise
    TransferError, which ends the feed.
    """

    def __init__(self, router: RedisRouter) -> None:
        self._router = router
        self._lock = threading.Lock()  # for the connections, and for what they have brought
        self._keys: set[bytes] = set()
        self._error: TransferError | None = None
        self._is_closed = threading.Event()
        with ExitStack() as stack:
            self._servers = [
                stack.enter_context(closing(RedisServer(address, router.login, _TrackingConnection)))
                for address in self._primaries()
            ]
            self._calls = {server: _start_tracking(server) for server in self._servers}
            self._connections = stack.pop_all()
        threading.Thread(target=self._keep_draining, daemon=True).start()

    def close(self) -> None:
        self._is_closed.set()
        self._connections.close()

    def take_keys(self) -> set[bytes]:
        """Returns the keys that Redis has named as changed since the last call."""
        with self._lock:
            if self._error is not None:
                raise self._error
            keys = self._keys
            self._keys = set()
        return keys

    def synchronize(self) -> Untracked:
        """Fetches the names of all keys that have changed so far, and returns what may have changed unnamed since the last call.
        Raises ChangesLost if the feed may have missed changes, as after a failover or a flush.
        """
        if self._primaries() != [server.address for server in self._servers]:
            raise ChangesLost("Redis has other primaries now")
        with self._lock:
            if self._error is not None:
                raise self._error
            commands = [name for server in self._servers for name in self._commands_run(server)]
            self._drain()  # Redis sends names at the end of a turn of its loop, so some may follow the reply to INFO
        return Untracked(any(map(_changes_streams, commands)), any(map(_changes_libraries, commands)))

    def _primaries(self) -> list[Address]:
        return sorted(primary.server.address for primary in self._router.refresh().primaries)

    def _commands_run(self, server: RedisServer) -> set[str]:
        earlier = self._calls[server]
        calls = _calls_at(server)
        self._calls[server] = calls
        if any(calls.get(name, 0) < count for name, count in earlier.items()):
            raise ChangesLost(f"the statistics of Redis at {server.name} were reset")
        names = {name for name, count in calls.items() if count != earlier.get(name, 0)}
        if sweeping := names & _CHANGE_ANY_KEY:
            raise ChangesLost(f"Redis at {server.name} has run {min(sweeping).upper()}")
        return names

    def _keep_draining(self) -> None:
        while self._error is None and not self._is_closed.wait(DRAIN_EVERY_S):
            with self._lock:
                try:
                    self._drain()
                except TransferError as error:
                    self._error = error

    def _drain(self) -> None:
        for server in self._servers:
            server.probe()
            connection = server.connection
            assert isinstance(connection, _TrackingConnection)
            if connection.was_flushed:
                raise ChangesLost(f"Redis at {server.name} has flushed a database")
            self._keys |= connection.keys
            connection.keys.clear()


class _TrackingConnection(Connection):
    """A connection that collects the keys of the invalidation messages that arrive between its replies."""

    def __init__(self, opened: socket) -> None:
        super().__init__(opened)
        self.keys: set[bytes] = set()
        self.was_flushed = False

    def _feed(self, data: bytes) -> bool:
        self._reader.feed(data)
        while (message := self._reader.gets()) is not False:
            match message:
                case [b"invalidate", None]:
                    self.was_flushed = True
                case [b"invalidate", keys]:
                    self.keys.update(keys)
                case _:
                    self.replies.append(message)
        return len(self.replies) >= self._expected


def _start_tracking(server: RedisServer) -> dict[str, int]:
    """Turns on CLIENT TRACKING for all keys of a server, and returns how often the server has run each command so far."""
    try:
        server.call(b"HELLO", b"3")
        server.call(b"CLIENT", b"TRACKING", b"ON", b"BCAST")
    except CommandRefused as error:
        advice = _RIGHTS if error.reply_code == "NOPERM" else _NO_TRACKING
        raise CommandRefused(f"{error}; {advice}. {_OTHER_WAYS}", error.reply_code) from error
    server.probe()
    if not (calls := _calls_at(server)):
        raise TransferError(f"Redis at {server.name} has no INFO commandstats, which --follow needs. {_OTHER_WAYS}")
    return calls


def _calls_at(server: RedisServer) -> dict[str, int]:
    return {
        name.removeprefix("cmdstat_"): int(calls[1])
        for name, line in server.info(b"commandstats").items()
        if (calls := re.match(r"calls=(\d+)", line))
    }
