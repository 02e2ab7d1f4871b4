"""A busy machine makes a node slower, not wrong: long pipelines get no error from nodes that are short of processor time.

    python -m checks.busy [--share 0.05] [--neighbours 20] [--only 'SET NX,SADD'] [--seconds 60]

Each of three nodes gets a twentieth of a core, which needs root. With `--neighbours`, the nodes have no cap instead, and compete
with so many busy processes for all processor time that this program may use.

Exits with 1 if a reply is not that of Redis, or if a pipeline gets none. With `--seconds`, a pipeline ends at its first reply
after that time, and the replies so far count.
"""

import argparse
import socket
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from math import inf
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


def replies_to(port: int, pipeline: Pipeline) -> Iterator[object]:
    reader = hiredis.Reader()
    with socket.create_connection(("127.0.0.1", port), SILENCE_SECONDS_MAX) as connection:

        def send() -> None:
            with suppress(OSError):  # the pipeline was ended early, or the reader says what is wrong
                connection.sendall(b"".join(request for request, _ in pipeline))

        threading.Thread(target=send, daemon=True).start()
        for _ in pipeline:
            while (reply := reader.gets()) is False:
                if not (received := connection.recv(65536)):
                    raise BenchmarkError("the node closed the connection")
                reader.feed(received)
            yield reply


def check(share: float, neighbours: int, only: Sequence[str], seconds: float) -> None:
    rows, failures = [], []
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-busy-")))
        system = servers.ringwise(stack, directory / "cluster", "quorum")
        for _ in range(neighbours):
            stack.callback(Process(["sh", "-c", "while :; do :; done"], directory / "neighbours.log").stop)
        for pid in () if neighbours else system.pids:
            stack.enter_context(capped([pid], share))
        for name, pipeline in pipelines().items():
            if name in only or not only:
                began, answered, wrong = time.monotonic(), 0, Counter[str]()
                for reply, (_, right) in zip(replies_to(system.ports[0], pipeline), pipeline, strict=True):
                    answered += 1
                    wrong.update([] if reply == right else [str(reply)])
                    if time.monotonic() > began + seconds:
                        break
                took = time.monotonic() - began
                rows.append([name, f"{answered:,} of {len(pipeline):,}", f"{took:.1f}", f"{wrong.total():,}"])
                failures += [f"{name}: {count:,} times {reply}" for reply, count in wrong.most_common(3)]
                report.say(" ".join(rows[-1]))
    print(report.markdown_table(("pipeline", "replies", "seconds", "wrong replies"), rows))
    if failures:
        raise BenchmarkError("\n".join(failures))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m checks.busy", description=__doc__.partition("\n")[0])
    parser.add_argument("--share", type=float, default=0.05, help="of a core for each node (default 0.05)")
    parser.add_argument("--neighbours", type=int, default=0, help="busy processes, in the place of the cap")
    parser.add_argument("--only", type=lambda text: text.split(","), default=[], help="these pipelines alone")
    parser.add_argument("--seconds", type=float, default=inf, help="for each pipeline (default: until its end)")
    return servers.run_to_the_end(partial(check, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
