"""A long reply for the client of another node stays where it is made, and that node asks for it piece by piece (B3).

    the owner keeps the source of the pieces ─ a *ticket*, in the place of the reply ─▶ the node of the client
                                             ◀─ GetPiece, whenever the client has read the last one

The source holds the state that the command has read. The owner drops it if it has not been asked for a while, so the node of a
slow client says that it still wants it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import NamedTuple, TypeAlias

from msgspec import msgpack

from ringwise.core.errors import Busy, Failure, Relayed
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, GetPiece, NodeId, Piece, encode
from ringwise.core.peers.requests import Peers

Then: TypeAlias = Callable[[bytes | Failure], None]  # gets the next piece; b"" after the last one
Source: TypeAlias = Callable[[Then], None]  # it is called again only when it has answered

TICKET = b"@"  # begins a ticket, and no reply
KEPT_TIMEOUTS = 10  # request timeouts without a question, or without an answer
CHECK_SHARE = 0.25  # of a request timeout
STILL_WANTED = -1  # in the place of the number of a piece
LOST = "the owner that had the reply does not send it, nothing was changed; try again"


class Ticket(NamedTuple):
    owner: NodeId
    name: bytes
    stored_bytes: int  # as in `wire.replies.Pieces`


def is_ticket(reply: object) -> bool:
    return isinstance(reply, bytes) and reply.startswith(TICKET)


def ticket_in(reply: bytes) -> Ticket:
    return msgpack.decode(reply[1:], type=Ticket)


@dataclass(slots=True)
class _Kept:
    source: Source
    asked_ms: float
    number: int = 0  # of the next piece


@dataclass(eq=False, slots=True)
class _Reader:
    replies: KeptReplies
    ticket: Ticket
    is_wanted: Callable[[], bool]
    asked_ms: float
    number: int = 0
    id: int = 0
    then: Then | None = None  # while it waits for a piece

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, Piece):
            failure = Relayed(message.code, message.text, unknown=False) if message.code else None
            self.replies.deliver(self, failure or message.data)


class KeptReplies:
    """Both sides of the transfer of long replies. A reply's *source* is a function that produces its next piece."""

    def __init__(self, peers: Peers, timeout_ms: float, started_ms: int) -> None:
        self._peers = peers
        self._now = peers.now
        self._timeout_ms = timeout_ms
        self._started_ms = started_ms
        self.kept: dict[bytes, _Kept] = {}  # by name
        self._readers: list[_Reader] = []
        self._timer = peers.timers.add(self._check)

    # -- at the owner

    def keep(self, source: Source, stored_bytes: int) -> bytes:
        """Keeps the source of a long reply, and returns the encoded ticket with which the client's node asks for its pieces."""
        name = b"%d.%d" % (self._started_ms, self._peers.next_id())
        self.kept[name] = _Kept(source, self._now.now_ms)
        self._timer.after(CHECK_SHARE * self._timeout_ms)
        return TICKET + msgpack.encode(Ticket(self._peers.me, name, stored_bytes))

    def drop(self, ticket: bytes) -> None:
        self.kept.pop(ticket_in(ticket).name, None)

    def serve(self, link: Link, message: GetPiece) -> None:
        """Answers a GetPiece with the next piece of a kept reply, or with an error if the reply is gone. If the request names
        another piece than the next, nothing is sent, but the reply is kept for longer.
        """

        def send(piece: bytes | Failure) -> None:
            if isinstance(piece, Failure) or not piece:
                self.kept.pop(message.name, None)
            content = (b"", piece.code, str(piece)) if isinstance(piece, Failure) else (piece, "", "")
            self._peers.post(link, encode(Piece(message.id, *content)))

        if (kept := self.kept.get(message.name)) is None:
            send(Busy(LOST))
            return
        kept.asked_ms = self._now.now_ms
        if message.number == kept.number:  # a frame may come twice
            kept.number += 1
            kept.source(send)

    # -- at the node of the client

    def open(self, ticket: Ticket, is_wanted: Callable[[], bool]) -> Source:
        """Returns a source for the reply of a ticket. Its owner is told to keep the reply as long as `is_wanted` returns True."""
        if ticket.owner == self._peers.me and (kept := self.kept.pop(ticket.name, None)):
            return kept.source
        self._readers.append(reader := _Reader(self, ticket, is_wanted, self._now.now_ms))
        self._timer.after(CHECK_SHARE * self._timeout_ms)
        return partial(self._ask, reader)

    def _ask(self, reader: _Reader, then: Then) -> None:
        reader.id = self._peers.next_id()
        reader.then = then
        reader.asked_ms = self._now.now_ms
        if (link := self._peers.links.get(reader.ticket.owner)) is None:
            self.deliver(reader, Busy(LOST))
        else:
            frame = encode(GetPiece(reader.id, reader.ticket.name, reader.number))
            self._peers.ask_in_background(link, reader.id, reader, frame)

    def deliver(self, reader: _Reader, piece: bytes | Failure) -> None:
        self._peers.end_in_background(reader.ticket.owner, reader.id)
        then = reader.then
        reader.then = None
        reader.number += 1
        assert then is not None
        then(piece)

    def _check(self) -> float:
        """Drops unwanted replies, fails overdue requests, and asks owners to keep what is still wanted.
        Returns when to run again.
        """
        now_ms = self._now.now_ms
        old_ms = now_ms - KEPT_TIMEOUTS * self._timeout_ms * self._now.slowness
        self.kept = {name: each for name, each in self.kept.items() if each.asked_ms > old_ms}
        self._readers = [each for each in self._readers if each.then or each.is_wanted()]
        for reader in self._readers.copy():
            link = self._peers.links.get(reader.ticket.owner)
            if reader.then is not None:
                if link is None or reader.asked_ms <= old_ms:
                    self.deliver(reader, Busy(LOST))
            elif link is not None and now_ms >= reader.asked_ms + self._timeout_ms:
                reader.asked_ms = now_ms
                self._peers.post(link, encode(GetPiece(0, reader.ticket.name, STILL_WANTED)))
        return now_ms + CHECK_SHARE * self._timeout_ms if self.kept or self._readers else inf
