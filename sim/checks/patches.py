"""A string to which clients only append, each a number of its own and a comma (V3).

patched    a read shows only whole suffixes that were not refused, each once, and each where the reply to its APPEND says
appended   the last read has each suffix that was acknowledged. At the default level of a bucket with ordered conditions, a
           suffix may be missing if another APPEND may be later
"""

from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import inf

from sim.history import Operation, Violation

LAG_MS = 2_000  # the stamp of an update lags up to a request timeout, and clocks differ (R11)


def check_text(operations: Sequence[Operation], last: Operation, is_agreed: bool) -> Iterator[Violation]:
    """Yields a violation for each read that shows what no APPENDs could have made, and for each acknowledged APPEND that is
    lost.

    `last` is a read after all faults and a repair. Without `is_agreed`, the bucket has chosen availability (R23).
    """
    appends = {each.call[1]: each for each in operations if each.call[0] == b"APPEND" and each.outcome != "refused"}
    for read in (*operations, last):
        if read.call[0] == b"GET" and read.reply and not _is_made_of(read.reply, appends):
            yield Violation("patched", last.key, f"no APPENDs have made what {read} shows", (read,))
    shown = [appends[suffix] for suffix in _suffixes(last.reply or b"") if suffix in appends]
    latest_ms = max([each.ended_ms + LAG_MS if each.outcome == "ok" else inf for each in shown], default=0.0)
    for append in appends.values():
        has_given_way = not is_agreed and append.level != "strong" and latest_ms > append.began_ms
        if append.outcome == "ok" and not (append in shown or has_given_way):
            yield Violation("appended", last.key, f"{last} misses {append}", (append, last))


def _suffixes(text: bytes) -> list[bytes]:
    return [each + b"," for each in text.split(b",")[:-1]]


def _is_made_of(text: bytes, appends: dict[bytes, Operation]) -> bool:
    suffixes = _suffixes(text)
    if not text.endswith(b",") or len(appends.keys() & suffixes) < len(suffixes):
        return False
    ends = zip(suffixes, accumulate(map(len, suffixes)), strict=True)
    return all(appends[suffix].reply in (None, end) for suffix, end in ends)
