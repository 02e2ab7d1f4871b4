"""What a connection hands to `run_step` (steps.py)."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec import Struct

from ringwise.core.consistency import Level
from ringwise.server.execute.group_step import NO_MUTEX, Result
from ringwise.wire.replies import Pieces
from ringwise.wire.resp import Request


class Snapshot(Struct, eq=False):
    """The records that one command on several groups has read, and its reply if that comes in pieces."""

    records: dict[bytes, bytes] = {}
    long_reply: Pieces | None = None  # It takes the place of the reply.

    def keep(self, reply: Pieces) -> bytes:
        self.long_reply = reply
        return b""


class Lines(Struct, eq=False):
    """The commands of a step, and what their client asks of it."""

    lines: list[Request]
    keys: Sequence[bytes]  # the keys that the lines name
    level: Level
    writes: bool
    is_optional: bool = False  # they can also run one after another, so fallback nodes may serve them
    may_cross: bool = False
    is_whole: bool = False  # as in `Task`
    crosses: bool = False  # they are known to use several groups
    is_lone: bool = False  # they are one command that names all its keys, so it holds back no other keys (B2)
    copies: bool = False  # the one line may move a collection of any size across groups
    snapshot: Snapshot | None = None  # The one line can also go key by key, so it waits for no majority (R23).
    script_may_write: bool = False
    has_keys_to_flag: bool = False  # A step across groups has found that they may make keys linearizable (V10).
    watched: dict[bytes, bytes] = {}
    messages: Sequence[Request] = ()
    publish: Callable[[Result], None] = lambda _result: None  # sends `messages`, and those of the result
    mutex: int = NO_MUTEX  # the mutex that the lines are known to need
