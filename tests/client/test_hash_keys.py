"""`hash_keys=True`: long keys are stored as digests, and every call finds them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringwise import Client
from ringwise.client.key_hashing import stored_key
from ringwise.core.cluster.ring import slot_of

from .conftest import Cluster

LONG = "x" * 1000


def test_the_format_stays() -> None:
    assert stored_key("x" * 32) == b"x" * 32
    assert stored_key("x" * 33).hex() == "ffe2b3277a8d1b00ddc6393c960dd0f8e7"  # by b2sum -l 128


def test_a_short_key_cannot_pose_as_a_digest() -> None:
    assert stored_key(stored_key(LONG)) != stored_key(LONG)


@given(st.text("a{", min_size=1, max_size=50), st.text("a}"), st.text("a{}"))
def test_keys_with_one_hashtag_share_a_slot(tag: str, before: str, after: str) -> None:
    long = stored_key(f"{before}{{{tag}}}{after}{LONG}")
    assert slot_of(long) == slot_of(stored_key(f"{{{tag}}}"))


def test_a_long_hashtag_is_hashed_too() -> None:
    one, other = (stored_key(f"{{{LONG}}}{end}") for end in "ab")
    assert one != other and slot_of(one) == slot_of(other) and len(one) == 27


@pytest.mark.cluster
@pytest.mark.xdist_group("cluster")
def test_every_call_takes_a_key_over_the_limit(shared: Cluster) -> None:
    with Client(f"127.0.0.1:{shared.port}", hash_keys=True) as first, first.bucket(5) as kv:
        context = kv.put(LONG, "old").context
        kv.put(LONG, "a", context=context, ttl=1000)
        kv.put(LONG, "b", context=context, ttl=1000)
        merged = kv.get(LONG, resolve=lambda siblings: b"".join(each.value for each in siblings))
        assert merged and merged.value == b"ba" and kv.exists(LONG) and kv.ttl(LONG)
        assert kv.compare_and_set(LONG, "c", kv.get(LONG)) and not kv.compare_and_set(LONG, "d", None)
        values = {LONG + "1": "1", "short": "2"}
        assert kv.put_many(values).keys() == values.keys()
        assert {key: reply and reply.text for key, reply in kv.get_many(values).items()} == values
        assert kv.counter(LONG + "c").increment() == kv.set(LONG + "s").add("a") == 1
        assert kv.map(LONG + "m").put({"a": "b"}) == kv.leaderboard(LONG + "z").put({"a": 1}) == 1
        with kv.lock(LONG + "l", ttl=1000):
            assert not kv.lock(LONG + "l", wait=0).acquire()
        with pytest.raises(ValueError, match="would miss all long keys"):
            list(kv.scan("x"))
        kv.delete(LONG)
        keys = list(kv.scan())
        assert sorted(map(len, keys)) == [5, 17, 17, 17, 17, 17]
        for key in keys:
            kv.delete(key)
        assert not list(kv.scan())
