"""Commands on all keys of a bucket: SCAN, KEYS, RANDOMKEY, DBSIZE. They ask the whole cluster, page by page.

On the cluster port, listing.py decides which node answers.

A page of the node is a turn's work. A command asks for each further page in a turn of its own, so that other connections are
served in between, and ends when its connection is closed. As in Redis, earlier commands of the connection are done first, and
later ones wait.

SCAN reads further pages until it has half as many live keys as its COUNT says. After a mass deletion or expiry most names on the
owners are of dead keys, and with a page for each ten of them the client would need thousands of requests.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TypeAlias

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.coordinator.keyspace.scan import Page
from ringwise.core.data import versions
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.record import head_of
from ringwise.core.errors import Failure
from ringwise.core.replica.counts import Counts
from ringwise.server.commands.key_info import type_of
from ringwise.server.commands.pages import ScanOptions, cursor_of, matcher_of
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call, Handler
from ringwise.wire.replies import Encoded, Value, bulk

PAGE_NAMES = 256  # of the other commands: about two milliseconds of a turn
PAGE_NAMES_MAX = 1000  # of SCAN; the node gives about as many (core/coordinator/keyspace/scan.py)
# After so long, or so many names, a SCAN answers with the keys that it has, so that no client waits too long for a page.
SCAN_MS = 250.0
SCAN_NAMES = 10_000
# A reply is built in memory; clients that want more keys read them in pages.
KEYS_MAX, KEYS_BYTES_MAX = 100_000, 32 * 1024 * 1024
READ_KEYS_MAX = 5_000  # that DBSIZE reads: a fraction of a second
READ_RECORDS_MAX = 20_000  # with those of deleted and expired keys


@dataclass
class _Walk:
    """The pages from `cursor` to `end`."""

    cursor: int = 0
    end: float = inf
    names: int = 0  # of the next page, if not `PAGE_NAMES`
    with_records: bool = False
    is_over: bool = False


# A command yields a walk, gets its next page, or None after the last one, and returns its reply.
Pages: TypeAlias = Generator[_Walk, Page | None, Value]


def _run(call: Call, command: Pages, then: Callable[[Value], None]) -> None:
    """Reads the pages that a command asks for, each in a turn of its own; later commands of the connection wait."""
    client = call.client

    def read(walk: _Walk) -> None:
        done = client.guarded(partial(go_on, walk))
        call.node.scan(walk.cursor, walk.names or PAGE_NAMES, call.level, done, names_only=not walk.with_records)

    def go_on(walk: _Walk, page: Page | Failure) -> None:
        try:
            if isinstance(page, Failure):
                raise page
            walk.cursor, walk.is_over = page.cursor, not 0 < page.cursor < walk.end
            walk = command.send(page)
            walk = command.send(None) if walk.is_over else walk
        except StopIteration as end:
            then(end.value)
        except Failure as failure:
            call.fail(failure)
        else:
            client.in_next_turn(partial(read, walk))

    first = next(command)
    call.hold_back_others()
    read(first)


def _paged(command: Callable[[Call], Pages]) -> Handler:
    return lambda call: _run(call, command(call), call.answer)


@_paged
def scan(call: Call) -> Pages:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE t]."""
    now, walk = call.node.now, _Walk(cursor_of(call.arguments[1]))
    options = ScanOptions.of(call, call.arguments[2:])
    count = walk.names = min(options.count, PAGE_NAMES_MAX)
    walk.with_records = bool(options.type)
    found: list[Value] = []
    alive = names = 0  # `alive` includes keys that do not match: as in Redis, the client asks again for more
    end_ms = now.now_ms + SCAN_MS
    while page := (yield walk):
        alive, names = alive + len(page.found), names + walk.names
        found += [
            key
            for key, record in page.found
            if (options.match is None or options.match(key))
            and (not options.type or type_of(versions.visible_version(head_of(record), now.wall_ms)) == options.type)
        ]
        if 2 * alive >= count or names >= SCAN_NAMES or now.now_ms >= end_ms:
            break
        # As many as contain the missing keys, if the same share of them is alive as so far.
        walk.names = min(PAGE_NAMES, max(1, names * (count - alive) // max(1, alive)))
    return [b"%d" % walk.cursor, found]


@_paged
def keys(call: Call) -> Pages:
    matches, matching, walk = matcher_of(call.arguments[1]), list[bytes](), _Walk()
    size = 0
    while page := (yield walk):
        matching += (found := [key for key, _ in page.found if matches is None or matches(key)])
        if (size := size + sum(map(len, found))) > KEYS_BYTES_MAX:
            raise CommandError(
                f"ERR keys of more than {KEYS_BYTES_MAX} bytes match; use SCAN, which returns them in pages"
            )
        if len(matching) > KEYS_MAX:
            raise CommandError(f"ERR more than {KEYS_MAX} keys match; use SCAN, which returns them in pages")
    return Encoded(b"*%d\r\n%b" % (len(matching), b"".join(map(bulk, matching))))


def dbsize(call: Call) -> None:
    """The owners' counts include keys that have just expired. So a small bucket is read, as is one that the
    owners cannot count. The first page may have all keys, and fails if the level cannot be reached."""
    node, walk = call.node, _Walk()

    def read_rest(first: int) -> None:
        call.client.in_next_turn(partial(_run, call, _count(walk, first), call.answer))

    def counted(first: int, counts: Counts | None) -> None:
        if counts is None or (counts.keys <= READ_KEYS_MAX and counts.records <= READ_RECORDS_MAX):
            read_rest(first)
        else:
            call.answer(counts.keys)

    def after_first_page(first: Value) -> None:
        assert isinstance(first, int)
        if walk.is_over:
            call.answer(first)
        else:
            node.key_counts.count(node.bucket, call.client.guarded(partial(counted, first)))

    _run(call, _count(walk, 0, pages=1), after_first_page)


def _count(walk: _Walk, count: int, pages: float = inf) -> Pages:
    while pages and (page := (yield walk)):
        count, pages = count + len(page.found), pages - 1
    return count


def if_empty(call: Call, then: Callable[[], None], refusal: Failure) -> None:
    """Goes on if the bucket has no key."""
    _run(call, _any_key(call, _Walk()), lambda key: call.fail(refusal) if key else then())


@_paged
def randomkey(call: Call) -> Pages:
    """One of the first keys behind a random position; each position has about as many."""
    start = call.node.rng.randrange(len(call.node.bucket.slots) << POSITION_BITS)
    return _any_key(call, _Walk(start), _Walk(end=start))


def _any_key(call: Call, *walks: _Walk) -> Pages:
    for walk in walks:
        while page := (yield walk):
            if page.found:
                return call.node.rng.choice(page.found)[0]
    return None


@_paged
def keys_in_slot(call: Call) -> Pages:
    """CLUSTER GETKEYSINSLOT: names of keys of a slot in the whole cluster, from any node."""
    if (most := integer_of(call.arguments[3])) < 0:
        raise CommandError("ERR Invalid number of keys")
    matching, (slot, walk) = list[Value](), _slot(call)
    while page := (yield walk):
        matching.extend(key for key, _ in page.found if slot_of(key) == slot)
        if len(matching) >= most:
            break
    return matching[:most]


@_paged
def count_keys_in_slot(call: Call) -> Pages:
    count, (slot, walk) = 0, _slot(call)
    while page := (yield walk):
        count += sum(slot_of(key) == slot for key, _ in page.found)
    return count


def _slot(call: Call) -> tuple[int, _Walk]:
    """The slot that a command names, and the pages that have its keys."""
    slot = integer_of(call.arguments[2])
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    shared = len(call.node.bucket.slots) == SLOTS  # else any page may have such keys
    start, end = (slot << POSITION_BITS, (slot + 1) << POSITION_BITS) if shared else (0, inf)
    return slot, _Walk(start, end)
