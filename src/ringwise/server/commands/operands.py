"""Gets the operands of a command on several sets or sorted sets to the node of its client (V4).

An intersection or a difference walks one operand. Of a far larger one without a copy here, it asks only for those members.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ringwise.core.data.merging.outline import is_outline, whole_size_of
from ringwise.core.data.types.combinations import Combine, Operand, difference, union
from ringwise.core.sink import MEMBERS
from ringwise.core.slices import paced
from ringwise.server.execute.plan import PlanView, at_length
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.execute.view import Plan, View

WALKED_BYTES_MAX = 4 * 1024 * 1024  # the answers about its members stay in memory
LARGER_BY = 4  # to ask for a member costs as much as to fetch so many
NAMES_AT_ONCE = 500


def operands_of(view: View, how: Combine, decoder: Decoder[Operand], keys: Sequence[bytes]) -> Plan[list[Operand]]:
    """After `fetch_outlines`. Raises WrongType."""
    if not isinstance(view, PlanView) or not any(map(is_outline, view.records.values())):
        return (yield from at_length(view, partial(view.each, decoder, keys)))
    outlines, view.needed = view.records, MEMBERS
    sizes = {key: whole_size_of(record) for key, record in outlines.items()}
    walked = keys[0] if how is difference else min(keys, key=sizes.__getitem__)
    may_ask = how is not union and sizes[walked] <= WALKED_BYTES_MAX
    lacking = [key for key, record in outlines.items() if is_outline(record)]
    asked = [key for key in lacking if may_ask and sizes[key] > LARGER_BY * sizes[walked]]
    yield from at_length(view, partial(view.each, decoder, keys))  # a wrong type is found before anything is fetched
    yield from view.fetch([key for key in lacking if key not in asked])
    view.records = records = {**outlines, **view.records}
    operands = dict(zip(keys, (yield from at_length(view, partial(view.each, decoder, keys))), strict=True))
    names = yield from at_length(view, lambda: list(paced(operands[walked].members if asked else ())))
    for key in asked:
        scores: dict[bytes, float] = {}
        for at in range(0, len(names), NAMES_AT_ONCE):
            yield from view.fetch([key], some := names[at : at + NAMES_AT_ONCE])
            scores |= yield from at_length(view, partial(_scores_of, view, decoder, key, some))
        operands[key] = Operand(scores, scores, sizes[key], is_excerpt=True)
    view.records = records
    return [operands[key] for key in keys]


def _scores_of(view: View, decoder: Decoder[Operand], key: bytes, names: Sequence[bytes]) -> dict[bytes, float]:
    operand = view.decode(decoder, view.read(key))
    return {name: score for name in names if (score := operand.score(name)) is not None}
