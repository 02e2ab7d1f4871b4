"""Ports for the servers that tests and benchmarks start.

A port that is free now may be taken before its server starts, or while that server restarts. So a process reserves whole blocks.
A block has the ports of a cluster of twenty nodes: P to P+19, P+1000 to P+1019, and so on up to P+4019. Each block has one more
port as its lock. The process keeps that port bound, so the system ends the reservation if the process dies.

All ports are above those of `make up`, and below those that the system gives to outgoing connections.
"""

import atexit
import errno
import random
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

FIRST, FIRST_LOCK = 12_000, 32_000
NODES = 20
KINDS = range(0, 5000, 1000)  # clients, HTTP, peers, cluster clients, other data centres
CLUSTER_PORT_OFFSET = 3000
BLOCKS = [band + first for band in range(FIRST, FIRST_LOCK, KINDS.stop) for first in range(0, KINDS.step, NODES)]

_scopes = [ExitStack()]
atexit.register(_scopes[0].close)


def free_ports(offsets: Iterable[int] = (0,)) -> int:
    """A port P. Its block and every P + offset are free, and reserved until the process or the innermost `scope` ends.

    Raises OSError if there is no such port.
    """
    wanted = {0, *offsets}
    candidates = [first for first in BLOCKS if first + max(wanted) < FIRST_LOCK]
    random.SystemRandom().shuffle(candidates)
    for first in candidates:
        if _reserve({_block_of(first + offset) for offset in wanted}):
            return first
    raise OSError(errno.EADDRINUSE, f"no free block of ports between {FIRST} and {FIRST_LOCK}")


def free_base(nodes: int = 3) -> int:
    """The `--port` of a cluster, reserved as by `free_ports`."""
    return free_ports(kind + node for kind in KINDS for node in range(nodes))


@contextmanager
def scope() -> Iterator[None]:
    """Gives back the ports that were reserved within it."""
    _scopes.append(ExitStack())
    try:
        yield
    finally:
        _scopes.pop().close()


def _block_of(port: int) -> int:
    band = port - (port - FIRST) % KINDS.stop
    return band + port % KINDS.step // NODES * NODES


def _reserve(blocks: Iterable[int]) -> bool:
    with ExitStack() as locks:
        try:
            for block in blocks:
                locks.enter_context(socket.socket()).bind(("127.0.0.1", FIRST_LOCK + BLOCKS.index(block)))
                for kind in KINDS:
                    for node in range(NODES):
                        _probe(block + kind + node)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return False
        _scopes[-1].push(locks.pop_all())
        return True


def _probe(port: int) -> None:
    """Raises OSError if the port is in use: other programs do not know the locks."""
    for protocol in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(type=protocol) as probe:
            probe.bind(("127.0.0.1", port))
