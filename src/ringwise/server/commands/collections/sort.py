"""SORT and SORT_RO. They sort in memory, and ALPHA compares bytes.

A pattern of BY or GET stands for a key of each element. Outside a step, these keys are read as by MGET, some hundred at a time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice, product
from typing import Annotated, NamedTuple, TypeAlias

from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.merging import reading
from ringwise.core.data.types.or_list import elements as list_in
from ringwise.core.data.types.or_map import LIST, SORTED
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.data.types.sorted_set import RANK, Range, ranked
from ringwise.core.operations.copy import place
from ringwise.core.slices import paced
from ringwise.server.commands.collections.option_keys import patterns_in
from ringwise.server.commands.collections.optional_store import LastOf, OptionalStore, Room
from ringwise.server.commands.collections.sorted_sets import score_in
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import limit_for
from ringwise.server.execute.call import Call
from ringwise.server.execute.groups import wants_one_moment
from ringwise.server.execute.long_replies import array_reply
from ringwise.server.execute.parser import REPEATED, Key, Options
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.execute.shapes import across, plan, read
from ringwise.server.execute.steps import at_one_moment
from ringwise.server.execute.view import View
from ringwise.wire.replies import Encoded, Pieces, Value, encode
from ringwise.wire.resp import Request

KEYS_AT_ONCE = 200  # a few milliseconds
NO_NUMBER = "ERR One or more scores can't be converted into double"
ADVICE = "keep so many elements in a sorted set"

Values: TypeAlias = Sequence[bytes | None]


class _Pattern(NamedTuple):
    """A BY or GET pattern of SORT: `prefix*suffix`, or `prefix*suffix->field`. A pattern without a star names no key."""

    prefix: bytes
    star: bytes
    suffix: bytes
    field: bytes

    def key_of(self, element: bytes) -> bytes:
        return self.prefix + element + self.suffix

    def value_of(self, view: View, element: bytes) -> bytes | None:
        """Returns the fetched string or field that the pattern names, or None. The pattern `#` gives the element itself."""
        if not self.star:
            return element if self.prefix == b"#" else None
        record = view.read(self.key_of(element))
        if self.field:
            fields = reading.fields(record, view.wall_ms)
            return None if fields is None else fields.get(self.field)
        shown = reading.visible_version(record, view.wall_ms)
        return shown.value if shown is not None and reading.is_plain(shown) else None


def _pattern(_view: View, word: bytes) -> _Pattern:
    prefix, star, rest = word.partition(b"*")
    suffix, _, field = rest.partition(b"->")
    return _Pattern(prefix, star, suffix if field else rest, field)


class _SortOptions(Options):
    by: Annotated[Sequence[_Pattern], _pattern, REPEATED] = ()  # the last one counts, unless one names no key
    get: Annotated[Sequence[_Pattern], _pattern, REPEATED] = ()
    limit: tuple[int, int] = (0, -1)  # offset and count
    descends: Annotated[bool, LastOf(ASC=False, DESC=True)] = False
    alpha: bool = False
    store: Key | None = None

    @property
    def keeps_order(self) -> bool:
        return not all(pattern.star for pattern in self.by)

    def positions(self, size: int) -> range:
        """Returns the indexes that LIMIT selects among `size` ascending elements, in the order of the result."""
        offset, count = self.limit
        rest = range(size)[:: -1 if self.descends else 1][max(offset, 0) :]
        return rest if count < 0 else rest[:count]


def _parsed(view: View, key: Key, options: _SortOptions) -> tuple[bytes, _SortOptions]:
    if options.store is not None and view.name == "sort_ro":
        raise CommandError(SYNTAX)
    return key, options


def _elements(view: View, key: bytes, options: _SortOptions) -> list[bytes]:
    """Returns the elements to sort. If BY turns sorting off, it returns only those that LIMIT selects, in their final order."""
    shown = view.visible(key)
    room = Room(ADVICE)
    elements = []
    role = LIST.entry if shown is None else shown.content_type
    for element in paced(view.members(key) if role == MEMBER else _in_order(view, key, role, options)):
        room.take(element)
        elements.append(element)
    if options.keeps_order and role == MEMBER:
        return _sorted(elements, elements, options)
    return elements[::-1] if options.keeps_order and options.descends else elements


def _in_order(view: View, key: bytes, role: str, options: _SortOptions) -> Iterable[bytes]:
    """Returns the needed elements of a list or a sorted set in their stored order. Raises WrongType for another type."""
    if role == SORTED.entry:
        members = ranked(view.scores(key))
        first, end = _span(len(members), options)
        return (name for _, name in islice(Range(RANK, b"%d" % first, b"-1").counted(members)[1], end - first))
    items = view.decode(list_in, view.read(key))
    return items.each_between(*_span(len(items), options))


def _span(size: int, options: _SortOptions) -> tuple[int, int]:
    needed = options.positions(size) if options.keeps_order else range(size)
    first = min(needed[0], needed[-1]) if needed else 0
    return first, first + len(needed)


def _sorted(elements: list[bytes], weights: Values, options: _SortOptions) -> list[bytes]:
    """Sorts elements by their weights and then by their bytes, and returns those that LIMIT selects."""
    order = _by_bytes if options.alpha or options.keeps_order else _by_number
    pairs = list(paced(sorted_in_runs(zip(map(order, weights), paced(elements), strict=True))))
    return [pairs[at][1] for at in paced(options.positions(len(pairs)))]


def _by_bytes(weight: bytes | None) -> bytes:
    """Returns the sort key of a weight for ALPHA. An absent weight sorts before the empty string."""
    return b"" if weight is None else b"\0" + weight


def _by_number(weight: bytes | None) -> float:
    return score_in(weight.lstrip(), NO_NUMBER) if weight else 0.0


def _values(view: View, elements: list[bytes], patterns: Sequence[_Pattern]) -> Values:
    """Returns the value of each pattern for each element in a flat list, or the elements themselves without patterns."""
    if not patterns:
        return elements
    fetch = view.fetch if any(pattern.field for pattern in patterns) else view.fetch_outlines
    room = Room(ADVICE)
    values = []

    def add(part: list[tuple[bytes, _Pattern]]) -> None:
        for element, pattern in part:
            room.take(value := pattern.value_of(view, element))
            values.append(value)

    pairs = product(elements, patterns)
    while part := list(islice(pairs, KEYS_AT_ONCE)):
        if values:
            view.pause()
        if keys := [pattern.key_of(element) for element, pattern in part if pattern.star]:
            fetch(keys)
        view.at_length(add, part)
    return values


def _reply(view: View, values: Values) -> Value:
    protocol = view.protocol
    return array_reply(len(values), (encode(value, protocol) for value in values))


def _store(view: View, target: bytes, values: Values) -> int:
    items = view.at_length(lambda: [value or b"" for value in paced(values)])
    replaces = True
    bytes_max = limit_for(view, items, LIST.noun)
    expiry_ms = 0
    flags = 0
    view.send(target, place, replaces, bytes_max, expiry_ms, flags, LIST.entry.encode(), *items)
    return len(items)


def _sort_fetched(view: View, key: bytes, options: _SortOptions) -> Value:
    elements = view.at_length(_elements, view, key, options)
    if not options.keeps_order:
        elements = view.at_length(_sorted, elements, _values(view, elements, options.by[-1:]), options)
    values = _values(view, elements, options.get)
    return _reply(view, values) if options.store is None else _store(view, options.store, values)


def _sort(view: View, key: bytes, options: _SortOptions) -> Value:
    view.fetch([key])
    return _sort_fetched(view, key, options)


def _has_store(_key: bytes, options: _SortOptions) -> bool:
    return options.store is not None


_sort_with_patterns = plan(_sort, prepare=_parsed, reads=True, decides_if=_has_store)


@dataclass(eq=False)
class _Sort(OptionalStore):
    def __call__(self, call: Call) -> None:
        if self.finds_keys(call.arguments):
            call.hold_back_others()  # B1: a later write may be to any of its keys
            PlanView.of(call).start(self._with_patterns)
        else:
            super().__call__(call)

    def _with_patterns(self, view: PlanView) -> Value:
        """Runs a SORT whose patterns name further keys. It is one transaction if it stores its result, unless availability
        was chosen. Otherwise it tries to read all keys at one moment, and falls back to separate reads.
        """
        bucket = view.bucket
        level = view.call.level
        values = self.parse(view)
        if _has_store(*values) and not bucket.prefers_availability(level):
            return across(view)
        if not bucket.merge and wants_one_moment(bucket, level) and (found := at_one_moment(view)) is not None:
            return found[0] if isinstance(found[0], Pieces) else Encoded(found[0])
        _sort_with_patterns(view.call)
        return ANSWERED

    def finds_keys(self, line: Request) -> bool:
        return bool(patterns_in(line))


sort = _Sort(_sort, _parsed, decides_if=_has_store, stores=True, as_read=read(_sort_fetched, prepare=_parsed))
