"""LCS: the longest common subsequence of two strings.

Each row of the usual table of lengths is one number, whose bit j is 0 if the length grows in column j (Hyyrö 2004). So a row
costs a few operations. Of several longest subsequences, the way back through the table finds the one that Redis finds.
"""

from __future__ import annotations

from ringwise.core.errors import OverLimit, WrongType
from ringwise.server.errors import CommandError
from ringwise.server.execute.parser import Late, Options
from ringwise.server.execute.shapes import read
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value

BYTES_MAX = 4096  # of both values together: a few milliseconds of the event loop


class _LcsOptions(Options):
    len: bool = False
    idx: bool = False
    minmatchlen: int = 0
    withmatchlen: bool = False


@read(outlines=True)
def lcs(view: View, first: bytes, second: bytes, late: Late[_LcsOptions]) -> Value:
    try:
        a, b = (view.string(key) or b"" for key in (first, second))
    except WrongType:
        raise CommandError("ERR The specified keys must contain string values") from None
    options = late.get()
    if options.len and options.idx:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    if len(a) + len(b) > BYTES_MAX:
        raise OverLimit(f"LCS compares at most {BYTES_MAX} bytes together; compare longer values in the client")
    runs = _common_runs(a, b)
    common = b"".join([a[i : i + size] for i, _, size in reversed(runs)])
    if not options.idx:
        return len(common) if options.len else common
    matches: list[Value] = [
        [[i, i + size - 1], [j, j + size - 1], *([size] if options.withmatchlen else [])]
        for i, j, size in runs
        if size >= options.minmatchlen
    ]
    return {"matches": matches, "len": len(common)}


def _common_runs(a: bytes, b: bytes) -> list[tuple[int, int, int]]:
    """Finds a longest common subsequence of `a` and `b`, and returns its contiguous pieces from last to first. Each piece is
    (start in `a`, start in `b`, length).
    """
    columns = [0] * 256  # for each byte value, a bit mask of its positions in b
    for j, byte in enumerate(b):
        columns[byte] |= 1 << j
    rows = [row := (1 << len(b)) - 1]
    for byte in a:
        equal = row & columns[byte]
        rows.append(row := ((row + equal) | (row - equal)) & rows[0])
    runs = []
    i = len(a)
    j = len(b)
    while i and j:
        end = i
        while i and j and a[i - 1] == b[j - 1]:
            i -= 1
            j -= 1
        if i < end:
            runs.append((i, j, end - i))
        elif rows[i] >> (j - 1) & 1:
            j -= 1
        else:
            i -= 1
    return runs
