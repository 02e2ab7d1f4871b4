"""Reads the keys of a bucket from the whole cluster, page by page (R9)."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from math import inf

from ringwise.core.consistency import Level
from ringwise.core.fibers import wait
from ringwise.core.glob import EVERY_KEY
from ringwise.core.keyspace.scan import Page
from ringwise.server.commands.collections.pages import checked_pattern
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call

PAGE_NAMES = 256  # about two milliseconds of a turn
SPARSE_PAGES = 4  # A key that does not match costs at most a quarter as much.
KEYS_BYTES_MAX = 64 * 1024 * 1024  # The matching keys are held in memory; clients that want more read them in pages.


@dataclass
class Walk:
    call: Call
    cursor: int = 0
    end: float = inf
    is_over: bool = False
    level: Level | None = None  # in the place of the call's
    pattern: bytes = EVERY_KEY
    is_sparse: bool = False  # Few keys of the last page have matched.

    @property
    def names_max(self) -> int:
        """Returns how many keys the next page can examine within one turn of the event loop."""
        return PAGE_NAMES * (SPARSE_PAGES if self.is_sparse else 1)

    def page(self, names: int = 0, names_only: bool = True) -> Page | None:
        """Reads and returns the next page of keys, or None after the last page. It examines `names` keys, by default
        `names_max`. The first page holds back the connection's later commands. Each further page is read in a turn of its
        own.
        """
        call = self.call
        if self.is_over:
            return None
        if call.updating:
            call.client.transport.wait_for_next_turn(
                may_cancel=not call.command.is_script and call.command.name != "exec"
            )
        else:
            call.hold_back_others()
        names = names or self.names_max
        level = self.level or call.level
        page: Page = wait(
            partial(call.node.scan, self.cursor, names, level, names_only=names_only, pattern=self.pattern)
        )
        self.is_sparse = self.pattern != EVERY_KEY and SPARSE_PAGES * len(page.found) < names
        self.cursor = page.cursor
        self.is_over = not 0 < page.cursor < self.end
        return page


def matching_keys(call: Call, pattern: bytes, keys_max: int, level: Level | None = None) -> list[bytes]:
    matching = list[bytes]()
    walk = Walk(call, level=level, pattern=checked_pattern(pattern))
    size = 0
    while page := walk.page():
        found = [key for key, _ in page.found]
        matching += found
        size += sum(map(len, found))
        if size > KEYS_BYTES_MAX:
            raise CommandError(
                f"ERR keys of more than {KEYS_BYTES_MAX} bytes match; use SCAN, which returns them in pages"
            )
        if len(matching) > keys_max:
            raise CommandError(f"ERR more than {keys_max} keys match; use SCAN, which returns them in pages")
    return matching
