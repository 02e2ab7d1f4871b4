"""The commands that a client had to wait for, and the nodes that were late meanwhile: SLOWLOG.

A command's duration runs from the start of the turn that reads it until its reply is written. Redis counts only its own work,
but here the usual cause is another node. A fast command pays one comparison for this, which it shares with its pipeline
(session.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from ringwise.server.node_interface import Node

ENTRIES_A_TURN = 4  # under overload all commands are slow, and to note them all would make it worse
# A token bucket: in the long run the log takes one entry in ENTRY_MS, and it saves up unused entries for BURST_MS.
ENTRY_MS = 20.0
BURST_MS = 10_000.0
ARGUMENTS_MAX, ARGUMENT_BYTES_MAX = 32, 128  # as in Redis
# A node is named as late if it took this share of a command's time. It is below half, because an update waits for two answers.
LATE_SHARE = 1 / 3
LONG_TURN_MS = 2.0


class Sender(NamedTuple):
    """The connection that has sent a command."""

    address: str
    name: bytes
    user: bytes  # is not shown
    is_private: bool  # Only admins may see its commands (P3).


class Entry(NamedTuple):
    """One slow command. Clients accept only the fields of Redis, so the late nodes are appended to the arguments."""

    id: int
    time_s: int
    duration_us: int
    arguments: list[bytes]
    sender: Sender


@dataclass(slots=True)
class SlowLog:
    """Keeps the latest slow commands of a node, for SLOWLOG. It records nothing before the first call of `next_turn`."""

    clock_ms: Callable[[], float] = float  # the monotonic one of the node's turns
    slower_than_us: int = 10_000  # negative: none is noted
    entries: deque[Entry] = field(default_factory=lambda: deque(maxlen=128))  # the newest first
    # The entries that only admins may see (P3), the newest first.
    private: deque[Entry] = field(default_factory=lambda: deque(maxlen=128))
    # Commands that have begun up to this time may be slow. The first reply of a turn reads the clock, and sets it.
    before_ms: float = -inf
    _now_ms: float = 0.0
    _room: int = 0  # how many more entries this turn may add
    _paid_ms: float = -inf  # the time from which the token bucket allows the next entry
    _last_id: int = -1
    _long_turns: deque[tuple[float, float]] = field(default_factory=lambda: deque(maxlen=16))

    def next_turn(self, began_ms: float) -> None:
        """Ends the turn that began at this time. A long turn is remembered, so that its time is not blamed on other nodes."""
        if (now_ms := self.clock_ms()) - began_ms >= LONG_TURN_MS:
            self._long_turns.append((began_ms, now_ms))
        is_on = self.slower_than_us >= 0 and self._paid_ms <= now_ms
        self.before_ms = inf if is_on else -inf
        self._room = ENTRIES_A_TURN

    def is_slow(self, began_ms: float) -> bool:
        """Returns whether a command that began at this time belongs into the log. The clock is read only once a turn."""
        if self.before_ms == inf:
            self._now_ms = self.clock_ms()
            self.before_ms = self._now_ms - self.slower_than_us / 1000
        return began_ms <= self.before_ms

    def shown(self, is_admin: bool, user: bytes | None = None) -> list[Entry]:
        """Returns the entries that this client may see, the newest first. With `user`, these are only that user's."""
        entries = (
            each for each in (*self.entries, *(self.private if is_admin else ())) if user in (None, each.sender.user)
        )
        return sorted(entries, reverse=True)[: self.entries.maxlen]

    def clear(self, is_admin: bool) -> None:
        self.entries.clear()
        if is_admin:
            self.private.clear()

    def add(
        self, node: Node, arguments: Sequence[bytes], keys: Sequence[bytes], began_ms: float, sender: Sender
    ) -> None:
        """Adds an entry for a command that `is_slow`, with the nodes that it had to wait for."""
        duration_us = round((self._now_ms - began_ms) * 1000)
        count = ARGUMENTS_MAX if len(arguments) <= ARGUMENTS_MAX else ARGUMENTS_MAX - 1
        shown = shortened(arguments, count, ARGUMENT_BYTES_MAX)
        if duration_us >= 1000 and (late := self._late_nodes(node, keys, began_ms)):
            shown.append(f"(late: {', '.join(late)})".encode())
        self._last_id += 1
        entries = self.private if sender.is_private else self.entries
        entries.appendleft(Entry(self._last_id, node.now.wall_ms // 1000, duration_us, shown, sender))
        self._room -= 1
        self._paid_ms = max(self._paid_ms, self._now_ms - BURST_MS) + ENTRY_MS
        if not self._room:
            self.before_ms = -inf

    def _late_nodes(self, node: Node, keys: Sequence[bytes], began_ms: float) -> list[str]:
        """Returns a text such as "n2 40 ms" for each node that took at least LATE_SHARE of a command's time. The time in which
        this node was busy does not count against the others, because it read no answers then.
        """
        topology = node.topology
        turns = [*self._long_turns, (node.now.now_ms, self._now_ms)]
        own_ms = sum(end - max(start, began_ms) for start, end in turns if end > began_ms)
        slots = map(node.bucket.slot_of, keys[:ARGUMENTS_MAX]) if topology.formed else ()
        owners = {owner for slot in slots for owner in topology.owners[slot]} or topology.members
        waits_ms = {topology.name_of(owner): node.peers.waited_ms(owner, began_ms) - own_ms for owner in owners}
        waits_ms[node.name] = own_ms
        least_ms = LATE_SHARE * (self._now_ms - began_ms)
        return [f"{name} {wait_ms:.0f} ms" for name, wait_ms in sorted(waits_ms.items()) if wait_ms >= least_ms]


def shortened(words: Sequence[bytes], count: int, word_bytes_max: int) -> list[bytes]:
    """Returns the beginnings of the first `count` words, and says in Redis's words how much is left out."""
    shown = [
        each
        if len(each) <= word_bytes_max
        else b"%b... (%d more bytes)" % (each[:word_bytes_max], len(each) - word_bytes_max)
        for each in words[:count]
    ]
    return [*shown, b"... (%d more arguments)" % (len(words) - count)] if count < len(words) else shown
