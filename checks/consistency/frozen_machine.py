"""Clients of a frozen machine give up, close, and write their keys again through another one. No old write may win (R22).

The machine's process stands still, and the packets for it are lost. So TCP brings the old writes and the closes only some time
after the thaw. Other clients keep their connections open, and have to get their replies.
"""

from __future__ import annotations

import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

from harness.clients import call
from harness.three_machines import PORT, ThreeMachines
from harness.trials import Parser, Trial

HTTP_PORT = PORT + 1000
CLIENTS = 4  # of each kind
TIMEOUT_S = 1.0  # of the clients that give up
PATIENCE_S = 60.0


def old_write(port: int, key: str) -> bytes:
    if port == PORT:
        return f"SET {key} old\r\n".encode()
    return f"PUT /api/v1/kv/{key} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 3\r\n\r\nold".encode()


def is_acknowledged(connection: socket.socket) -> bool:
    return connection.recv(1000).startswith((b"+OK", b"HTTP/1.1 20"))


def write_until_silence(connection: socket.socket, port: int, key: str) -> None:
    connection.settimeout(TIMEOUT_S)
    try:
        while True:
            connection.sendall(old_write(port, key))
            connection.recv(1000)
    except TimeoutError:
        connection.close()


def freeze(trial: Trial, cluster: ThreeMachines, name: str, seconds: float) -> list[object]:
    """Freezes machine 1 once, and returns the row of the table."""
    host = cluster.address(1)
    (info,) = cluster.infos(1)
    numbers = count()
    with ExitStack() as stack:
        leaving, busy, waiting = (
            [
                (
                    stack.enter_context(socket.create_connection((host, port), PATIENCE_S)),
                    port,
                    f"{name}:{next(numbers)}",
                )
                for port in (PORT, HTTP_PORT) * CLIENTS
            ]
            for _ in range(3)
        )
        for connection, port, key in leaving + waiting:
            connection.sendall(old_write(port, f"{key}:before"))
            trial.expect(is_acknowledged(connection), f"{key}: a healthy node has refused a write")
        pool = stack.enter_context(ThreadPoolExecutor(len(busy)))
        writers = [pool.submit(write_until_silence, *each) for each in busy]
        cluster.until(lambda: call(PORT, "EXISTS", *(key for *_, key in busy), host=host) == len(busy), "all write")
        with cluster.network.unreachable(1), cluster.client(2) as other:
            os.kill(info["process_id"], signal.SIGSTOP)
            stack.callback(os.kill, info["process_id"], signal.SIGCONT)
            thaws_s = time.monotonic() + seconds
            for connection, port, key in leaving + waiting:
                connection.sendall(old_write(port, key))
            for writer in writers:
                writer.result()
            for connection, _, _ in leaving:
                connection.close()
            for *_, key in leaving + busy:
                other.set(key, "new")
            time.sleep(max(0.0, thaws_s - time.monotonic()))
        os.kill(info["process_id"], signal.SIGCONT)
        answered = sum(is_acknowledged(connection) for connection, _, _ in waiting)
    cluster.until(lambda: not cluster.network.connections(1, PORT, HTTP_PORT), "the old connections have ended")
    cluster.wait_for_members()
    late = [
        sum(call(PORT, "RW.AT", "all", "GET", key, host=host) != "new" for *_, key in group)
        for group in (leaving, busy)
    ]
    trial.expect(not any(late), f"{name}: {sum(late)} old writes have hidden later ones")
    trial.expect(answered == len(waiting), f"{name}: {len(waiting) - answered} waiting clients have got no OK")
    return [seconds, len(leaving), *late, answered]


def check(trial: Trial, seconds: list[float]) -> None:
    cluster = ThreeMachines(trial, 1)
    rows = [freeze(trial, cluster, f"freeze{number}", each) for number, each in enumerate(seconds)]
    trial.expect_clean_logs()
    headings = ["frozen, s", "clients of each kind", "late: sent meanwhile", "late: under way", "waiting ones answered"]
    trial.table("Writes to a frozen machine", headings, rows, 0)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, nargs="+", default=[2.0, 6.0], help="of each freeze")
    parser.run(check)
