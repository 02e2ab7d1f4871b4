"""Flow control for one peer (B3): it gets no more large requests than it can process, and small requests pass them.

    large ─▶ queue ─▶ up to `window_bytes` may be unanswered ─▶ link
    small ─────────────────────────────────────────────────────▶ link

The window counts unanswered requests, so it covers the buffers on the way and the work of the peer, too. Requests for one key
keep their order (B1): a small request waits behind a large one for the same key.

A *huge* request waits in the queue even if there is room. This node has just worked on it for tens of milliseconds, and the peer
is about to. So the small requests that have come meanwhile go first, or they would wait for both. And one peer at a time
gets a huge request, while the others answer the small ones.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.peers.link import Request
from ringwise.wire.frame import Frame

HUGE_BYTES = 8 * 1024 * 1024
WAIT_SHARE = 0.5  # of a request timeout. An older one waits for no other peer
PAUSE_RUNS = 2  # of the timers. The first one is overdue by then, and comes before any client is read


class Window:
    """The flow control for large requests to one peer: it queues them while too many bytes are unanswered."""

    __slots__ = ("_bytes_max", "_keys", "_pause_runs", "_queue", "_sent", "queued_bytes", "sent_bytes")

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._queue: dict[int, tuple[Request, Frame]] = {}  # by request id, in order
        self._keys: dict[bytes, int] = {}  # for each key in the queue, its last request
        self._sent: dict[int, tuple[int, float]] = {}  # by request id: its size, and when it was sent
        self._pause_runs = 0
        self.queued_bytes = 0
        self.sent_bytes = 0

    def __bool__(self) -> bool:
        """Returns whether any request waits in the queue."""
        return bool(self._queue)

    def has_room(self) -> bool:
        """Returns whether one more request may be sent. Its size is ignored, or one larger than the
        window could never be sent.
        """
        return self.sent_bytes < self._bytes_max and not self._pause_runs

    @property
    def first(self) -> tuple[Request, Frame]:
        return next(iter(self._queue.values()))

    def pause(self) -> None:
        """Holds the queue back until `shorten_pause` has been called PAUSE_RUNS times, so that small requests go first."""
        self._pause_runs = PAUSE_RUNS

    def shorten_pause(self) -> None:
        self._pause_runs = max(0, self._pause_runs - 1)

    def is_congested(self, queued_bytes_high: int) -> bool:
        """Returns whether at least `queued_bytes_high` bytes are queued, or three times the window's size is unanswered. The
        latter means that several huge requests are under way, which would delay a small request at every node that it passes.
        """
        return self.queued_bytes >= queued_bytes_high or self.sent_bytes >= 3 * self._bytes_max

    def has_keys(self, row_keys: Sequence[bytes]) -> bool:
        """Returns whether a request for any of these keys waits in the queue."""
        return not self._keys.keys().isdisjoint(row_keys)

    def has_request(self, last_id: int) -> bool:
        """Returns whether the queue has a request with an `origin_id` up to `last_id`."""
        return any(request.origin_id <= last_id for request, _ in self._queue.values())

    def enqueue(self, request: Request, frame: Frame) -> None:
        assert request.id not in self._queue, "the bytes of a request count once"
        self._queue[request.id] = request, frame
        self._keys.update(dict.fromkeys(request.row_keys, request.id))
        self.queued_bytes += len(frame)

    def dequeue(self) -> tuple[Request, Frame]:
        return self._remove(self.first[0].id)

    def add_sent(self, request: Request, size: int, now_ms: float) -> None:
        """Counts the bytes of a sent request as unanswered, until `end` is called for it."""
        self._sent[request.id] = size, now_ms
        self.sent_bytes += size

    def sent_ms(self, request: Request) -> float:
        """Returns when a request was sent, which is later than `request.started_ms` if it has waited in the queue."""
        return self._sent.get(request.id, (0, request.started_ms))[1]

    def end(self, request_id: int) -> None:
        """Removes a queued or sent request from the window, so that its bytes no longer count. Ignores an unknown id."""
        self.sent_bytes -= self._sent.pop(request_id, (0, 0.0))[0]
        if request_id in self._queue:
            self._remove(request_id)

    def clear(self) -> list[Request]:
        return [self.dequeue()[0] for _ in range(len(self._queue))]

    def _remove(self, request_id: int) -> tuple[Request, Frame]:
        request, frame = self._queue.pop(request_id)
        for row_key in request.row_keys:
            if self._keys.get(row_key) == request_id:
                del self._keys[row_key]
        self.queued_bytes -= len(frame)
        return request, frame
