"""Commands that change members of a collection (HSET, SADD, ZADD, their removals): a few at once, very many in parts.

A hundred thousand members in one step would block the event loop for a second, here and on the other owners, until the command's
deadline had passed. So each part is an update of its own, with a deadline of its own, and other clients are served in between.
They may see the first members before the last ones are there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any

from ringwise.server.arguments import check_key
from ringwise.server.call import Call
from ringwise.server.gather import Arguments, Gather, before, fail, fail_partly
from ringwise.server.reply_cache import View

MEMBERS_AT_ONCE = 500  # a few milliseconds of the event loop


def distinct(names: Sequence[bytes]) -> list[bytes]:
    """Each name once."""
    return list(dict.fromkeys(names))


def removed(present: Collection[bytes], part: Sequence[bytes]) -> int:
    """How many of these members there were."""
    return sum(name in present for name in part)


@dataclass(slots=True, eq=False)
class MembersChange:
    """A change of members of the command's key.

    Each member is `step` arguments of the operation, behind its `head`. `count` gets what there was before, seen as a type
    (`versions.fields` and others), and a part; the reply is the sum.
    """

    call: Call
    operation: str
    head: tuple[int, ...]
    members: Sequence[bytes]
    step: int
    view: View[Any]
    count: Callable[[Any, Sequence[bytes]], int]
    answer: Callable[[int], None] | None = None
    _start: int = 0
    _total: int = 0
    _is_evicted: bool = False  # between two parts

    def run(self) -> None:
        call, key = self.call, self.call.arguments[1]
        check_key(call, key)
        call.client.note_write(call.node, key, call.level)
        call.begin_update([key])
        self._change_part()

    def _part(self) -> Sequence[bytes]:
        return self.members[self._start : self._start + MEMBERS_AT_ONCE * self.step]

    def _change_part(self) -> None:
        call = self.call
        arguments: Arguments = (*self.head, *self._part())
        gather = Gather(call, 1, self._changed, self._failed)
        call.node.update(call.arguments[1], self.operation, arguments, call.level, gather, 0)

    def _failed(self, gather: Gather) -> None:
        if self._start:
            done, count = self._start // self.step, len(self.members) // self.step
            fail_partly(self.call, done, count, "members", gather.failures[0])
        else:
            fail(gather)

    def _changed(self, gather: Gather) -> None:
        if self._start and not gather.records[0] and self.call.node.bucket.rules.evicts:
            self._is_evicted = True
        self._total += self.count(before(gather, self.view) or {}, self._part())
        self._start += MEMBERS_AT_ONCE * self.step
        if self._start < len(self.members):
            self._change_part()
        elif self._is_evicted:  # S7: the last parts would look like the whole collection
            call = self.call
            call.node.update(call.arguments[1], "delete", (), call.level, Gather(call, 1, self._end, self._failed), 0)
        else:
            self._end(gather)

    def _end(self, _gather: Gather) -> None:
        (self.answer or self.call.answer)(self._total)
