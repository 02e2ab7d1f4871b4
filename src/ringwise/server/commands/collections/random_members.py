"""SRANDMEMBER, HRANDFIELD, ZRANDMEMBER: members by chance, alone or each with its value."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from random import Random

from ringwise.core.data.collections import selection
from ringwise.core.data.record import size_of
from ringwise.core.errors import OverLimit
from ringwise.core.slices import PACED_AT_ONCE, beside_the_loop
from ringwise.server.execute.long_replies import most_members, too_long, within_limit
from ringwise.server.execute.reply_cache import Decoder
from ringwise.server.execute.view import View
from ringwise.wire.replies import Encoded, Value, bulk, encode

RANDOM_MAX = 1_000_000  # members of a reply, some of them several times
FRAMING_BYTES = 48  # of the protocol for a member and its value or score, which do not count for the limit


def by_chance[C: Collection[bytes]](
    view: View, decoder: Decoder[C], key: bytes, count: int | None, value_of: Callable[[C, bytes], Value] | None = None
) -> Value:
    """Returns `count` random members, with their values if `value_of` is given, or one member without a count. A negative count
    allows repeats. Raises OverLimit if the reply would be too large.
    """
    if count is not None and count < -RANDOM_MAX:
        raise OverLimit(f"value is out of range: at most {RANDOM_MAX} at once")
    members = view.decode(decoder, view.read(key))
    if count is None:
        return next(iter(selection.by_chance(members, 1, view.rng)), None)
    wanted = abs(min(count, len(members)))
    protocol = view.protocol
    if wanted > (most_members(size_of(view.read(key)), len(members)) or wanted):
        raise too_long()

    def element(name: bytes) -> bytes:
        if value_of is None:
            return bulk(name)
        return b"*2\r\n" * (protocol == 3) + bulk(name) + encode(value_of(members, name), protocol)

    def reply(rng: Random) -> Encoded:
        names = selection.by_chance(members, count, rng)
        header = b"*%d\r\n" % (2 * len(names) if value_of and protocol == 2 else len(names))
        return Encoded(header + b"".join(within_limit(map(element, names), FRAMING_BYTES * len(names))))

    if wanted <= PACED_AT_ONCE or type(view.read(key)) is bytes:
        return reply(view.rng)
    return beside_the_loop(partial(reply, Random(view.rng.getrandbits(62))))
