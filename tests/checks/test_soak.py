"""The soak test tells growth from a plateau, and reads only sessions that it has made."""

import time

import hiredis
from checks.load.soak import GROWTH_MAX, LANES, Line, Sessions, growth


def test_steady_growth_is_not_flat_but_a_sawtooth_is():
    leaking = growth(
        [Line(300 + 20 * minute, 10 * minute, 5, 30 + minute, 100 + 3 * minute) for minute in range(1, 31)]
    )
    assert all(leaking[name] > GROWTH_MAX[name] for name in ("memory", "disk", "threads", "files"))
    assert set(
        growth(
            [Line(300 + 50 * (minute % 3), 10 + 90 * (minute % 5), 5, 30, 100 + minute % 4) for minute in range(30)]
        ).values()
    ) == {1}


def test_a_session_is_read_over_its_connection_before_half_of_its_time():
    rate, expiry, made, reader = 200, 4, {}, hiredis.Reader()
    sessions = Sessions(expiry, rate)
    for number in range(LANES * 90):
        reader.feed(sessions[number])
        name, key, *_ = reader.gets()
        age = number - (made.setdefault(key, number) if name == b"SET" else made[key])
        assert age % LANES == 0 and age <= rate * expiry / 2
    assert len(made) == LANES * 30


def test_the_age_of_a_session_shows_a_jump_of_the_wall_clock(monkeypatch):
    sessions, read = Sessions(4, 200), LANES * 31 + 5
    monkeypatch.setattr(time, "time", lambda: 1000.0)
    sent = [sessions[number] for number in range(read + 1)]
    monkeypatch.setattr(time, "time", lambda: 1070.0)
    key, age_s = sessions.key_and_age_s(read)
    assert key.encode() in sent[read] and age_s == 70
