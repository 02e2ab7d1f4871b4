"""Cuts a MULTI that cannot be one transaction into *pieces*, and puts these into waves that run one after another (B1).

    DEL h    SET x 1    RPUSH q h    HSET h f 1    DEL claim
    wave 1: DEL h with HSET h f 1, and beside them SET x 1      wave 2: RPUSH q h      wave 3: DEL claim

The commands of a group are one piece, until a command also uses another group, or cannot be in a transaction. The pieces
keep the order of a pipeline (connection/waves.py). Commands without keys follow.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, filterfalse, islice
from math import inf
from operator import attrgetter

from msgspec import Struct

from ringwise.core.errors import Failure
from ringwise.core.slices import paced, paced_if_many
from ringwise.server.connection.waves import DELETES, HANDS_OVER, STORES
from ringwise.server.execute.call import Call, Command
from ringwise.server.execute.function import Function
from ringwise.server.execute.view import view_of
from ringwise.wire.resp import Request

CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # They do so for later commands.

Wave = list[list[int]]  # Each piece is the positions of its commands.


class _Piece(Struct, eq=False, gc=False):
    """Commands that run together, with the positions of their first and last writes of each kind."""

    round: int  # It is later than that of the pieces with which it shares a group.
    positions: list[int]
    first_store: float = inf  # This and the following are positions.
    first_write: float = inf
    last_handover: int = -1
    last_deletion: int = -1
    stored: set[bytes] = set()

    def note(self, role: int, at: int, keys: list[bytes]) -> None:
        """Notes that the command at position `at` is a write with this role (connection/waves.py). A deletion waits for other
        pieces only if it is the last write of its piece. No piece waits for a value that this piece stores and deletes again.
        """
        if role == DELETES:
            self.stored.difference_update(keys)
            self.last_deletion = at
            if not self.stored:
                self.first_store = inf
            return
        self.last_deletion = -1
        self.first_write = min(self.first_write, at)
        if role == STORES:
            self.stored.update(keys)
            self.first_store = min(self.first_store, at)
        elif role == HANDS_OVER:
            self.last_handover = at


def _in_waves(pieces: list[_Piece]) -> Iterator[list[_Piece]]:
    """Yields the pieces in waves, each piece in the first wave in which it waits for no other. If pieces wait for each other,
    the piece that stores a value earliest goes ahead.
    """
    stores = OrderedDict.fromkeys(paced_if_many(sorted(pieces, key=attrgetter("first_store"))))
    writes = OrderedDict.fromkeys(paced_if_many(sorted(pieces, key=attrgetter("first_write"))))
    behind_stores = sorted(pieces, key=attrgetter("last_handover"))[::-1]
    behind_writes: list[tuple[int, int, _Piece]] = []

    def waits(piece: _Piece) -> bool:
        return any(each.first_store < piece.last_handover for each in islice(stores, 2) if each is not piece) or any(
            each.first_write < piece.last_deletion for each in islice(writes, 2) if each is not piece
        )

    def due(store: _Piece, write: _Piece) -> Iterator[_Piece]:
        yield from filterfalse(waits, (store, write))  # No other piece can be behind its own commands.
        for _ in paced_if_many(range(len(behind_stores))):
            if behind_stores[-1].last_handover > store.first_store:
                break
            piece = behind_stores.pop()
            heappush(behind_writes, (piece.last_deletion, piece.positions[0], piece))
        for _ in paced_if_many(range(len(behind_writes))):
            if behind_writes[0][0] > write.first_write:
                break
            yield heappop(behind_writes)[2]

    while stores:
        first = next(iter(stores))
        wave = [*dict.fromkeys(filter(stores.__contains__, due(first, next(iter(writes)))))] or [first]
        for piece in paced_if_many(wave):
            del stores[piece], writes[piece]
        yield wave


def ends_stage(command: Command) -> bool:
    """Returns whether a command without keys, such as FLUSHDB or SELECT, divides a MULTI: no transaction can span it."""
    concerns_keys = command.barrier and command.group != "pubsub" and command.name != "wait"
    return concerns_keys or command.name in CHANGE_THE_MEANING


class Stage:
    """The pieces of a MULTI from `start` through the first command that `ends_stage`. The constructor may pause."""

    def __init__(self, call: Call, commands: Sequence[Request], start: int) -> None:
        self._call = call
        self._bucket = call.client.node.bucket
        self._pieces: list[_Piece] = []
        self._open: dict[bytes, _Piece] = {}  # by group, the piece that further commands may join
        self._closed: dict[bytes, _Piece] = {}  # by group, the last piece that no command may join
        self._without_keys: list[int] = []
        self._first_round = self._last_round = 0
        for self.end in range(start + 1, len(commands) + 1):
            call.node.slices.check()
            if not self._add(self.end - 1, commands[self.end - 1]):
                break
        self._place_keyless()

    def waves(self) -> list[Wave]:
        rounds = defaultdict[int, list[_Piece]](list)
        for piece in paced_if_many(self._pieces):
            rounds[piece.round].append(piece)
        waves = chain.from_iterable(_in_waves(rounds[each]) for each in sorted(rounds))
        return [sorted(piece.positions for piece in wave) for wave in paced(waves)]

    def _add(self, at: int, whole_line: Request) -> bool:
        """Puts a command into the open piece of its group, or into a new one. Returns False if the command ends the stage."""
        command, line = self._call.table.innermost(whole_line)
        assert command is not None, "or it would not have been queued"
        function = command.handler if isinstance(command.handler, Function) else None
        names = (
            set() if function and function.finds_keys(line) else {*map(self._bucket.group_of, command.keys_of(line))}
        )
        if function and self._bucket.grouped:
            names = {b""}
        if not names:
            self._without_keys.append(at)
            return not (command.is_script or ends_stage(command))
        may_share = function is not None and len(names) == 1 and not self._is_apart(function, line)
        piece = self._open.get(next(iter(names))) if may_share else None
        waits = command.role >= HANDS_OVER
        if piece is not None and not (waits and piece.round < self._first_round):
            piece.positions.append(at)
        else:
            piece = self._new_piece(at, names, command.is_script)
            (self._open if may_share else self._closed).update(dict.fromkeys(names, piece))
        if command.role:
            piece.note(command.role, at, command.keys_of(line))
        if waits:
            piece.round = self._last_round
        return True

    def _new_piece(self, at: int, names: set[bytes], is_script: bool) -> _Piece:
        """Returns a new piece for the command at position `at`. It runs after the earlier pieces on the groups `names`. A
        script's piece runs after all earlier pieces, because a script may use any key.
        """
        earlier = [*filter(None, [self._open.pop(name, None) or self._closed.get(name) for name in names])]
        if is_script:
            self._place_keyless()
            return self._place_alone(at)
        piece = _Piece(max([self._first_round, *[each.round + 1 for each in earlier]]), [at])
        self._pieces.append(piece)
        self._last_round = max(self._last_round, piece.round)
        return piece

    def _place_keyless(self) -> None:
        for at in self._without_keys:
            self._place_alone(at)
        self._without_keys = []

    def _place_alone(self, at: int) -> _Piece:
        piece = _Piece(self._last_round + 1, [at])
        self._pieces.append(piece)
        self._first_round = self._last_round = piece.round + 1
        return piece

    def _is_apart(self, function: Function, line: Request) -> bool:
        if function.is_ordinary or function.resolve:
            return False
        view = view_of(self._call.client.node, line, self._call.client.protocol)
        try:
            return function.is_apart(view, function.parse(view))
        except Failure:  # That will be its reply.
            return False
