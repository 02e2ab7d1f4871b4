"""The pauses of work that can wait, between one question to another node and the next."""

from math import inf

PAUSE_SHARE = 0.5  # of the time that an answer took
BUSY_SHARE = 4.0  # of the time that it took longer than the fastest one
PAUSE_MS_MAX = 50.0  # many times the work of an answer: one that takes far longer has waited for a busy machine


class Pauses:
    """How long a node waits after each answer to questions of one kind.

    An answer that takes longer than others did has waited for requests, at the donor or here. So the requests go first.
    """

    def __init__(self) -> None:
        self._fastest_ms = inf

    def after(self, took_ms: float) -> float:
        """The pause after an answer that took so long, in ms."""
        self._fastest_ms = min(self._fastest_ms, took_ms)
        return min(PAUSE_MS_MAX, PAUSE_SHARE * took_ms + BUSY_SHARE * (took_ms - self._fastest_ms))
