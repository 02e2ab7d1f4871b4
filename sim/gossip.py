"""Figures of gossip in large clusters: `python -m sim.gossip --nodes 10,100,1000 --seeds 5`.

Each seed has two runs of the real protocol (`core/gossip`) on a virtual clock and network:

- a quiet time, in which the traffic is counted. Then a node is killed, and the time is measured until all others call it dead;
- random pauses of up to two seconds. A node that is called dead then is a false death.
"""

from __future__ import annotations

import gc
import statistics
from typing import NamedTuple

import click

from ringwise.core.gossip.packets import State
from ringwise.core.gossip.presets import PRESETS, Preset
from sim.gossip_network import GENERATION, GossipNetwork

PAUSE_MS_MAX = 2_000.0
PAUSES_A_MINUTE = 1.0  # of each node, which is far more than in a real cluster
BETWEEN_PAUSES_MS = 3_000.0  # of one node, since two pauses in a row would be one that is too long
COLUMNS = {
    "nodes": "{:,}",
    "detection s, median": "{:.1f}",
    "max": "{:.1f}",
    "in rounds, median": "{:.1f}",
    "max rounds": "{:.1f}",
    "datagrams/s a node": "{:.1f}",
    "bytes/s a node": "{:,.0f}",
    "pauses": "{:,}",
    "refuted": "{:,}",
    "false deaths": "{}",
}


class Detection(NamedTuple):
    seconds: float
    rounds: float  # the time of the detection in probe intervals
    datagrams: float  # of each node in a second of the quiet time
    bytes: float  # sent by each node in a second of the quiet time
    false_deaths: int


def detect(nodes: int, seed: int, preset: Preset, loss: float, quiet_ms: float) -> Detection:
    """Measures the gossip traffic of a quiet cluster. Then kills a node, and measures how long all others take to call it
    dead.
    """
    net = GossipNetwork(nodes, seed, preset, loss=loss)
    net.run(quiet_ms)
    node_seconds = nodes * quiet_ms / 1000
    datagrams = net.datagrams
    sent_bytes = net.sent_bytes + net.reliable_bytes
    victim = net.ids[net.rng.randrange(nodes)]
    net.kill(victim)
    killed_ms = net.now_ms
    if not net.run(10 * 60_000, until=lambda: net.all_think(victim, State.DEAD)):
        raise AssertionError(f"seed {seed}: some node has not noticed the death after ten minutes")
    detection_ms = net.now_ms - killed_ms
    false_deaths = len({seen.change.node for seen in net.deaths()} - {victim})
    return Detection(
        detection_ms / 1000,
        detection_ms / preset.probe_interval_ms,
        datagrams / node_seconds,
        sent_bytes / node_seconds,
        false_deaths,
    )


class Disturbance(NamedTuple):
    pauses: int
    refuted: int  # suspicions that the suspected node refuted
    false_deaths: int


def disturb(nodes: int, seed: int, preset: Preset, loss: float, run_ms: float) -> Disturbance:
    """Pauses random nodes for `run_ms`, and counts the pauses, the refuted suspicions and the nodes falsely called dead."""
    net = GossipNetwork(nodes, seed, preset, loss=loss)
    ready_ms = dict.fromkeys(net.ids, 0.0)
    pauses = 0

    def pause() -> None:
        nonlocal pauses
        node = net.ids[net.rng.randrange(nodes)]
        if net.now_ms >= ready_ms[node]:
            pause_ms = net.rng.uniform(0, PAUSE_MS_MAX)
            ready_ms[node] = net.now_ms + pause_ms + BETWEEN_PAUSES_MS
            net.pause(node, pause_ms)
            pauses += 1
        net.at(net.now_ms + net.rng.expovariate(PAUSES_A_MINUTE * nodes / 60_000), pause)

    net.at(0.0, pause)
    net.run(run_ms)
    refuted = sum(member.incarnation(node) - GENERATION for node, member in net.members.items())
    return Disturbance(pauses, refuted, len({seen.change.node for seen in net.deaths()}))


def row(nodes: int, seeds: int, preset: Preset, loss: float, quiet_ms: float, run_ms: float) -> list[str]:
    """Runs both experiments for each seed with a cluster of this size, and returns the cells of one row of the table."""
    detections = [detect(nodes, seed, preset, loss, quiet_ms) for seed in range(seeds)]
    disturbances = [disturb(nodes, seed, preset, loss, run_ms) for seed in range(seeds)]
    figures = (
        nodes,
        statistics.median(each.seconds for each in detections),
        max(each.seconds for each in detections),
        statistics.median(each.rounds for each in detections),
        max(each.rounds for each in detections),
        statistics.mean(each.datagrams for each in detections),
        statistics.mean(each.bytes for each in detections),
        sum(each.pauses for each in disturbances),
        sum(each.refuted for each in disturbances),
        sum(each.false_deaths for each in detections) + sum(each.false_deaths for each in disturbances),
    )
    return [form.format(figure) for form, figure in zip(COLUMNS.values(), figures, strict=True)]


@click.command()
@click.option("--nodes", default="10,100", help="Numbers of nodes, with commas between them.")
@click.option("--seeds", default=5, help="Runs for each number of nodes.")
@click.option("--preset", default="lan", type=click.Choice(list(PRESETS)))
@click.option("--loss", default=0.0, help="Share of the datagrams that are lost.")
@click.option("--quiet", default=10.0, help="Seconds in which traffic is counted before the node is killed.")
@click.option("--pauses", default=20.0, help="Seconds of random pauses.")
def main(nodes: str, seeds: int, preset: str, loss: float, quiet: float, pauses: float) -> None:
    """Print a table of gossip in large clusters."""
    click.echo("| " + " | ".join(COLUMNS) + " |")
    click.echo("|" + " ---: |" * len(COLUMNS))
    for number in nodes.split(","):
        figures = row(int(number), seeds, PRESETS[preset], loss, quiet * 1000, pauses * 1000)
        click.echo("| " + " | ".join(figures) + " |")


if __name__ == "__main__":
    gc.disable()  # there are millions of objects and few cycles, and the search for them takes a third of the time
    main()
