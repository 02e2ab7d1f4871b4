"""What a web site sends all day, on a bounded set of keys. A role raises an exception at an error or a wrong reply."""

import random
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import count

from harness.clients import client_of
from harness.servers import BenchmarkError, command, exchange

KEYS = 500  # of each kind
BURST_SCRIPTS, BURST_EVERY = 64, 600  # so many scripts at once, in one of so many calls
_COUNT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 5) end return n"
_UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
_READ_UNNAMED = b"return redis.call('exists', ARGV[1])"  # it has to wait for that key


class Mixed:
    def __init__(self, stack: ExitStack, ports: Sequence[int]) -> None:
        self._ports = ports
        self._clients = [stack.enter_context(client_of(port, protocol=2, decode_responses=False)) for port in ports]
        self._clients[0].xgroup_create("events", "workers", mkstream=True)
        self._burst_calls = count()
        self.roles = [self._scripts, self._burst, self._list_queue, self._stream_queue, self._short_connection]

    def _scripts(self) -> None:
        client, lock, token = random.choice(self._clients), _any("lock"), random.randbytes(8)
        _expect("the limiter", client.eval(_COUNT, 1, _any("limit")) > 0, True)
        _expect("the lock", client.set(lock, token, nx=True, ex=60), True)
        _expect("the release", client.eval(_UNLOCK, 1, lock, token), 1)

    def _burst(self) -> None:
        if next(self._burst_calls) % BURST_EVERY:
            return
        with ExitStack() as stack:
            address = "127.0.0.1", random.choice(self._ports)
            connections = [stack.enter_context(socket.create_connection(address, 30)) for _ in range(BURST_SCRIPTS)]
            for connection in connections:
                connection.sendall(command(b"EVAL", _READ_UNNAMED, b"1", _any("named"), _any("absent")))
            for connection in connections:
                _expect("a script of a burst", connection.recv(1024), b":0\r\n")

    def _list_queue(self) -> None:
        (producer, worker), job = random.choices(self._clients, k=2), random.randbytes(16)
        producer.pipeline().hset("payloads", job, bytes(100)).zadd("due", {job: 1}).lpush("jobs", job).execute()
        _expect("the queue", worker.brpop("jobs", 10), (b"jobs", job))
        _expect("the end of a job", worker.pipeline().hdel("payloads", job).zrem("due", job).execute(), [1, 1])

    def _stream_queue(self) -> None:
        producer, worker = random.choices(self._clients, k=2)
        entry = producer.xadd("events", {"body": bytes(100)}, maxlen=KEYS)
        worker.xreadgroup("workers", "one", {"events": ">"}, block=10_000)
        _expect("the stream", worker.xack("events", "workers", entry), 1)

    def _short_connection(self) -> None:
        """It closes while it is subscribed, so the node has to clean up."""
        with socket.create_connection(("127.0.0.1", random.choice(self._ports)), 30) as connection:
            _expect("INFO", "redis_version" in str(exchange(connection, b"INFO")), True)
            _expect("the cache", exchange(connection, b"SET", _any("page"), bytes(1000), b"EX", b"10"), "OK")
            _expect("SUBSCRIBE", exchange(connection, b"SUBSCRIBE", b"news"), ["subscribe", "news", 1])


def _any(kind: str) -> bytes:
    return f"{kind}:{random.randrange(KEYS)}".encode()


def _expect(what: str, reply: object, wanted: object) -> None:
    if reply != wanted:
        raise BenchmarkError(f"{what} has got {reply!r}, and not {wanted!r}")
