"""Keys a second that a new node copies from idle donors, beside release 10cd5ed (T4).

    python -m checks.join_speed [--keys 400000] [--bytes 100]

Three nodes have the keys, and a fourth one joins. The time counts while it copies, without the pauses between two steps of the
change, which do not grow with the data. Exits with 1 below `TIMES_MIN`.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path

from bench.one_node import send_all
from bench.refill import info
from harness import generator, report, servers

from checks import releases

LOOK_S = 0.1
COPY_S_MAX = 600.0
TIMES_MIN = 5.0


def copy_rate(directory: Path, behind: Sequence[str], keys: int, value_bytes: int) -> float:
    """Keys a second."""
    with ExitStack() as stack:
        donors = servers.serve(stack, directory, behind=behind)
        first, value = donors[0].port, b"v" * value_bytes
        send_all(first, "0", (generator.command(b"SET", generator.key_of(number), value) for number in range(keys)))
        servers.running("donors", "the donors", [node.port for node in donors]).settle()

        port = servers.free_ports([0, 1, 2, 3])
        options = [f"--{name}port={port + at}" for at, name in enumerate(("", "http-", "peer-", "cluster-"))]
        options += [f"--data-dir={directory / 'n4'}", f"--join=127.0.0.1:{first + 2000}", "--membership=local"]
        new = servers.Node("n4", port, directory / "n4", directory / "n4.log", options)
        stack.callback(new.stop)
        new.start(behind)
        servers.until(new.answers, "n4 answers")

        def look() -> tuple[int, float]:
            time.sleep(LOOK_S)
            return int(info(port)["fill_received"]), time.monotonic()

        looks = [look()]
        while looks[-1][0] < 0.73 * keys:  # its share is three quarters
            looks.append(look())
            if looks[-1][1] > looks[0][1] + COPY_S_MAX:
                raise servers.BenchmarkError(f"{looks[-1][0]:,} keys were copied in {COPY_S_MAX:.0f} s")
    copying = [(a, b) for a, b in pairwise(looks) if b[0] > a[0]]
    return sum(b[0] - a[0] for a, b in copying) / sum(b[1] - a[1] for a, b in copying)


def run(keys: int, value_bytes: int) -> None:
    with tempfile.TemporaryDirectory(prefix="ringwise-bench-") as name:
        directory = Path(name)
        release = releases.check_out(releases.SECOND, directory / "release")
        before = copy_rate(directory / "before", release, keys, value_bytes)
        now = copy_rate(directory / "now", (), keys, value_bytes)
    print(f"keys a second: {before:,.0f} with {releases.SECOND}, {now:,.0f} now, which is {now / before:.1f} times")
    print(report.machine_text(report.machine()))
    if now < TIMES_MIN * before:
        raise servers.BenchmarkError(f"less than {TIMES_MIN:g} times as fast")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m checks.join_speed", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--keys", type=int, default=400_000)
    parser.add_argument("--bytes", type=int, default=100, help="of a value")
    given = parser.parse_args()
    return servers.run_to_the_end(partial(run, given.keys, given.bytes))


if __name__ == "__main__":
    sys.exit(main())
