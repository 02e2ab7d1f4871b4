"""The geo commands."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.server.differential import redis as redis
from tests.server.like_redis import FORMS, KINDS, beside_redis, in_form
from tests.server.terminals import SharedCluster

from ringwise.core.data.collections import collection_sync
from ringwise.server.commands.collections import geo_nearest
from ringwise.server.commands.collections.geohash import LATITUDE_MAX, Area, Place
from ringwise.server.execute import large_copies, plan

PLACES = st.builds(Place, st.floats(-180, 180), st.floats(-LATITUDE_MAX, LATITUDE_MAX))
ODD_LINES = """
    GEOADD $k 181 0 m; GEOADD $k 0 86 m; GEOADD $k a 0 m; GEOADD $k NX XX 0 0 m; GEOADD $k 0 0 m 0; GEOADD $text 0 0 m;
    GEOADD $edge 180 85.05112878 a -180 -85.05112878 b 0 0 c; ZADD $edge 1.5 d; GEOPOS $edge a b c d; GEOHASH $edge a b c d;
    GEOPOS $k; GEOPOS $text; GEODIST $k m1 m2 yards; GEODIST $k m1 m2 m m; GEODIST $none a b; GEORADIUS $k 0 0 -1 m;
    GEORADIUS $k 0 0 a m; GEORADIUS $k 0 0 1 m ANY; GEORADIUS $k 0 0 1 m COUNT 0; GEORADIUS $k 0 0 1 m STORE;
    GEORADIUS_RO $k 0 0 1 m STORE $out; GEORADIUS $k 0 0 1 m WITHDIST STORE $out; GEORADIUS $text 0 0 1 m STORE $out;
    GEORADIUSBYMEMBER $k none 1 m; GEORADIUSBYMEMBER $none m 1 m; GEORADIUSBYMEMBER $k m1 0 m; GEORADIUS $k 0 0 inf m ASC;
    GEOSEARCH $k FROMMEMBER m1 ASC ASC ASC; GEOSEARCH $k BYBOX 1 1 m ASC; GEOSEARCH $k FROMMEMBER m1 BYBOX 1 -1 m;
    GEOSEARCH $k FROMMEMBER m1 FROMLONLAT 0 0 BYRADIUS 1 m; GEOSEARCH $k FROMMEMBER m1 BYRADIUS 1 m STOREDIST;
    GEOSEARCHSTORE $out $k FROMMEMBER m1 BYRADIUS 1 m WITHHASH; GEOSEARCHSTORE $out $none FROMMEMBER m BYRADIUS 1 m"""


def place(rng):
    return f"{rng.uniform(-3, 3):.6f} {rng.uniform(48, 54):.6f}"


def random_line(rng):
    member, other = f"m{rng.randrange(42)}", f"m{rng.randrange(42)}"
    radius = rng.choice(["100 km", "150 MI", "50000 m", "900000 ft"])
    centre, shape = (
        rng.choice([f"FROMMEMBER {member}", f"FROMLONLAT {place(rng)}"]),
        rng.choice(["BYRADIUS", "BYBOX 300"]),
    )
    order = rng.choice(["ASC", "DESC", "COUNT 3", "COUNT 2 ASC DESC", "COUNT 99 ANY ASC"])
    details = " ".join(rng.sample(["WITHDIST", "WITHHASH", "WITHCOORD"], rng.randint(0, 3)))
    ending, name_end = rng.choice([(details, "_RO"), (details, ""), ("STORE $out", ""), ("STOREDIST $out", "")])
    return rng.choice(
        [
            f"GEOADD $k {rng.choice(['', 'NX', 'XX CH', 'CH'])} {place(rng)} {member}",
            f"{rng.choice(['GEOPOS', 'GEOHASH', 'GEODIST'])} $k {member} {other} km",
            f"GEORADIUS{name_end} $k {place(rng)} {radius} {order} {ending}",
            f"GEORADIUSBYMEMBER{name_end} $k {member} {radius} {order} {ending}",
            f"GEOSEARCH $k {centre} {shape} {radius} {order} {details}",
            f"GEOSEARCHSTORE $out $k {centre} {shape} {radius} {order} {rng.choice(['', 'STOREDIST'])}",
        ]
    )


@pytest.mark.parametrize(("kind", "protocol"), [*((kind, 2) for kind in KINDS), ("spread", 3)])
def test_the_replies_and_events_are_those_of_redis(redis, kind, protocol, monkeypatch):
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 500)
    monkeypatch.setattr(large_copies, "FROM_BYTES", 300)
    rng = random.Random(f"{kind}{protocol}")
    with beside_redis(redis, kind, protocol) as expect_same:
        expect_same("SET $text 1; GEOADD $k " + " ".join(f"{place(rng)} m{number}" for number in range(40)))
        for form in FORMS * 20:
            line = in_form(form, f"GEOADD $k {place(rng)} brief", random_line(rng), "ZREM $k brief")
            expect_same(f"{line}; ZRANGE $out 0 -1; ZCOUNT $out 0 80")
        for line in ODD_LINES.split(";"):
            expect_same(line)


@given(PLACES, PLACES, st.booleans())
def test_the_ranges_of_an_area_have_a_place_on_its_edge(centre, wanted, is_box):
    stored = Place.of(score := wanted.score())
    corner = Place(centre.longitude, stored.latitude)
    reaches = (corner.distance_m(stored), corner.distance_m(centre)) if is_box else (centre.distance_m(stored),) * 2
    area = Area(*reaches, is_box)
    assert area.distance_within(centre, stored) is not None
    assert sum(score in each for each in area.score_ranges(centre)) == 1


def test_a_search_of_a_large_index_looks_only_at_members_nearby(monkeypatch):
    monkeypatch.setattr(plan, "WHOLE_MEMBERS_MAX", 600)
    ask, looked_at, of = SharedCluster().admin, [], Place.of
    assert ask("GEOADD k CH " + " ".join(f"{x} {y} {x},{y}" for x in range(30) for y in range(30))) == 900
    monkeypatch.setattr(Place, "of", lambda score: looked_at.append(score) or of(score))
    assert len(ask("GEOSEARCH k FROMMEMBER 20,20 BYRADIUS 120 km")) == 5 and len(looked_at) < 40
    for shape in "BYRADIUS 2000", "BYRADIUS 20000", "BYBOX 9000 9000":
        looked_at.clear()
        assert set(ask(f"GEOSEARCH k FROMMEMBER 20,20 {shape} km COUNT 3")) == {"19,20", "20,20", "21,20"}
        assert len(looked_at) < 200


def test_the_nearest_are_those_that_a_look_at_all_places_finds(monkeypatch):
    monkeypatch.setattr(geo_nearest, "CROWDED_FROM", 3)
    rng = random.Random(1)

    def near(middle, spread):
        longitude, latitude = (each + rng.choice([0, rng.gauss(0, spread)]) for each in middle)
        longitude = longitude if longitude == 180 else (longitude + 180) % 360 - 180
        return Place(longitude, max(-LATITUDE_MAX, min(latitude, LATITUDE_MAX)))

    for _ in range(150):
        middle, spread = (rng.choice([0, 13, 180]), rng.choice([-85, 0, 52, 86])), 10 ** rng.uniform(-6, 3)
        members = sorted((float(near(middle, spread).score()), b"%d" % number) for number in range(40))
        centre, count = near(middle, rng.choice([spread, 100])), rng.choice([1, 5, 20, 99])
        reach_m = spread * 10 ** rng.uniform(4, 9)
        area = rng.choice([Area(reach_m, reach_m, False), Area(reach_m, reach_m / 3, True)])
        measured = [(area.distance_within(centre, Place.of(score)), score, name) for score, name in members]
        wanted = sorted(each for each in measured if each[0] is not None)
        assert sorted(geo_nearest.nearest(members, centre, area, count))[:count] == wanted[:count]


def test_any_words_get_a_reply():
    ask, rng = SharedCluster().admin, random.Random(1)
    ask("GEOADD $k 1 50 m1; ZADD $k inf m2 -inf m3 -5 m4 1e300 m5")
    odd = ["inf", "-inf", "nan", "1e308", "0", "-0", "180", str(2**63 - 1), "%FF", "STORE", "m2", "m3", "m4", "m5"]
    for _ in range(400):
        words = random_line(rng).split()
        words[rng.randrange(2, len(words))] = rng.choice(odd)
        reply = str(ask(" ".join(words)))
        assert not reply.startswith("-") or reply.startswith("-ERR"), words
    assert len(ask("GEOPOS $k m2 m3 m4 m5")) == 4
