"""The pages that SSCAN, HSCAN and ZSCAN return.

They go by the hashes of names, so a cursor means the same on every node and after any change. A scan returns everything that is
there throughout.

A collection that Redis would keep in a compact encoding comes in one page and in order, whatever COUNT says.
Libraries rely on that.

A cursor is below 2^53, as those of SCAN are (core/data/keys.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Annotated, TypeAlias

from ringwise.core.data.collections.selection import by_hash, has_absent_names
from ringwise.core.data.record import size_of
from ringwise.core.errors import OverLimit
from ringwise.core.glob import EVERY_KEY, PATTERN_BYTES_MAX, Matches, matcher
from ringwise.core.slices import paced
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.long_replies import most_members
from ringwise.server.execute.parser import Late, Options, in_range
from ringwise.wire.replies import PIECE_BYTES, Value

SCAN_COUNT = 10
KEY_SCAN_COUNT = 100  # Each page of SCAN asks a quorum of every slot, which costs far more than ten keys do.
COMPACT_MEMBERS_MAX, COMPACT_FIELDS_MAX = 128, 512  # the defaults of Redis, for sets and sorted sets, and for hashes
PAUSED_FROM = 2_000  # members of a page (B6)
PAGE_SHARE = 32  # if a collection does not fit into one reply, a page has at most this part of that limit
ABSENT_MAX = 200  # names that a page passes over; then it ends, even if it is empty
CURSORS = 2**53
_CURSOR_MAX = 2**64 - 1  # the largest cursor that a command may have, as in Redis
_CUT_BITS = 64 - 53  # the low bits of a name's hash, which a cursor leaves out


def cursor_of(text: bytes) -> int:
    if not text.isdigit() or len(text) > 20 or int(text) > _CURSOR_MAX:
        raise CommandError("ERR invalid cursor")
    return int(text)


def checked_pattern(pattern: bytes) -> bytes:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise OverLimit(f"the pattern has {len(pattern)} bytes, the limit is {PATTERN_BYTES_MAX}")
    return pattern


def matcher_of(pattern: bytes) -> Matches | None:
    """Returns a test for a glob pattern, or None if it matches every name. Raises OverLimit if the pattern is too long."""
    return None if pattern == EVERY_KEY else matcher(checked_pattern(pattern))


_count = in_range(SYNTAX, 1)


Cursor: TypeAlias = Annotated[int, lambda _view, text: cursor_of(text)]
Pattern: TypeAlias = Annotated[Matches | None, lambda _view, text: matcher_of(text)]


class PageOptions(Options):
    count: Annotated[int, _count] = SCAN_COUNT
    match: Pattern = None


class FieldOptions(PageOptions):
    novalues: bool = False


class ScanOptions(Options):
    count: Annotated[int, _count] = KEY_SCAN_COUNT
    match: Annotated[bytes, lambda _view, text: checked_pattern(text)] = EVERY_KEY
    type: Annotated[str, lambda _view, text: text.lower().decode("ascii", "replace")] = ""


def page_reply(
    record: bytes,
    names: Collection[bytes],
    cursor: int,
    options: Late[PageOptions] | Late[FieldOptions],
    parts: Callable[[bytes], Sequence[Value]],
    if_compact: Callable[[], list[bytes] | None],
) -> Value:
    """Returns the next cursor, and the elements of the page. `parts` returns the elements for one name, such as a field and its
    value. `if_compact` returns all names in order if they are few enough for a single page, and otherwise None.
    """
    if not names:
        return [b"0", []]
    count = options.get().count
    most = most_members(size_of(record), len(names))
    may_be_one_page = not cursor and most is None and size_of(record) <= PIECE_BYTES
    if may_be_one_page and (whole := if_compact()):
        matches = options.get().match
        return [b"0", [part for name in whole if matches is None or matches(name) for part in parts(name)]]
    count = count if most is None else min(count, most // PAGE_SHARE + 1)
    following, page = page_of(names, cursor, count, options.get().match)
    return [following, [part for name in (paced(page) if count > PAUSED_FROM else page) for part in parts(name)]]


def page_of(names: Collection[bytes], cursor: int, count: int, matches: Matches | None) -> tuple[bytes, list[bytes]]:
    """Takes about `count` names from a cursor on, and returns the next cursor (b"0" at the end), and those that match."""
    page: list[bytes] = []
    last = following = absent = 0
    may_be_absent = has_absent_names(names)
    found = by_hash(names, (cursor & ~1) << _CUT_BITS, count) if cursor < CURSORS else ()
    for hashed, name in paced(found) if count > PAUSED_FROM else found:
        place = hashed >> _CUT_BITS | 1  # no cursor is 0
        is_full = len(page) >= count or absent >= max(count, ABSENT_MAX)
        if is_full and place != last:  # a cursor cannot separate names of one place
            following = place
            break
        if may_be_absent and name not in names:
            absent += 1
        else:
            page.append(name)
        last = place
    return b"%d" % following, [name for name in page if matches is None or matches(name)]
