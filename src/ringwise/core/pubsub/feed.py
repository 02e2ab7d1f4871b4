"""What this node and one peer tell each other about subscriptions and messages: in order, and at most once (R13).

    changes of own subscriptions ─┐
                                  ├─▶ numbered batches ─▶ sent until they are acknowledged, over any link
    queue of published messages ──┘   (the queue moves only while the peer's subscriptions are known)

Batches are numbered within a *session* of two runs of the two nodes. It begins with empty frames. When a node has heard the other
one, it sends all its subscriptions. A greater session ends the present one: both forget their batches and the subscriptions of
the other. So no message is sent in two sessions, and none arrives twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from math import inf
from typing import NamedTuple

from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import FeedBatch, FeedFrame, NodeId, Published
from ringwise.core.pubsub.subscriptions import Subscriptions
from ringwise.core.timers import SOON
from ringwise.core.turn_clock import TurnClock

KEPT_MS = 10_000.0  # for a peer that cannot be reached: longer than a broken link or a restart takes
RESEND_MS = 200.0  # several attempts fit into a request timeout
BATCH_BYTES_MAX = 64 * 1024  # or one message; other frames wait behind it
WINDOW_BYTES = 1024 * 1024  # unacknowledged; far less than the buffer of a link
QUEUE_BYTES_HIGH = 1024 * 1024  # then publishers wait
QUEUE_BYTES_MAX = 64 * 1024 * 1024  # then the oldest messages are dropped. The queues of all peers share their messages
ENTRY_BYTES = 128  # what a message or a change takes in memory besides its text


def size_of(message: Published) -> int:
    return ENTRY_BYTES + len(message.channel) + len(message.payload)


class _Sent(NamedTuple):
    batch: FeedBatch
    size: int  # in bytes
    version: int  # of the subscriptions that it completes, or -1
    start: int  # so many messages had left the queue before it


class Feed:
    """The exchange with one peer. A new session begins when either node restarts, or after a long silence.

    `run` differs for each start of this node. `own` has the number of this node's subscribers for each topic.
    """

    def __init__(
        self, peer: NodeId, run: int, now: TurnClock, subscriptions: Subscriptions, own: Mapping[bytes, int]
    ) -> None:
        self.peer = peer
        self.link: Link | None = None  # the link that brought the last frame
        self.was_up = True
        self.epoch = 0  # This node has a feed for each member of the document with this epoch.
        self.is_silent = False  # it has acknowledged nothing for a request timeout, so nobody waits for it
        self.dropped = 0  # messages that were given up
        self._run = run
        self._now = now
        self._subscriptions = subscriptions
        self._own = own
        self._queue: deque[Published] = deque()
        self._queued_bytes = 0
        self.added = 0  # messages so far
        self._waits_since_ms = now.now_ms  # for a first frame or an acknowledgement; infinity: for neither
        self._peer_run = 0  # 0: not heard in this session
        self._unacknowledged: deque[_Sent] = deque()
        self._begin(1)

    def _begin(self, session: int) -> None:
        """Starts a new session: forgets the peer's subscriptions, and gives up the unacknowledged batches."""
        if self._peer_run:
            self._subscriptions.forget(self.peer)
        self.dropped += sum(len(each.batch.messages) for each in self._unacknowledged)
        self._unacknowledged.clear()
        self._session = session
        self._peer_run = 0
        self.version = -1  # the version of this node's subscriptions that the peer has acknowledged
        self._changes: dict[bytes, int] = {}
        self._numbered = self._sent = self._received = self._unacknowledged_bytes = 0
        # A question asks for all changes so far. The start of a session is the first one.
        self._asked = self._peer_asked = 1
        self._answered = self._answer_epoch = 0
        self._has_news = False  # the peer needs a batch, even an empty one
        self._owes_frame = True
        self._resend_ms = self._now.now_ms + RESEND_MS
        self._waits_since_ms = min(self._waits_since_ms, self._now.now_ms)

    @property
    def is_known(self) -> bool:
        """Returns whether this node knows all subscriptions that the peer has confirmed to its clients.

        The peer must have answered the latest request for them, and this node must have a feed for each member that the peer
        knew.
        """
        return self._answered == self._asked and self.epoch >= self._answer_epoch

    @property
    def is_congested(self) -> bool:
        return self._queued_bytes > QUEUE_BYTES_HIGH and self.was_up and not self.is_silent

    @property
    def settled(self) -> int:
        """Returns how many of the oldest messages need no more sending, because they were acknowledged, dropped or not wanted."""
        return self._unacknowledged[0].start if self._unacknowledged else self.added - len(self._queue)

    def change(self, topic: bytes, count: int) -> None:
        if self._peer_run:
            self._changes[topic] = count

    def add(self, message: Published) -> None:
        self._queue.append(message)
        self.added += 1
        self._queued_bytes += size_of(message)
        while self._queued_bytes > QUEUE_BYTES_MAX:
            self._take()
            self.dropped += 1

    def copy_queue(self, other: Feed) -> None:
        """Fills the queue of this new feed with the messages that wait in another feed."""
        self._queue = other._queue.copy()
        self._queued_bytes = other._queued_bytes
        self.added = len(other._queue)

    def doubt(self) -> None:
        """Asks the peer for its subscriptions again, because it may have new ones that this node has missed. Published
        messages stay queued until the answer comes.
        """
        self._resend_ms = self._now.now_ms
        if self._peer_run:
            self._asked += 1
            self._has_news = True

    def resume(self) -> None:
        """After a pause of this process, restarts the wait for an acknowledgement, and asks for the peer's subscriptions
        again.
        """
        if self._waits_since_ms < inf and not self.is_silent:
            self._waits_since_ms = self._now.now_ms
        self.doubt()

    def due_ms(self, timeout_ms: float) -> float:
        """Returns when `handle_timer` next has something to do, or infinity."""
        since_ms = self._waits_since_ms
        due_ms = self._queue[0].at_ms + KEPT_MS if self._queue else inf
        if since_ms < inf:
            return min(due_ms, self._resend_ms, inf if self.is_silent else since_ms + timeout_ms)
        if self._has_news or (self.is_known and self._queue):
            return SOON
        return min(due_ms, self._now.now_ms + RESEND_MS) if self._owes_frame else due_ms

    def handle_timer(self, timeout_ms: float) -> bool:
        """Drops queued messages that are too old, marks the peer as silent if it has owed an acknowledgement for
        `timeout_ms`, and schedules resending. Returns whether the feed has something to send.
        """
        now_ms = self._now.now_ms
        while self._queue and self._queue[0].at_ms < now_ms - KEPT_MS:
            self._take()
            self.dropped += 1
        self.is_silent = now_ms - self._waits_since_ms > timeout_ms
        if self._peer_run and now_ms - self._waits_since_ms > KEPT_MS:
            self._begin(self._session + 1)
        if self._waits_since_ms < inf and now_ms >= self._resend_ms:
            self._resend_ms = now_ms + RESEND_MS
            self._sent = 0
            self._owes_frame = True
        return self._owes_frame or self._has_news or (self.is_known and bool(self._queue))

    # -- receiving

    def receive(self, frame: FeedFrame, deliver: Callable[[Published, float], None]) -> None:
        """Processes a frame from the peer: its acknowledgement, and its batch if that is the next in order. It calls
        `deliver` with each message of the batch, and the milliseconds for which the message was queued at the peer.
        """
        if not self._join(frame):
            return
        self._acknowledge(frame.received)
        batch = frame.batch
        if batch is None:
            self._owes_frame |= not frame.to_run
            return
        self._owes_frame = True
        if batch.number != self._received:
            return
        self._received += 1
        for topic, count in batch.changes.items():
            self._subscriptions.set(topic, self.peer, count)
        if batch.answered > self._answered:
            self._answered = batch.answered
            self._answer_epoch = batch.epoch
        if batch.asked > self._peer_asked:
            self._peer_asked = batch.asked
            self._has_news = True
        for message in batch.messages:
            deliver(message, frame.sent_ms - message.at_ms)

    def _join(self, frame: FeedFrame) -> bool:
        """Returns whether a received frame belongs to the present session. If the frame's session is greater, this node first
        switches to it. If the frame shows that either node has restarted, a new session begins, and the result is False.
        """
        if frame.session < self._session:
            self._owes_frame = True
            return False
        peer_restarted = frame.session == self._session and self._peer_run not in (0, frame.run)
        if peer_restarted or frame.to_run not in (0, self._run):
            self._begin(frame.session + 1)
            self._note_progress()
            return False
        if frame.session > self._session:
            self._begin(frame.session)
        if not self._peer_run:
            self._peer_run = frame.run
            self._changes = dict(self._own)
            self._has_news = True
            self._note_progress()
        return True

    def _acknowledge(self, received: int) -> None:
        waiting = self._unacknowledged
        while waiting and waiting[0].batch.number < received:
            _, size, version, _ = waiting.popleft()
            self._unacknowledged_bytes -= size
            self._sent = max(0, self._sent - 1)
            self.version = max(self.version, version)
            self._note_progress()
            if not waiting:
                assert not self._unacknowledged_bytes, "an empty window has no bytes"
                self._waits_since_ms = inf

    def _note_progress(self) -> None:
        self.is_silent = False
        self._waits_since_ms = self._now.now_ms
        self._resend_ms = self._now.now_ms + RESEND_MS

    # -- sending

    def make_batches(self, version: int) -> None:
        """Packs changes of subscriptions, and the queued messages that the peer wants, into batches until WINDOW_BYTES are
        unacknowledged. `version` counts the changes of this node's subscriptions.
        """
        room = WINDOW_BYTES - self._unacknowledged_bytes
        while room > 0 and (self._has_news or self._changes or (self._queue and self.is_known)):
            changes: dict[bytes, int] = {}
            messages: list[Published] = []
            size = ENTRY_BYTES
            start = self.added - len(self._queue)
            while self._changes and size < BATCH_BYTES_MAX:
                topic, count = self._changes.popitem()
                changes[topic] = count
                size += ENTRY_BYTES + len(topic)
            while self._queue and self.is_known and size < BATCH_BYTES_MAX:
                message = self._take()
                size += size_of(message)
                if self._is_wanted(message):
                    messages.append(message)
            room -= size
            if changes or messages or self._has_news:
                answered, complete = (0, -1) if self._changes else (self._peer_asked, version)
                if self._waits_since_ms == inf:
                    self._note_progress()
                batch = FeedBatch(self._numbered, self._asked, answered, changes, messages, self.epoch)
                self._unacknowledged.append(_Sent(batch, size, complete, start))
                self._unacknowledged_bytes += size
                self._numbered += 1
                self._has_news = False

    def frames(self) -> Iterator[FeedFrame]:
        """Yields a frame for each batch that is due, or a mere acknowledgement. A silent peer gets only the oldest batch, so that
        resending does not fill its link.
        """
        end = min(1, len(self._unacknowledged)) if self.is_silent else len(self._unacknowledged)
        batches: list[FeedBatch | None] = [self._unacknowledged[at].batch for at in range(self._sent, end)]
        for batch in batches or ([None] if self._owes_frame else []):
            yield FeedFrame(self._session, self._run, self._peer_run, self._received, self._now.now_ms, batch)
        self._sent = max(self._sent, end)
        self._owes_frame = False

    def _take(self) -> Published:
        message = self._queue.popleft()
        self._queued_bytes -= size_of(message)
        return message

    def _is_wanted(self, message: Published) -> bool:
        counts = self._subscriptions.counts
        return any(self.peer in counts[each] for each in self._subscriptions.matching(message.channel, message.sharded))
