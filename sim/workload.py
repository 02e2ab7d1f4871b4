"""The clients: Redis sessions that read, write, delete and scan at every level, and whose nodes may die.

A client sends one to three commands, waits for the replies, pauses, and continues. Sometimes all clients turn to one key at once
(a *stampede*), which causes conflicts. If a node is silent for `TIMEOUT_MS`, the client connects to another one, and the outcome
of its open commands is unknown.
"""

import random
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import hiredis

from sim.checks.merging_types import ADDITIONS, NUMBER, REMOVALS
from sim.connection import Connection
from sim.history import ALL_BUCKETS, EXPIRING, OTHER, RULED, History, N, Operation, Scan, bucket_of
from sim.machine import Machine
from sim.scheduler import Scheduler

TIMEOUT_MS = 6_000.0
PAUSE_FACTOR = 1.15  # scales the pauses, so that a history has enough operations although clients wait for dead nodes
MOVES = 0.1  # how often a client moves to another node first, so that no node is without clients
FAR_S = b"864000"  # an expiry after the end of the history: it only gives the version another form
CONTEXTS_MAX = 4  # A client remembers so many causal contexts of each key.
COUNTER_BITS = 62
SCORE_BITS = 52  # a score is a double

# By level: R and W. With several data centres, 2 means a majority, and 3 means all.
LEVELS: dict[str, tuple[int, int]] = {"one": (1, 1), "quorum": (2, 2), "all": (3, 3), "strong": (2, 2)}
LEVELS |= dict.fromkeys(("linearizable", "local_quorum", "local_strong", "each_quorum"), (2, 2)) | {"local_one": (1, 1)}
LEVELS |= {f"r={r},w={w}": (r, w) for r in (1, 2, 3) for w in (1, 2, 3)}
DATACENTER_LEVELS = (
    ("local_quorum", 50),
    ("local_one", 8),
    ("local_strong", 8),
    ("each_quorum", 18),
    ("quorum", 6),
    ("strong", 5),
    ("all", 5),
)


@dataclass(frozen=True)
class Mix:
    """The share of each kind of operation (`command_of`) and of each level, and how many keys of each type there are."""

    kinds: tuple[tuple[str, float], ...] = (
        ("set", 26),
        ("update", 5),
        ("put", 22),
        ("delete", 7),
        ("get", 16),
        ("inspect", 24),
    )
    levels: tuple[tuple[str, float], ...] = (
        ("quorum", 56),
        ("one", 14),
        ("all", 8),
        ("strong", 12),
        ("r=1,w=3", 4),
        ("r=3,w=1", 3),
        ("r=2,w=3", 3),
    )
    keys: int = 20
    counters: int = 0
    sets: int = 0
    hashes: int = 0
    sorted_sets: int = 0
    estimates: int = 0  # HyperLogLogs
    leases: int = 0  # keys whose values expire soon
    others: int = 0  # keys in another bucket
    registers: int = 0  # linearizable keys
    policies: int = 0  # keys in each of the buckets that have rules of their own (checks/bucket_rules.py)
    tag: bytes = b""  # before each key. A hashtag puts all keys into one slot
    operations: int = 1_000
    stampede: float = 0.25  # the chance that all clients turn to one key at once
    scans: float = 0.0  # how often a client begins a scan; it then takes a page with each of its next commands
    scan_counts: tuple[int, ...] = (1, 3, 10, 1000)  # keys in a page. With few, a scan lasts for much of the history


# Flushes of one bucket or of all. Puts have no contexts here, since a context from before a flush covers versions that are void.
FLUSHES = Mix(
    kinds=(("set", 36), ("update", 5), ("delete", 6), ("get", 18), ("inspect", 34), ("flush", 1)),
    keys=12,
    others=8,
    operations=1_100,
)
# Types that merge by themselves, and expiries, among plain values.
COUNTERS = Mix(
    kinds=(
        ("set", 20),
        ("update", 4),
        ("put", 14),
        ("delete", 5),
        ("get", 10),
        ("inspect", 15),
        ("expire", 6),
        ("incr", 14),
        ("once", 8),
        ("count", 6),
        ("add", 10),
        ("remove", 4),
        ("members", 6),
        ("hincr", 6),
        ("hset", 6),
        ("hdel", 3),
        ("fields", 4),
        ("zincr", 6),
        ("zadd", 6),
        ("zrem", 3),
        ("scores", 4),
        ("pfadd", 6),
        ("estimate", 3),
    ),
    counters=6,
    sets=3,
    hashes=2,
    sorted_sets=2,
    estimates=1,
)
# Buckets with rules of their own.
POLICIES = Mix(
    kinds=(("set", 28), ("update", 4), ("put", 24), ("delete", 6), ("get", 16), ("inspect", 22)),
    keys=2,
    policies=6,
)
# Linearizable keys.
REGISTERS = Mix(kinds=(("call", 1),), registers=4, operations=1_100, stampede=0.15)
# Few keys, which are often deleted, collected and written again.
DELETIONS = Mix(
    kinds=(("set", 24), ("update", 4), ("put", 14), ("delete", 22), ("get", 12), ("inspect", 18), ("lease", 6)),
    keys=8,
    leases=4,
)


