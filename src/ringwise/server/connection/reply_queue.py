"""The replies and messages of a connection, which leave in the order of its requests (B2).

    batches:  [ +OK  $1 ]  [ message ]  [ :1  …  $3 ]      each request has a slot, which is None until it is answered
              └──────────── written now ─────┘

Whoever fills a slot makes the queue *dirty*. The node then flushes the session at the end of its turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import Any, Protocol

from ringwise.core.bucket_view import Flushable
from ringwise.core.errors import Failure
from ringwise.core.peers.kept_replies import Source
from ringwise.server.connection.order import Order
from ringwise.server.connection.transport import Transport
from ringwise.server.connection.window import WINDOW_MAX, Window
from ringwise.server.monitoring.statistics import Errors
from ringwise.server.node_interface import Node
from ringwise.wire.replies import error
from ringwise.wire.resp import Request

UNREAD_BYTES_MAX = 32 * 1024 * 1024  # A subscriber with more unread messages is disconnected, as in Redis.


class Batch(Protocol):
    began_ms: float
    requests: Sequence[Request]
    replies: list[bytes | None]

    def note_sent(self) -> None: ...


class BlockedCommand(Protocol):
    """A command that may have to wait for another client (execute/blocking.py)."""

    is_waiting: bool
    is_trying: bool
    read_bytes: int
    keys: list[bytes]

    def roles(self) -> Sequence[str]: ...
    def note_read(self, size_bytes: int) -> None: ...
    def end(self, reply: bytes = b"") -> None: ...
    def check_rights(self) -> None: ...


class Muted(list[bytes | None]):
    """Reply slots that drop what they get."""

    def __setitem__(self, index: Any, reply: Any) -> None:
        super().__setitem__(index, reply if isinstance(index, slice) else b"")


class _Pushes:
    """Holds messages that no request has asked for. They take no room in the window."""

    __slots__ = ("began_ms", "replies", "requests", "room_bytes", "size_bytes")

    def __init__(self, began_ms: float, room_bytes: int) -> None:
        self.began_ms = began_ms
        self.requests: Sequence[Request] = ()
        self.replies: list[bytes | None] = []
        self.size_bytes = 0
        self.room_bytes = room_bytes

    def add(self, message: bytes) -> None:
        self.replies.append(message)
        self.size_bytes += len(message)

    def note_sent(self) -> None:
        self.replies = []


class ReplyQueue:
    """The batches of one connection. It never calls `session`, but puts it on the node's list of those to flush."""

    __slots__ = (
        "_count_slow_subscriber",
        "_deferred",
        "_dirty",
        "_errors",
        "_large",
        "_now",
        "_order",
        "_reading",
        "_session",
        "_setting",
        "_transport",
        "batches",
        "blocked",
        "collected_bytes",
        "flushed_ms",
        "is_amid_reply",
        "is_dirty",
        "muted",
        "slots",
        "window",
    )

    def __init__(
        self,
        node: Node,
        session: Flushable,
        transport: Transport,
        order: Order,
        errors: Errors,
        count_slow_subscriber: Callable[[], None],
    ) -> None:
        self._dirty = node.dirty
        self._now = node.now
        self._session = session
        self._transport = transport
        self._order = order
        self._reading = order.reading
        self._setting = order.setting
        self._errors = errors
        self._count_slow_subscriber = count_slow_subscriber
        self.window = Window(node)
        self.batches: deque[Batch] = deque()
        self.slots = 0  # The batches have so many slots for requests.
        self.is_dirty = False  # The session is in `node.dirty`.
        self.flushed_ms = -inf
        self.blocked: BlockedCommand | None = None  # A blocked command always has the last slot.
        self.muted: float = 0  # So many coming commands get no reply, by CLIENT REPLY.
        self.is_amid_reply = False  # Some pieces of a reply are written, so nothing else may be.
        self.collected_bytes = 0  # Unfinished replies that have to be whole take so much (execute/long_replies.py).
        # These have the callbacks of `after_earlier` and of `when_writable`, by batch and index.
        self._deferred: dict[tuple[object, int], Callable[[], None]] = {}
        self._large: dict[tuple[object, int], Callable[[], None]] = {}

    # Slots.

    def add(self, batch: Batch, slots: int) -> None:
        # hot path
        self.batches.append(batch)
        self.slots += slots

    def cut(self, batch: Batch, index: int) -> None:
        """Removes the slots from `index` on from the last batch, because their commands have to wait."""
        self.slots -= len(batch.replies) - index
        del batch.replies[index:]
        if not batch.replies:
            self.batches.pop()
            self.muted += isinstance(batch.replies, Muted)

    def ask_for_flush(self) -> None:
        """Asks the node to flush the session at the end of this turn. The caller has to check that `is_dirty` is False."""
        # hot path
        self.is_dirty = True
        self._dirty.append(self._session)

    def _note_ready(self) -> None:
        if not self.is_dirty:
            self.ask_for_flush()

    def newest(self) -> list[bytes | None]:
        """Returns the slots of the last batch, or an empty list if there is nothing to answer."""
        return self.batches[-1].replies if self.batches else []

    def is_answered_besides(self, batch: Batch) -> bool:
        return not any(None in each.replies for each in self.batches if each is not batch)

    def mute(self, commands: float) -> None:
        """Sets the number of coming commands whose replies are dropped, for CLIENT REPLY. The number may be infinite."""
        self.muted = commands

    def count_collected(self, size_bytes: int) -> None:
        self.collected_bytes += size_bytes

    def set_blocked(self, command: BlockedCommand | None) -> None:
        self.blocked = command

    @property
    def is_blocked(self) -> bool:
        return self.blocked is not None and self.blocked.is_waiting

    # What no request has asked for.

    def push(self, message: bytes) -> None:
        """Queues a message behind the replies to all commands that have begun, except a blocked one. So a message follows the
        confirmation of its subscription. If the client has too much to read already, the connection ends.
        """
        if self._transport.closing:
            return
        batches = self.batches
        at = len(batches) - (self.blocked is not None and not any(batches[-1].replies))
        pushes = batches[at - 1] if at else None
        if not isinstance(pushes, _Pushes):
            waiting_bytes = sum(each.size_bytes for each in batches if isinstance(each, _Pushes)) if batches else 0
            pushes = _Pushes(self._now.now_ms, UNREAD_BYTES_MAX - self._transport.unsent_bytes() - waiting_bytes)
            batches.insert(at, pushes)
            self._note_ready()
        pushes.add(message)
        if pushes.size_bytes > pushes.room_bytes:
            pushes.replies.clear()
            self._count_slow_subscriber()
            self._transport.kill()

    def end_with(self, errors: bytes) -> None:
        """Closes the connection once all commands that have begun are answered, and sends the encoded `errors` last."""
        self._transport.close_when_answered()
        last = _Pushes(self._now.now_ms, len(errors))
        last.add(errors)
        self.batches.append(last)
        if errors:
            self._errors.note(errors, ())
        self._note_ready()

    # Replies that are made only when it is their turn.

    def after_earlier(self, batch: object, index: int, answer: Callable[[], None]) -> None:
        """Calls `answer`, which has to fill this slot, as soon as all earlier commands are answered or the connection ends."""
        if batch in self.batches and self.first_unanswered() != (batch, index):
            self._deferred[batch, index] = answer
        else:
            answer()

    def when_writable(self, batch: object, index: int, answer: Callable[[], None]) -> None:
        """Calls `answer`, which makes a large reply, in a turn of its own, when all earlier commands are answered and the client
        is reading. The call never comes if the connection closes.
        """
        if batch in self.batches:
            self._large[batch, index] = answer
            self._transport.in_next_turn(self._run_deferred)

    def send_pieces(self, batch: object, index: int, pieces: Source, reply: Callable[[bytes], None]) -> None:
        """Writes a long reply to the socket, one piece in each turn. At the end, it calls `reply` to fill the slot: with b"",
        or with the error if the first piece could not be made.
        """
        self.when_writable(batch, index, partial(self._ask_for_piece, batch, index, pieces, reply))

    @property
    def has_large_replies(self) -> bool:
        return bool(self._large)

    def run_deferred_later(self) -> None:
        if self._deferred or self._large:
            self._transport.in_next_turn(self._run_deferred)

    def _ask_for_piece(self, batch: object, index: int, pieces: Source, reply: Callable[[bytes], None]) -> None:
        def write(piece: bytes | Failure) -> None:
            if isinstance(piece, Failure) and self.is_amid_reply:
                self._transport.kill()  # The protocol has no way to take back the first pieces.
            elif isinstance(piece, Failure):
                reply(error(piece.reply()))
            elif not piece or self._transport.gone:
                self.is_amid_reply = False
                reply(b"")
            else:
                self.is_amid_reply = True
                self._transport.write(piece)
                self.window.note_piece()
                self._large[batch, index] = partial(self._ask_for_piece, batch, index, pieces, reply)
                self._note_ready()  # The flush asks for the next turn.

        pieces(write)

    def first_unanswered(self) -> tuple[object, int]:
        return next(((each, each.replies.index(None)) for each in self.batches if None in each.replies), (None, 0))

    def _run_deferred(self) -> None:
        while answer := self._deferred.pop(self.first_unanswered(), None):
            answer()
        if self._transport.is_congested or self.is_dirty:
            return
        if answer := self._large.pop(self.first_unanswered(), None):
            answer()

    # The end of a turn, and of the connection.

    def begin_flush(self) -> Batch | None:
        """Begins a flush. If the queue is one fully answered batch, it removes and returns that batch. Otherwise it returns
        None, and the caller uses `take_ready`.
        """
        # hot path
        self.is_dirty = False
        self.flushed_ms = self._now.now_ms
        batches = self.batches
        if not batches:
            return None
        batch = batches.pop()
        if batches or None in batch.replies:
            batches.append(batch)
            return None
        self.slots = 0
        if self._reading:
            self._reading.clear()
        if self._setting:
            self._setting.clear()
        return batch

    def take_ready(self) -> bytes:
        """Removes the replies that have no unanswered command before them, and returns them joined for the socket."""
        batches = self.batches
        parts: list[bytes] = []
        while batches:
            batch = batches[0]
            replies = batch.replies
            if None in replies:
                ready = replies.index(None)
                parts.append(b"".join(replies[:ready]))  # type: ignore[arg-type]
                replies[:ready] = [b""] * ready
                if ready < len(replies) - 1 or not self._has_messages_behind_blocked():
                    break
                batches.rotate()  # They have waited only for the replies before the blocked command.
                continue
            parts.append(b"".join(replies))  # type: ignore[arg-type]
            batches.popleft()
            if not isinstance(batch, _Pushes):
                self.slots -= len(replies)
            batch.note_sent()
        if not batches:
            self._reading.clear()
            self._setting.clear()
        elif len(parts) > 1 and len(self._reading) + len(self._setting) > 2 * WINDOW_MAX:
            self._order.forget_sent()
        return b"".join(parts)

    def _has_messages_behind_blocked(self) -> bool:
        """Returns whether the first batch has a blocked command, such as BLPOP, and only pushed messages follow it."""
        is_followed = len(self.batches) == 2 and isinstance(self.batches[1], _Pushes)
        return is_followed and self.blocked is not None and not self._transport.closing

    def end_deferred(self) -> None:
        """Fills the slots that `after_earlier` and `when_writable` have left open, once the connection is closed. Queued
        writes may be waiting for these slots.
        """
        for batch in self.batches if self._deferred or self._large else ():
            for index in range(len(batch.replies)):
                if answer := self._deferred.pop((batch, index), None):
                    answer()
                elif (batch, index) in self._large:
                    batch.replies[index] = b""

    def clear(self) -> None:
        self.batches.clear()
        self._large.clear()
