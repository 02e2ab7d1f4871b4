"""Commands on all keys of a bucket: SCAN, KEYS, RANDOMKEY, DBSIZE. They ask the whole cluster, page by page.

On the cluster port, listing.py decides which node answers for which keys.

A page of the node is a turn's work. A command asks for each further page in a turn of its own, so that other connections are
served in between, and ends when its connection is closed. As in Redis, earlier commands of the connection are done first, and
later ones wait.

SCAN reads further pages until it has half as many keys as its COUNT says. Most names on the owners may be dead, or not match the
pattern. With a page for each ten of them, the client would need thousands of requests.
"""

from __future__ import annotations

from functools import partial
from math import inf

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import reading
from ringwise.core.data.record import head_of
from ringwise.core.fibers import wait
from ringwise.core.keyspace.named_slots import EVERY_SLOT
from ringwise.core.keyspace.scan import Page
from ringwise.core.local.counts import Counts
from ringwise.server.commands.collections.pages import ScanOptions
from ringwise.server.commands.keys.key_info import type_of
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.server.execute.long_replies import array_reply
from ringwise.server.execute.planned import planned
from ringwise.server.execute.walk import Walk, matching_keys
from ringwise.wire.replies import Value, bulk

PAGE_NAMES_MAX = 1000  # of SCAN; the node gives about as many (core/keyspace/scan.py)
# After so long, or so many names, a SCAN answers with the keys that it has, so that no client waits too long for a page.
SCAN_MS = 250.0
SCAN_NAMES = 10_000
KEYS_MAX = 1_000_000  # of KEYS, which holds them in memory
READ_KEYS_MAX = 5_000  # DBSIZE reads a bucket with up to so many keys, which takes a fraction of a second
READ_RECORDS_MAX = 20_000  # and with up to so many records, including those of deleted and expired keys
COUNT_AT_PAGES = 1, 100, 1_000  # DBSIZE asks again, since the owners may only have waited for a long transaction.


def scan(call: Call, cursor: int, options: ScanOptions, slots: int) -> Value:
    """Returns the next cursor, and a page of the keys in `slots`, which has a bit for each slot."""
    now = call.node.now
    walk = Walk(call, cursor, pattern=options.match)
    count = asked = min(options.count, PAGE_NAMES_MAX)
    found: list[Value] = []
    alive = names = 0  # `alive` includes keys of other types: as in Redis, the client asks again for more
    end_ms = now.now_ms + SCAN_MS
    while page := _page_in(slots, walk, asked, not options.type):
        alive = alive + len(page.found)
        names = names + asked
        found += [
            key
            for key, record in page.found
            if not options.type or type_of(reading.visible_version(head_of(record), now.wall_ms)) == options.type
        ]
        if 2 * alive >= count or names >= SCAN_NAMES or now.now_ms >= end_ms:
            break
        # As many as contain the missing keys, if the same share of them is alive as so far.
        asked = min(walk.names_max, PAGE_NAMES_MAX - alive, max(1, names * (count - alive) // max(1, alive)))
    return [b"%d" % walk.cursor, found]


def _page_in(slots: int, walk: Walk, names: int, names_only: bool) -> Page | None:
    """Returns the walk's next page with only the keys of `slots`, or None at the end. Other slots are skipped if possible."""
    if slots == EVERY_SLOT or walk.is_over:
        return walk.page(names, names_only)
    if len(walk.call.node.bucket.slots) == SLOTS:  # else any page may have such keys
        slot = walk.cursor >> POSITION_BITS
        ahead = slots >> slot
        if not ahead:
            walk.cursor = 0
            return None
        next_slot = slot + (ahead & -ahead).bit_length() - 1
        walk.cursor = max(walk.cursor, next_slot << POSITION_BITS)
    page = walk.page(names, names_only)
    return page and Page(page.cursor, [(key, record) for key, record in page.found if slots >> slot_of(key) & 1])


def keys(call: Call, pattern: bytes) -> Value:
    matching = matching_keys(call, pattern, KEYS_MAX)
    return array_reply(len(matching), map(bulk, matching))


def dbsize(call: Call) -> Value:
    """Counts the keys of the bucket in the whole cluster. For a large bucket this is the owners' count, which includes keys that
    have just expired. A small bucket is scanned for an exact number, and so is a bucket on whose count too few owners agree. The
    first page is always scanned: it may have all keys, and it fails if the level cannot be reached.
    """
    node = call.node
    walk = Walk(call)
    count = 0
    pages = 0
    while page := walk.page():
        count = count + len(page.found)
        pages += 1
        if pages in COUNT_AT_PAGES and not walk.is_over:
            counts: Counts | None = wait(partial(node.keyspace.key_counts.count, node.bucket, call.level))
            if counts is not None and (counts.keys > READ_KEYS_MAX or counts.records > READ_RECORDS_MAX):
                return counts.keys
    return count


@planned
def randomkey(call: Call) -> Value:
    """Answers RANDOMKEY with one of the first keys behind a random position, or with null if the bucket is empty."""
    start = call.node.rng.randrange(len(call.node.bucket.slots) << POSITION_BITS)
    return any_key(call, start)


def any_key(call: Call, start: int = 0) -> bytes | None:
    """Returns a random key of the first page with keys from the cursor `start` on, or None if the bucket is empty."""
    for walk in (Walk(call, start), Walk(call, end=start))[: 2 if start else 1]:
        while page := walk.page():
            if page.found:
                return call.node.rng.choice(page.found)[0]
    return None


@planned
def keys_in_slot(call: Call, *_words: bytes) -> Value:
    if (most := integer_of(call.arguments[3])) < 0:
        raise CommandError("ERR Invalid number of keys")
    matching = list[Value]()
    (slot, walk) = _slot(call)
    while page := walk.page():
        matching.extend(key for key, _ in page.found if slot_of(key) == slot)
        if len(matching) >= most:
            break
    return matching[:most]


@planned
def count_keys_in_slot(call: Call, *_words: bytes) -> Value:
    count = 0
    (slot, walk) = _slot(call)
    while page := walk.page():
        count += sum(slot_of(key) == slot for key, _ in page.found)
    return count


def _slot(call: Call) -> tuple[int, Walk]:
    """Returns the slot that the command names, and a walk over its pages, which may also have keys of other slots."""
    slot = integer_of(call.arguments[2])
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    shared = len(call.node.bucket.slots) == SLOTS  # else any page may have such keys
    start, end = (slot << POSITION_BITS, (slot + 1) << POSITION_BITS) if shared else (0, inf)
    return slot, Walk(call, start, end)
