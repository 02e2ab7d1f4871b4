"""Says when the date of a backup cannot be true (S8).

The clock that has made the backup may have been ahead, or the one that judges it may be behind. Nothing tells which. So a backup
from the future is named and does not count as the newest, but it is never removed, and can always be restored.
"""

SKEW_MS_MAX = 5 * 60_000  # The clocks of a node and of the machines that run the commands may well differ by so much.


def is_in_future(date_ms: float, now_ms: float) -> bool:
    return date_ms > now_ms + SKEW_MS_MAX
