"""Keeps the messages of a step in order with those of all other steps on its groups (R13, R17).

It commits only while it has the mutex of each group that it uses. A step on one group takes its mutex before its group,
so a step that has run never waits for a mutex that another one has. It lets go of everything, waits for these
mutexes in the order of their names, and begins again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

from ringwise.core.consistency import LOCAL, LOCAL_QUORUM, QUORUM, Level
from ringwise.core.fibers import wait
from ringwise.core.pubsub.broker import Channel
from ringwise.core.pubsub.publishing_order import Leave, mutex_name
from ringwise.server.execute.call import Call
from ringwise.server.execute.group_step import AMONG_ALL, AMONG_LOCAL
from ringwise.server.execute.plan import PlanView
from ringwise.wire.resp import Request

AT_ONCE = 64  # mutexes that it asks for or ends in one turn
LOOK_MS = 5  # So often it looks whether a request has been queued.


def mutex_for(call: Call, level: Level, needed: int = AMONG_LOCAL) -> int:
    is_local = needed == AMONG_LOCAL and level.read_scope == LOCAL and call.node.topology.spans_datacenters
    return AMONG_LOCAL if is_local else AMONG_ALL


def take_mutex(view: PlanView, key: bytes, mutex: int) -> Leave:
    """Waits for the connection's earlier commands and then for the mutex of a group, and returns the function that releases it.
    If the client is gone, the command may never end, so the mutex is released within a request timeout.
    """
    call = view.call
    level = LOCAL_QUORUM if mutex == AMONG_LOCAL else QUORUM
    wait(partial(call.client.replies.after_earlier, call.batch, call.index))
    node = view.node
    held: list[Leave] = [wait(partial(node.services.publishing_order.enter, key, level, view.bucket))]

    def leave(channels: Iterable[Channel]) -> None:
        if held:
            held.pop()(channels)

    def look() -> None:
        if call.client.transport.gone:
            leave(())
        elif held:
            node.after(node.config.request_timeout_ms, look)

    node.after(node.config.request_timeout_ms, look)
    return leave


def channels_of(published: Sequence[Request]) -> set[Channel]:
    return {(line[1], line[0].lower() == b"spublish") for line in published}


class StepMutexes:
    """The mutexes that one step across groups holds in order to publish."""

    def __init__(self, view: PlanView, groups: Iterable[bytes]) -> None:
        """Begins without any mutex. `groups` are those that the step is likely to use, whose mutexes `take_wanted` takes."""
        self._node = view.node
        self._bucket = view.bucket
        self._wanted = set(groups)  # The step takes the mutexes of these groups before it runs.
        self._held: dict[bytes, Callable[[], None]] = {}  # by group, the function that releases its mutex
        self._term = 0  # it grows when all are given up, so that a late grant is handed back

    @property
    def are_wanted(self) -> bool:
        return bool(self._wanted) and not self._held

    def take_wanted(self) -> None:
        """Waits for the mutexes of the expected groups. The step must not have locked any group yet, or it could deadlock."""
        for group in sorted(self._wanted):
            wait(partial(self._enter, [group], True))

    def take_rest(self, used: Collection[bytes]) -> bool:
        """Takes the missing mutexes of the used groups. If another step holds one, it releases all and returns False."""
        missing = sorted(group for group in used if group not in self._held)
        for at in range(0, len(missing), AT_ONCE):
            some = missing[at : at + AT_ONCE]
            wait(partial(self._enter, some, False))
            if late := {group for group in some if group not in self._held}:
                self._wanted |= late
                self.leave()
                return False
        return True

    def leave(self, published: Sequence[Request] = ()) -> None:
        """Releases all mutexes, as soon as the nodes of the subscribers have the `published` messages."""
        ends = [*self._held.values()]
        self._held = {}
        self._term += 1
        if published:
            self._node.pubsub.after_delivery(channels_of(published), partial(self._end, ends))
        else:
            self._end(ends)

    def _end(self, ends: list[Callable[[], None]]) -> None:
        for end in ends[:AT_ONCE]:
            end()
        if len(ends) > AT_ONCE:
            self._node.after(1, partial(self._end, ends[AT_ONCE:]))

    def _enter(self, groups: list[bytes], may_queue: bool, then: Callable[[], None]) -> None:
        """Asks for the mutexes of these groups, and calls `then` once, when all are held. Unless `may_queue`, it calls `then`
        early if another step holds one of them.
        """
        term = self._term
        awaited = set(groups)
        calls = [then]

        def go_on() -> None:
            if calls:
                calls.pop()()

        def entered(group: bytes, end: Callable[[], None]) -> None:
            if term != self._term:
                end()
                return
            self._held[group] = end
            awaited.remove(group)
            if not awaited:
                go_on()

        def look() -> None:
            if any(self._node.steps.mutexes.is_queued(mutex_name(group), self._bucket) for group in awaited):
                go_on()
            elif calls:
                self._node.after(LOOK_MS, look)

        if not may_queue:
            self._node.after(LOOK_MS, look)
        for group in groups:
            self._node.steps.mutexes.enter(mutex_name(group), QUORUM, self._bucket, partial(entered, group))