class Client:
    """A simulated Redis client that sends random commands, and records their replies in the history."""

    def __init__(self, number: int, workload: Workload, rng: random.Random) -> None:
        self.number = number
        self.open: deque[list[Operation]] = deque()  # by command, in the order in which they were sent
        self._replies = hiredis.Reader()
        self._workload = workload
        self._rng = rng
        self._connection: Connection | None = None
        self._node = self._datacenter = ""
        self._rounds = 0  # how often it has sent commands
        self._scan: Scan | None = None
        self._additions: defaultdict[bytes, list[Operation]] = defaultdict(list)  # by collection
        self._numbered: dict[bytes, Operation] = {}  # by counter: the last increment with a number
        self._seen: dict[bytes, bytes] = {}  # by linearizable key: the last value
        self._contexts: defaultdict[bytes, list[bytes]] = defaultdict(list)  # by key: from its last replies

    # The network calls these.

    def received(self, connection: Connection, data: bytes) -> None:
        if connection is not self._connection:
            return
        self._replies.feed(data)
        while self.open:
            reply = self._replies.gets()
            if reply is False:
                return
            operations = self.open.popleft()
            several = isinstance(reply, list) and bool(operations) and operations[0].kind == "get"  # an MGET
            for number, operation in enumerate(operations):
                self._finish(operation, reply[number] if several else reply)
        self._workload.rest(self)

    def disconnected(self, connection: Connection, reason: str) -> None:
        if connection is self._connection:
            self._give_up(reason)
            self._workload.rest(self)

    def _give_up(self, reason: str) -> None:
        self._connection = None
        self._replies = hiredis.Reader()
        for operations in self.open:
            for operation in operations:
                operation.outcome = "unknown"
                operation.error = reason
        self.open.clear()

    # The workload calls these.

    def send(self, key: bytes | None = None) -> None:
        """Sends one to three random commands, and perhaps the next page of a scan. Does nothing while replies are
        outstanding.

        If `key` is given, the first command uses that key, provided that its type fits.
        """
        if self.open:
            return
        rng = self._rng
        workload = self._workload
        if rng.random() < MOVES:
            self.leave()
        if self._connection is None:
            servers = [server for server in workload.servers if server.up]
            if not servers:
                workload.rest(self)
                return
            self._connect(rng.choice(servers))
        requests = self._next_page()
        for _ in range(rng.choice((1, 1, 1, 2, 3))):
            requests.append(self._draw(key if key is not None else workload.any_key()))
            key = None if rng.random() < 0.7 else key
        self._rounds += 1
        workload.scheduler.after(TIMEOUT_MS, self._check_timeout, self._rounds)
        assert self._connection is not None
        self._connection.send(b"".join(requests))

    def ask(self, server: Machine, kind: str, key: bytes, level: str) -> Operation:
        """Sends one command of the given kind to this server, and returns its operation without waiting for the reply."""
        if self._connection is None or self._node != server.name:
            self.leave()
            self._connect(server)
        operation = self._begin(kind, key, level)
        assert self._connection is not None
        self._connection.send(self._request([operation], *command_of(operation), at_level=True))
        return operation

    def leave(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._give_up("no answer in time")

    def _connect(self, server: Machine) -> None:
        self._connection = server.connect(self)
        self._node = server.name
        self._datacenter = server.datacenter

    def _check_timeout(self, round_number: int) -> None:
        if self.open and round_number == self._rounds and self._connection is not None:
            self.leave()
            self._workload.rest(self)

    # Commands.

    def _draw(self, key: bytes) -> bytes:
        """Draws a random command, records its operation, and returns the encoded request. It uses `key` if the key's type
        fits.
        """
        rng = self._rng
        workload = self._workload
        kind = workload.any_kind()
        if kind == "flush":
            flush = self._begin("flush", b"", "quorum")
            flush.bucket = rng.choice((0, OTHER, OTHER, ALL_BUCKETS)) if workload.mix.others else 0
            return self._request([flush], b"FLUSHALL" if flush.bucket == ALL_BUCKETS else b"FLUSHDB")
        level = workload.any_level()
        if kind == "get" and rng.random() < 0.2:
            keys = sorted({key, workload.any_key(), workload.any_key()})
            keys = [each for each in keys if bucket_of(each) == bucket_of(key)]
            return self._request([self._begin("get", each, level) for each in keys], b"MGET", *keys, at_level=True)
        if kind in workload.typed_keys:
            key = rng.choice(workload.typed_keys[kind])
        if kind == "call":
            return self._draw_call(key)
        if kind == "once" and sum(LEVELS[level]) <= N:
            level = "quorum"
        operation = self._begin(kind, key, level)
        option = b""
        if kind == "lease":
            option = b"%d" % rng.randint(50, 1_000)
        elif kind == "set" and bucket_of(key) != EXPIRING and rng.random() < 0.15:
            option = b"EX"
        elif kind == "update":
            option = rng.choice((b"GET", b"KEEPTTL")) if bucket_of(key) != EXPIRING else b"GET"
        elif kind == "put":
            contexts = self._contexts[key]
            chance = rng.random()
            if contexts and chance < 0.85:  # mostly the last context, and sometimes an older one, which leaves siblings
                operation.context = contexts[-1] if chance < 0.55 else rng.choice(contexts)
        at_level = level != workload.default_level or rng.random() >= 0.5
        return self._request([operation], *command_of(operation, option), at_level=at_level)

    def _draw_call(self, key: bytes) -> bytes:
        """Draws a random command on a linearizable key, records its operation, and returns the encoded request."""
        operation = self._begin("call", key, "linearizable")
        value = operation.value
        seen = self._seen.get(key, b"nothing")
        calls = (
            ((b"GET",), 30),
            ((b"SET", value), 10),
            ((b"SET", value, b"NX"), 14),
            ((b"SET", value, b"NX", b"PX", b"%d" % self._rng.randint(200, 4000)), 10),
            ((b"SET", value, b"XX"), 5),
            ((b"SET", value, b"IFEQ", seen), 15),
            ((b"GETSET", value), 5),
            ((b"DELEX", b"IFEQ", seen), 10),
            ((b"DEL",), 5),
        )
        operation.call = self._rng.choices([call for call, _ in calls], [weight for _, weight in calls])[0]
        name, *arguments = operation.call
        return self._request([operation], name, key, *arguments, at_level=True)

    def _request(self, operations: list[Operation], *words: bytes, at_level: bool = False) -> bytes:
        """Returns the encoded command for these operations, and notes that they wait for a reply.

        With `at_level`, the command names its level with RW.AT. For another bucket than 0, a SELECT comes before and after
        the command.
        """
        first = operations[0]
        for operation in operations:
            operation.command = b" ".join(words).decode()
        request = encode_command(*((b"RW.AT", first.level.encode()) if at_level else ()), *words)
        bucket = first.bucket if first.kind == "flush" else bucket_of(first.key)
        if bucket in (0, ALL_BUCKETS):
            self.open.append(operations)
            return request
        self.open.extend([[], operations, []])
        return encode_command(b"SELECT", b"%d" % bucket) + request + encode_command(b"SELECT", b"0")

    def _next_page(self) -> list[bytes]:
        """Returns a list with the request for the next page of the client's scan, or an empty list if it has no scan.

        A client without a scan sometimes begins one here.
        """
        rng = self._rng
        workload = self._workload
        scan = self._scan
        if scan is None:
            if not workload.mix.scans or rng.random() >= workload.mix.scans:
                return []
            level = workload.any_level()
            count = rng.choice(workload.mix.scan_counts)
            scan = self._scan = Scan(self.number, level, LEVELS[level][0], count, workload.scheduler.now_ms)
            workload.history.scans.append(scan)
        page = self._begin("scan", b"", scan.level)
        scan.pages.append(page)
        return [self._request([page], b"SCAN", b"%d" % scan.cursor, b"COUNT", b"%d" % scan.count, at_level=True)]

    def _begin(self, kind: str, key: bytes, level: str) -> Operation:
        """Adds a new operation to the history and returns it. A write gets a value, member or amount that identifies it."""
        workload = self._workload
        operations = workload.history.operations
        number = len(operations)
        operation = Operation(
            number, self.number, self._node, kind, key, level, *LEVELS[level], workload.scheduler.now_ms
        )
        operation.datacenter = self._datacenter if level.startswith("local_") else ""
        operations.append(operation)
        if kind in ("set", "update", "put", "lease", "pfadd", "call") or kind in ADDITIONS:
            operation.value = b"%s.%d" % (key, number)
        if kind in ADDITIONS:
            self._additions[key].append(operation)
        elif kind in REMOVALS:
            members = [addition.value for addition in self._additions[key] if addition.outcome == "ok"]
            operation.value = self._rng.choice(members) if members else b"nothing"
        elif kind in ("incr", "hincr", "zincr"):
            operation.amount = workload.next_bit(key)
        elif kind == "once":
            last = self._numbered.get(key)
            if last is not None and last.outcome != "ok":  # repeat it until it is acknowledged
                operation.sequence = last.sequence
                operation.amount = last.amount
            else:
                operation.sequence = last.sequence + 1 if last else 1
                operation.amount = workload.next_bit(key)
            self._numbered[key] = operation
        return operation

    def _finish(self, operation: Operation, reply: Any) -> None:
        """Records a reply in its operation, and remembers the contexts, values and scan cursor that later commands need."""
        operation.end(self._workload.scheduler.now_ms, reply)
        if operation.outcome != "ok":
            return
        match operation.kind:
            case "get" | "count" | "estimate":
                operation.result = reply
            case "call":
                if operation.call[0] in (b"GET", b"GETSET", b"SET"):
                    self._seen[operation.key] = operation.value if reply == b"OK" else reply or b"nothing"
            case "update":
                operation.result = reply if isinstance(reply, bytes) and reply != b"OK" else None
            case "incr" | "hincr" | "zincr" | "delete":
                operation.result = b"%d" % int(reply)
            case "once":
                operation.result = b"%d" % _as_map(reply)[b"value"]
            case "members":
                operation.siblings = sorted(reply)
            case "fields" | "scores":
                fields = _as_map(reply)
                operation.result = fields.pop(NUMBER, None)
                operation.siblings = sorted(fields)
            case "put":
                operation.new_context = _as_map(reply)[b"context"] or b""  # there is none if the put left siblings
            case "inspect":
                fields = _as_map(reply)
                operation.siblings = [_as_map(sibling)[b"value"] for sibling in fields[b"siblings"]]
                operation.new_context = fields[b"context"]
            case "scan":
                self._add_page(*reply)
        if operation.new_context:
            contexts = self._contexts[operation.key]
            contexts.append(operation.new_context)
            del contexts[:-CONTEXTS_MAX]

    def _add_page(self, cursor: bytes, keys: list[bytes]) -> None:
        scan = self._scan
        assert scan is not None
        scan.keys.update(keys)
        scan.cursor = int(cursor)
        if not scan.cursor:
            scan.ended_ms = self._workload.scheduler.now_ms
            self._scan = None


class Workload:
    """Lets clients send commands until the history is long enough, and draws the commands."""

    def __init__(
        self,
        scheduler: Scheduler,
        rng: random.Random,
        mix: Mix,
        servers: Sequence[Machine],
        default_level: str,
        clients: int,
        until_ms: float,
        history: History,
    ) -> None:
        self.scheduler = scheduler
        self.history = history
        self.servers = servers
        self.default_level = default_level
        self.mix = mix
        self._rng = rng
        self._bits: Counter[bytes] = Counter()  # by key: how many bits were given out
        self._keys = [mix.tag + b"k%d" % number for number in range(mix.keys)]
        self._keys += [b"b%d" % number for number in range(mix.others)]
        self._keys += [b"%s%d" % (letter, number) for letter in RULED for number in range(mix.policies)]
        self.keys = list(self._keys)  # the keys that are read at the end: all but short-lived and linearizable keys
        self.typed_keys: dict[str, list[bytes]] = {}  # by kind of operation
        for letter, count, kinds in (
            (b"n", mix.counters, ("incr", "once", "count")),
            (b"s", mix.sets, ("add", "remove", "members")),
            (b"h", mix.hashes, ("hincr", "hset", "hdel", "fields")),
            (b"z", mix.sorted_sets, ("zincr", "zadd", "zrem", "scores")),
            (b"e", mix.estimates, ("pfadd", "estimate")),
            (b"l", mix.leases, ("lease",)),
            (b"r", mix.registers, ("call",)),
        ):
            keys = [mix.tag + b"%s%d" % (letter, number) for number in range(count)]
            self.typed_keys |= dict.fromkeys(kinds, keys)
            self.keys += keys if kinds not in (("lease",), ("call",)) else []
        self._until_ms = until_ms
        self._kinds = [kind for kind, _ in mix.kinds], [weight for _, weight in mix.kinds]
        self._levels = [level for level, _ in mix.levels], [weight for _, weight in mix.levels]
        self.clients = [Client(number, self, rng) for number in range(clients)]
        self._resting: set[int] = set()  # clients that pause
        # A client sends 1.6 commands at once on average, also in a stampede.
        rounds = mix.operations / 1.6 / clients / (1 + mix.stampede * (clients - 1) / clients)
        self._pause_ms = (until_ms - scheduler.now_ms) / rounds * PAUSE_FACTOR

    def start(self) -> None:
        for client in self.clients:
            self.rest(client)

    def rest(self, client: Client) -> None:
        """Schedules a client's next commands after a random pause, unless the client is already pausing or waits for a reply."""
        if client.number not in self._resting and not client.open:
            self._resting.add(client.number)
            self.scheduler.after(self._rng.expovariate(1.0) * self._pause_ms, self._continue, client)

    def any_key(self) -> bytes:
        return self._rng.choice(self._keys)

    def any_kind(self) -> str:
        return self._rng.choices(*self._kinds)[0]

    def any_level(self) -> str:
        return self._rng.choices(*self._levels)[0]

    def next_bit(self, key: bytes) -> int:
        """Returns a power of two that no earlier increment of this key has used, or 0 if all are used up."""
        bit = self._bits[key]
        self._bits[key] += 1
        return 1 << bit if bit < (SCORE_BITS if key in self.typed_keys["zincr"] else COUNTER_BITS) else 0

    def _continue(self, client: Client) -> None:
        self._resting.discard(client.number)
        if self.scheduler.now_ms >= self._until_ms:
            return
        if self._rng.random() >= self.mix.stampede:
            client.send()
            return
        key = self.any_key()
        for each in self.clients:
            self.scheduler.after(self._rng.random() * 3, each.send, key)


def command_of(operation: Operation, option: bytes = b"") -> list[bytes]:
    """Returns the words of the Redis command for an operation. `option` is an option of SET, or the milliseconds of a short
    expiry.
    """
    key = operation.key
    value = operation.value
    amount = b"%d" % operation.amount
    context = [b"CONTEXT", operation.context] if operation.context else []
    options = [option, FAR_S] if option == b"EX" else [option] if option else []
    session = [b"SESSION", b"c%d" % operation.client, b"SEQ", b"%d" % operation.sequence]
    by_increment = operation.number % 3 == 0  # some fields and members begin with an increment
    return {
        "get": [b"GET", key],
        "inspect": [b"RW.GET", key],
        "set": [b"SET", key, value, *options],
        "update": [b"SET", key, value, *options],  # with GET or KEEPTTL, so it reads first
        "put": [b"RW.PUT", key, value, *context],
        "delete": [b"DEL", key],
        "lease": [b"SET", key, value, b"PX", option],
        "expire": [b"EXPIRE", key, FAR_S],
        "incr": [b"INCRBY", key, amount],
        "once": [b"RW.INCR", key, amount, *session],
        "count": [b"GET", key],
        "add": [b"SADD", key, value],
        "remove": [b"SREM", key, value],
        "members": [b"SMEMBERS", key],
        "hincr": [b"HINCRBY", key, NUMBER, amount],
        "hset": [b"HINCRBY", key, value, b"1"] if by_increment else [b"HSET", key, value, b"v"],
        "hdel": [b"HDEL", key, value],
        "fields": [b"HGETALL", key],
        "zincr": [b"ZINCRBY", key, amount, NUMBER],
        "zadd": [b"ZINCRBY", key, b"1", value] if by_increment else [b"ZADD", key, b"1", value],
        "zrem": [b"ZREM", key, value],
        "scores": [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        "pfadd": [b"PFADD", key, value],
        "estimate": [b"GET", key],
    }[operation.kind]


def encode_command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def _as_map(reply: Any) -> dict[bytes, Any]:
    """Converts a RESP2 map, which is a flat list of alternating names and values, to a dict."""
    return dict(zip(reply[::2], reply[1::2], strict=True))
