"""Sends the reads of an import to the servers that have the keys, also while slots move or a replica takes over.

Invariants:
* Only the server that is responsible for a key can say that the key is absent.
* A scan is complete only if the primaries and their slots were the same before and after it.
"""

from __future__ import annotations

import sqlite3
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, NamedTuple

import hiredis

from ringwise.admin.transfer.entry import PAGE_KEYS, TransferError, Words
from ringwise.admin.transfer.redis_layout import Layout, Primary, cluster_layout, master_name, sentinel_layout
from ringwise.admin.transfer.redis_server import PAUSE_S, Login, NotReady, RedisServer, Unavailable, is_sentinel
from ringwise.client.routing import Address
from ringwise.core.cluster.ring import slot_of

PATIENCE_S = 60.0  # for a failover: by default, it begins after 15 s in a Redis Cluster, and after 30 s with Sentinels
REDIRECTS_MAX = 5
SCANS_MAX = 5
_ASKING = (b"ASKING",)  # it holds for one command
_KEY_HAS_CHANGED = ("WRONGTYPE", "NOGROUP", "ERR no such key")


class Answer(NamedTuple):
    server: RedisServer
    replies: list[Any]


class RedisRouter:
    """Routes commands to one Redis, a Redis Cluster or a Sentinel's master. All methods raise TransferError."""

    def __init__(self, address: Address, login: Login, master: str | None) -> None:
        self.layout = Layout("", [])
        self.may_have_missed_keys = False
        self._seeds = [address]
        self.login = login
        self._master = master
        self.is_cluster = False
        self._servers: dict[Address, RedisServer] = {}
        self._owners: dict[int, RedisServer] = {}  # the primary of each slot

    def open(self) -> None:
        seed = self._connect(self._seeds[0])
        if "ringwise_version" in seed.greeting:
            raise TransferError(f"{seed.name} is a Ringwise node; use: ringwise export | ringwise import -")
        if is_sentinel(seed.greeting):
            self._master = master_name(seed, self._master)
        elif self._master is not None:
            raise TransferError(f"--source-master needs the address of a Sentinel, and {seed.name} is none")
        self.is_cluster = seed.greeting.get("cluster_enabled") == "1"
        self._patiently(self.refresh)

    def close(self) -> None:
        for server in self._servers.values():
            server.close()

    def on_primaries[T](self, ask: Callable[[Primary], T]) -> list[T]:
        return self._patiently(lambda: [ask(primary) for primary in self.layout.primaries])

    def ask(self, bucket: str, requests: list[tuple[bytes, list[Words]]]) -> list[Answer]:
        """Sends the commands of each key to its server, and returns that server and its replies, in order. It follows
        redirections, and waits for a failover. A reply is an error only if the key has another type, or if a stream or its group
        has gone. Other errors are raised.
        """
        answers: dict[int, Answer] = {}
        self._patiently(lambda: self._collect(bucket, requests, answers))
        return [answers[at] for at in range(len(requests))]

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        """Yields a bucket's keys in pages, each once. That includes every key that exists during the whole scan, unless slots
        keep moving, which sets `may_have_missed_keys`.
        """
        with closing(sqlite3.connect("")) as seen:  # a temporary file
            seen.execute("CREATE TABLE keys (key PRIMARY KEY) WITHOUT ROWID")
            for keys in self._scans(bucket):
                yield [key for key in keys if seen.execute("INSERT OR IGNORE INTO keys VALUES (?)", (key,)).rowcount]

    def _scans(self, bucket: str) -> Iterator[list[bytes]]:
        for _ in range(SCANS_MAX):
            layout = self._patiently(self.refresh)
            try:
                for server in (primary.server for primary in layout.primaries):
                    cursor = b""
                    while cursor != b"0":
                        cursor, keys = server.call(b"SCAN", cursor or b"0", b"COUNT", b"%d" % PAGE_KEYS, bucket=bucket)
                        yield keys
            except Unavailable as error:
                if not self._may_pass(error):
                    raise
                self.on_primaries(lambda primary: primary.server.probe())
            else:
                if layout.is_scannable() and self._patiently(self.refresh).primaries == layout.primaries:
                    return
            time.sleep(PAUSE_S)
        self.may_have_missed_keys = True

    def _collect(self, bucket: str, requests: list[tuple[bytes, list[Words]]], answers: dict[int, Answer]) -> None:
        """Sends the requests that have no answer yet, follows redirections, and stores each answer in `answers` under the
        index of its request. Raises Unavailable after too many redirections.
        """
        receivers: dict[int, RedisServer] = {}  # by request, the server that an ASK has named for its key
        for _ in range(REDIRECTS_MAX):
            batches: dict[RedisServer, dict[int, list[Words]]] = defaultdict(dict)
            for at, (key, commands) in enumerate(requests):
                if at in receivers:
                    batches[receivers.pop(at)][at] = [each for words in commands for each in (_ASKING, words)]
                elif at not in answers:
                    batches[self._owners.get(slot_of(key), self.layout.primaries[0].server)][at] = commands
            for server, batch in batches.items():
                replies = iter(server.exchange([words for commands in batch.values() for words in commands], bucket))
                for at, commands in batch.items():
                    pairs = [(words, next(replies)) for words in commands]
                    refused, refusal = next((pair for pair in pairs if _is_refusal(pair[1])), ((), None))
                    match str(refusal).split() if self.is_cluster else ():
                        case ["MOVED", slot, endpoint]:
                            self._owners[int(slot)] = self._follow(server, endpoint)
                        case ["ASK", _, endpoint]:
                            receivers[at] = self._follow(server, endpoint)
                        case _:
                            server.checked(refused, refusal)
                            answers[at] = Answer(server, [reply for words, reply in pairs if words != _ASKING])
            if len(answers) == len(requests):
                return
        raise Unavailable("the nodes of Redis disagree about the owner of a slot; see `redis-cli --cluster check`")

    def _follow(self, sender: RedisServer, endpoint: str) -> RedisServer:
        host, _, port = endpoint.rpartition(":")
        return self._connect((host or sender.address[0], int(port)))

    def _connect(self, address: Address) -> RedisServer:
        if address not in self._servers or not self._servers[address].is_open:
            self._servers[address] = RedisServer(address, self.login)
        return self._servers[address]

    def _may_pass(self, error: Unavailable) -> bool:
        return isinstance(error, NotReady) or self.is_cluster or self._master is not None

    def _patiently[T](self, attempt: Callable[[], T]) -> T:
        """Repeats `attempt` on a fresh layout for up to PATIENCE_S, while a server is unavailable for a reason that may pass."""
        deadline = None
        while True:
            try:
                if deadline is not None:
                    self.refresh()
                return attempt()
            except Unavailable as error:
                deadline = deadline or time.monotonic() + PATIENCE_S
                if not self._may_pass(error) or time.monotonic() > deadline:
                    raise
                time.sleep(PAUSE_S)

    def refresh(self) -> Layout:
        """Finds the primaries anew, and replaces broken connections to them. Raises TransferError if one has restarted."""
        try:
            layout = self._layout_from(self._connect(self._seeds[0]))
        except Unavailable:
            self._seeds.append(self._seeds.pop(0))
            raise
        earlier = {primary.server.address: primary.server for primary in self.layout.primaries}
        for server in (primary.server for primary in layout.primaries):
            if not server.continues(earlier.get(server.address, server)):
                raise TransferError(f"Redis at {server.name} has restarted; check its data, and run this command again")
        self.layout = layout
        self._seeds = list(dict.fromkeys([self._seeds[0], *layout.seeds]))
        self._owners = {slot: primary.server for primary in layout.primaries for slot in primary.slots}
        return layout

    def _layout_from(self, seed: RedisServer) -> Layout:
        if self._master is not None:
            return sentinel_layout(seed, self._connect, self._master)
        return cluster_layout(seed, self._connect) if self.is_cluster else Layout(seed.name, [Primary(seed)])


def _is_refusal(reply: Any) -> bool:
    return isinstance(reply, hiredis.ReplyError) and not str(reply).startswith(_KEY_HAS_CHANGED)
