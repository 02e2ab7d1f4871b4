"""How scripts stay safe while nodes of release 0.3.0 are members (T6). It goes when this version no longer runs beside that one.

Those nodes send a script at the level of its client, and a majority of their reservations does not make it exact. So all owners
do what they do: a script that looks like a lock, a compare-and-set or a ticket makes its key linearizable.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.ring import tag_of
from ringwise.core.data.counter import VisibleValue
from ringwise.core.data.record import unpack
from ringwise.server.execute.group_step import GroupView
from ringwise.wire.resp import Request

_COLLECTIONS = frozenset(("hash", "list", "set", "sorted-set"))
_COUNTS = frozenset(("incr", "incrby", "decr", "decrby"))


class WatchedCalls:
    """Passes the commands of one run of a script on to `run`, and notes what they are."""

    def __init__(self, view: GroupView, run: Callable[[Request, int], bytes]) -> None:
        self._view, self._run = view, run
        self._name, self._key = "", b""  # of its first command on keys
        self._has_written = self._has_several = self._has_collection = self._has_failed = False

    def run(self, line: Request, protocol: int) -> bytes:
        reply, command = self._run(line, protocol), self._view.table.find(line[0])
        if command is not None and command.accepts(len(line)) and (keys := command.keys_of(line)):
            if self._name:
                self._has_several = True
            else:
                self._name, self._key, self._has_failed = command.name, keys[0], reply.startswith(b"-")
            if "write" in command.flags:
                self._has_written = True
                self._has_collection |= command.group in _COLLECTIONS
        return reply

    @property
    def is_conditional(self) -> bool:
        """Whether it began by looking at a value, or only drew a number.

        A counter that began at zero and expires is the window of a rate limiter. A linearizable key shares no step with others,
        so a collection, or a key with a hash tag, asks for agreement only if no majority holds it.
        """
        drafts = self._view.drafts
        if self._name in _COUNTS and not (self._has_several or self._has_failed):
            counter = VisibleValue(unpack(drafts.draft(self._key).record).siblings, drafts.wall_ms)
            if counter.expiry_ms and (counter.base is None or counter.base.tombstone):
                return False
        elif self._name not in ("get", "exists"):
            return False
        may_share = self._has_collection or (self._has_written and tag_of(self._key) != self._key)
        return drafts.is_sloppy or not drafts.is_reserved or not may_share
