"""What an operation costs in instructions, on all nodes together: `make cost`.

valgrind's cachegrind counts the instructions of a whole process, and writes the count when that ends. So before and after the
operations of a row, the process forks a child that ends at once. Hash seed, clocks and random numbers are fixed, so the load of
the machine does not matter.

    cost_rows.py     the operations
    cost_cluster.py  the nodes that serve them
    cost_gate.py     the command line: runs this file under cachegrind, and compares with the last release
"""

from __future__ import annotations

import gc
import os
import sys
import traceback
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import count, cycle, islice
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory, mkdtemp

import hiredis
from sim.nodes import document_of

from bench.cost_cluster import Cluster, stop_clocks
from bench.cost_rows import ROWS, Request, Row
from ringwise.core.cluster.ring import slot_of
from ringwise.core.cluster.users import with_users
from ringwise.core.node import Node
from ringwise.server.access.rights import rights_of

WARM_UP, ROUNDS = 10, 15  # turns of the node that the clients are connected to
CLIENTS = 16  # whose requests share a turn
ALONE_FACTOR = 4  # a single client gets so many times the turns
SLICE_TURNS = 5  # from one slice of the store's background work to the next
USER, RULES = b"team", (b"on", b"nopass", b"db=0", b"~*", b"+@all", b"-@dangerous")  # it has no patterns of keys


def new_cluster(directory: str, nodes: int, has_user: bool, on_disk: bool) -> Cluster:
    document = with_users(document_of(nodes), {USER: RULES}) if has_user else document_of(nodes)
    return Cluster(Path(mkdtemp(dir=directory)), document, on_disk)


def choose_keys(node: Node, number: int, owned: bool) -> list[str]:
    """Keys of which the node has a copy, or none."""
    names = (f"key:{each:012}" for each in count())
    chosen = (name for name in names if (node.id in node.topology.serving[slot_of(name.encode())]) == owned)
    return list(islice(chosen, number))


def run_row(cluster: Cluster, row: Row, mark: Callable[[], object]) -> int:
    """Calls `mark` before and after the operations that count, and returns their number."""
    clients, factor = (1, ALONE_FACTOR) if row.is_alone else (CLIENTS, 1)
    first, counted = WARM_UP * factor * clients, ROUNDS * factor * clients
    node, chance, sent = cluster.nodes[0], Random(1), []
    keys = choose_keys(node, min(row.keys or first + counted // 2, first + counted), row.owned)
    sessions = cluster.sessions(node, clients)
    for session in sessions if row.has_user else ():
        session.authenticate(rights_of(node.topology.document, USER))

    def turns_of(request: Request, keys: Iterable[str]) -> list[list[bytes]]:
        requests = [request(key, chance) for key in keys]
        sent.extend(requests)
        return [requests[at : at + clients] for at in range(0, len(requests), clients)]

    def serve(turns: list[list[bytes]]) -> None:
        for number, requests in enumerate(turns, 1):
            if number % SLICE_TURNS == 0 and not row.is_alone:
                cluster.slice()
                for store in cluster.stores if row.summarizes else ():
                    store.settle(len(keys))
            cluster.send(node, sessions, requests)
            cluster.run()

    if row.before:
        serve(turns_of(row.before, keys))
    if row.on_disk:
        cluster.flush()
    in_turn = cycle(keys)
    serve(turns_of(row.request, islice(in_turn, first)))
    turns = turns_of(row.request, islice(in_turn, counted))
    gc.freeze()
    mark()
    serve(turns)
    gc.collect(0)  # in a node, a collection comes now and then. Here each row pays for just its own objects
    mark()
    check_replies(sent, cluster.replies)
    return counted * row.operations


def check_replies(requests: list[bytes], replies: list[bytes]) -> None:
    """A request that fails or still waits would look cheap."""
    commands, answers = _parse(requests), _parse(replies)
    parts = [part for answer in answers for part in (answer if isinstance(answer, list) else [answer])]
    errors = [part for part in parts if isinstance(part, hiredis.ReplyError)]
    if errors or len(answers) != len(commands):
        raise AssertionError(f"{len(answers)} replies to {len(commands)} commands, with these errors: {errors[:3]}")


def _parse(chunks: list[bytes]) -> list[object]:
    reader = hiredis.Reader(notEnoughData=...)
    reader.feed(b"".join(chunks))
    return list(iter(reader.gets, ...))


def run_inside(names: Iterable[str], mark: Callable[[], object]) -> None:
    """Runs rows in this process, for a profiler that `mark` turns on and off."""
    stop_clocks()
    with TemporaryDirectory() as directory:
        for row in map(ROWS.__getitem__, names):
            run_row(new_cluster(directory, row.nodes, row.has_user, row.on_disk), row, mark)


def count_rows(directory: str, *names: str) -> None:
    """Prints a line for each row: its number of operations, and the ids of the two processes whose counts enclose them.

    A row runs in a child, on its copy of a cluster that has only started. The copies share their log files, which nobody reads.
    """

    def count_row(row: Row, cluster: Cluster | None) -> None:
        cluster, marks = cluster or new_cluster(directory, row.nodes, row.has_user, on_disk=True), []
        print(run_row(cluster, row, lambda: marks.append(_in_child(int))), *marks, flush=True)

    # Otherwise valgrind would translate the usual paths of the interpreter again in each child.
    run_inside(["INCR, alone"], int)
    started = cache(partial(new_cluster, directory, on_disk=False))  # the threads of RocksDB would not survive a fork
    for row in map(ROWS.__getitem__, names):
        _in_child(partial(count_row, row, None if row.on_disk else started(row.nodes, row.has_user)))


def _in_child(call: Callable[[], object]) -> int:
    """Returns the id of the child, when it has ended. If it fails, this process does, too."""
    if (child := os.fork()) == 0:
        try:
            call()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
        raise SystemExit(f"a child ended with {status}")
    return child


if __name__ == "__main__":
    from bench.cost_gate import main

    sys.exit(main())
