"""A hybrid logical clock: its stamps follow the wall clock.

The source is Kulkarni, Demirbas, Madeppa, Avva, Leone 2014. A stamp has 48 bits of wall-clock milliseconds and 16 bits of a
logical count, which carries into the milliseconds. Stamps decide only between versions that were written at the same time (V5,
V6). Whether one write has seen another one is known by their dots.

If the clocks of most members were ahead and are set right, some keys have stamps from the future. Each such key keeps its lead
(`stamp_above`), and the clock returns to the wall clock (`rewind`), so that all other keys are ordered by the right time.

Invariants
* Only `rewind` sets the clock back. The stamps of one key never go back.
* After `observe(s)`, all new stamps are greater than s.
* A stamp that is more than `max_offset_ms` ahead does not advance the clock. So one wrong clock does not spread (V1, V7).
"""

from ringwise.core.errors import StampTooFar

LOGICAL_BITS = 16
STAMPS_END = 1 << 62  # the year 4199. Above it, there is room for later writes, and for the first bit of a ballot
_FAR = 60_000 << LOGICAL_BITS  # a greater lead does not come from clocks that merely differ
_CYCLE = 1 << 32  # stamps: 65 seconds of lead, in which `stamp_above` counts the milliseconds of 49 days
_BURST = 1 << 22  # so many writes may a key be ahead of that count


def stamp_at(wall_ms: int) -> int:
    """Returns the smallest stamp within this millisecond of the wall clock."""
    return wall_ms << LOGICAL_BITS


def wall_of(stamp: int) -> int:
    return stamp >> LOGICAL_BITS


def stamp_above(greatest: int, stamp: int) -> int:
    """Returns a write's `stamp`, raised if necessary above `greatest`, the greatest stamp that its key has so far.

    If the key is more than a minute ahead, the low bits of the result follow the wall clock's milliseconds. So the later of
    two concurrent writes still gets the greater stamp.
    """
    if stamp > greatest:
        return stamp
    if greatest - stamp <= _FAR or not wall_of(stamp):
        return greatest + 1
    return greatest + max(1, (wall_of(stamp) - greatest + _BURST) % _CYCLE - _BURST)


class HybridClock:
    """Issues the stamps of one node. `last` is the greatest that it has issued or observed, also before a restart."""

    __slots__ = ("floor", "last", "max_offset_ms")

    def __init__(self, max_offset_ms: int, last: int = 0) -> None:
        self.max_offset_ms = max_offset_ms
        self.last = last
        self.floor = 0  # V8: frames with a lower stamp are refused, because all members have given them up

    def advance(self, wall_ms: int, logical: int = 0) -> None:
        """Moves the clock forward to `wall_ms` plus `logical` 65,536ths of a millisecond. A clock that is more than
        `max_offset_ms` ahead is moved back instead.
        """
        # hot path
        stamp = (wall_ms << LOGICAL_BITS) + logical
        if stamp > self.last:
            self.last = stamp
        elif self.is_far(self.last, wall_ms):
            self.rewind(wall_ms)

    def issue(self) -> int:
        """Returns a new stamp for a write. It leaves a free stamp above each write, for a merge of conflicting versions (V6)."""
        # hot path
        self.last = stamp = self.last + 2
        return stamp

    def next_us(self, wall_ms: int) -> int:
        """Returns the time in microseconds since 1970. It is later than every earlier result, and not before any stamp seen
        so far.
        """
        time_us = -(-max(self.last, stamp_at(wall_ms)) * 1000 >> LOGICAL_BITS)  # rounded up
        self.last = stamp_at(time_us) // 1000 + 1
        return time_us

    def observe(self, stamp: int, wall_ms: int) -> None:
        """Advances the clock past a stamp of another node or a client. Raises StampTooFar if it is over `max_offset_ms` ahead."""
        ahead_ms = (stamp >> LOGICAL_BITS) - wall_ms
        if ahead_ms > self.max_offset_ms:
            raise StampTooFar(ahead_ms, self.max_offset_ms)
        if stamp > self.last:
            self.last = stamp

    def is_far(self, stamp: int, wall_ms: int) -> bool:
        """Returns whether a stamp is from the future: more than `max_offset_ms` ahead of the wall clock."""
        return (stamp >> LOGICAL_BITS) - wall_ms > self.max_offset_ms

    def follow(self, stamp: int, wall_ms: int) -> None:
        """Advances the clock past a stamp that a member has stored. A stamp more than `max_offset_ms` ahead is ignored."""
        if stamp > self.last and not self.is_far(stamp, wall_ms):
            self.last = stamp

    def rewind(self, wall_ms: int) -> None:
        """Sets this clock back after the machine's clock was set back. Stamps from before that are now refused as too far."""
        self.last = stamp_at(wall_ms)
        self.floor = min(self.floor, self.last)
