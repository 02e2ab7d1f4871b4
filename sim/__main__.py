"""`python -m sim`: run histories.

    python -m sim --seeds 200                 the first 200 seeds, on all processors
    python -m sim --seeds 3000 --resume FILE  the same, in parts: what the file has is not run again with the same code
    python -m sim --seed 17 --trace           one of them again, with every event
    python -m sim --seed 17 --trace --key k3  the same, without the messages that do not name this key
    python -m sim --linearizable              200 seeds with clients that use linearizable keys
    python -m sim --datacenters               200 seeds with two or three data centres
    python -m sim --machines                  200 seeds with several processes on each host; also with --queues
    python -m sim --mixed                     200 seeds, each with a combination of features
    python -m sim --races                     the same with only racing steps, and more faults that hit them
    python -m sim --across                    the same, with steps across groups
    python -m sim --queues                    200 seeds with workers, while one owner is away or the cluster is split
    python -m sim --impatient                 200 seeds with clients that give up, and write again through another node
    python -m sim --copies                    200 seeds in which a disk is put back, cloned or moved
    python -m sim --healing                   200 seeds in which the cluster heals without an operator
    python -m sim --undo                      200 seeds in which a flush is undone, while nodes and the command die
    python -m sim --crash-points              a power failure at each durable step of changes of the members
    python -m sim --pairs 3                   stale reads for each pair of R and W

The exit code is 1 if a history breaks a promise, or if too few of them count. The package says how to read a failing history.
"""

import argparse
import gc
import hashlib
import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path

from sim.copies import run_copies
from sim.crash_points import CHANGES, CrashPoint, crash_points, run_point
from sim.healing import run_healing
from sim.impatient import run_impatient
from sim.jobs import run_jobs
from sim.mixed import run_across, run_mixed, run_races
from sim.notes import add_note, read_notes
from sim.quorum_pairs import count_stale_reads
from sim.simulator import Report, run
from sim.undo import run_undo

UNCOUNTED_SHARE_MAX = 0.1  # A run fails if more histories have too few operations, faults or acknowledgements.
GARBAGE_MIN = 200_000  # The garbage collector runs after so many allocations.
ROOT = Path(__file__).parent.parent


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m sim", description=__doc__.partition("\n")[0])
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seeds", type=int, default=200, metavar="N", help="run N seeds (default: %(default)s)")
    which.add_argument("--seed", type=int, metavar="N", help="run this seed alone")
    which.add_argument("--crash-points", type=int, nargs="?", const=1, metavar="N", help="run every Nth (default: all)")
    which.add_argument("--crash-point", type=CrashPoint.parse, metavar="POINT", help="run this crash point alone")
    which.add_argument("--pairs", type=int, metavar="N", help="run N seeds of each pair of R and W")
    parser.add_argument("--first", type=int, default=1, metavar="N", help="the first of several seeds (default: 1)")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, metavar="N", help="number of processes")
    parser.add_argument("--nodes", type=int, default=0, metavar="N", help="at least so many nodes in each history")
    parser.add_argument("--linearizable", action="store_true", help="all clients use linearizable keys")
    parser.add_argument("--datacenters", action="store_true", help="the nodes are in two or three data centres")
    parser.add_argument("--machines", action="store_true", help="each host has several processes")
    parser.add_argument("--mixed", action="store_true", help="each seed draws a combination of features")
    parser.add_argument("--races", action="store_true", help="as --mixed, with only racing steps and more faults")
    parser.add_argument("--across", action="store_true", help="as --races, with steps across groups")
    parser.add_argument("--queues", action="store_true", help="workers take jobs amid kills and partitions")
    parser.add_argument("--impatient", action="store_true", help="clients give up, and write through another node")
    parser.add_argument("--copies", action="store_true", help="a disk is put back, cloned or moved")
    parser.add_argument("--healing", action="store_true", help="the cluster heals without an operator")
    parser.add_argument("--undo", action="store_true", help="a flush is undone, while nodes and the command die")
    parser.add_argument("--resume", type=Path, metavar="FILE", help="note each result here, and go on where it stopped")
    parser.add_argument("--trace", action="store_true", help="with one history: print every event")
    parser.add_argument("--key", default="", metavar="KEY", help="with --trace: only messages with this key")
    options = parser.parse_args(arguments)
    if options.pairs is not None:
        return run_pairs(options.pairs, options.jobs)
    history = partial(run, nodes=options.nodes, linearizable=options.linearizable, datacenters=options.datacenters)
    kinds = {
        "queues": run_jobs,
        "impatient": run_impatient,
        "across": run_across,
        "races": run_races,
        "mixed": run_mixed,
        "copies": run_copies,
        "healing": run_healing,
        "undo": run_undo,
    }
    if kind := next((name for name in kinds if getattr(options, name)), None):
        if any(history.keywords.values()) or options.crash_points or options.crash_point:
            parser.error(f"with --{kind}, the seed draws the nodes, data centres, commands and faults")
        history = partial(kinds[kind])
    if options.machines:
        if kind not in (None, "queues") or options.datacenters or options.nodes:
            parser.error("--machines goes only with --linearizable or --queues")
        history = partial(history, machines=True)
    if options.seed is not None:
        return run_one(partial(history, options.seed), options.trace, options.key)
    if options.crash_point is not None:
        return run_one(partial(run_point, options.crash_point), options.trace, options.key)
    if options.crash_points is not None:
        return run_crash_points(options.crash_points, options.jobs, options.resume)
    seeds = range(options.first, options.first + options.seeds)
    return run_many(history, seeds, options.jobs, options.resume)


