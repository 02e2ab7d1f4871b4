"""PUBLISH to many subscribers, beside Redis with two replicas, in one run.

    python -m bench.pubsub [--subscribers 100] [--repetitions 5] [--seconds 2]

The subscribers of one channel are spread over the three servers of each system, and the publisher uses the first one. A message
counts when the last subscriber has it, and its latency lasts until then. The publisher has a fixed number of messages on their
way. Every subscriber must get exactly the bytes of all messages.
"""

from __future__ import annotations

import selectors
import socket
import time
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import cycle

from harness import servers
from harness.dev_cluster import DevCluster
from harness.generator import command
from harness.latency import Histogram
from harness.repetitions import Repetitions, Result, others_share, table
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

CHANNEL, PAYLOAD = b"news", b"x" * 100
PUBLISH, MESSAGE = command(b"PUBLISH", CHANNEL, PAYLOAD), command(b"message", CHANNEL, PAYLOAD)
TIMEOUT_S = 30.0
UNDER_WAY = (1, 64)  # messages


def connect(stack: ExitStack, port: int) -> socket.socket:
    sock = stack.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT_S))
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def subscribe(stack: ExitStack, ports: Sequence[int], count: int) -> list[socket.socket]:
    subscribers = [connect(stack, port) for port, _ in zip(cycle(ports), range(count))]
    for sock in subscribers:
        sock.sendall(command(b"SUBSCRIBE", CHANNEL))
        if not (reply := sock.recv(1024)).endswith(b":1\r\n"):
            raise BenchmarkError(f"SUBSCRIBE got {reply!r}")
    return subscribers


def load(publisher: socket.socket, subscribers: Sequence[socket.socket], under_way: int, count: int) -> Result:
    """Publishes `count` messages."""
    received = dict.fromkeys(subscribers, 0)  # bytes
    expected = MESSAGE * (under_way + 1)
    sent_at: deque[float] = deque()
    latencies, sent, answered, began = Histogram(), 0, 0, time.perf_counter()
    with selectors.DefaultSelector() as selector:
        for sock in (publisher, *subscribers):
            selector.register(sock, selectors.EVENT_READ, sock)
        while sent_at or answered < count:
            if more := min(under_way - len(sent_at), count - sent):
                sent_at.extend([time.perf_counter()] * more)
                publisher.sendall(PUBLISH * more)
                sent += more
            if not (ready := selector.select(TIMEOUT_S)):
                raise BenchmarkError(f"message {sent - len(sent_at) + 1} has not reached all subscribers")
            for key, _ in ready:
                data = key.data.recv(1 << 16)
                if key.data is publisher and data and b"-" not in data:
                    answered += data.count(b"\n")
                elif data and key.data in received and expected.startswith(data, received[key.data] % len(MESSAGE)):
                    received[key.data] += len(data)
                else:
                    raise BenchmarkError(f"a client got {data[:200]!r}")
            for _ in range(min(received.values()) // len(MESSAGE) - (sent - len(sent_at))):
                latencies.add(time.perf_counter() - sent_at.popleft())
    rate = count / (time.perf_counter() - began)
    return Result(count, rate, latencies.percentile_ms(50), latencies.percentile_ms(99), 0)


def measure(trial: Trial, subscribers: int, repetitions: int, seconds: float) -> None:
    systems = servers.redis_replicated(trial, trial.directory / "redis"), DevCluster.of(trial).system
    loads = [
        (each, partial(load, connect(trial, each.ports[0]), subscribe(trial, each.ports, subscribers)))
        for each in systems
    ]
    found = [
        Repetitions(repetitions, seconds).compare(
            f"`PUBLISH` to {subscribers} subscribers, {under_way} under way",
            1,
            [(system, partial(each, under_way)) for system, each in loads],
        )
        for under_way in UNDER_WAY
    ]
    trial.note(table(found, "of Redis"))
    trial.note(f"Other processes took {others_share(found):.0%} of the machine.")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--subscribers", type=int, default=100)
    parser.add_argument("--repetitions", "--turns", type=int, default=5, help="runs of each system")
    parser.add_argument("--seconds", type=float, default=2.0, help="of one run")
    parser.run(measure)
