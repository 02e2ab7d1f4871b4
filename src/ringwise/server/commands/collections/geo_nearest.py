"""Finds the places that are nearest to a centre, by a best-first search.

The squares of geohash.py form a quadtree, and ranks tell how many members each has. The search always opens the nearest square,
and divides it if it is crowded. So the work depends on the number of places that are wanted, and hardly on the area.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from heapq import heappop, heappush, heapreplace
from itertools import repeat

from ringwise.core.data.types.sorted_set import Ranked, members_between, rank_of
from ringwise.core.slices import paced
from ringwise.server.commands.collections.geohash import Area, Place

CROWDED_FROM = 24  # members: to divide a square costs about as much as to measure half of these
_SQUARES_AT_ONCE = 32  # between two pauses


def nearest(all_: Ranked, centre: Place, area: Area, count: int) -> Iterator[tuple[float, float, bytes]]:
    """Yields the distance in metres, the score and the name of at least the `count` nearest members, unsorted. It may pause."""
    rank_at = cache(lambda score: rank_of(all_, (float(score), b"")))
    squares = sorted((centre.least_distance_m(each), each.start, each.stop) for each in area.score_ranges(centre))
    shortest: list[float] = []  # a heap of the `count` shortest distances so far, negated
    reach_m = area.east_m + area.north_m  # no place of a circle or a box is farther
    for _ in paced(repeat(None), _SQUARES_AT_ONCE):
        if not squares or squares[0][0] > reach_m:
            return
        _, start, stop = heappop(squares)
        first = rank_at(start)
        end = rank_at(stop)
        quarter = (stop - start) // 4
        if quarter and end - first >= CROWDED_FROM:
            for low in range(start, stop, quarter):
                heappush(squares, (centre.least_distance_m(range(low, low + quarter)), low, low + quarter))
            continue
        for score, member in paced(members_between(all_, first, end)):
            distance_m = area.distance_within(centre, Place.of(score))
            if distance_m is not None and distance_m <= reach_m:
                (heappush if len(shortest) < count else heapreplace)(shortest, -distance_m)
                if len(shortest) == count:
                    reach_m = -shortest[0]
                yield distance_m, score, member
