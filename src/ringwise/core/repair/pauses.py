"""The pauses of work that can wait, between one question to another node and the next."""

from collections.abc import Callable
from math import inf

from ringwise.core.config import NO_LIMIT
from ringwise.core.local.shared_state import SharedState

PAUSE_SHARE = 0.5  # A pause lasts this share of the time that an answer took.
BUSY_SHARE = 4.0  # It grows by so many times the answer's excess over the fastest one.
PAUSE_MS_MAX = 50.0  # many times the work of an answer: one that takes far longer has waited for a busy machine
IDLE_REQUESTS = 2  # So many are no load: somebody looks at the status.
IDLE_REQUESTS_PER_S = 50.0
BUSY_REQUESTS_PER_S = 8_000.0  # From this load on, a copy has the longest pauses.
LOAD_MS = 50.0  # The load is measured over at least this time.
AHEAD_MS = 20.0  # A copy may be so far ahead of its limits, because a pause ends some milliseconds late.


class Pauses:
    """Computes how long background work waits after each answer to its questions, which are all of one kind.

    An answer that takes longer than others did has waited for clients' requests, at the peer or here. So the pause grows, and
    the requests go first.
    """

    def __init__(self) -> None:
        self._fastest_ms = inf

    def after(self, took_ms: float) -> float:
        """Returns how many milliseconds to pause after an answer that took `took_ms`."""
        self._fastest_ms = min(self._fastest_ms, took_ms)
        return min(PAUSE_MS_MAX, PAUSE_SHARE * took_ms + BUSY_SHARE * (took_ms - self._fastest_ms))


class Pace:
    """Tells a job that copies records when it may send its next question. The pauses grow with the requests that the two
    nodes serve, and keep the limits on bytes and keys a second.
    """

    def __init__(self, shared: SharedState, keys_per_s: Callable[[], int]) -> None:
        """Begins with the assumption that clients keep the nodes busy. `keys_per_s` returns the limit on keys a second, or 0
        if there is none.
        """
        self._shared = shared
        self._now = shared.now
        self._config = shared.config
        self._keys_per_s = keys_per_s
        self._paid_until_ms = 0.0  # At this time, the work so far is within all limits.
        # The two nodes have served requests at this rate since the answer before the last.
        self._requests_per_s = BUSY_REQUESTS_PER_S
        # For each peer, this has the two nodes' count of requests at its last answer, and the time of that answer.
        self._requests: dict[bytes, tuple[int, float]] = {}

    @property
    def due_ms(self) -> float:
        return self._paid_until_ms - AHEAD_MS

    @property
    def has_clients(self) -> bool:
        return self._requests_per_s > IDLE_REQUESTS_PER_S

    @property
    def keys_at_once(self) -> int:
        """Returns how many keys one question may ask for: a tenth of the limit on keys a second, but at least 1."""
        return max(1, (self._keys_per_s() or NO_LIMIT) // 10)

    def note_requests(self, peer: bytes, count: int) -> None:
        """Updates the estimate of both nodes' load. `count` is the number of requests that the peer has served so far."""
        now_ms = self._now.now_ms
        count += self._shared.requests
        if peer in self._requests:
            before, then_ms = self._requests[peer]
            if now_ms - then_ms < LOAD_MS:
                self._requests_per_s = max(self._requests_per_s, 1000 * (count - before - IDLE_REQUESTS) / LOAD_MS)
                return
            self._requests_per_s = 1000 * (count - before - IDLE_REQUESTS) / (now_ms - then_ms)
        elif not count:
            self._requests_per_s = 0.0
        self._requests[peer] = count, now_ms

    def pay(self, keys: int, asked_ms: float, size_bytes: int = 0) -> None:
        """Postpones the next question, to pay for one that was sent at `asked_ms` and has brought so many keys and bytes."""
        took_ms = self._now.now_ms - asked_ms
        load = min(1.0, self._requests_per_s / BUSY_REQUESTS_PER_S) if self.has_clients else 0.0
        by_time_ms = took_ms + min(PAUSE_MS_MAX, BUSY_SHARE * load * max(1.0, took_ms))
        by_keys_ms = 1000 * keys / (self._keys_per_s() or NO_LIMIT)
        by_bytes_ms = 1000 * size_bytes / self._config.bootstrap_bytes_per_s
        self._paid_until_ms = max(self._paid_until_ms, asked_ms) + max(by_time_ms, by_keys_ms, by_bytes_ms)
