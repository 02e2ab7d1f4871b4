"""What an idle node costs in clusters of several sizes, and whether the larger ones survive the loss and the gain of a node.

    python -m checks.membership.many_nodes [--nodes 3,30,100] [--idle-seconds 60]

The nodes run in a network namespace of their own, and talk over TCP and UDP as they do between machines. So the traffic includes
headers and keep-alive probes. After the idle time, a client writes through all nodes. One node is killed and removed, and a new
one joins. In the end, all three owners are asked for every acknowledged write. A hundred nodes need 10 GB of memory.
"""

from __future__ import annotations

import random
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from harness import report, servers
from harness.clients import call, client_of, info_if_up
from harness.ledger import Ledger, NotingClient, Writer
from harness.network import Network
from harness.ports import FIRST
from harness.servers import RINGWISE, Node
from harness.trials import Parser, Trial, numbers

ADDRESS = "10.0.0.1"  # on 127.0.0.1, nodes would use Unix sockets
OPTIONS = "--host=0.0.0.0", f"--advertise={ADDRESS}", "--insecure", "--memtable-mb=16", "--cache-mb=32"
STARTED_AT_ONCE, KEYS, WRITE_PAUSE_S, LOOK_S, STEP_S_MAX = 10, 1_000, 0.02, 0.5, 300.0
COSTS = "nodes", "% of a core", "MB", "connections", "packets a second", "bytes a second"
ESTABLISHED = "01"


def start(trial: Trial, numbered: range, expected: int) -> list[Node]:
    options = [*OPTIONS, f"--expect={expected}"]
    nodes = [Node.at(trial.directory, f"n{number + 1}", *options, port=FIRST + number) for number in numbered]
    for node in nodes:
        trial.callback(node.kill)
        node.start(more=[] if node.port == FIRST else [f"--join={ADDRESS}:{FIRST + 2000}"])
    for node in nodes:
        servers.until(node.answers, f"{node.name} answers", STEP_S_MAX)
    return nodes


def await_members(nodes: Sequence[Node], members: int) -> float:
    """Returns the seconds until each node knows so many members, reaches just these nodes, and sees no slot move."""

    def knows(node: Node) -> bool:
        found = list(map(info_if_up(node.port).get, ("members", "members_up", "slot_moves_left")))
        is_so = found == [members, len(nodes), 0]
        if is_so and node is nodes[0]:  # before the plan, no moves are left either
            is_so = not call(node.port, "RW.MEMBERS", "STATUS")["changing"]
        if not is_so:
            time.sleep(LOOK_S)
        return is_so

    return sum(servers.until(partial(knows, each), f"{each.name} has {members} members", STEP_S_MAX) for each in nodes)


def idle_cost(nodes: Sequence[Node], seconds: float) -> list[str]:
    """Of one node, on average."""
    pids, count = [node.pid for node in nodes], len(nodes)

    def totals() -> list[float]:
        sent_bytes, packets = Path("/proc/net/dev").read_text().partition("lo:")[2].split()[:2]
        return [servers.cpu_seconds(pids), int(sent_bytes), int(packets)]

    before = totals()
    time.sleep(seconds)
    cores, sent_bytes, packets = ((now - then) / seconds / count for now, then in zip(totals(), before, strict=True))
    sockets = sum(line.split()[3] == ESTABLISHED for line in Path("/proc/net/tcp").read_text().splitlines())
    others = servers.rss_bytes(pids) / 1e6 / count, sockets / count, packets, sent_bytes
    return [f"{100 * cores:.2f}", *(f"{each:,.0f}" for each in others)]


def lose_and_gain(trial: Trial, nodes: list[Node], ledger: Ledger) -> list[object]:
    *staying, lost = nodes
    clients = [trial.enter_context(client_of(node.port)) for node in staying]
    with Writer("written", WRITE_PAUSE_S, partial(random.choice, clients)) as writer:
        lost.kill()
        await_members(staying, len(nodes))
        subprocess.run([RINGWISE, "remove", lost.name, f"--port={FIRST}"], check=True, stdout=subprocess.DEVNULL)
        removal_s = await_members(staying, len(staying))
        join_s = await_members(staying + start(trial, range(len(nodes), len(nodes) + 1), len(nodes)), len(nodes))
    ledger.add(writer.ledger)
    trial.expect_none(ledger.wrong, "reads were wrong")
    missing = ledger.lost(clients[0], level="all", patience_s=STEP_S_MAX / 10)
    trial.expect_none(missing.values(), "writes are lost")
    trial.expect(writer.acknowledged, "no write was acknowledged during the changes")
    errors = dict(Counter(each.error for each in ledger.failed()))
    return [f"{removal_s:.0f}", f"{join_s:.0f}", len(ledger.operations), errors or 0, len(missing)]


def form(trial: Trial, count: int) -> tuple[list[Node], Ledger]:
    nodes: list[Node] = []
    while len(nodes) < count:
        nodes += start(trial, range(count)[len(nodes) : len(nodes) + STARTED_AT_ONCE], count)
        await_members(nodes, len(nodes))
    servers.until(nodes[0].takes_writes, "the cluster takes writes", STEP_S_MAX)
    ledger = Ledger()
    with client_of(FIRST) as client:
        for key in map("key:{}".format, range(KEYS)):
            NotingClient(ledger, client).write("write", key, "SET", key, key)
    return nodes, ledger


def check(trial: Trial, nodes: list[int], idle_seconds: float) -> None:
    Network(trial, 0)
    subprocess.run(
        ["ip", "-batch", "-"], input=f"link set lo up\naddress add {ADDRESS} dev lo\n", text=True, check=True
    )
    costs, changes = [], []
    for count in nodes:
        with trial.part(f"{count}-nodes") as part:
            began_s = time.monotonic()
            members, ledger = form(part, count)
            report.say(
                f"{count} nodes have formed a cluster and taken {KEYS:,} keys in {time.monotonic() - began_s:.0f} s"
            )
            costs.append([count, *idle_cost(members, idle_seconds)])
            report.say(f"an idle one: {', '.join(map('{} {}'.format, costs[-1], COSTS))}")
            if count > servers.NODES:
                changes.append([count, *lose_and_gain(part, members, ledger)])
            part.expect_clean_logs()
    trial.table("An idle node", COSTS, costs)
    trial.table(
        "A node is lost, and another joins", ["nodes", "removal, s", "join, s", "requests", "errors", "lost"], changes
    )


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=numbers, default=[3, 30, 100])
    parser.add_argument("--idle-seconds", type=float, default=60.0)
    parser.run(check)
