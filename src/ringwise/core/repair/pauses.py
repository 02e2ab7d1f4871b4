"""The pauses of work that can wait, between one question to another node and the next."""

from collections.abc import Callable
from math import inf

from ringwise.core.local.shared_state import NodeProtocol, SharedState

PAUSE_SHARE = 0.5  # of the time that an answer took
BUSY_SHARE = 4.0  # of the time that it took longer than the fastest one
PAUSE_MS_MAX = 50.0  # many times the work of an answer: one that takes far longer has waited for a busy machine
IDLE_REQUESTS = 2  # during a page: somebody looks at the status
IDLE_REQUESTS_PER_S = 50  # more, while it is the turn of other peers
AHEAD_MS = 20.0  # of the limit on the keys a second, because a pause ends some milliseconds late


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


class Pace(NodeProtocol):
    """Says when a copy may ask for its next page. It keeps a limit on the keys a second, and pauses while there are clients."""

    def __init__(self, shared: SharedState, keys_per_s: Callable[[], int]) -> None:
        super().__init__(shared)
        self.keys_per_s = keys_per_s
        self.due_ms = 0.0
        self.has_clients = True  # one of the two nodes, during the last page
        self._paid_until_ms = 0.0  # when the keys so far are within the limit
        self._requests: dict[bytes, tuple[int, float]] = {}  # by peer: those of both nodes at its last page, and when
        self._pauses: dict[tuple[bytes, str], Pauses] = {}

    def note_requests(self, peer: bytes, count: int) -> None:
        """A page has told how many requests the peer has served."""
        now_ms, count = self._now.now_ms, count + self._shared.requests
        before, then_ms = self._requests.get(peer, (0, now_ms))
        self._requests[peer] = count, now_ms
        self.has_clients = count - before > IDLE_REQUESTS + IDLE_REQUESTS_PER_S * (now_ms - then_ms) / 1000

    def pay(self, peer: bytes, kind: str, keys: int, asked_ms: float) -> None:
        """A question of this kind has brought so many keys."""
        now_ms = self._now.now_ms
        pause_ms = self._pauses.setdefault((peer, kind), Pauses()).after(now_ms - asked_ms)
        self._paid_until_ms = max(self._paid_until_ms, asked_ms) + 1000.0 * keys / self.keys_per_s()
        self.due_ms = max(self._paid_until_ms - AHEAD_MS, now_ms + max(1.0, pause_ms) if self.has_clients else 0.0)