def run_one(history: Callable[..., Report], trace: bool, key: str) -> int:
    """Runs one history, prints its report, and returns the exit code. A trace leaves out the messages that do not contain
    `key`.
    """

    def write(line: str) -> None:
        if key in line or ">" not in line:  # Only the line of a message has a ">", between sender and receiver.
            print(line)

    report = history(write=write if trace else None)
    print(report)
    return 1 if report.violations else 0


def run_many(history: partial[Report], seeds: range, jobs: int, notes: Path | None) -> int:
    """Runs the history of each seed in `jobs` processes, prints a summary, and returns the exit code."""
    began = time.perf_counter()
    reports = run_all(history, seeds, jobs, notes, f"{history.func.__name__} {history.keywords}")
    seconds = time.perf_counter() - began
    failing = [report for report in reports if report.violations]
    uncounted = [report for report in reports if not report.counts]
    operations = sum(report.operations for report in reports)
    acknowledged = sum(report.acknowledged for report in reports)
    print(
        f"\n{len(reports)} histories in {seconds:.0f} s: {operations:,} operations, {acknowledged / operations:.0%} of them "
        f"acknowledged, {sum(report.faults for report in reports):,} faults; "
        f"{len(uncounted)} do not count, {len(failing)} fail"
    )
    if uncounted:
        print(
            "too few operations, faults or acknowledgements, so not counted: "
            + ", ".join(report.name for report in uncounted)
        )
    for report in failing:
        print(f"failing: {report.command} --trace")
    return 1 if failing or len(uncounted) > UNCOUNTED_SHARE_MAX * len(reports) else 0


def run_crash_points(every: int, jobs: int, notes: Path | None) -> int:
    points = [point for change in CHANGES for point in crash_points(change, every)]
    reports = run_all(run_point, points, jobs, notes, "crash points")
    failing = [report for report in reports if report.violations]
    print(f"\n{len(reports)} crash points, {len(failing)} fail")
    for report in failing:
        print(f"failing: {report.command} --trace")
    return 1 if failing else 0


def run_all[T](
    history: Callable[[T], Report], items: Sequence[T], jobs: int, notes: Path | None, options: str
) -> list[Report]:
    """Runs the history of each item in `jobs` processes, prints the new reports, and returns the reports of all items.

    Each new report is appended to the file `notes`. A history is not run again if that file has its report from a run with
    the same source code and the same `options`.
    """
    code = hashlib.sha256(options.encode())
    for path in sorted([*ROOT.glob("sim/**/*.py"), *ROOT.glob("src/**/*.py")]):
        code.update(path.read_bytes())
    version = code.hexdigest()
    known = {note["item"]: note["report"] for note in read_notes(notes) if note["version"] == version} if notes else {}
    left = [item for item in items if str(item) not in known]
    # With Python's own threshold, the search for garbage takes a tenth of the time.
    begin = partial(gc.set_threshold, GARBAGE_MIN)
    with (
        ProcessPoolExecutor(max_workers=jobs, initializer=begin) as pool,
        (notes or Path(os.devnull)).open("a") as file,
    ):
        for item, report in zip(left, pool.map(history, left, chunksize=1), strict=True):
            print(report, flush=True)
            known[str(item)] = asdict(report)
            add_note(file, {"version": version, "item": str(item), "report": known[str(item)]})
    return [Report(**known[str(item)]) for item in items]


def run_pairs(seeds: int, jobs: int) -> int:
    """Counts stale reads for each pair of R and W, and returns the exit code. They must occur exactly where R + W <= 3."""
    pairs = [(r, w) for r in (1, 2, 3) for w in (1, 2, 3)]
    right = True
    with ProcessPoolExecutor(max_workers=jobs) as pool:
        results = pool.map(partial(count_stale_reads, seeds=range(1, seeds + 1)), pairs)
        for (r, w), result in zip(pairs, results, strict=True):
            as_expected = bool(result.stale) == (r + w <= 3)
            right &= as_expected and not result.violations
            print(f"R={r} W={w}  {result}  {'' if as_expected else 'WRONG'}", flush=True)
            for violation in result.violations:
                print("   ", violation)
    return 0 if right else 1


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of an immutable map depends on it, and so does a history
        command = [sys.executable, "-m", "sim", *sys.argv[1:]]
        os.execve(sys.executable, command, {**os.environ, "PYTHONHASHSEED": "0"})
    sys.exit(main())
