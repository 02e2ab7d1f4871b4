"""S10: freed pages stay while a state can read them, and their list outlives a start."""

import weakref
from types import SimpleNamespace

from ringwise.storage.pages.free_list import KEPT_MS_MAX, KEY, PAGE_BYTES, FreedPages, FreeList
from ringwise.storage.pages.page_set import PageSet

THREE_PAGES = {0: 0b111}


class Pin:
    """Stands for a state in memory."""


def opened(rows=()):
    return FreeList(SimpleNamespace(summaries=lambda *_: rows), Pin(), 0.0)


def test_a_state_keeps_its_pages_for_a_limited_time():
    free, pin = opened(), Pin()
    free.freed.append(FreedPages(b"prefix", PageSet(THREE_PAGES), weakref.ref(pin), 5.0))
    assert free.unused_bytes(4.0 + KEPT_MS_MAX) == 0
    assert free.unused_bytes(5.0 + KEPT_MS_MAX) == 3 * PAGE_BYTES
    del pin
    assert free.unused_bytes(5.0) == 3 * PAGE_BYTES


def test_the_row_is_deleted_with_the_last_page():
    assert opened().rows_for([]) == []
    free = opened(opened().rows_for([FreedPages(b"prefix", PageSet(THREE_PAGES))]))
    assert free.unused_bytes(0.0) == 3 * PAGE_BYTES
    assert free.rows_for([]) == [(KEY, b"")]
