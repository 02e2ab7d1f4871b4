"""The clients of a mixed history: many keys with a few commands each, so that the last write of a key often meets a fault.

A key is named `bucket:type:number`. No command waits for another one, and each goes to any node that runs.
"""

import random
from collections import deque
from collections.abc import Callable, Sequence

import hiredis

from sim.cluster import Cluster
from sim.connection import Connection
from sim.history import Operation
from sim.machine import Machine
from sim.workload import encode_command

EXPIRY_MS_MAX = 2_000
GAPS_MS = (3.0, 100.0, 1_500.0, 3_000.0, 3_000.0)  # mean times between two commands on a key
LINEARIZABLE_SHARE = 0.1  # of the commands on collections, which have no conditional ones
TYPES = {"string": 5, "hash": 2, "set": 1, "counter": 1, "list": 2, "stream": 1}
READS = {
    "string": "GET",
    "counter": "GET",
    "text": "GET",
    "hash": "HGETALL",
    "set": "SMEMBERS",
    "list": "LRANGE 0 -1",
    "stream": "XRANGE - +",
}
_ANY_TYPE = {"DEL": 4, "PEXPIRE {ms}": 1, "EXPIRE 864000": 1}
# By type: commands without their key, and their weights. The first command of a key is one of the first two.
COMMANDS = {
    "string": {"SET {new}": 8, "SET {new} NX": 4, "SET {new} XX": 2, "SET {new} PX {ms}": 1, "SET {new} NX PX {ms}": 1},
    "hash": {"HSET {new} {new} f {new}": 6, "HSET {new} {new}": 6, "HDEL {old}": 3, "HDEL f": 1},
    "set": {"SADD {new} {new}b": 6, "SADD {new}": 6, "SREM {old}": 4},
    "list": {"RPUSH {new} {new}b": 6, "LPUSH {new}": 4, "LPOP": 4, "RPOP": 3, "LINSERT AFTER {old} {new}": 2},
    "stream": {"XADD * {new} 1": 8, "XADD MAXLEN 100 * {new} 1": 6},
    "counter": {"INCRBY {bit}": 12, "SET {bit} NX": 2, "SET {bit}": 2},
}
# Further commands on strings, where availability was not chosen (R23). No check reads their second key.
AGREED_COMMANDS = {
    "MSET @ {new} @+ {new}": 2,
    "MULTI; SET @ {new}; SET @+ {new}; EXEC": 1,
    "MULTI; SET @ {new}; SET {{@}}+ {new}; EXEC": 1,
    "MULTI; DEL @; SET @+ {new}; EXEC": 1,
    "SET {new} GET": 3,
}
STRONG_SHARE = 0.25  # of these commands
SCRIPTS = {  # in a command, the name stands for the text. checks/serial_order.py has those of races in Python
    b"getset": b"local old = redis.call('GET', KEYS[1]) redis.call('SET', KEYS[1], ARGV[1]) return old",
    b"release": b"return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0",
    b"transfer": b"""
        local left = (redis.call('GET', KEYS[1]) or 0) - ARGV[1]
        if left < 0 then return false end
        redis.call('SET', KEYS[1], left)
        return {left, redis.call('INCRBY', KEYS[2], ARGV[1])}""",
    b"extend": b"""
        local text = (redis.call('GET', KEYS[1]) or '') .. ARGV[1]
        redis.call('MSET', KEYS[1], text, KEYS[2], text)
        return text""",
    b"pop": b"return redis.call('RPOP', KEYS[1])",
    b"announce": b"local sum = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', KEYS[1], ARGV[1]) return sum",
    b"change": b"local reply = redis.call(ARGV[1], KEYS[1], 'x') redis.call('EXISTS', KEYS[1]) return reply",
}


