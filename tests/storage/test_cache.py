"""The record cache."""

from ringwise.storage.memtable.cache import ENTRY_BYTES, RecordCache


def test_a_pinned_record_outlasts_its_eviction_but_not_its_removal():
    cache = RecordCache(1, lambda _row_key: None)
    first, second = b"\0\0\0\0\0\1\0\1a", b"\0\0\0\0\0\1\0\1b"
    cache.pinned[first] = None
    cache.insert(0, first, b"old")
    cache.insert(0, second, b"other")
    assert cache.get(0, first) == b"old"
    cache.insert_flushed(0, {first: b""})
    assert cache.get(0, first) is None


def test_a_flush_into_a_full_cache_renews_what_was_read_and_pushes_nothing_out():
    evicted = []
    read, written = b"\0\0\0\0\0\1\0\1a", b"\0\0\0\0\0\1\0\1b"
    cache = RecordCache(ENTRY_BYTES + 100, evicted.append)
    cache.insert(0, read, b"old")
    cache.insert_flushed(0, {read: b"new", written: b"unread"})
    assert (cache.get(0, read), cache.get(0, written), evicted) == (b"new", None, [written])


def test_a_small_cache_of_large_records_keeps_the_latest_ones_of_any_slots():
    cache, record = RecordCache(1024 * 1024, lambda _row_key: None), bytes(16_000)
    rows = [(number * 7919 % 16_384, b"k%d" % number) for number in range(500)]
    for slot, row_key in rows:
        cache.insert(slot, row_key, record)
    assert [cache.get(*row) for row in rows[-60:]] == [record] * 60
