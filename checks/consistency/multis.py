"""A MULTI is a transaction, and a pipeline hands work over in order, on real nodes with the default settings.

    python -m checks.consistency.multis [--only handovers,races,kills,batches] [--size 1.0] [--program PATH]

handovers   a worker finds each job whose id it has popped, while a node without clients pauses again and again
races       two MULTIs that set the same two keys at once leave no mixture
kills       a MULTI whose node is killed is whole or absent
batches     a worker gets each batch of large jobs that it takes through another node, while the owners of the list are killed
"""

import random
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, cycle, islice
from math import ceil
from pathlib import Path

import redis
from harness.dev_cluster import DevCluster
from harness.load import Load
from harness.servers import RINGWISE, takes_writes, until
from harness.trials import Parser, Trial

HANDOVERS, RACES, INTERRUPTED, OWNER_KILLS = 3_000, 2_000, 300, 10
CLIENTS_KILLED, BATCH, JOB_BYTES = 15, 60, 20_000

Outcome = tuple[int, int]  # It has the number of tries, and of those that went wrong.


def handovers(cluster: DevCluster, size: float) -> Outcome:
    """A MULTI and a pipeline take turns. The worker is waiting when the id comes."""
    sender, worker, found = cluster.client(1), cluster.client(2), list[bool]()

    def pause() -> None:
        cluster.pause(random.choice((3, 4, 5)))
        time.sleep(random.uniform(0.3, 0.5))
        cluster.resume()

    def take(number: int) -> bool:
        popped = worker.blpop([f"queue:{number}"], 20)
        return popped is not None and worker.get(popped[1]) == "job"

    def hand_over(number: int) -> None:
        taken, job = workers.submit(take, number), f"job:{number}"
        sender.pipeline(transaction=bool(number % 2)).set(job, "job").rpush(f"queue:{number}", job).execute()
        found.append(taken.result())

    with Load([pause], pause_s=0.4), ThreadPoolExecutor(8) as workers, ThreadPoolExecutor(8) as senders:
        list(senders.map(hand_over, range(ceil(2 * size * HANDOVERS))))
    return len(found), found.count(False)


def races(cluster: DevCluster, size: float) -> Outcome:
    clients, tries = [*map(cluster.client, cluster.ports)], ceil(size * RACES)

    def set_both(number: int, at: int) -> None:
        clients[at].pipeline().set(f"a:{number}", at).set(f"b:{number}", at).execute()

    with ThreadPoolExecutor(2) as pool:
        for number in range(tries):
            list(pool.map(partial(set_both, number), random.sample(range(len(clients)), 2)))
    return tries, sum(len({*clients[0].mget(f"a:{number}", f"b:{number}")}) > 1 for number in range(tries))


def start_again(cluster: DevCluster, node: int) -> None:
    cluster.start_again(node)
    until(lambda: takes_writes(cluster.ports[node]), "the node takes writes")


def kills(cluster: DevCluster, size: float) -> Outcome:
    """Each client writes its count into one key and increments another, until its connection breaks."""
    names, acknowledged, wrong = count(), Counter[int](), 0

    def write(node: int, name: int) -> None:
        with cluster.client(node) as client:
            while True:
                client.pipeline().set(f"a:{name}", acknowledged[name] + 1).incr(f"b:{name}").execute()
                acknowledged[name] += 1

    for node in islice(cycle(cluster.ports), ceil(size * INTERRUPTED / CLIENTS_KILLED)):
        with ThreadPoolExecutor(CLIENTS_KILLED) as pool:
            writers = {name: pool.submit(write, node, name) for name in islice(names, CLIENTS_KILLED)}
            try:
                until(
                    lambda writers=writers: all(acknowledged[name] > 2 for name in writers), "each client has written"
                )
            finally:
                cluster.kill(node)
        start_again(cluster, node)
        for name, writer in writers.items():
            first, second = map(int, cluster.client(node).mget(f"a:{name}", f"b:{name}"))
            is_whole = first == second and first - acknowledged[name] in (0, 1)
            wrong += not (is_whole and isinstance(writer.exception(), redis.ConnectionError))
    return len(acknowledged), wrong


def batches(cluster: DevCluster, size: float) -> Outcome:
    """Each kill falls into the pops of several lists, whose owners differ."""
    client, jobs = cluster.client(1), [str(at).ljust(JOB_BYTES) for at in range(BATCH)]
    names, got = count(), list[bool]()

    def take(name: int) -> bool:
        try:
            if name % 2:
                return bool(client.rpop(f"list:{name}", BATCH) == jobs[::-1])
            multi = client.pipeline().lrange(f"list:{name}", 0, BATCH - 1).ltrim(f"list:{name}", BATCH, -1)
            return bool(multi.execute()[0] == jobs)
        except redis.ResponseError:  # A refusal is right if the jobs are still there.
            return bool(client.llen(f"list:{name}") == BATCH)

    for node in islice(cycle((2, 3, 4, 5)), ceil(size * OWNER_KILLS)):
        for name in (some := [*islice(names, 12)]):
            client.rpush(f"list:{name}", *jobs)
        with ThreadPoolExecutor(len(some)) as pool:
            taken = pool.map(take, some)
            time.sleep(random.uniform(0, 0.05))
            cluster.kill(node)
            got += taken
        start_again(cluster, node)
    return len(got), got.count(False)


CASES: dict[str, tuple[int, Callable[[DevCluster, float], Outcome]]] = {
    "handovers": (5, handovers),
    "races": (5, races),
    "kills": (3, kills),
    "batches": (5, batches),
}


def check(trial: Trial, only: list[str], size: float, program: Path) -> None:
    rows = []
    for name in only:
        nodes, case = CASES[name]
        with trial.part(name) as part:
            tries, wrong = case(DevCluster.of(part, nodes=nodes, program=program), size)
            part.expect(not wrong, f"{wrong} of {tries} tries went wrong")
        rows.append([name, nodes, tries, wrong])
    trial.table("MULTIs and pipelines", ("case", "nodes", "tries", "wrong"), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", CASES)
    parser.add_argument("--size", type=float, default=1.0, help="a factor for the number of tries")
    parser.add_argument("--program", type=Path, default=RINGWISE, help="the `ringwise` of another version")
    parser.run(check)
