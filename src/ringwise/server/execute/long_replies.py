"""Replies of any size, in bounded memory (B3).

    the command returns `Pieces` ─▶ straight to a client    a worker makes each piece when the client has read the one before
                                 ─▶ for another node        the same, by a ticket (core/peers/kept_replies.py)
                                 ─▶ in a MULTI or a script  it is joined, up to REPLY_BYTES_MAX

A *ticket* is sent in place of a reply, and lets the client's node fetch the pieces. The pieces show the state that the command
has read, which never changes (S10).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import Failure, OverLimit, UnknownOutcome
from ringwise.core.operations.table import MISTAKES, failure_of
from ringwise.core.peers.kept_replies import Source, Then, is_ticket, ticket_in
from ringwise.core.slices import paced
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.connection.reply_queue import Muted
from ringwise.server.connection.slow_commands import log_slow_command
from ringwise.server.execute.call import Call
from ringwise.server.node_interface import Node
from ringwise.wire.replies import PIECE_BYTES, Encoded, Pieces, error

# This limits a reply that has to be whole. It holds four of the largest values, or any collection of release 0.4.0.
REPLY_BYTES_MAX = 64 * 1024 * 1024
PIECE_ELEMENTS = 1_000  # One piece takes a few milliseconds to make.
STORED_BYTES_MIN = 32  # An element takes at least so much in storage.


def too_long() -> OverLimit:
    return OverLimit(f"the reply has more than {REPLY_BYTES_MAX} bytes; ask for fewer at once")


def check_reply_size(size: int) -> None:
    if size > REPLY_BYTES_MAX:
        raise too_long()


def array_reply(count: int, elements: Iterable[bytes], stored_bytes: int = 0, header: bytes = b"") -> Encoded | Pieces:
    """Returns an array reply of `count` encoded elements, in pieces if it is long. `header` replaces the usual `*count`.

    A worker thread may take the elements, so the iterable must not pause. `stored_bytes` is the size of the collection, if
    the reply has all of it.
    """
    header = header or b"*%d\r\n" % count
    left = iter(elements)
    if count <= PIECE_ELEMENTS:
        header = _piece(left, header)
        if len(header) < PIECE_BYTES:
            return Encoded(header)
    return Pieces(_pieces(left, header), max(stored_bytes, count * STORED_BYTES_MIN))


def _piece(elements: Iterator[bytes], first: bytes = b"") -> bytes:
    # hot path
    parts = [first]
    size = len(first)
    for each in islice(elements, PIECE_ELEMENTS):
        parts.append(each)
        if (size := size + len(each)) >= PIECE_BYTES:
            break
    return b"".join(parts)


def _pieces(elements: Iterator[bytes], first: bytes) -> Iterator[bytes]:
    while piece := _piece(elements, first):
        first = b""
        yield from Pieces.of_encoded(piece).left if len(piece) > 2 * PIECE_BYTES else (piece,)


def concatenated(parts: Sequence[bytes | Pieces]) -> Encoded | Pieces:
    """Joins encoded parts into one reply, which comes in pieces if any part does. No part may be empty or a ticket."""
    if long := [each for each in parts if isinstance(each, Pieces)]:
        pieces = chain.from_iterable(each.left if isinstance(each, Pieces) else (each,) for each in parts)
        return Pieces(pieces, sum(each.stored_bytes for each in long))
    return Encoded(b"".join(parts))  # type: ignore[arg-type]


def joined(reply: Pieces) -> bytes:
    """Joins the pieces of a reply, and pauses meanwhile (B6). Raises OverLimit beyond `REPLY_BYTES_MAX`."""
    check_reply_size(reply.stored_bytes)
    return b"".join(within_limit(paced(reply.left, 2)))


def within_limit[S: (bytes, bytes | None)](strings: Iterable[S], uncounted_bytes: int = 0) -> list[S]:
    """Returns the strings as a list. Raises OverLimit once their size, less `uncounted_bytes`, exceeds `REPLY_BYTES_MAX`."""
    found = []
    size = -uncounted_bytes
    for each in strings:
        found.append(each)
        if each and (size := size + len(each)) > REPLY_BYTES_MAX:
            raise too_long()
    return found


def most_members(size: int, count: int) -> int | None:
    """Estimates how many members of a collection fit into `REPLY_BYTES_MAX`, given its `size` in bytes and its `count` of
    members. Returns None if all of them fit.
    """
    return None if size <= REPLY_BYTES_MAX else max(1, count * REPLY_BYTES_MAX // size)


def ticket_for(node: Node, reply: Pieces) -> bytes:
    """Keeps a long reply on this node, and returns the ticket with which the client's node fetches its pieces."""
    return node.kept_replies.keep(partial(_from_worker, node, reply.left), reply.stored_bytes)


