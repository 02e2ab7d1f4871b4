"""A busy machine makes a node slower, not wrong: long pipelines get no error from nodes that are short of processor time.

    python -m checks.busy [--share 0.05] [--neighbours 20 --share 0.5] [--only 'SET NX,SADD']

Each of three nodes gets a twentieth of a core. With `--neighbours`, the nodes and so many busy processes share `--share` of a
core instead. It needs root. Exits with 1 if a reply is not that of Redis.
"""

import argparse
import socket
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import hiredis
from harness import report, servers
from harness.generator import command
from harness.servers import BenchmarkError, Process
from harness.shares import capped

SILENCE_SECONDS_MAX = 300.0
MEMBERS = 20_000

Pipeline = list[tuple[bytes, object]]  # requests, with their right replies


def pipelines() -> dict[str, Pipeline]:
    members = [b"member:%d" % number for number in range(MEMBERS)]
    return {
        "SET NX": [(command(b"SET", b"lock:%d" % number, b"x", b"NX"), b"OK") for number in range(5_000)],
        "SADD": [(command(b"SADD", b"set:%d" % number, *members), MEMBERS) for number in range(10)],
        "INCR": [(command(b"INCR", b"counter:%d" % (number % 500)), number // 500 + 1) for number in range(5_000)],
        "SET": [(command(b"SET", b"key:%d" % number, b"x" * 100), b"OK") for number in range(20_000)],
    }


def wrong_replies(port: int, pipeline: Pipeline) -> Counter[str]:
    reader, wrong = hiredis.Reader(), Counter[str]()
    with socket.create_connection(("127.0.0.1", port), SILENCE_SECONDS_MAX) as connection:
        data = b"".join(request for request, _ in pipeline)
        threading.Thread(target=connection.sendall, args=(data,), daemon=True).start()
        for _, right in pipeline:
            while (reply := reader.gets()) is False:
                if not (received := connection.recv(65536)):
                    raise BenchmarkError("the node closed the connection")
                reader.feed(received)
            if reply != right:
                wrong[str(reply)] += 1
    return wrong


def check(share: float, neighbours: int, only: Sequence[str]) -> None:
    rows, failures = [], []
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-busy-")))
        system = servers.ringwise(stack, directory / "cluster", "quorum")
        # They spin only once they are in the group.
        spin = ["sh", "-c", f"until [ -e {directory}/go ]; do sleep 0.2; done; while :; do :; done"]
        busy = [Process(spin, directory / "neighbours.log") for _ in range(neighbours)]
        together = [*system.pids, *(process.popen.pid for process in busy)]
        for pids in [together] if busy else [[pid] for pid in system.pids]:
            stack.enter_context(capped(pids, share))
        for process in busy:
            stack.callback(process.stop)
        (directory / "go").touch()
        for name, pipeline in pipelines().items():
            if name in only or not only:
                began = time.monotonic()
                wrong = wrong_replies(system.ports[0], pipeline)
                rows.append([name, f"{len(pipeline):,}", f"{time.monotonic() - began:.1f}", f"{wrong.total():,}"])
                failures += [f"{name}: {count:,} times {reply}" for reply, count in wrong.most_common(3)]
                report.say(" ".join(rows[-1]))
    print(report.markdown_table(("pipeline", "requests", "seconds", "wrong replies"), rows))
    if failures:
        raise BenchmarkError("\n".join(failures))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m checks.busy", description=__doc__.partition("\n")[0])
    parser.add_argument("--share", type=float, default=0.05, help="of a core (default 0.05)")
    parser.add_argument("--neighbours", type=int, default=0, help="busy processes that share it with the nodes")
    parser.add_argument("--only", type=lambda text: text.split(","), default=[], help="these pipelines alone")
    return servers.run_to_the_end(partial(check, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