class Pipeline:
    """A client that sends some commands at once, notes their replies, and leaves."""

    def __init__(
        self,
        cluster: Cluster,
        machine: Machine,
        commands: Sequence[tuple[bytes, str, str]],
        then: Callable[[], None] = lambda: None,
    ) -> None:
        """Connects to a machine, sends all commands at once, and calls `then` after the last reply.

        Each command is a tuple of a key, the other words, and a level or "default". All keys must be in one bucket. An @ in
        the words stands for the key, which otherwise follows the first word. Commands joined by ";" form one operation, whose
        reply is the list of their replies, unless the last reply is an error.
        """
        self._scheduler = cluster.scheduler
        self._then = then
        history = cluster.history.operations
        self._replies = hiredis.Reader()
        self._received: list[object] = []  # for the first open operation
        self.number = len(history)
        self.open: deque[list[Operation]] = deque()
        self._selected: object = None  # the reply to SELECT
        requests = ["SELECT " + commands[0][0].decode().partition(":")[0]]
        for key, words, level in commands:
            _, kind, _ = key.decode().split(":")
            now_ms = self._scheduler.now_ms
            operation = Operation(len(history), self.number, machine.name, kind, key, level, 0, 0, now_ms)
            operation.call = tuple(words.encode().split())
            name, _, rest = words.partition(" ")
            operation.command = (words if "@" in words else f"{name} @ {rest}").replace("@", key.decode()).strip()
            requests += f"RW.CONSISTENCY {level.removeprefix('default')}; {operation.command}".split(";")
            self.open.append([operation])
            history.append(operation)
        self.operations = history[self.number :]
        lines = [[SCRIPTS.get(word, word) for word in request.encode().split()] for request in requests]
        self._connection = machine.connect(self)
        self._connection.send(b"".join(encode_command(*line) for line in lines))

    def give_up(self) -> Callable[[], None]:
        """Stops waiting for replies, and records the open operations as unknown. Returns the function that closes the
        connection.
        """
        self._then = lambda: None
        self.disconnected(self._connection, "no answer in time")
        return self._connection.close

    def received(self, connection: Connection, data: bytes) -> None:
        self._replies.feed(data)
        while self.open and (reply := self._replies.gets()) is not False:
            if self._selected is None:
                self._selected = reply
                continue
            self._received.append(reply)
            (operation,) = self.open[0]
            (_level, *replies) = self._received
            if len(replies) > operation.command.count(";"):
                reply = (_error_in(reply) or replies) if len(replies) > 1 else reply
                # A new node may not know the bucket yet. Then the command went to another one.
                operation.end(self._scheduler.now_ms, reply if self._selected == b"OK" else self._selected)
                self.open.popleft()
                self._received = []
        if not self.open:
            connection.close()
            self._then()

    def disconnected(self, connection: Connection, reason: str) -> None:
        while self.open:
            for operation in self.open.popleft():
                operation.outcome = "unknown"
                operation.error = reason


def send_anywhere(cluster: Cluster, rng: random.Random, key: bytes, words: str, level: str) -> None:
    """Sends a command to a random running node, without waiting for the reply. Does nothing if no node runs."""
    if running := [machine for machine in cluster.machines if machine.up]:
        Pipeline(cluster, rng.choice(running), [(key, words, level)])


def plan_key(
    cluster: Cluster, rng: random.Random, bucket: str, number: int, at_ms: float, until_ms: float, is_agreed: bool
) -> bytes:
    """Schedules two to five random commands on a new key of a random type, and returns the key.

    The first command is sent at `at_ms`. Commands that would come after `until_ms` are left out. With `is_agreed`, a
    string also gets `AGREED_COMMANDS`.
    """
    kind = _draw(rng, list(TYPES.items()))
    key = f"{bucket}:{kind}:{number}".encode()
    commands = list((COMMANDS[kind] | _ANY_TYPE | {READS[kind]: 2}).items())
    commands += AGREED_COMMANDS.items() if is_agreed and kind == "string" else ()
    for step in range(rng.randint(2, 5)):
        form = _draw(rng, commands if step else commands[:2])
        words = form.format(
            new=f"v{step}", old=f"v{rng.randrange(step or 1)}", bit=1 << 2 * step, ms=rng.randint(50, EXPIRY_MS_MAX)
        )
        level = "default"
        if kind in ("hash", "set", "list", "stream") and rng.random() < LINEARIZABLE_SHARE:
            level = "linearizable"
        elif form in AGREED_COMMANDS and rng.random() < STRONG_SHARE:
            level = "strong"
        if at_ms < until_ms:
            cluster.scheduler.at(at_ms, send_anywhere, cluster, rng, key, words, level)
        at_ms += rng.expovariate(1 / rng.choice(GAPS_MS))
    return key


def _error_in(reply: object) -> Exception | None:
    """Returns the error in a reply, or None. It also looks into a list of one element, which is how EXEC reports one failed
    command.
    """
    error = reply[0] if isinstance(reply, list) and len(reply) == 1 else reply
    return error if isinstance(error, Exception) else None


def _draw(rng: random.Random, weighted: Sequence[tuple[str, int]]) -> str:
    return rng.choices([each for each, _ in weighted], [weight for _, weight in weighted])[0]
