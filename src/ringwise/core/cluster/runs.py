"""Finds the runs of a table. A *run* is a sequence of adjacent slots with the same preference list (T1).

Each run is one range in the reply to CLUSTER SLOTS, which every cluster client reads when it connects and after a redirection.
So placement.py moves whole runs, and regrouping.py merges short ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain, groupby, pairwise

from ringwise.core.cluster.document import PreferenceList

SEGMENTS_MIN = 256  # With fewer, a node shares slots with too few others to hand its own over directly when it leaves.


def runs_of(table: Iterable[object]) -> list[range]:
    """Returns the range of indexes of each run of equal adjacent entries in the table."""
    ends = accumulate((len(list(run)) for _, run in groupby(table)), initial=0)
    return [range(start, end) for start, end in pairwise(ends)]


def segments_of(table: Sequence[object]) -> list[range]:
    """Returns for each slot its *segment*: the range of adjacent slots with the same owners that the planner moves together.

    A short run of such slots is one segment. A long run is cut at fixed slots, so all plans together add at most SEGMENTS_MIN
    cuts.
    """
    longest = max(1, len(table) // SEGMENTS_MIN)
    segments: list[range] = []
    for run in runs_of(table):
        cuts = range(run.start - run.start % longest + longest, run.stop, longest) if len(run) > longest else ()
        for start, end in pairwise((run.start, *cuts, run.stop)):
            segments += [range(start, end)] * (end - start)
    return segments


def coalesced(table: Sequence[PreferenceList], most: int) -> list[PreferenceList]:
    """Returns the sorted owners of each slot, simplified so that there are at most `most` runs of slots with equal owners.

    Short runs are merged, and get the nodes that hold most of their slots. The result ignores shares, racks and hosts.
    """
    sets = [tuple(sorted(owners)) for owners in table]
    runs = runs_of(sets)
    shortest = 1
    while len(merged := _merged(runs, shortest)) > most:
        shortest += 1
    for run in merged:
        held = Counter(chain.from_iterable(sets[run.start : run.stop]))
        owners = tuple(sorted(node for node, _ in held.most_common(len(sets[run.start]))))
        sets[run.start : run.stop] = [owners] * len(run)
    return sets


def _merged(runs: Sequence[range], shortest: int) -> list[range]:
    """Merges adjacent ranges of slots, so that each resulting range but the last has at least `shortest` slots."""
    starts = [0]
    for run in runs:
        if run.start - starts[-1] >= shortest:
            starts.append(run.start)
    return [range(start, end) for start, end in pairwise([*starts, runs[-1].stop])]
