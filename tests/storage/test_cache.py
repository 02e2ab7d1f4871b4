"""The record cache."""

from ringwise.storage.cache import RecordCache


def test_a_pinned_record_outlasts_its_eviction_but_not_its_removal():
    cache = RecordCache(1, lambda _rkey: None)
    first, second = b"\0\0\0\0\0\1\0\1a", b"\0\0\0\0\0\1\0\1b"
    cache.pinned[first] = None
    cache.insert(0, first, b"old")
    cache.insert(0, second, b"other")
    assert cache.get(0, first) == b"old"
    cache.insert_flushed(0, [(first, b"")])
    assert cache.get(0, first) is None
