"""Places on a sphere as the scores of a sorted set, with the same numbers as in Redis, so that an imported index works.

The map is a grid of 2**26 columns and as many rows. A score interleaves the bits of a column and a row (Z-order), so each aligned
square of the grid is one range of scores. Geohash libraries do not serve here, because their grid reaches to the poles.
"""

from __future__ import annotations

from math import asin, cos, degrees, isfinite, pi, radians, sin, sqrt
from typing import NamedTuple

LONGITUDE_MAX = 180.0
LATITUDE_MAX = 85.05112878  # where the map of Web Mercator ends
EARTH_RADIUS_M = 6372797.560856
_CELLS = 2**26
_ROUNDING_M = 1.0  # more than the diagonal of a cell
_SQUARES_ACROSS = 4  # at most, about: smaller squares have fewer members outside the area, but each costs two look-ups
_BASE_32 = b"0123456789bcdefghjkmnpqrstuvwxyz"


class Place(NamedTuple):
    longitude: float
    latitude: float

    @staticmethod
    def of(score: float) -> Place:
        """Returns the middle of the score's cell. Every float gives some place, because ZADD may have written any score."""
        bits = f"{int(score) % 2**64 if isfinite(score) else 0:064b}"
        return Place(_middle(int(bits[::2], 2), LONGITUDE_MAX), _middle(int(bits[1::2], 2), LATITUDE_MAX))

    def score(self) -> int:
        return _interleaved(_cell(self.longitude, LONGITUDE_MAX), _cell(self.latitude, LATITUDE_MAX))

    def standard_hash(self) -> bytes:
        """Returns the place as GEOHASH shows it: ten characters of the standard geohash, followed by "0"."""
        bits = _interleaved(_cell(self.longitude, LONGITUDE_MAX), _cell(self.latitude, 90.0))
        return bytes(_BASE_32[bits >> shift & 31] for shift in range(47, 0, -5)) + b"0"

    def distance_m(self, other: Place) -> float:
        """Returns the distance to another place in metres, by the haversine formula."""
        own = radians(self.latitude)
        theirs = radians(other.latitude)
        north = sin((theirs - own) / 2)
        east = sin((radians(other.longitude) - radians(self.longitude)) / 2)
        return 2 * EARTH_RADIUS_M * asin(min(1.0, sqrt(north * north + cos(own) * cos(theirs) * east * east)))

    def least_distance_m(self, square: range) -> float:
        """Returns a lower bound of the distance to the places in an aligned square, which is given by its scores."""
        (west, south) = Place.of(square[0])
        (east, north) = Place.of(square[-1])
        longitude, latitude = self
        across = 0.0 if west <= longitude <= east else min((west - longitude) % 360, (longitude - east) % 360)
        along = max(south - latitude, latitude - north, 0.0)
        narrowing = cos(radians(latitude)) * cos(radians(max(-south, north)))
        haversine = sin(radians(along) / 2) ** 2 + narrowing * sin(radians(across) / 2) ** 2
        return 2 * EARTH_RADIUS_M * asin(min(1.0, sqrt(haversine))) - _ROUNDING_M


class Area(NamedTuple):
    """The shape of a search: a circle or a box, given by how many metres it reaches east and north of its centre."""

    east_m: float
    north_m: float
    is_box: bool

    def distance_within(self, centre: Place, place: Place) -> float | None:
        """Returns the distance in metres from the centre to a place, or None if the place is outside the area."""
        if not self.is_box:
            return distance_m if (distance_m := centre.distance_m(place)) <= self.east_m else None
        corner = Place(centre.longitude, place.latitude)
        is_inside = corner.distance_m(centre) <= self.north_m and corner.distance_m(place) <= self.east_m
        return centre.distance_m(place) if is_inside else None

    def score_ranges(self, centre: Place) -> list[range]:
        """Returns ranges of scores that cover the area around a centre, and perhaps more. They ascend, and do not overlap."""
        reach = degrees(self.north_m / EARTH_RADIUS_M)
        south = max(centre.latitude - reach, -LATITUDE_MAX)
        north = min(centre.latitude + reach, LATITUDE_MAX)
        rows = _cells(south, north, LATITUDE_MAX)
        columns = self._columns(centre.longitude, max(-south, north))
        shift = (max(len(rows), sum(map(len, columns))) // _SQUARES_ACROSS).bit_length()
        squares = {
            _interleaved(column, row)
            for span in columns
            for column in range(span[0] >> shift, (span[-1] >> shift) + 1)
            for row in range(rows[0] >> shift, (rows[-1] >> shift) + 1)
        }
        return [range(square * 4**shift, (square + 1) * 4**shift) for square in sorted(squares)]

    def _columns(self, longitude: float, farthest_latitude: float) -> list[range]:
        """Returns the grid columns that the area covers at its widest latitude: one range, or two across the date line."""
        half_chord = sin(min(self.east_m / EARTH_RADIUS_M, pi) / 2) / cos(radians(farthest_latitude))
        reach = degrees(2 * asin(min(half_chord, 1.0)))
        spans = (_cells(longitude + turn - reach, longitude + turn + reach, LONGITUDE_MAX) for turn in (-360, 0, 360))
        return [span for span in spans if span]


def _cell(angle: float, limit: float) -> int:
    """Returns the column or row of an angle between -`limit` and `limit`. The limit itself falls into an extra cell."""
    return int((angle + limit) / (2 * limit) * _CELLS)


def _cells(low: float, high: float, limit: float) -> range:
    """Returns the range of grid columns or rows between two angles, with one more on each side to allow for rounding."""
    return range(max(_cell(low, limit) - 1, 0), min(_cell(high, limit) + 1, _CELLS) + 1)


def _middle(cell: int, limit: float) -> float:
    low = cell / _CELLS * 2 * limit - limit
    high = (cell + 1) / _CELLS * 2 * limit - limit
    return min((low + high) / 2, limit)


def _interleaved(column: int, row: int) -> int:
    """Returns a cell's score, which interleaves the bits of column and row. Binary digits read in base 4 leave the gaps."""
    return 2 * int(f"{column:b}", 4) + int(f"{row:b}", 4)
