"""Cuts a MULTI that cannot be one transaction into *pieces*, and puts these into waves that run one after another (B1).

    DEL h    SET x 1    RPUSH q h    HSET h f 1    DEL claim
    wave 1: DEL h with HSET h f 1, and beside them SET x 1      wave 2: RPUSH q h      wave 3: DEL claim

The commands of a group are one piece, until a command also uses another group, or cannot be in a transaction. Pieces that hand
work over come after those with strings and hashes, and pieces that end by a deletion come last. Commands without keys follow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from msgspec import Struct

from ringwise.core.errors import Failure
from ringwise.server.connection.waves import DELETES, HANDS_OVER, STORES
from ringwise.server.execute.call import Call, Command
from ringwise.server.execute.function import Function
from ringwise.server.execute.view import view_of
from ringwise.wire.resp import Request

CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # They do so for later commands.

Wave = list[list[int]]  # Each piece is the positions of its commands.


class _Piece(Struct, gc=False):
    round: int  # It is later than that of the pieces with which it shares a group.
    positions: list[int]
    roles: int = 0

    @property
    def rank(self) -> int:
        """One that both stores and waits comes between the two kinds."""
        if not self.roles & (HANDS_OVER | DELETES):
            return 0
        return 1 if self.roles & STORES else 3 if self.roles & DELETES else 2


def ends_stage(command: Command) -> bool:
    """Says of a command without keys whether no transaction can reach across it."""
    concerns_keys = command.barrier and command.group != "pubsub" and command.name != "wait"
    return concerns_keys or command.name in CHANGE_THE_MEANING


class Stage:
    """The commands from `start` up to one that concerns all keys, or changes the meaning of later ones. It may pause."""

    def __init__(self, call: Call, commands: Sequence[Request], start: int) -> None:
        self._call, self._bucket = call, call.client.node.bucket
        self._pieces: list[_Piece] = []
        self._open: dict[bytes, _Piece] = {}  # The key is the name of a group, as in the next.
        self._closed: dict[bytes, _Piece] = {}
        self._without_keys: list[int] = []
        self._first_round = self._last_round = 0
        for self.end in range(start + 1, len(commands) + 1):
            call.node.slices.check()
            if not self._add(self.end - 1, commands[self.end - 1]):
                break
        self._place_keyless()

    def waves(self) -> list[Wave]:
        waves = defaultdict[tuple[int, int], Wave](list)
        for piece in self._pieces:
            self._call.node.slices.check()
            waves[piece.round, piece.rank].append(piece.positions)
        return [waves[each] for each in sorted(waves)]

    def _add(self, at: int, whole_line: Request) -> bool:
        """Returns whether the stage goes on."""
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
        if may_share and (piece := self._open.get(next(iter(names)))) is not None:
            piece.positions.append(at)
        else:
            piece = self._new_piece(at, names, command.is_script)
            (self._open if may_share else self._closed).update(dict.fromkeys(names, piece))
        if command.role:  # A deletion that further writes follow releases nothing.
            piece.roles = piece.roles & ~DELETES | command.role
        if piece.rank and piece.round >= self._first_round:
            piece.round = self._last_round
        return True

    def _new_piece(self, at: int, names: set[bytes], is_script: bool) -> _Piece:
        """A script may use any key, and may publish."""
        earlier = [*filter(None, [self._open.pop(name, None) or self._closed.get(name) for name in names])]
        if is_script:
            self._place_keyless()
            return self._place_alone(at)
        self._pieces.append(piece := _Piece(max([self._first_round, *[each.round + 1 for each in earlier]]), [at]))
        self._last_round = max(self._last_round, piece.round)
        return piece

    def _place_keyless(self) -> None:
        for at in self._without_keys:
            self._place_alone(at)
        self._without_keys = []

    def _place_alone(self, at: int) -> _Piece:
        self._pieces.append(piece := _Piece(self._last_round + 1, [at]))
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
