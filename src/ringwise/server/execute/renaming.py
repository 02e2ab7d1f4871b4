"""Ends a RENAME or a MOVE between unrelated keys, once the target has the copy (V11; core/operations/source_changes.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import NamedTuple, cast

from msgspec import msgpack

from ringwise.core.data.merging import versions
from ringwise.core.errors import OverLimit
from ringwise.core.fibers import wait
from ringwise.core.operations.copy import SOURCE_STAYS, read_context
from ringwise.core.operations.source_changes import (
    Change,
    changes_between,
    is_replaced,
    leave,
    put_changes,
    takes_away,
)
from ringwise.core.operations.table import Step, name_of
from ringwise.server.execute.plan import PlanView
from ringwise.server.node_interface import Node

ROUNDS_MAX = 16
CHANGES_AT_ONCE = 100  # a few milliseconds


class Renaming(NamedTuple):
    """Applies the later changes of a source to its copy."""

    view: PlanView
    role: str
    source: bytes
    target: bytes
    to: Node
    expiry_ms: int

    def end_large(self, copied: bytes) -> None:
        """Brings the target up to date with a large source, which was `copied` as this record, and deletes the source. The
        changes follow in rounds, until so few have come meanwhile that the step which deletes the source can return them. Raises
        OverLimit if that does not happen within `ROUNDS_MAX` rounds.
        """
        view = self.view
        for _ in range(ROUNDS_MAX):
            if self._follows(later := view.read(self.source), copied):
                self._put(changes_between(self.role, copied, later, view.wall_ms))
                copied = later
            if left := view.ask(self.source, leave, self.role.encode(), read_context(copied)):
                break
            view.fetch([self.source])
        else:
            raise OverLimit(SOURCE_STAYS)
        unseen, has_all_gone = left
        if unseen:
            self.end(copied, unseen, has_all_gone)

    def _follows(self, later: bytes, copied: bytes) -> bool:
        """Returns whether the members that `later` lacks were really removed since `copied`, and not just missed by an owner."""
        view = self.view
        if is_replaced(self.role, later, view.wall_ms):
            return False
        if versions.has_seen_all(later, copied):
            return True
        # If several owners know none of its writers, it was emptied, and its record was collected (V8).
        before, now = (dict(versions.context_of(each).vector).keys() for each in (copied, later))
        return before.isdisjoint(now) and view.call.level.r != 1 and not view.sloppy

    def end(self, copied: bytes, unseen: bytes, has_all_gone: bool = False) -> None:
        """Applies to the target the changes that the source got between its copy and its deletion.

        `copied` is the source's record that the target already has, and `unseen` is the record that the deletion found. Only
        removals are applied, unless `has_all_gone` says that the deletion took the whole source.
        """
        last = self._in_worker(partial(versions.merge, copied, unseen))
        changes = changes_between(self.role, copied, last, self.view.wall_ms)
        self._put(changes if has_all_gone else filter(partial(takes_away, self.role), changes))

    def _put(self, changes: Iterator[Change]) -> None:
        """Applies the changes to the target, in steps of at most `CHANGES_AT_ONCE`. These steps announce no key events."""
        to = self.to

        def next_changes() -> list[Change]:
            some = []
            size = 0
            for change in islice(changes, CHANGES_AT_ONCE):
                some.append(change)
                if (size := size + change.size) > to.config.frame_bytes_max:
                    break
            return some

        # Both states are within the limit, but additions may come before removals.
        head = 2 * to.config.collection_limit(to.bucket.has_pages), self.role.encode(), self.expiry_ms
        while some := self._in_worker(next_changes):
            step = Step(name_of(put_changes), (*head, msgpack.encode(some)))
            self.view.outcome(partial(to.run, self.target, step, self.view.call.level))

    def _in_worker[T](self, job: Callable[[], T]) -> T:
        if isinstance(result := wait(partial(self.to.store.compute, job)), BaseException):
            raise result
        return cast("T", result)
