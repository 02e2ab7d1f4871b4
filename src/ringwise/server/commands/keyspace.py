"""Commands on all keys of a bucket: SCAN, KEYS, RANDOMKEY, DBSIZE. They ask the whole cluster, page by page.

On the cluster port, listing.py decides which node answers.

A page of the node is a turn's work. A command asks for each further page in a turn of its own, so that other connections are
served in between, and ends when its connection is closed. As in Redis, earlier commands of the connection are done first, and
later ones wait.

SCAN reads further pages until it has half as many live keys as its COUNT says. After a mass deletion or expiry most names on the
owners are of dead keys, and with a page for each ten of them the client would need thousands of requests.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.coordinator.scan import Page
from ringwise.core.data import versions
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.errors import Failure
from ringwise.server.arguments import integer_of
from ringwise.server.call import Call
from ringwise.server.commands.string_parts import type_of
from ringwise.server.errors import CommandError
from ringwise.server.glob import Matches
from ringwise.server.pages import cursor_of, matcher_of, scan_options
from ringwise.wire.replies import bulk

PAGE_NAMES = 256  # of the other commands: about two milliseconds of a turn
PAGE_NAMES_MAX = 1000  # of SCAN; the node gives about as many (core/coordinator/scan.py)
# After so long, or so many names, a SCAN answers with the keys that it has, so that no client waits too long for a page.
SCAN_MS = 250.0
SCAN_NAMES = 10_000
# A reply is built in memory; clients that want more keys read them in pages.
KEYS_MAX = 100_000


def scan(call: Call) -> None:
    """SCAN cursor [MATCH pattern] [COUNT n] [TYPE t]."""
    cursor = cursor_of(call.arguments[1])
    _Scan(call, cursor, *scan_options(call.arguments[2:], typed=True)).run()


class _Scan:
    """One SCAN."""

    def __init__(self, call: Call, cursor: int, count: int, matches: Matches | None, kind: str) -> None:
        self._call = call
        self._count = count = min(count, PAGE_NAMES_MAX)
        self._matches = matches
        self._kind = kind
        self._keys: list[bytes] = []
        self._alive = 0  # includes keys that do not match: as in Redis, the client asks again for more
        self._names = 0  # that it has read
        self._end_ms = call.node.now.now_ms + SCAN_MS
        self._pages = _Pages(call, self._add, self._answer, cursor, names=count)

    def run(self) -> None:
        self._pages.run()

    def _add(self, page: Page) -> bool:
        wall_ms = self._call.node.now.wall_ms
        self._alive += len(page.found)
        self._keys += [
            key
            for key, record in page.found
            if (self._matches is None or self._matches(key))
            and (not self._kind or type_of(versions.visible_version(record, wall_ms)) == self._kind)
        ]
        self._names += self._pages.names
        # As many as contain the missing keys, if the same share of them is alive as so far.
        more = self._names * (self._count - self._alive) // max(1, self._alive)
        self._pages.names = min(PAGE_NAMES, max(1, more))
        late = self._call.node.now.now_ms >= self._end_ms
        if page.cursor and (2 * self._alive >= self._count or self._names >= SCAN_NAMES or late):
            self._answer(page.cursor)
            return False
        return True

    def _answer(self, cursor: int = 0) -> None:
        self._call.answer([b"%d" % cursor, list(self._keys)])


class _Pages:
    """All pages from `start` to `end`, one after another, each in a turn of its own; later commands of the connection wait."""

    def __init__(
        self,
        call: Call,
        each: Callable[[Page], bool],
        done: Callable[[], None],
        start: int = 0,
        end: float = inf,
        *,
        whole: bool = False,
        names: int = PAGE_NAMES,
    ) -> None:
        self._call = call
        self._first_only = call.client.first_only and not whole
        self._each = each  # handles a page; False ends the command
        self._done = done
        self._cursor = start
        self._end = end
        self.names = names  # of the next page

    def run(self) -> None:
        self._call.hold_back_others()
        self._read_page()

    def _read_page(self) -> None:
        call = self._call
        call.node.scan(self._cursor, self.names, call.level, call.client.guarded(self._add), self._first_only)

    def _add(self, page: Page | Failure) -> None:
        try:
            if isinstance(page, Failure):
                raise page
            more = self._each(page)
        except Failure as failure:
            self._call.fail(failure)
            return
        self._cursor = page.cursor
        if more and page.cursor and page.cursor < self._end:
            self._call.client.in_next_turn(self._read_page)
        elif more:
            self._done()


def keys(call: Call) -> None:
    matches = matcher_of(call.arguments[1])
    matching: list[bytes] = []

    def each(page: Page) -> bool:
        matching.extend(key for key, _ in page.found if matches is None or matches(key))
        if len(matching) <= KEYS_MAX:
            return True
        raise CommandError(f"ERR more than {KEYS_MAX} keys match; use SCAN, which returns them in pages")

    _Pages(call, each, lambda: call.reply(b"*%d\r\n%b" % (len(matching), b"".join(map(bulk, matching))))).run()


def dbsize(call: Call) -> None:
    """How many keys are alive. It reads every name, since owners also have deleted keys, and each key has several owners."""
    count = 0

    def each(page: Page) -> bool:
        nonlocal count
        count += len(page.found)
        return True

    _Pages(call, each, lambda: call.answer(count)).run()


def if_empty(call: Call, then: Callable[[], None], refusal: Failure) -> None:
    """Goes on if the bucket has no key."""

    def each(page: Page) -> bool:
        if page.found:
            raise refusal
        return True

    _Pages(call, each, then, whole=True).run()


def randomkey(call: Call) -> None:
    """One of the first keys behind a random position; each position has about as many."""
    rng = call.node.rng
    start = rng.randrange(len(call.node.bucket.slots) << POSITION_BITS)

    def each(page: Page) -> bool:
        if not page.found:
            return True
        call.answer(rng.choice(page.found)[0])
        return False

    def around() -> None:
        _Pages(call, each, lambda: call.answer(None), end=start).run()

    _Pages(call, each, around, start=start).run()


def keys_in_slot(call: Call) -> None:
    """CLUSTER GETKEYSINSLOT: names of keys of a slot in the whole cluster, from any node."""
    most = integer_of(call.arguments[3])
    if most < 0:
        raise CommandError("ERR Invalid number of keys")
    matching: list[bytes] = []

    def each(keys: list[bytes]) -> bool:
        matching.extend(keys)
        return len(matching) < most

    _slot(call, each, lambda: call.answer(list(matching[:most])))


def count_keys_in_slot(call: Call) -> None:
    count = 0

    def each(keys: list[bytes]) -> bool:
        nonlocal count
        count += len(keys)
        return True

    _slot(call, each, lambda: call.answer(count))


def _slot(call: Call, each: Callable[[list[bytes]], bool], done: Callable[[], None]) -> None:
    """Pages of one slot: `each` gets its live keys and returns whether to read on."""
    slot = integer_of(call.arguments[2])
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")

    def of_slot(page: Page) -> bool:
        more = each([key for key, _ in page.found if slot_of(key) == slot])
        if not more:
            done()
        return more

    shared = len(call.node.bucket.slots) == SLOTS  # else any page may have such keys
    start, end = (slot << POSITION_BITS, (slot + 1) << POSITION_BITS) if shared else (0, inf)
    _Pages(call, of_slot, done, start, end, whole=True).run()
