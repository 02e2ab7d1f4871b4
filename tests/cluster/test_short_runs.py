"""Programs of bench/ and checks/ run at tiny sizes, so that they keep working. No test here judges a speed."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from checks.upgrades.releases import has_history

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[2]
FIGURE = r"\d[\d,.]*"
# Each command has a text that it must print. In that text, # stands for a figure.
RUNS = {
    "bench.expiry --seconds 1 --window 0.25 --loads delete --only ringwise": "| delete | # (#) |",
    "bench.hung_node --nodes 3 --hangs 1 --warm-up 0": "| lock | # | # |",
    "bench.members --sizes 200 --requests 100 --pairs 1 --only HSET,XACK": "| 200 | ringwise | # | # | # | 1.00 |",
    "bench.multi --only incrs,jobs --clients 6 --pairs 1 --size 0.2": "| jobs | # | # | # |",
    "bench.cluster_client --clients 3 --requests 30 --pairs 1": "| queues | RedisCluster | # | # (# to #) |",
    "bench.cores --processes 1 --connections 3 --requests 50 --pairs 1 --warm-up 0": "| pop | 1 | # | # |",
    "checks.consistency.multis --only races,kills --size 0.02": "| kills | 3 | # | 0 |",
    "checks.consistency.frozen_machine --seconds 2": "| # | 8 | 0 | 0 | 8 |",
    "checks.faults.machine_kills --kills 1 --processes 2": "| 1 | 1 | # | 0 | # |",
    "bench.lone_client src --pairs 1 --requests 5": "| WATCH, GET and EXEC | # | # | # | # |",
    "bench.pages --sizes 200 --members 200 --requests 20 --only ringwise": "| XADD | # (#) = # SET |",
    "bench.processor_time src --only incr --pairs 1 --seconds 0.01": "| INCR, 500 keys | # | # | # (# to #) |",
    "bench.rename src --only board --members 200 --pairs 1": "| board | # / # = # | # / # = # |",
    "bench.restore --keys 100": "| short | this | restore of one key | # |",
    "bench.scale 3": "| 3 | # | # | # | # | 12,288 |",
    "bench.scale_cost 3": "| `INCR` | any node | # | 1.0 |",
    "bench.slow_disk --items 1000 --requests 100 --only ringwise": "| HGET | # (#) | # (#) |",
    "bench.tail src --uses counters --memory small --pairs 1 --seconds 0.2 --items 200": "| # (#) | # (#) | # |",
    "bench.workload_pairs src --uses cache --connections 50 --pairs 1 --seconds 0.1 --items 200": "| # | # | # |",
    "bench.ycsb --no-limit --memory-mb 1 --times 0.5 --seconds 0.1 --systems lsm": "| load | lsm | - | # |",
    "checks.membership.sync_cost --keys 1000 --cases large --versions now --clients": "| now | # + # + # = # | # | # / # |",
    "checks.membership.many_nodes --nodes 4 --idle-seconds 0.5": "| 4 | # | # | # | # | # |",
}
NEEDS = {
    "bench.members": ["redis-server", "redis-benchmark"],
    "bench.slow_disk": ["cc"],
    "checks.membership.many_nodes": ["ip"],
    "checks.faults.machine_kills": ["ip"],
    "checks.consistency.frozen_machine": ["ip"],
    "bench.cores": ["ip"],
}


def figures_of(command, expected):
    """Runs a program, which must succeed and print the expected text. Returns the figures in that text."""
    # `timeout` sends SIGTERM, so a program that hangs still stops its servers.
    words = ["timeout", "400", sys.executable, "-m", *command.split()]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    found = re.search(f"({FIGURE})".join(map(re.escape, expected.split("#"))), done.stdout)
    assert done.returncode == 0 and found, done.stdout + done.stderr
    return [float(figure.replace(",", "")) for figure in found.groups()]


@pytest.mark.parametrize("command", RUNS, ids=lambda command: command.split()[0])
def test_a_program_prints_its_figures(command):
    for tool in NEEDS.get(command.split()[0], ()):
        if not shutil.which(tool):
            pytest.skip(f"{tool} is not on this machine")
    assert figures_of(command, RUNS[command])


def test_a_repair_of_one_key_sends_a_small_share_of_the_data():
    _, repair_bytes, _, equal_bytes = figures_of("bench.antientropy --keys 10000", "| 10,000 | # | # | # | # |")
    assert 0 < equal_bytes < repair_bytes < 100_000


@pytest.mark.skipif(not shutil.which("redis-server"), reason="redis-server is not on this machine")
def test_task_queues_work_through_pauses_as_on_redis():
    command = "checks.compatibility.task_queues --only celery,rq --victims paused --workers 1"
    rows = (
        "| celery | Ringwise | 3 | # | 0 | 0 | 0 | 0 |",
        "| celery | Redis | 3 | # | 0 | 0 | 0 | 0 |",
        "| rq | Ringwise | 3 | # | 0 | 0 | 0 | 0 |",
    )
    assert figures_of(command, "\n".join(rows))


def test_task_queues_work_without_the_other_data_centre():
    command = "checks.compatibility.task_queues --only celery,rq --victims datacenter"
    assert figures_of(command, "| celery | # | 0 | 0 | 0 | 0 |\n| rq | # | 0 | 0 | 0 | 0 |")


def test_both_python_clients_are_measured(shared):
    assert all(figures_of(f"bench.client --port {shared.port} --callers 2 --calls 50 --pairs 1", "| put | # | # |"))


@pytest.mark.skipif(not has_history(), reason="the earlier release is not in this clone")
@pytest.mark.parametrize("options", ["--data large --writes 50", "--data small --refill --buckets 4"])
def test_a_join_is_measured(options):
    command = f"checks.membership.join_speed --megabytes 2 --engines lsm --memtable-mb 1 {options}"
    assert all(figures_of(command, "| # |\n\ndate"))
