"""A connection with CLIENT TRACKING: which of its reads are tracked, and how it gets its invalidations (R18).

An invalidation follows the replies to all commands that have begun. So a client never keeps a reply whose key has changed since.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Collection, Sequence

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.record import CHECKSUM
from ringwise.core.peers.messages import ANY_BUCKET
from ringwise.server.access.rights import Row
from ringwise.server.connection.subscriber import Subscriber
from ringwise.server.node_interface import Node
from ringwise.wire.replies import NULL, bulk, encode, integer, push
from ringwise.wire.resp import Request

CHANNEL = b"__redis__:invalidate"
OWN_WRITES_MAX = 1_024
KEYS_AT_ONCE = 1_000  # One invalidation message has at most so many keys.


class Tracker:
    """The state of CLIENT TRACKING for one connection. Its public attributes are mostly the options of that command."""

    def __init__(self, node: Node, subscriber: Subscriber, is_broadcast: bool) -> None:
        self._node = node
        self._subscriber = subscriber
        self._login = subscriber.login
        self.is_broadcast = is_broadcast
        self.prefixes: list[bytes] = []
        self.target: Subscriber | None = None  # the connection that REDIRECT has named
        self.is_opt_in = self.is_opt_out = self.skips_own = False
        self.is_asked = False  # CLIENT CACHING was sent for the next command or transaction.
        self.has_lost_target = False
        self.has_tracked_last = False  # The reads of the last command or transaction are tracked.
        self._cached: set[int] = set()  # the numbers of the buckets whose keys the client may have
        self._changes: list[tuple[tuple[int, bytes], set[bytes]]] = []  # bucket and key, with the checksums
        # For NOLOOP: the keys that it has written and not read since, with the checksum once the write has ended.
        self._own: OrderedDict[tuple[int, bytes], bytes | None] = OrderedDict()
        self._is_asked_for_multi = False
        self._is_waiting = False

    def set_options(
        self, prefixes: list[bytes], target: Subscriber | None, *, opt_in: bool, opt_out: bool, skips_own: bool
    ) -> None:
        """Applies a CLIENT TRACKING ON. The prefixes are added to the earlier ones, and the other options replace theirs."""
        self.prefixes += prefixes
        self.target = target
        self.has_lost_target = False
        self.is_opt_in = opt_in
        self.is_opt_out = opt_out
        self.skips_own = skips_own

    def is_passive_in(self, bucket: Bucket) -> bool:
        """Returns whether the tracker need not see the next commands on this bucket, so GET and SET may take the fast path."""
        is_busy = self.is_asked or self.skips_own or bucket.rules.cache_ms
        return (self.is_broadcast or self.is_opt_in) and not is_busy

    def set_asked(self, is_asked: bool) -> None:
        self.is_asked = is_asked

    def before_multi(self) -> None:
        """Remembers for EXEC whether CLIENT CACHING came just before MULTI, since it then applies to the whole transaction."""
        self._is_asked_for_multi = self.is_asked

    def before_exec(self, commands: Sequence[tuple[Node, Row, Request]]) -> None:
        """Prepares the tracking of a transaction. Each command comes with the node that serves its bucket."""
        self.has_tracked_last = not self.is_broadcast and self._is_asked_for_multi == self.is_opt_in
        for each in commands:
            self._prepare(*each)

    def before(self, node: Node, command: Row, line: Request) -> None:
        """Prepares the tracking of a command that is about to run outside a transaction."""
        # hot path
        self.has_tracked_last = not self.is_broadcast and self.is_asked == self.is_opt_in
        self._prepare(node, command, line)

    def _prepare(self, node: Node, command: Row, line: Request) -> None:
        keys = [key for key in command.keys_of(line) if 0 < len(key) <= node.config.key_bytes_max]
        if command.only_reads or command.is_script:
            self._before_read(node, keys)
        elif self.skips_own and len(keys) == 1:
            name = node.bucket.number, keys[0]
            self._own.pop(name, None)
            self._own[name] = None
            if len(self._own) > OWN_WRITES_MAX:
                self._own.popitem(last=False)

    def _before_read(self, node: Node, keys: list[bytes]) -> None:
        if node.bucket.rules.cache_ms:  # such a copy may be older than the last invalidation
            for key in keys:
                node.view(node.bucket).recent.forget(key)
        if not (self.has_tracked_last and keys):
            return
        for key in keys if self._own else ():  # the report of that write may end the watch that this read relies on
            self._own.pop((node.bucket.number, key), None)
        self._cached.add(node.bucket.number)
        node.tracking.track(self, node.bucket, keys)

    def wrote(self, node: Node, key: bytes, record: bytes) -> None:
        """Remembers the record that a SET or DEL of this connection has left, so that NOLOOP spares its invalidation."""
        if record and (node.bucket.number, key) in self._own:
            self._own[node.bucket.number, key] = bytes(record[CHECKSUM])

    def follow_buckets(self) -> None:
        """Registers the tracker again after its user has got other buckets. The client is told to drop its cache, because it
        has missed the invalidations of those buckets.
        """
        self._node.tracking.add(self, self.drop_all)

    # -- what the node calls (core/tracking/tracked_keys.py)

    def buckets(self) -> Collection[int]:
        labels = self._login.rights.buckets
        if labels is None:
            return (ANY_BUCKET,)
        numbers = [bucket.number for bucket in self._node.buckets if bucket.label in labels]
        self._cached.update(numbers)  # once a bucket is dropped, nothing else tells that it was one of them
        return numbers

    def may_have_cached(self, bucket: int) -> bool:
        return bucket in self._cached or (self.is_broadcast and not self._login.rights.is_confined)

    def invalidate(self, bucket: int, key: bytes, checksums: Collection[bytes]) -> None:
        rights = self._login.rights
        if rights.is_confined and not ((found := self._node.buckets.get(bucket)) and rights.uses_bucket(found.label)):
            return
        self._changes.append(((bucket, key), set(checksums)))

    def send(self) -> None:
        """Sends the collected invalidations. With NOLOOP, it first waits until the client's own writes are answered."""
        if self._is_waiting:
            return
        if self.skips_own and None in (replies := self._subscriber.replies.newest()):
            self._is_waiting = True
            self._send_after(replies)
        else:
            self._send_changes()

    def _send_after(self, replies: list[bytes | None]) -> None:
        if None in replies and not (self._subscriber.replies.is_blocked or self._subscriber.transport.gone):
            self._node.after(0, lambda: self._send_after(replies))
        else:
            self._is_waiting = False
            self._send_changes()

    def _send_changes(self) -> None:
        """Sends the invalidations now. As in Redis, a message has one key, or the keys of one prefix."""
        changes = self._changes
        self._changes = []
        messages: defaultdict[bytes, list[bytes]] = defaultdict(list)
        for key in dict.fromkeys(name[1] for name, checksums in changes if checksums != {self._own.get(name)}):
            messages[next(filter(key.startswith, self.prefixes), key)].append(key)
        for keys in messages.values():
            for at in range(0, len(keys), KEYS_AT_ONCE):
                self.tell(keys[at : at + KEYS_AT_ONCE])

    def drop_all(self) -> None:
        if self.is_broadcast:
            self.tell(None)
        elif self._cached:
            self._cached.clear()
            self.tell(None)

    def tell(self, keys: list[bytes] | None) -> None:
        """Pushes an invalidation to the client, or to the target of its REDIRECT. None stands for all keys."""
        own = self._subscriber
        target = self.target or own
        if target.transport.gone and target is not own:
            self.has_lost_target = True
            if own.protocol == 3:
                own.push(push([bulk(b"tracking-redir-broken"), integer(target.id)], 3))
            return
        names = NULL[target.protocol] if keys is None else encode([*keys], target.protocol)
        if target.protocol == 3:
            target.push(push([bulk(b"invalidate"), names], 3))
        elif target.is_listening and self.target is not None:
            target.push(push([bulk(b"message"), bulk(CHANNEL), names], 2))
