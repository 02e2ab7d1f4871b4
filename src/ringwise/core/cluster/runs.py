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
    ends = accumulate((len(list(run)) for _, run in groupby(table)), initial=0)
    return [range(start, end) for start, end in pairwise(ends)]


def segments_of(table: Sequence[object]) -> list[range]:
    """Returns each slot's *segment*: the adjacent slots that should move together with it. That is the slot's whole run,
    unless the run is long. Long runs are always cut at the same slots, so that repeated rebalancing adds few cuts.
    """
    longest = max(1, len(table) // SEGMENTS_MIN)
    segments: list[range] = []
    for run in runs_of(table):
        cuts = range(run.start - run.start % longest + longest, run.stop, longest) if len(run) > longest else ()
        for start, end in pairwise((run.start, *cuts, run.stop)):
            segments += [range(start, end)] * (end - start)
    return segments


def coalesced(table: Sequence[PreferenceList], most: int) -> list[PreferenceList]:
    """Merges short runs until at most `most` are left. A merged run gets the nodes that hold most of its slots, so the result may
    be uneven, and may put several copies on one rack or host.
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
