"""Divides the memory that is set for the cache between records, pages, summaries, and the engine's filters and indexes.

Filters and indexes come before records, because they save a disk read with a few bytes, and a cached record needs hundreds.
"""

from __future__ import annotations

from ringwise.storage.engine import Engine
from ringwise.storage.memtable.cache import RecordCache
from ringwise.storage.summaries.expired import NOTE_BYTES
from ringwise.storage.summaries.summaries import Summaries

LENT_CACHE_SHARE = 0.75  # at most, for summaries, filters and indexes
PAGES_SHARE = 0.5  # of the cache. Pages also get what records leave free, and records what pages do
EXPIRED_NOTES_SHARE = 0.25  # of the cache, at most, for the notes of expired keys
REMAINS_SHARE = 0.75  # of the cache, at most, for dead records that are being collected
SUMMARY_BYTES = 12 * 1024 * 1024  # The summaries of one large bucket take so much. More come out of the cache.


class CacheShares:
    def __init__(self, bytes_max: int, cache: RecordCache, summaries: Summaries, engine: Engine) -> None:
        self._bytes_max = bytes_max
        self._unlent_bytes = bytes_max
        self._cache = cache
        self._summaries = summaries
        self._engine = engine
        summaries.expired.count_max = int(bytes_max * EXPIRED_NOTES_SHARE) // NOTE_BYTES
        summaries.remains.bytes_max = int(bytes_max * REMAINS_SHARE)

    def lend(self) -> None:
        """Lends the summaries and the engine's filters the cache memory that they need. Call it after each flush."""
        spare = int(self._bytes_max * LENT_CACHE_SHARE)
        summaries = min(spare, max(0, self._summaries.memory_bytes - SUMMARY_BYTES))
        self._unlent_bytes = self._bytes_max - summaries - self._engine.take_memory(spare - summaries)

    def resize_caches(self) -> None:
        """Divides the memory that is not lent between the caches of records and of pages."""
        pages = self._engine.pages.cache
        both = self._unlent_bytes
        both -= min(self._summaries.remains.size_bytes, int(both * REMAINS_SHARE))
        pages.resize(max(int(both * PAGES_SHARE), both - self._cache.bytes))
        self._cache.resize(both - min(pages.bytes, int(both * PAGES_SHARE)))
