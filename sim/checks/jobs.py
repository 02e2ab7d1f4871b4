"""Workers at the default level, while one node is cut off or dead, or the cluster is split (R19, R23).

given      no job, no reply of INCR and no state that a WATCH has seen goes to two clients
taken      a pop has a known outcome unless its own node fails or the cluster is split, and only the other pops account for
           missing jobs
"""

from collections.abc import Callable, Collection, Iterator, Sequence

from sim.history import Operation, Violation


def check_jobs(
    operations: Sequence[Operation], jobs: Collection[bytes], was_away: Callable[[Operation], bool]
) -> Iterator[Violation]:
    """Yields a violation for each job or counter value that two clients got, and for jobs that may have been lost.

    `operations` are all operations on one key, and must have emptied the queue. `jobs` is empty for a counter. `was_away`
    tells whether an operation's node had a fault, which excuses an unknown outcome.
    """
    key = operations[0].key
    takers = dict[object, Operation]()
    for each in operations:
        for got in _got_by(each) if each.outcome == "ok" else ():
            if (first := takers.setdefault(got, each)) is not each:
                yield Violation("given", key, f"{first} and {each} have both got {got!r}", (first, each))
    unknown = [each for each in operations if each.outcome in ("unknown", "open")]
    for each in unknown if jobs else ():
        if not was_away(each):
            yield Violation("taken", key, f"{each} may have lost a job, although its node had no fault", (each,))
    if len(missing := [job for job in jobs if job not in takers]) > len(unknown):
        yield Violation("taken", key, f"nobody has got {missing}")


def _got_by(operation: Operation) -> Iterator[object]:
    if operation.call[0] == b"WATCH":
        watched, state, *_, executed = operation.reply
        if executed and watched == b"OK" and not isinstance(state, Exception):
            yield state
    elif operation.call[0] == b"INCR":
        yield operation.reply
    else:
        yield from _jobs_in(operation.reply)


def _jobs_in(reply: object) -> Iterator[bytes]:
    if isinstance(reply, list):
        for part in reply:
            yield from _jobs_in(part)
    elif isinstance(reply, bytes) and reply.startswith(b"job"):
        yield reply
