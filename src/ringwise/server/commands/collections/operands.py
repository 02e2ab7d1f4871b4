"""Gets the operands of a command on several sets or sorted sets to the node of its client (V4).

An intersection or a difference walks one operand. Of a far larger one without a copy here, it asks an owner for those members, in
one query. So each operand is of one moment.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import msgpack

from ringwise.core.data.merging.outline import is_outline, whole_size_of
from ringwise.core.data.types.combinations import Combine, Operand, any_set_in, difference, set_in, union
from ringwise.core.sink import MEMBERS
from ringwise.core.slices import paced
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.queries import query, run_query
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.execute.view import View
from ringwise.wire.replies import Encoded

WALKED_BYTES_MAX = 4 * 1024 * 1024  # its members travel in one frame
LARGER_BY = 4  # to ask for a member costs as much as to fetch so many

_NAMES = msgpack.Decoder(list[bytes])
_SCORES = msgpack.Decoder(dict[bytes, float])


def operands_of(view: View, how: Combine, decoder: Decoder[Operand], keys: Sequence[bytes]) -> list[Operand]:
    """Returns the operands under keys whose outlines the caller has fetched. Raises WrongType if a key has another type."""
    outlines = {key: view.read(key) for key in keys}
    if not any(map(is_outline, outlines.values())):
        return view.at_length(view.each, decoder, keys)
    if isinstance(view, PlanView):
        view.needed = MEMBERS
    sizes = {key: whole_size_of(record) for key, record in outlines.items()}
    walked = keys[0] if how is difference else min(keys, key=sizes.__getitem__)
    may_ask = how is not union and sizes[walked] <= WALKED_BYTES_MAX
    lacking = [key for key, record in outlines.items() if is_outline(record)]
    asked = [key for key in lacking if may_ask and sizes[key] > LARGER_BY * sizes[walked]]
    view.at_length(view.each, decoder, keys)  # a wrong type is found before anything is fetched
    view.fetch([key for key in lacking if key not in asked])
    view.records = {**outlines, **view.records}
    operands = dict(zip(keys, view.at_length(view.each, decoder, keys), strict=True))
    names = view.at_length(lambda: list(paced(operands[walked].members if asked else ())))
    for key in asked:
        scores = _SCORES.decode(run_query(view, scores_of, key, b"%d" % (decoder is set_in), msgpack.encode(names)))
        operands[key] = Operand(scores, scores, sizes[key], is_excerpt=True)
    return [operands[key] for key in keys]


@query
def scores_of(view: View, key: bytes, is_set: bytes, names: bytes) -> Encoded:
    """Returns the scores of those of the named members that exist. `names` and the result are in MessagePack."""
    operand = view.decode(set_in if int(is_set) else any_set_in, view.read(key))
    found = ((name, operand.score(name)) for name in paced(_NAMES.decode(names)))
    return Encoded(msgpack.encode({name: score for name, score in found if score is not None}))
