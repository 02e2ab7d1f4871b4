"""How long other clients wait while scripts run into their limits, and while very large steps run.

    python -m checks.load.slow_scripts [--seconds 5] [--only scripts,steps]

Three connections each send pipelines of four such scripts to one node. Then one connection sends steps on 100,000 members.
A bystander sends INCR, GET and a quick script to each node in turn. Ends with 1 if it waits 250 ms or gets an error, if a stopped
script has changed its key, or if a step has a wrong result.
"""

from __future__ import annotations

import subprocess
import time
from concurrent.futures import Future, ProcessPoolExecutor
from itertools import cycle, product

import redis
from harness import servers
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

WAIT_MS_MAX = 250
CONNECTIONS, PIPELINE = 3, 4
SCRIPTS = {
    "a loop in pcall": "while true do pcall(function() while true do end end) end",
    "a pattern": "string.find(('a'):rep(5000), '.-.-.-.-b')",
    "commands": "while true do redis.call('incr', KEYS[1]) end",
    "memory": "local t = {} while true do t = {t} end",
    "large strings": "local s = ('\\0'):rep(2e6) while s <= s do end",
}
QUICK = "EVAL", "return redis.call('incr', KEYS[1])", 1, "quick"
MANY = 100_000
# In a grouped bucket, in this order: the commands of a MULTI, and the reply to the last one.
STEPS: dict[str, tuple[list[tuple[object, ...]], int]] = {
    "RPUSH": ([("RPUSH", "list", *range(MANY))], MANY),
    "COPY of a list": ([("COPY", "list", "copy"), ("LLEN", "copy")], MANY),
    "LTRIM": ([("LTRIM", "list", 0, 9), ("LLEN", "list")], 10),
    "LPOP": ([("LPOP", "copy", MANY), ("LLEN", "copy")], 0),
    "ZADD": ([("ZADD", "scores", *(number // 2 for number in range(2 * MANY)))], MANY),
    "RENAME of a sorted set": ([("RENAME", "scores", "renamed"), ("ZCARD", "renamed")], MANY),
    "20,000 HSETs": ([*(("HSET", "hash", number, 1) for number in range(20_000)), ("HLEN", "hash")], 20_000),
    "10,000 keys": ([("INCR", f"key{number}") for number in range(10_000)], 1),
}


def send_slow(port: int, script: str, key: str, until_s: float) -> int:
    """Returns how many were stopped at a limit. The others were refused, because they had waited too long to begin."""
    stopped = 0
    with redis.Redis(port=port, socket_timeout=120) as client:
        while time.monotonic() < until_s:
            pipeline = client.pipeline(transaction=False)
            for number in range(PIPELINE):
                pipeline.eval(f"redis.call('set', KEYS[1], 1) {script}", 1, f"{key}:{number}")
            stopped += sum("stopped at a limit" in str(reply) for reply in pipeline.execute(raise_on_error=False))
        if client.exists(*(f"{key}:{number}" for number in range(PIPELINE))):
            raise BenchmarkError(f"a stopped script has changed its key: {script}")
    return stopped


def send_step(port: int, lines: list[tuple[object, ...]], expected: int) -> int:
    with redis.Redis(port=port, db=1, socket_timeout=120) as client:
        transaction = client.pipeline()
        for line in lines:
            transaction.execute_command(*line)
        if (reply := transaction.execute()[-1]) != expected:
            raise BenchmarkError(f"{lines[-1][0]} has replied {reply}, and not {expected}")
    return 1


def stand_by(trial: Trial, title: str, ports: list[int], senders: list[Future[int]]) -> list[str]:
    """Until the senders have ended. Returns a row of the table."""
    nodes = [(trial.enter_context(redis.Redis(port=port)), servers.pids_listening([port])) for port in ports]
    turns = cycle(product([("INCR", "count"), ("GET", "count"), QUICK], nodes))
    waits_ms, busy_ms = [0.0], 0.0
    while not all(each.done() for each in senders):
        line, (bystander, pids) = next(turns)
        began_s, used_s = time.monotonic(), servers.cpu_seconds(pids)
        bystander.execute_command(*line)
        waits_ms.append(1000 * (time.monotonic() - began_s))
        busy_ms = max(busy_ms, 1000 * (servers.cpu_seconds(pids) - used_s))
        time.sleep(0.005)
    trial.expect(max(waits_ms) < WAIT_MS_MAX, f"{title}: the bystander has waited {max(waits_ms):.0f} ms")
    figures = sum(each.result() for each in senders), len(waits_ms), max(waits_ms), busy_ms
    return [title, *(f"{each:.0f}" for each in figures)]


def check(trial: Trial, seconds: float, only: list[str]) -> None:
    rows, limit = [], f"--script-ms-max={seconds * 1000 / PIPELINE / CONNECTIONS:.0f}"
    ports = [node.port for node in servers.serve(trial, trial.directory, "--membership", "lan", limit)]
    subprocess.check_output([servers.RINGWISE, "bucket", "set", "1", "--grouped", f"--port={ports[0]}"])
    # Processes, so that their work does not count as the wait of the bystander.
    pool = trial.enter_context(ProcessPoolExecutor(CONNECTIONS))
    for title, script in SCRIPTS.items() if "scripts" in only else ():
        until_s = time.monotonic() + seconds
        senders = [pool.submit(send_slow, ports[0], script, f"slow{each}", until_s) for each in range(CONNECTIONS)]
        rows.append(stand_by(trial, title, ports, senders))
    for title, step in STEPS.items() if "steps" in only else ():
        rows.append(stand_by(trial, title, ports, [pool.submit(send_step, ports[0], *step)]))
    headings = (
        "work",
        "ended",
        "commands of the bystander",
        "longest wait, ms",
        "most processor time of its node in one, ms",
    )
    trial.table("Scripts that run into their limits, and large steps", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each kind of script")
    parser.add_some_of("--only", ["scripts", "steps"])
    parser.run(check)
