"""The geo commands. An index is an ordinary sorted set whose scores are places (geohash.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Annotated, NamedTuple, TypeAlias

from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.types.combinations import Combination
from ringwise.core.data.types.or_map import SORTED, score_bytes
from ringwise.core.data.types.sorted_set import SCORE, Range, Ranked, ranked
from ringwise.core.operations import sorted_sets
from ringwise.core.operations.working_copy import NX, XX
from ringwise.core.slices import paced
from ringwise.server.commands.collections import combined
from ringwise.server.commands.collections.geo_nearest import nearest
from ringwise.server.commands.collections.geohash import LATITUDE_MAX, LONGITUDE_MAX, Area, Place
from ringwise.server.commands.collections.optional_store import LastOf, OptionalStore, Room
from ringwise.server.commands.collections.sorted_sets import Scores, score_in
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import check_key, limit_for
from ringwise.server.execute.function import Function, always
from ringwise.server.execute.long_replies import array_reply
from ringwise.server.execute.parser import AnyOf, Data, Key, Member, MemberPairs, Options, choice, followed
from ringwise.server.execute.shapes import Members, plan, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value, encode

_metres_in = choice("ERR unsupported unit provided. please use M, KM, FT, MI", M=1.0, KM=1000.0, FT=0.3048, MI=1609.34)
_Unit: TypeAlias = Annotated[float, _metres_in]


# -- single members


class _AddOptions(Options):
    conditions: Annotated[int, AnyOf(NX=NX, XX=XX, CH=sorted_sets.COUNTS_CHANGED)] = 0


def _placed(view: View, key: Key, options: _AddOptions, *rest: Data) -> tuple[bytes, int, int, list[bytes]]:
    """Parses GEOADD into the key, the size limit, the conditions, and a flat list of members and their encoded scores."""
    has_nx_and_xx = options.conditions & NX and options.conditions & XX
    if not rest or len(rest) % 3 or has_nx_and_xx:
        raise CommandError(SYNTAX)
    flat: list[bytes] = []
    for longitude, latitude, member in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        flat += member, score_bytes(float(_place_in(longitude, latitude).score()))
    return key, limit_for(view, set(rest[2::3]), SORTED.noun), options.conditions, flat


@step(
    prepare=_placed,
    splits=Members(width=3, first=lambda view, *values: len(view.arguments) - len(values[-1]) // 2 * 3),
    decides_if=lambda _key, _limit, conditions, _flat: conditions & (NX | XX) != 0,
)
def geoadd(view: View, key: bytes, limit: int, conditions: int, flat: MemberPairs) -> Value:
    return view.apply(key, sorted_sets.score_set, limit, conditions, *flat)


@read
def geopos(view: View, key: Key, *members: Member) -> Value:
    protocol = view.protocol
    return [_coordinates(each, protocol) if each else NULL_ARRAY[protocol] for each in _places(view, key, members)]


@read
def geohash(view: View, key: Key, *members: Member) -> Value:
    return [each.standard_hash() if each else None for each in _places(view, key, members)]


def _two(_view: View, key: Key, one: bytes, other: bytes, unit_m: _Unit = 1.0) -> tuple[bytes, float, bytes, bytes]:
    return key, unit_m, one, other


@read(prepare=_two)
def geodist(view: View, key: bytes, unit_m: float, *members: Member) -> Value:
    one, other = _places(view, key, members)
    return b"%.4f" % (one.distance_m(other) / unit_m) if one and other else None


def _places(view: View, key: bytes, members: Sequence[bytes]) -> Iterator[Place | None]:
    return (None if score is None else Place.of(score) for score in map(view.scores(key).get, paced(members)))


def _place_in(longitude: bytes, latitude: bytes) -> Place:
    place = Place(score_in(longitude), score_in(latitude))
    if abs(place.longitude) > LONGITUDE_MAX or abs(place.latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {place.longitude:f},{place.latitude:f}")
    return place


def _coordinates(place: Place, protocol: int) -> Value:
    texts = [(b"%.17f" % angle).rstrip(b"0").rstrip(b".") for angle in place]
    return [Encoded(b",%b\r\n" % text) if protocol == 3 else text for text in texts]


# -- the lines of searches


class _ResultOptions(Options):
    withdist: bool = False
    withhash: bool = False
    withcoord: bool = False
    direction: Annotated[int, LastOf(ASC=1, DESC=-1)] = 0
    count: int | None = None
    any: bool = False


class _RadiusOptions(_ResultOptions):
    store: Annotated[tuple[bool, bytes | None], LastOf(STORE=followed(False), STOREDIST=followed(True))] = (False, None)


class _SearchOptions(_ResultOptions):
    frommember: bytes | None = None
    fromlonlat: tuple[bytes, bytes] = (b"", b"")
    byradius: tuple[bytes, bytes] = (b"", b"")
    bybox: tuple[bytes, bytes, bytes] = (b"", b"", b"")


class _SearchStoreOptions(_SearchOptions):
    storedist: bool = False


class _Search(NamedTuple):
    centre: Place | bytes  # or the member that is there
    area: Area
    unit_m: float
    options: _ResultOptions
    stores_distances: bool = False
    target: bytes | None = None


_Parsed: TypeAlias = tuple[bytes, _Search]  # the key to search, and the search


def _around_place(view: View, key: Key, longitude: bytes, latitude: bytes, *words: bytes) -> _Parsed:
    return key, _around(view, _place_in(longitude, latitude), *words)


def _around_member(view: View, key: Key, member: bytes, *words: bytes) -> _Parsed:
    return key, _around(view, member, *words)


def _around(view: View, centre: Place | bytes, radius: bytes, unit: bytes, *words: bytes) -> _Search:
    circle = _circle(view, radius, unit)
    options = _RadiusOptions.of(view, words)
    search = _Search(centre, *circle, options, *options.store)
    if search.target is not None and view.name.endswith("_ro"):
        raise CommandError(SYNTAX)
    return _checked(view, search, "STORE option in GEORADIUS")


def _by_options(view: View, key: Key, options: _SearchOptions) -> _Parsed:
    centres = vars(options).keys() & {"frommember", "fromlonlat"}
    shapes = vars(options).keys() & {"byradius", "bybox"}
    if len(centres) > 1 or len(shapes) > 1:
        raise CommandError(SYNTAX)
    if not (centres and shapes):
        lacking = "BYRADIUS and BYBOX" if centres else "FROMMEMBER or FROMLONLAT"
        raise CommandError(f"ERR exactly one of {lacking} can be specified for {view.arguments[0].decode()}")
    centre = _place_in(*options.fromlonlat) if options.frommember is None else options.frommember
    shape = _box(view, *options.bybox) if "bybox" in shapes else _circle(view, *options.byradius)
    return key, _checked(view, _Search(centre, *shape, options))


def _with_target(view: View, target: Key, key: Key, options: _SearchStoreOptions) -> _Parsed:
    _, search = _by_options(view, key, options)
    return key, _checked(view, search._replace(stores_distances=options.storedist, target=target))


def _circle(view: View, radius: bytes, unit: bytes) -> tuple[Area, float]:
    if (reach := score_in(radius, "ERR need numeric radius")) < 0:
        raise CommandError("ERR radius cannot be negative")
    unit_m = _metres_in(view, unit)
    return Area(reach * unit_m, reach * unit_m, is_box=False), unit_m


def _box(view: View, width: bytes, height: bytes, unit: bytes) -> tuple[Area, float]:
    east = score_in(width, "ERR need numeric width") / 2
    north = score_in(height, "ERR need numeric height") / 2
    if min(east, north) < 0:
        raise CommandError("ERR height or width cannot be negative")
    unit_m = _metres_in(view, unit)
    return Area(east * unit_m, north * unit_m, is_box=True), unit_m


def _checked(view: View, search: _Search, store_name: str = "GEOSEARCHSTORE") -> _Search:
    options = search.options
    if options.count is not None and options.count <= 0:
        raise CommandError("ERR COUNT must be > 0")
    if search.target is not None:
        check_key(view, search.target)
        if options.withdist or options.withhash or options.withcoord:
            raise CommandError(f"ERR {store_name} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
    if options.any and not options.count:
        raise CommandError("ERR the ANY argument requires COUNT argument")
    return search


# -- searches


class _Match(NamedTuple):
    order: float  # the sort key: the distance, negated for DESC, or 0; ties go by score
    score: float
    member: bytes
    distance: float  # in the unit of the search


def _matches(view: View, key: bytes, search: _Search) -> list[_Match]:
    """Returns the members that a geo search finds, in the order of the reply, and at most as many as COUNT says."""
    options = search.options
    scores = view.scores(key)
    if not scores:
        return []
    found = islice(_within(scores, search), options.count if options.any else None)
    return list(paced(islice(sorted_in_runs(found), options.count)))


def _within(scores: Scores, search: _Search) -> Iterator[_Match]:
    """Yields the members in the area, unsorted. Raises CommandError if the centre is a member that does not exist."""
    centre = search.centre
    area = search.area
    options = search.options
    if isinstance(centre, bytes):
        if (score := scores.get(centre)) is None:
            raise CommandError("ERR could not decode requested zset member")
        centre = Place.of(score)
    direction = options.direction or int(options.count is not None and not options.any)  # COUNT means the nearest
    all_ = ranked(scores)
    room = Room("search a smaller area, or use COUNT with ANY")
    if direction > 0 and options.count and not options.any:
        found = nearest(all_, centre, area, options.count)
    else:
        found = _all_within(all_, centre, area)
    for distance_m, score, member in found:
        room.take(member)
        yield _Match(direction * distance_m, score, member, distance_m / search.unit_m)


def _all_within(all_: Ranked, centre: Place, area: Area) -> Iterator[tuple[float, float, bytes]]:
    ranges = [Range(SCORE, b"%d" % each.start, b"(%d" % each.stop) for each in area.score_ranges(centre)]
    for score, member in paced(chain.from_iterable(each.counted(all_)[1] for each in ranges)):
        if (distance_m := area.distance_within(centre, Place.of(score))) is not None:
            yield distance_m, score, member


def _reply(view: View, key: bytes, search: _Search) -> Value:
    matches = _matches(view, key, search)
    elements = map(partial(_described, search.options, view.protocol), matches)
    return array_reply(len(matches), elements)


def _described(options: _ResultOptions, protocol: int, match: _Match) -> bytes:
    details: list[Value] = []
    if options.withdist:
        details.append(b"%.4f" % match.distance)
    if options.withhash:
        details.append(int(match.score))
    if options.withcoord:
        details.append(_coordinates(Place.of(match.score), protocol))
    return encode([match.member, *details] if details else match.member, protocol)


def _result(view: View, key: bytes, search: _Search) -> Combination:
    matches = paced(_matches(view, key, search))
    members = [(each.member, each.distance if search.stores_distances else each.score) for each in matches]
    return Combination(members, sum(len(name) + combined.MEMBER_BYTES for name, _ in paced(members)), is_by_hash=False)


def _reply_or_store(view: View, key: bytes, search: _Search) -> Value:
    view.fetch([key])
    if search.target is None:  # it is part of a step
        return _reply(view, key, search)
    result = view.at_length(_result, view, key, search)
    return combined.store(view, search.target, SORTED.entry, [key], lambda: result)


def _with_optional_store(prepare: Callable[..., _Parsed]) -> Function:
    return OptionalStore(
        _reply_or_store,
        prepare,
        decides_if=lambda _key, search: search.target is not None,
        stores=True,
        as_read=read(_reply, prepare=prepare),
    )


geosearch = read(_reply, prepare=_by_options)
geosearchstore = plan(_reply_or_store, prepare=_with_target, stores=True, decides_if=always)
georadius = _with_optional_store(_around_place)
georadius_ro = read(_reply, prepare=_around_place)
georadiusbymember = _with_optional_store(_around_member)
georadiusbymember_ro = read(_reply, prepare=_around_member)
