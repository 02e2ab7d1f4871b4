"""Which of the long tests CI runs for a commit: a case of each test function at least, and a share of the other cases."""

from zlib import crc32

SHARES = 8  # one takes about three minutes of a core


def due_cases(function, cases, has_other_cases, rotation):
    """Of the long cases. Each is due in one of any `SHARES` successive rotations."""
    period = SHARES if has_other_cases else min(SHARES, len(cases))
    return cases[(rotation + crc32(function.encode())) % period :: period]