def _from_worker(node: Node, pieces: Iterator[bytes], then: Then) -> None:
    made: list[bytes | Exception] = []

    def make() -> None:
        try:
            made.append(next(pieces, b""))
        except MISTAKES as mistake:  # it would stop the node
            made.append(mistake)

    def done(fault: PageUnreadable | None) -> None:
        if fault is not None:
            then(fault.failure)
        else:
            then(made[0] if isinstance(made[0], bytes) else failure_of(made[0], node.conditions))

    node.shared.loader.read_pages(make, done)


class LongReply:
    """Answers a call with a reply whose parts are encoded bytes, `Pieces` or tickets."""

    def __init__(self, call: Call, parts: Sequence[bytes | Pieces]) -> None:
        self._call = call.for_long_reply()
        self._client = call.client
        self._stored_bytes = 0
        self._parts = deque(map(self._opened, parts))
        self._collected: list[bytes] = []

    def _opened(self, part: bytes | Pieces) -> Iterator[bytes] | Source:
        node = self._call.node
        if isinstance(part, Pieces):
            self._stored_bytes += part.stored_bytes
            return partial(_from_worker, node, part.left) if part.stored_bytes else part.left
        if not is_ticket(part):
            return Pieces.of_encoded(part).left
        ticket = ticket_in(part)
        self._stored_bytes += ticket.stored_bytes
        return node.kept_replies.open(ticket, lambda: bool(self._parts) and not self._client.transport.gone)

    def send(self) -> None:
        call = self._call
        client = self._client
        # The slot of a command in a MULTI does not go straight to the client.
        batch = call.batch if isinstance(call.batch, ReplyBatch) and call.batch in client.replies.batches else None
        if client.transport.gone or (batch is not None and isinstance(batch.replies, Muted)):
            self._end(b"")
        elif batch is not None:
            if client.clients.slow_log.is_slow(batch.began_ms):
                log_slow_command(client, call.table, batch, call.index)
            client.replies.send_pieces(batch, call.index, self._next, self._end)
        elif self._stored_bytes > REPLY_BYTES_MAX:
            self._collect(too_long())
        else:
            self._collect_more()

    def _next(self, then: Then) -> None:
        def pass_on(piece: bytes | Failure) -> None:
            if piece != b"":
                then(piece)
            else:
                self._parts.popleft()
                self._next(then)

        if not self._parts:
            then(b"")
        elif isinstance(part := self._parts[0], Iterator):
            pass_on(next(part, b""))
        else:
            part(self._client.transport.guarded(pass_on))

    def _collect_more(self) -> None:
        while self._parts and isinstance(part := self._parts[0], Iterator):
            self._parts.popleft()
            self._keep(b"".join(part))
        self._next(self._collect)

    def _keep(self, piece: bytes) -> None:
        self._collected.append(piece)
        self._client.replies.count_collected(len(piece))

    def _collect(self, piece: bytes | Failure) -> None:
        """Adds the next piece to a reply that is sent whole, and asks for more. An empty piece completes the reply. A Failure
        ends it with an error, as does exceeding REPLY_BYTES_MAX, which all commands of a MULTI share.
        """
        if isinstance(piece, Failure):
            has_written = "write" in self._call.command.flags
            self._end(error((UnknownOutcome(1, 1, str(piece)) if has_written else piece).reply()))
        elif not piece:
            self._end(b"".join(self._collected))
        elif self._client.replies.collected_bytes + len(piece) > REPLY_BYTES_MAX:
            self._collect(too_long())
        else:
            self._keep(piece)
            self._collect_more()

    def _end(self, rest: bytes) -> None:
        self._client.replies.count_collected(-sum(map(len, self._collected)))
        self._parts.clear()
        self._collected.clear()
        self._call.reply(rest)
