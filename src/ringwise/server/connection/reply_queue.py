"""The replies and messages of a connection, which leave in the order of its requests (B2). session.py runs the commands."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial

from ringwise.core.errors import Failure
from ringwise.core.peers.kept_replies import Source
from ringwise.server.commands.admin.audit import without_secrets
from ringwise.server.connection.clients import Client
from ringwise.server.connection.reply_batch import Pushes, ReplyBatch, Unheard
from ringwise.server.execute.call import CommandTable
from ringwise.server.transactions.multi import QUEUED
from ringwise.wire.replies import error

# Unanswered operations of a connection: as many as keep a pipeline busy, but few until its replies have proved small,
# since 1,000 requests of 20 bytes may ask for 1,000 values of a megabyte.
WINDOW_MIN = 32
WINDOW_MAX = 1024
# Each unanswered read may hold a large value. So a connection has only so many bytes of them, by the size of its last replies.
# Until it has had some, the nth busy connection gets `WINDOW_MIN / n²` reads, which add up to less than twice as many.
READS_MIN, READ_BYTES_MAX = 1, 1024 * 1024
# Of messages that a subscriber has not read; then it is disconnected. Redis has the same limit.
UNREAD_BYTES_MAX = 32 * 1024 * 1024


class ReplyQueue(Client):
    """A client with its batches of reply slots."""

    __slots__ = (
        "_batches",
        "_client_is_slow",
        "_deferred",
        "_is_amid_reply",
        "_large",
        "_open",
        "_reading",
        "_reads_max",
        "_table",
        "_window",
        "_write",
    )

    _table: CommandTable
    _window: int

    def _begin_replies(self, write: Callable[[bytes], None], unsent_bytes: Callable[[], int]) -> None:
        self._write, self._unsent_bytes, self._reading = write, unsent_bytes, self.order.reading
        self._batches: deque[ReplyBatch] = deque()
        self._reads_max = READS_MIN
        self._open = 0  # The batches have so many slots.
        self._deferred: dict[tuple[object, int], Callable[[], None]] = {}  # The key is a batch and an index.
        self._large: dict[tuple[object, int], Callable[[], None]] = {}  # It is the same for `when_writable`.
        self._is_amid_reply = False  # Some of its pieces are written, so nothing else may be.
        self._client_is_slow = False  # It does not read its replies.

    def _new_batch(self) -> ReplyBatch:
        """For one reply."""
        batch = ReplyBatch(self, 1)
        self._batches.append(batch)
        self._open += 1
        return batch

    def newest_replies(self) -> list[bytes | None]:
        """The reply slots of the last batch, None for what is unanswered; empty if there is nothing to answer."""
        return self._batches[-1].replies if self._batches else []

    def push(self, message: bytes) -> None:
        """A message follows the replies to all commands that have begun, such as the confirmation of its subscription.
        But it passes a blocked command."""
        if self.closing:
            return
        batches = self._batches
        at = len(batches) - (self.blocked is not None and not any(batches[-1].replies))
        pushes = batches[at - 1] if at else None
        if not isinstance(pushes, Pushes):
            waiting = sum(each.bytes for each in batches if isinstance(each, Pushes)) if batches else 0
            pushes = Pushes(self, UNREAD_BYTES_MAX - self._unsent_bytes() - waiting)
            batches.insert(at, pushes)
            if not self.is_dirty:
                self.is_dirty = True
                self.node.dirty.append(self)
        pushes.replies.append(message)
        pushes.bytes += len(message)
        if pushes.bytes > pushes.room:
            pushes.replies.clear()
            self.clients.slow_subscribers += 1
            self.kill()

    def after_earlier(self, batch: object, index: int, answer: Callable[[], None]) -> None:
        """Calls `answer`, which fills that slot, when all earlier commands are answered, or the connection ends."""
        if batch in self._batches and self._first_unanswered() != (batch, index):
            self._deferred[batch, index] = answer
        else:
            answer()

    def when_writable(self, batch: object, index: int, answer: Callable[[], None]) -> None:
        """The same for a large reply: in a turn of its own, and only while the client reads."""
        if batch in self._batches:
            self._large[batch, index] = answer
            self.in_next_turn(self._run_deferred)

    def note_large_reply(self, size_bytes: int) -> None:
        self._reads_max = max(READS_MIN, READ_BYTES_MAX // max(1, size_bytes))

    def send_pieces(self, batch: object, index: int, pieces: Source, reply: Callable[[bytes], None]) -> bool:
        """Writes a long reply, at most one piece in each turn while the client reads. `reply` then fills its slot with the
        unwritten rest. Returns False if the slot does not go straight to the client, as in a MULTI."""
        own = next((each for each in self._batches if each is batch), None)
        if self.gone or (own is not None and isinstance(own.replies, Unheard)):
            reply(b"")
            return True
        if own is None:
            return False
        if self.clients.slow_log.is_slow(own.began_ms):
            self._log_as_slow(own, index)
        self.when_writable(own, index, partial(self._ask_for_piece, own, index, pieces, reply))
        return True

    def _ask_for_piece(self, batch: ReplyBatch, index: int, pieces: Source, reply: Callable[[bytes], None]) -> None:
        def write(piece: bytes | Failure) -> None:
            if isinstance(piece, Failure) and self._is_amid_reply:
                self.kill()  # the protocol has no way to take back the first pieces
            elif isinstance(piece, Failure):
                reply(error(piece.reply()))
            elif not piece or self.gone:
                self._is_amid_reply = False
                reply(b"")
            else:
                self._is_amid_reply = True
                self._write(piece)
                self._window, self._reads_max = min(self._window, WINDOW_MIN), READS_MIN
                self._large[batch, index] = partial(self._ask_for_piece, batch, index, pieces, reply)
                if not self.is_dirty:
                    self.is_dirty = True  # so that `flush` asks for the next turn
                    self.node.dirty.append(self)

        pieces(write)

    def _first_unanswered(self) -> tuple[object, int]:
        return next(((each, each.replies.index(None)) for each in self._batches if None in each.replies), (None, 0))

    def _run_deferred(self) -> None:
        while answer := self._deferred.pop(self._first_unanswered(), None):
            answer()
        if not (self._client_is_slow or self.is_dirty) and (answer := self._large.pop(self._first_unanswered(), None)):
            answer()

    def _note_if_slow(self, batch: ReplyBatch) -> None:
        """Of a pipeline, the first command without a written reply is the one that the others have waited for."""
        if not self.clients.slow_log.is_slow(batch.began_ms) or not batch.requests:
            return
        index = next((at for at, reply in enumerate(batch.replies) if reply != b""), None)
        if index is not None and batch.replies[index + 1 : index + 2] == [QUEUED]:  # they have waited for their EXEC
            index = next((at for at in range(index + 1, len(batch.replies)) if batch.replies[at] != QUEUED), index)
        if index is not None and batch.replies[index] is not None:
            self._log_as_slow(batch, index)

    def _log_as_slow(self, batch: ReplyBatch, index: int) -> None:
        log, arguments = self.clients.slow_log, batch.requests[index]
        command = self._table.find(arguments[0])
        if command is None or "blocking" in command.flags or command.name == "wait":
            return
        inner = self._table.find(arguments[2]) if command.name == "rw.at" and arguments[2:] else command
        shown = (
            [arguments[0], b"(redacted)"] if inner is None or "no_auth" in inner.flags else without_secrets(arguments)
        )
        try:
            keys = command.keys_of(arguments) if command.accepts(len(arguments)) else []
            is_private = self.clients.is_admin_password is not None and (self.was_admin or self.may_be_admin)
            log.add(
                self.node, shown, keys, batch.began_ms, self.address, self.name, self.rights.name, is_private=is_private
            )
        except Exception as mistake:  # at the end of a turn, it would stop the node
            self.crash(mistake)

    def _ready_prefix(self) -> bytes:
        batches = self._batches
        if batches and batches[0].began_ms <= self.clients.slow_log.before_ms:
            self._note_if_slow(batches[0])
        parts: list[bytes] = []
        while batches:
            batch = batches[0]
            replies = batch.replies
            if None in replies:
                ready = replies.index(None)
                parts.append(b"".join(replies[:ready]))  # type: ignore[arg-type]
                replies[:ready] = [b""] * ready
                break
            parts.append(b"".join(replies))  # type: ignore[arg-type]
            batches.popleft()
            if batch.is_asked_for:
                self._open -= len(replies)
            batch.replies, batch.requests = [], ()  # for `_reading`
        if not batches:
            self._reading.clear()
        elif len(parts) > 1 and len(self._reading) > 2 * WINDOW_MAX:
            self.order.forget_sent()
        return b"".join(parts)
