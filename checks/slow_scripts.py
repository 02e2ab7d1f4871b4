"""How long other clients of a node wait while scripts run into their limits there.

    python -m checks.slow_scripts [--seconds 5]

Three connections each send pipelines of four such scripts. A bystander sends INCR, GET and a quick script to the same node.
Ends with 1 if it waits 250 ms or gets an error, or if a stopped script has changed its key.
"""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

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


def check(trial: Trial, seconds: float) -> None:
    rows = []
    port = servers.serve(trial, trial.directory, "--membership", "lan")[0].port
    pids = servers.pids_listening([port])
    bystander = trial.enter_context(redis.Redis(port=port))
    pool = trial.enter_context(ThreadPoolExecutor(CONNECTIONS))
    bystander.execute_command(*QUICK)
    for title, script in SCRIPTS.items():
        until_s, waits_ms, busy_ms = time.monotonic() + seconds, [], 0.0
        senders = [pool.submit(send_slow, port, script, f"slow{each}", until_s) for each in range(CONNECTIONS)]
        lines = cycle([("INCR", "count"), ("GET", "count"), QUICK])
        while not all(each.done() for each in senders):
            began_s, used_s = time.monotonic(), servers.cpu_seconds(pids)
            bystander.execute_command(*next(lines))
            waits_ms.append(1000 * (time.monotonic() - began_s))
            busy_ms = max(busy_ms, 1000 * (servers.cpu_seconds(pids) - used_s))
            time.sleep(0.005)
        trial.expect(max(waits_ms) < WAIT_MS_MAX, f"{title}: the bystander has waited {max(waits_ms):.0f} ms")
        figures = sum(each.result() for each in senders), len(waits_ms), max(waits_ms), busy_ms
        rows.append([title, *(f"{each:.0f}" for each in figures)])
    headings = (
        "script",
        "stopped",
        "commands of the bystander",
        "longest wait, ms",
        "most processor time of the node in one, ms",
    )
    trial.table("Scripts that run into their limits", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each kind of script")
    parser.run(check)
