"""What SORT and the geo searches share: they order members in memory, and then reply with them or store them."""

from __future__ import annotations

from dataclasses import dataclass

from ringwise.core.errors import OverLimit
from ringwise.server.commands.collections.combined import MEMBER_BYTES
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import Function
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.execute.parser import OneOf
from ringwise.server.execute.shapes import PlanFunction


class LastOf(OneOf):
    """A group of option words of which several may be given. The last one counts."""


@dataclass(eq=False, kw_only=True)
class OptionalStore(PlanFunction):
    """A command that runs as a read unless it has a STORE option, so that a large collection stays at its owners (V4)."""

    as_read: Function

    def __call__(self, call: Call) -> None:
        if len(call.command.keys_of(call.arguments)) == 1:
            self.as_read(call)
        else:
            super().__call__(call)


class Room:
    """Bounds the members and values that one command keeps in memory."""

    def __init__(self, advice: str) -> None:
        self._left_bytes = REPLY_BYTES_MAX
        self._advice = advice

    def take(self, value: bytes | None) -> None:
        """Counts one more value towards the command's memory. Raises OverLimit if the values exceed REPLY_BYTES_MAX together."""
        self._left_bytes -= len(value or b"") + MEMBER_BYTES
        if self._left_bytes < 0:
            raise OverLimit(f"the command would keep more than {REPLY_BYTES_MAX} bytes in memory; {self._advice}")
